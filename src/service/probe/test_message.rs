//! Sends one message to a customer's server, to see whether it accepts relayed mail.
//!
//! Most servers reject relayed mail only if SPF fails, which depends on the sender's domain. So the
//! sender of the test is at a domain whose SPF record allows no server at all: a server that
//! accepts this message accepts relayed mail from everybody.

use std::time::Duration;

use mxfleet_base::smtp::{Address, Envelope, Reply, Response, field};
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::system::random::random_u64;
use mxfleet_delivery::client::{Hop, OutgoingMessage, Text};
use mxfleet_delivery::route::resolve;
use mxfleet_delivery::verdict::{
    DeferralScope, FailureContext, Reason, RejectionClass, RejectionGrounds, Verdict,
    classify_deferral, judge, mentions_greylisting,
};
use mxfleet_state::domains::SmtpOptions;
use mxfleet_state::{State, TlsPolicy, settings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Prober, Requester};

/// The time limit for sending the test message to one server. Servers may scan a message for a long
/// time before they reply.
const TEST_TIMEOUT: Duration = Duration::from_secs(90);
/// The SPF record that the domain of the test's sender must have.
const REQUIRED_SPF_RECORD: &str = "v=spf1 -all";

/// Why a server did not accept the test message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// SPF or DMARC fails, because we are not a server of the sender's domain.
    Authentication,
    /// The server rejects our IP address, for example because of a blocklist.
    Address,
    /// The server asks us to try again later, because of greylisting or a limit.
    Later,
    /// The recipient does not exist.
    Recipient,
    /// The server rejects this message for another reason.
    Message,
    /// The server cannot be reached, or the connection broke.
    Connection,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TestResult {
    /// The envelope sender of the test message.
    pub sender: String,
    pub recipient: String,
    /// The last server that was tried, as `name[address]:port`; absent if no server has a usable
    /// address.
    pub server: Option<String>,
    /// The server's reply, or why there is none. Treat it as untrusted text.
    pub reply: String,
    /// Why the server did not accept the message; absent if it did.
    pub obstacle: Option<Obstacle>,
}

/// The reason why no test message was sent, as text for display.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotTested(pub String);

impl Prober {
    /// Sends a test message to a recipient in a customer's domain. The customer must have agreed.
    ///
    /// # Errors
    ///
    /// Fails before sending if `service.test_domain` is unset or its SPF and MX records cannot be
    /// confirmed, or if the recipient's servers cannot be found. A rejection by the server is
    /// reported in the result.
    pub async fn send_test_message(
        &self,
        recipient: &Address,
        requester: Requester,
    ) -> Result<TestResult, NotTested> {
        let state = self.cluster.view();
        let sender = self.test_sender(&state).await?;
        let recipient = &resolve(&state, recipient.clone()).address;
        let (domain, local) = (recipient.domain(), recipient.plain_local_part());
        let route = state.row_of(domain).map(|row| state.route_for(row, &local));
        let second = route.filter(|route| route.is_second_route());
        let servers = self.router.servers(second.map_or(domain, |route| &route.name)).await;
        let servers = servers.map_err(|why| NotTested(why.to_string()))?;
        let options = route.map(|row| (row.options.tls.clone(), row.options.smtp()));
        let (tls, smtp) = options.unwrap_or((TlsPolicy::Opportunistic, SmtpOptions::default()));
        let mut result = TestResult {
            sender: sender.to_string(),
            recipient: recipient.to_string(),
            server: None,
            reply: "no server has an address that can be used".to_owned(),
            obstacle: Some(Obstacle::Connection),
        };
        let service = state.settings().get(settings::site::TITLE);
        let (envelope, text) = message(service, &sender, recipient);
        for server in servers {
            for address in server.addresses.unwrap_or_default() {
                if !self.may_be_seen(address.ip(), requester) {
                    continue;
                }
                let hop = Hop {
                    name: server.name.clone(),
                    address,
                    server: address,
                    tls: tls.clone(),
                    smtp,
                    alias_of: None,
                    is_smarthost: false,
                };
                let (reply, obstacle) = self.send_to_hop(&hop, &envelope, &text).await;
                result = TestResult { server: Some(hop.relay()), reply, obstacle, ..result };
                // As in a delivery, the next server is tried only if this one did not answer.
                if obstacle != Some(Obstacle::Connection) {
                    return Ok(result);
                }
            }
        }
        Ok(result)
    }

    /// Returns the sender address for test messages, after checking the SPF and MX records of its
    /// domain.
    async fn test_sender(&self, state: &State) -> Result<Address, NotTested> {
        let Some(domain) = state.settings().get(settings::service::TEST_DOMAIN) else {
            return Err(NotTested(
                "there is no sender for test messages; run `mxfleet settings set \
                 service.test_domain DOMAIN`"
                    .to_owned(),
            ));
        };
        let texts = self.dns.txt_records(domain).await.map_err(|why| NotTested(why.to_string()))?;
        let is_spf = |text: &&String| text.to_ascii_lowercase().starts_with("v=spf1");
        let records: Vec<&String> = texts.iter().filter(is_spf).collect();
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        if !matches!(records[..], [only] if words(only).eq_ignore_ascii_case(REQUIRED_SPF_RECORD)) {
            let lacks = format!(
                "{domain} needs one SPF record: {domain}. IN TXT \"{REQUIRED_SPF_RECORD}\""
            );
            return Err(NotTested(lacks));
        }
        let exchangers = self.dns.mx_records(domain).await;
        if exchangers.map_err(|why| NotTested(why.to_string()))?.is_empty() {
            return Err(NotTested(format!(
                "{domain} needs an MX record: servers reject senders whose domain has none"
            )));
        }
        Address::parse(&format!("postmaster@{domain}"), false)
            .map_err(|_| NotTested(format!("{domain} cannot send mail")))
    }

    /// Sends the test message to one server. Returns the reply, and the cause if the message was
    /// not accepted.
    async fn send_to_hop(
        &self,
        hop: &Hop,
        envelope: &Envelope,
        text: &str,
    ) -> (String, Option<Obstacle>) {
        let delivery = async {
            let mut connection = match self.client.connect(hop).await {
                Ok(connection) => connection,
                Err(failure) => return Response::Failed(failure),
            };
            let outgoing = OutgoingMessage {
                envelope,
                recipients: &[0],
                bytes: text.len() as u64,
                text: Text::Whole(text.to_owned().into()),
                broke_over_tls: false,
            };
            let response = connection.deliver(outgoing).await.pop();
            connection.quit().await;
            response.unwrap_or(Response::NotTried)
        };
        match timeout(TEST_TIMEOUT, delivery).await {
            Ok(response) => (
                response.failure().map_or_else(|| response.text(), ToString::to_string),
                classify_response(&response),
            ),
            Err(_) => {
                let text = format!("no reply within {} seconds", TEST_TIMEOUT.as_secs());
                (text, Some(Obstacle::Connection))
            }
        }
    }
}

/// Returns why the server did not accept the message, or `None` if it did.
fn classify_response(response: &Response) -> Option<Obstacle> {
    let failure = match response {
        Response::Accepted { .. } => return None,
        Response::Failed(failure) => failure,
        Response::NotTried => return Some(Obstacle::Connection),
    };
    Some(match judge(failure.clone(), &FailureContext::NONE) {
        Verdict::Delivered { .. } => return None,
        Verdict::Fail { reason: Reason::UnknownUser, .. } => Obstacle::Recipient,
        Verdict::Fail { .. } => Obstacle::Message,
        Verdict::Retry { scope: DeferralScope::Authentication, .. } => Obstacle::Authentication,
        Verdict::Retry { scope: DeferralScope::Relay, .. } => Obstacle::Address,
        Verdict::Retry { .. } => {
            failure.reply.as_ref().map_or(Obstacle::Connection, deferral_cause)
        }
    })
}

/// Returns why a server deferred the message. Some servers defer with the same wording that others
/// use to reject.
fn deferral_cause(reply: &Reply) -> Obstacle {
    if !reply.is_transient() {
        return Obstacle::Address; // a permanent rejection before MAIL
    }
    let found = classify_deferral(reply);
    match (found.class, found.grounds) {
        _ if mentions_greylisting(reply) => Obstacle::Later,
        (RejectionClass::RelayRejected, Some(RejectionGrounds::Authentication)) => {
            Obstacle::Authentication
        }
        (RejectionClass::RelayRejected, _) => Obstacle::Address,
        _ => Obstacle::Later,
    }
}

/// Builds the envelope and the text of the test message, with CRLF line endings.
fn message(service: &str, sender: &Address, recipient: &Address) -> (Envelope, String) {
    let envelope = Envelope { mail_from: Some(sender.clone()), ..Envelope::for_callout(recipient) };
    let (from, to) = (&format!("<{sender}>"), &[recipient.as_str()]);
    let (subject, id) =
        ("Test message", &format!("test-{:016x}@{}", random_u64(), sender.domain()));
    let (utf8, mut header) = (!recipient.is_ascii(), String::new());
    field::Header { from, to, subject, at_us: wall_us(), id, is_reply: false, utf8 }
        .write(&mut header);
    let service: String = service.chars().filter(char::is_ascii).collect();
    let text = format!(
        "{header}Content-Type: text/plain; charset=us-ascii\r\n\r\n\
         This message was requested to test whether your mail server accepts mail\r\n\
         that {service} relays to it. It did: there is nothing to do.\r\n\r\n\
         If you found this message in a junk folder, your server may not trust our\r\n\
         addresses yet.\r\n"
    );
    (envelope, text)
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::{Cause, Enhanced, Failure, Stage};

    use super::*;

    fn at(stage: Stage, code: u16, enhanced: Option<Enhanced>, text: &str) -> Option<Obstacle> {
        let reply = Reply { code, enhanced, lines: vec![text.to_owned()] };
        classify_response(&Response::from_reply(stage, reply))
    }

    #[test]
    fn each_reply_names_its_obstacle() {
        let at_rcpt = |code, text| at(Stage::Rcpt, code, None, text);
        for (found, expected) in [
            (at(Stage::FinalDot, 250, None, "queued"), None),
            (at_rcpt(550, "SPF validation failed"), Some(Obstacle::Authentication)),
            (
                at_rcpt(450, "4.7.23 Message rejected due to: SPF fail - not authorized"),
                Some(Obstacle::Authentication),
            ),
            (
                at_rcpt(554, "Service unavailable; client host blocked using our blocklist"),
                Some(Obstacle::Address),
            ),
            (at(Stage::Banner, 554, None, "no"), Some(Obstacle::Address)),
            (
                at_rcpt(450, "Recipient address rejected: Greylisted, see http://postgrey.test"),
                Some(Obstacle::Later),
            ),
            (at_rcpt(451, "try again later"), Some(Obstacle::Later)),
            (at_rcpt(550, "no such user"), Some(Obstacle::Recipient)),
            (at(Stage::FinalDot, 554, None, "virus found"), Some(Obstacle::Message)),
            (
                classify_response(&Response::Failed(Failure::broken(
                    Stage::Connect,
                    Cause::Refused,
                    "refused",
                ))),
                Some(Obstacle::Connection),
            ),
        ] {
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn the_message_is_plain_ascii_with_all_required_fields() {
        let address = |text: &str| Address::parse(text, false).unwrap();
        let (sender, recipient) = (address("postmaster@test.relay.test"), address("j@acme.test"));
        let (envelope, text) = message("Relais für alle", &sender, &recipient);
        assert_eq!(envelope.mail_from, Some(sender));
        assert!(text.is_ascii() && text.lines().all(|line| line.len() < 78), "{text}");
        assert!(!text.replace("\r\n", "").contains(['\r', '\n']), "{text}");
        for field in ["From: <postmaster@test.relay.test>", "To: <j@acme.test>", "Date: "] {
            assert!(text.contains(field), "{text}");
        }
    }
}
