//! Replaces the return path of messages to domains whose servers send bounces later.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Address, Envelope};
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::attempt::{LoadedMessage, ReturnPaths};
use mxfleet_spool::EntryId;
use mxfleet_state::settings;

use super::{Sent, VerpDelivery, VerpRecords, VerpToken, signing_keys};
use crate::blacklist::EventRecorder;
use crate::bounce::notify::Notifier;
use crate::bounce::policy::{Cause, NoBounce, Rule};

/// How much of a message's header is stored for a possible bounce.
const HEADER_BYTES_MAX: usize = 1024;

/// The [`ReturnPaths`] implementation that gives outgoing mail signed VERP return paths.
pub struct VerpSender {
    /// The notifier whose policy decides whether a sender would get a bounce.
    pub notifier: Arc<Notifier>,
    /// The messages that bounces may refer to.
    pub records: VerpRecords,
    /// The blacklist recorder, which knows whether a recipient has rejections that a delivery would
    /// clear.
    pub blacklist: EventRecorder,
}

impl VerpSender {
    /// Returns the envelope for one recipient, with a VERP return path. The sender's own return
    /// path is kept if the sender is due a success DSN from the customer's server, or if the
    /// delivery cannot be recorded.
    async fn envelope_for(&self, id: EntryId, message: &LoadedMessage, index: u32) -> Envelope {
        let envelope = &message.envelope;
        let Some(recipient) = envelope.recipients.get(index as usize) else {
            return Envelope::clone(envelope);
        };
        let plain = Envelope { recipients: vec![recipient.clone()], ..Envelope::clone(envelope) };
        let no_bounce = self.no_bounce(message, index);
        let wants_success = recipient.notify.is_some_and(|notify| notify.success);
        // Bounces about several spellings of one mailbox count once.
        let Ok(number) = u16::try_from(envelope.first_with_same_mailbox(index)) else {
            return plain;
        };
        if no_bounce.is_none() && wants_success {
            return plain;
        }
        let cluster = &self.notifier.cluster;
        let key = match signing_keys(cluster) {
            Ok(keys) => keys.into_iter().next(),
            Err(error) => {
                tracing::warn!(%error, "cannot sign a return path; keeping the sender's own");
                None
            }
        };
        let Some(key) = key else { return plain };
        // A local clock that is years behind would create an expired return path.
        let now = cluster.clock(wall_time()).latest();
        let lifetime = cluster.view().settings().get(settings::return_path::LIFETIME);
        let expires_s = expiry(
            message.envelope.origin.received_at_us / 1_000_000,
            now.secs(),
            lifetime.as_secs(),
        );
        let address = recipient.address.canonical();
        let token = VerpToken::new(&key, id, number, &address, no_bounce, expires_s);
        if no_bounce.is_none() && !self.record_delivery(token, message, plain.clone()).await {
            return plain;
        }
        let path = format!("{}@{}", token.seal(&key), self.notifier.hostname);
        match Address::parse(&path, false) {
            Ok(path) => Envelope { mail_from: Some(path), ..plain },
            Err(error) => {
                tracing::error!(%error, path, "invalid return path");
                plain
            }
        }
    }

    /// Returns why the sender will not be notified of a later bounce, if that is already decided.
    fn no_bounce(&self, message: &LoadedMessage, recipient: u32) -> Option<NoBounce> {
        let envelope = &message.envelope;
        match self.notifier.rule(message, recipient, Cause::Rejected) {
            Rule::Suppress(why) => Some(why),
            Rule::Send(_) => None,
            Rule::SendIfAuthentic(_) => {
                let domain = envelope.mail_from.as_ref().map_or("", |sender| sender.domain());
                let found = envelope.authentication.as_ref();
                let is_authentic = found.is_some_and(|found| found.confirms_sender(domain));
                (!is_authentic).then_some(NoBounce::NotAuthentic)
            }
        }
    }

    async fn record_delivery(
        &self,
        token: VerpToken,
        message: &LoadedMessage,
        envelope: Envelope,
    ) -> bool {
        if !self.notifier.spool.is_writable() {
            return false;
        }
        let mut header = Vec::new();
        let read = message.read(HEADER_BYTES_MAX, |piece| header.extend_from_slice(piece));
        if let Err(error) = read.await {
            tracing::warn!(%token, %error, "cannot read the headers of a message");
        }
        let end = memchr::memmem::find(&header, b"\r\n\r\n").map_or(header.len(), |end| end + 2);
        let header = String::from_utf8_lossy(&header[..end]).into_owned();
        let sent = Sent { id: token.id, recipient: token.recipient, envelope, header };
        let records = self.records.clone();
        let kept = tokio::task::spawn_blocking(move || records.store(&token, sent)).await;
        match kept.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => true,
            Err(error) => {
                tracing::error!(%token, %error, "cannot record a return path");
                false
            }
        }
    }
}

/// Returns when a return path expires, at least `lifetime_s` from now. The time is derived from the
/// acceptance of the message, so that retries have the same return path: greylisting waits for the
/// same sender to try again (RFC 6647).
fn expiry(accepted_s: u64, now_s: u64, lifetime_s: u64) -> u32 {
    let lifetime_s = lifetime_s.max(1);
    let periods = now_s.saturating_sub(accepted_s) / lifetime_s;
    u32::try_from(accepted_s.saturating_add((periods + 2) * lifetime_s)).unwrap_or(u32::MAX)
}

impl ReturnPaths for VerpSender {
    fn applies(&self, message: &LoadedMessage) -> bool {
        let envelope = &message.envelope;
        let recipient = envelope.recipients.first();
        let domain = recipient.map_or("", |recipient| recipient.domain_or_wildcard());
        !envelope.is_generated()
            && envelope.mail_from.is_some()
            && self.notifier.cluster.view().domains().uses_verp(domain)
    }

    fn envelope<'a>(
        &'a self,
        id: EntryId,
        message: &'a LoadedMessage,
        recipient: u32,
    ) -> BoxFuture<'a, Envelope> {
        Box::pin(self.envelope_for(id, message, recipient))
    }

    fn delivered(&self, id: EntryId, recipient: u32, sent: &Envelope) {
        let path = sent.mail_from.as_ref();
        if !path.is_some_and(|path| self.notifier.domains.is_hostname(path.domain())) {
            return; // the sender's own return path
        }
        let Some(to) = sent.recipients.first() else { return };
        let (address, at) = (to.key(), wall_time());
        let view = self.notifier.cluster.view();
        if self.blacklist.has_rejections(&view, &address)
            || view.recipients().should_report_accepted(&address, at)
        {
            self.records.await_bounce(&address, VerpDelivery { id, recipient, at });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_attempts_for_a_message_have_the_same_return_path() {
        const DAY: u64 = 24 * 3600;
        let accepted = 1_795_000_000;
        let first = expiry(accepted, accepted, 10 * DAY);
        assert_eq!(first, expiry(accepted, accepted + 5 * DAY, 10 * DAY));
        // The clock was years behind when the message arrived, or it was held for long.
        for now in [accepted, accepted + 25 * DAY, accepted + 4000 * DAY] {
            let expires = u64::from(expiry(accepted, now, 10 * DAY));
            assert!((now + 10 * DAY..=now + 20 * DAY).contains(&expires), "{expires}");
        }
    }
}
