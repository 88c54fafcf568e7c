//! The user behind an admin call, for the audit log.

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use tokio::net::UnixListener;

const PASSWD_PATH: &str = "/etc/passwd";

/// The ID of the user that opened the connection, as reported by the kernel.
#[derive(Debug, Clone, Copy)]
pub(super) struct SocketUser(Option<u32>);

impl Connected<IncomingStream<'_, UnixListener>> for SocketUser {
    fn connect_info(stream: IncomingStream<'_, UnixListener>) -> Self {
        Self(stream.io().peer_cred().ok().map(|peer| peer.uid()))
    }
}

impl SocketUser {
    /// Returns the actor for the audit log: `root at mx1`, or `alice as root at mx1` if the client
    /// claims another name.
    pub(super) fn actor_name(self, node: &str, claimed: &str) -> String {
        let users = std::fs::read_to_string(PASSWD_PATH).unwrap_or_default(); // then the ID is shown
        let user = self.0.map_or_else(|| "unknown user".to_owned(), |uid| name_of(uid, &users));
        match claimed {
            "" => format!("{user} at {node}"),
            claimed if claimed == user => format!("{user} at {node}"),
            claimed => format!("{claimed} as {user} at {node}"),
        }
    }
}

fn name_of(uid: u32, users: &str) -> String {
    let number = uid.to_string();
    let is_user = |line: &&str| line.split(':').nth(2) == Some(number.as_str());
    let name = users.lines().find(is_user).and_then(|line| line.split(':').next());
    name.map_or_else(|| format!("user {uid}"), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_shows_the_user_and_the_claimed_name() {
        let users = "root:x:0:0:root:/root:/bin/sh\nmxfleet:x:990:990::/var/lib/mxfleet:\n";
        assert_eq!(name_of(990, users), "mxfleet");
        assert_eq!(name_of(99, users), "user 99");
        assert_eq!(SocketUser(Some(0)).actor_name("mx1", ""), "root at mx1");
        assert_eq!(SocketUser(Some(0)).actor_name("mx1", "root"), "root at mx1");
        assert_eq!(SocketUser(Some(0)).actor_name("mx1", "alice"), "alice as root at mx1");
        assert_eq!(SocketUser(None).actor_name("mx1", ""), "unknown user at mx1");
    }
}
