//! How customers' servers have treated this relay since they last accepted a message.
//!
//! Kept in memory only: after a restart, the first attempts find out again.

use std::collections::HashMap;

use parking_lot::{Mutex, MutexGuard};

use crate::base::smtp::{Address, Failure};
use crate::base::system::clock::wall_ms;
use crate::delivery::attempt::{LoadedMessage, RecipientResult};
use crate::delivery::verdict::{ClosedConnections, Reason, RejectionHistory, Scope, Verdict};
use crate::delivery::worker::Rejection;

/// A server that rejected nothing for this long is forgotten.
const FORGET_AFTER_MS: u64 = 24 * 3_600_000;

/// Servers by the customer's domain. Only customers' domains are relayed to, which limits the size.
#[derive(Debug, Default)]
pub(super) struct Reputation {
    servers: Mutex<HashMap<String, RejectionHistory>>,
    closed: Mutex<HashMap<String, ClosedConnections>>,
}

impl Reputation {
    fn servers(&self) -> MutexGuard<'_, HashMap<String, RejectionHistory>> {
        self.servers.lock()
    }

    /// Returns the reply of a server that closes the connection for everybody.
    fn closes_connections(
        &self,
        domain: &str,
        sender: &str,
        results: &[RecipientResult],
    ) -> Option<Failure> {
        let mut closed = self.closed.lock();
        let reply = results.iter().find_map(|result| match &result.verdict {
            Verdict::Retry { scope: Scope::Envelope, failure } if !result.is_about_client => {
                Some(failure)
            }
            _ => None,
        });
        if let Some(reply) = reply {
            let closes = closed.entry(domain.to_owned()).or_default().record(sender);
            return closes.then(|| reply.clone());
        }
        closed.remove(domain);
        None
    }

    /// The servers that reject this relay.
    pub(super) fn rejecting(&self) -> HashMap<String, Rejection> {
        let now_ms = wall_ms();
        let mut servers = self.servers();
        servers.retain(|_, history| now_ms < history.last_ms.saturating_add(FORGET_AFTER_MS));
        let rejecting =
            servers.iter().filter(|(_, row)| row.is_explicit || row.rejects_everybody());
        let rejection =
            |row: &RejectionHistory| Rejection { since_ms: row.since_ms, reply: row.reply.clone() };
        rejecting.map(|(domain, row)| (domain.clone(), rejection(row))).collect()
    }

    /// Defer rejections that may concern this relay instead of the message. Returns the reply of a
    /// server that rejects everybody.
    pub(super) fn interpret(
        &self,
        domain: &str,
        message: &LoadedMessage,
        results: &mut [RecipientResult],
    ) -> Option<Failure> {
        let is_rejected = |verdict: &Verdict| {
            matches!(
                verdict,
                Verdict::Retry { scope: Scope::Relay, .. }
                    | Verdict::Fail { reason: Reason::Unclear, .. }
            )
        };
        let sender = message.envelope.mail_from.as_ref().map_or("", Address::as_str);
        if let Some(reply) = self.closes_connections(domain, sender, results) {
            return Some(reply);
        }
        let mut servers = self.servers();
        if results.iter().any(|result| matches!(result.verdict, Verdict::Delivered { .. })) {
            servers.remove(domain);
            return None;
        }
        if !results.iter().any(|result| is_rejected(&result.verdict)) {
            return None;
        }
        let now_ms = wall_ms();
        let history =
            servers.entry(domain.to_owned()).or_insert_with(|| RejectionHistory::new(now_ms));
        for result in results.iter_mut().filter(|result| is_rejected(&result.verdict)) {
            let is_explicit = matches!(result.verdict, Verdict::Retry { .. });
            history.record(Some(sender), &result.verdict.text(), is_explicit, now_ms);
            let attempt = message.attempts(result.recipient).saturating_add(1);
            if let Verdict::Fail { failure, .. } = &result.verdict
                && !history.is_final(attempt)
            {
                result.verdict = Verdict::Retry { scope: Scope::Relay, failure: failure.clone() };
            }
        }
        let last = results.iter().rfind(|result| is_rejected(&result.verdict))?;
        last.verdict.failure().filter(|_| history.rejects_everybody()).cloned()
    }

    /// The server rejected an authentic message because SPF or DMARC fails for mail from a relay.
    pub(super) fn record_authentication_failure(&self, domain: &str, reply: &str) {
        let now_ms = wall_ms();
        let mut servers = self.servers();
        let history = servers.entry(domain.to_owned());
        let history = history.or_insert_with(|| RejectionHistory::new(now_ms));
        history.record(None, reply, true, now_ms);
    }
}
