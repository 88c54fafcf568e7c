//! Logs in at the smarthost: SMTP AUTH (RFC 4954) with PLAIN (RFC 4616) or LOGIN.
//!
//! **Invariant:** the password is sent only to the server that this host's configuration names,
//! after its certificate was verified for that name, and only for generated mail. So a change of
//! `delivery.smarthost` cannot obtain it, and a customer's route cannot use the account.

use std::io::{self, Read as _};
use std::path::Path;

use data_encoding::BASE64;
use mxfleet_base::config::SmarthostLogin;
use mxfleet_base::smtp::{Cause, Enhanced, Failure, Stage};
use mxfleet_state::TlsPolicy;

use super::capabilities::Capabilities;
use super::connect::NO_OBSERVER;
use super::wire::Wire;
use super::{Client, Hop};

/// The longest password, which is far longer than the API keys that providers use as passwords.
const PASSWORD_BYTES_MAX: usize = 1024;
/// The maximum length of a command with its line end (RFC 5321 section 4.5.3.1.4).
const COMMAND_BYTES_MAX: usize = 512;
/// The reply code with which the server asks for the next line of AUTH (RFC 4954 section 4).
const CHALLENGE: u16 = 334;
const SUCCESS: u16 = 235;

impl Client {
    /// Returns the login for a hop, if the hop is the smarthost that the configuration names.
    pub(super) fn login_for(&self, hop: &Hop) -> Option<&SmarthostLogin> {
        self.login.as_deref().filter(|login| hop.is_smarthost && login.server == hop.name)
    }

    /// Logs in if the hop is the configured smarthost. A failure is temporary, and concerns the
    /// whole server: all generated mail then waits for one attempt, so that the account is not
    /// locked.
    pub(super) async fn log_in(
        &self,
        wire: &mut Wire,
        hop: &Hop,
        offered: &Capabilities,
    ) -> Result<(), Failure> {
        let Some(login) = self.login_for(hop) else { return Ok(()) };
        let is_verified = hop.tls == TlsPolicy::Require && wire.socket().tls_version().is_some();
        let result = match is_verified {
            true => self.authenticate(wire, login, offered).await,
            false => Err("the connection has no verified TLS".to_owned()),
        };
        result.map_err(|why| {
            let text = format!("cannot log in at the smarthost {}: {why}", hop.name);
            tracing::warn!("{text}; generated mail waits");
            // RFC 4954 section 6: temporary authentication failure.
            Failure::new(Stage::Helo, Cause::Local, Enhanced(4, 7, 0), text)
        })
    }

    async fn authenticate(
        &self,
        wire: &mut Wire,
        login: &SmarthostLogin,
        offered: &Capabilities,
    ) -> Result<(), String> {
        // The password file is read at each login, so that a new password needs no restart.
        let password = read_password(&login.password_file)
            .map_err(|error| format!("smarthost.password_file: {error}"))?;
        let lines = auth_lines(offered, &login.user, &password)
            .ok_or("it offers neither AUTH PLAIN nor AUTH LOGIN")?;
        let mut last = String::new();
        for line in &lines {
            let command = format!("{line}\r\n");
            let reply = self.send_command(wire, &command, Stage::Helo, NO_OBSERVER).await;
            // The text of a failure may quote the server, which may have repeated the password.
            let reply = reply
                .map_err(|failure| redact_password(&failure.to_string(), &lines, &password))?;
            last = redact_password(&reply.to_string(), &lines, &password);
            match reply.code {
                SUCCESS => return Ok(()),
                CHALLENGE => {}
                _ => break,
            }
        }
        Err(last)
    }
}

/// Returns the lines that the client sends to log in; `None` if the server offers neither PLAIN nor
/// LOGIN.
fn auth_lines(offered: &Capabilities, user: &str, password: &str) -> Option<Vec<String>> {
    let encode = |text: &str| BASE64.encode(text.as_bytes());
    if offered.auth_plain {
        let response = encode(&format!("\0{user}\0{password}"));
        let at_once = format!("AUTH PLAIN {response}");
        let fits = at_once.len() + 2 <= COMMAND_BYTES_MAX;
        return Some(if fits { vec![at_once] } else { vec!["AUTH PLAIN".to_owned(), response] });
    }
    offered.auth_login.then(|| vec!["AUTH LOGIN".to_owned(), encode(user), encode(password)])
}

/// Returns a server's text with the password masked. Some servers repeat a command that they
/// reject.
fn redact_password(text: &str, lines: &[String], password: &str) -> String {
    let encoded = lines.last().and_then(|line| line.rsplit(' ').next());
    [encoded.unwrap_or(password), password]
        .into_iter()
        .fold(text.to_owned(), |text, secret| text.replace(secret, "***"))
}

/// Reads a password from a file of one line.
///
/// # Errors
///
/// Fails if the file cannot be read, or is not one line of 1 to 1024 bytes without control
/// characters. The error does not quote the content.
pub fn read_password(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(4 * PASSWORD_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    let text = mxfleet_base::system::text_file::decode(&bytes)?;
    let password = text.trim_end_matches(['\r', '\n']);
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains(char::is_control) {
        let why =
            format!("it must be one line with the password, of 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(password.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_that_repeats_the_password_is_not_logged_with_it() {
        let offered = Capabilities { auth_plain: true, ..Capabilities::default() };
        let lines = auth_lines(&offered, "tim", "tanstaaftanstaaf").unwrap();
        // The example of RFC 4616 section 4.
        assert_eq!(lines, ["AUTH PLAIN AHRpbQB0YW5zdGFhZnRhbnN0YWFm"]);
        let reply = format!("500 unknown: {} (tanstaaftanstaaf)", lines[0]);
        assert_eq!(
            redact_password(&reply, &lines, "tanstaaftanstaaf"),
            "500 unknown: AUTH PLAIN *** (***)"
        );
    }
}
