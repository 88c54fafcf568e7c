//! Prepares a message that was rejected after its text for the quarantine.
//!
//! **Invariant:** a released message is not filtered again, so customers can release only what the
//! filters have checked for malware.

use mxfleet_base::mime::Entity;
use mxfleet_base::smtp::{Address, AllowRule, Envelope, Quarantined, Recipient, is_unprintable};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::senders::sender_pattern;
use mxfleet_state::settings::{FilterKind, QuarantineMode};
use mxfleet_state::{State, settings, shorten_reply};

use super::authors::{authors, confirmed_author};
use super::chain::ArrivedMessage;
use super::rules::Rules;
use super::text::read_header;
use super::{Filters, Refusal, Screening, dmarc};

/// The length at which a subject or a reply is cut, which hardly any genuine one reaches.
const TEXT_BYTES_MAX: usize = 200;

/// Returns whether rejected mail to `to` is kept in the quarantine.
pub(crate) fn has_quarantine(state: &State, to: &Recipient) -> bool {
    let Some(domain) = state.domains().get(to.domain_or_wildcard()) else { return false };
    let usual = state.settings().get(settings::filter::QUARANTINE);
    domain.options.quarantine.unwrap_or(usual) == QuarantineMode::On
        && !state.settings().get(settings::queue::KEEP_FAILED).is_zero()
}

/// Cuts a text of the sender or a filter, and replaces what could change the display of a page.
pub(crate) fn printable(text: &str) -> String {
    shorten_reply(text, TEXT_BYTES_MAX).replace(is_unprintable, " ")
}

impl Filters {
    /// Describes a refused message in its envelope, if it belongs in the quarantine.
    pub(super) async fn prepare_quarantine(
        &self,
        refusal: &Refusal,
        rules: Rules,
        screening: &mut Screening,
        message: &mut ArrivedMessage<'_>,
    ) {
        let (state, check) = (self.view.state(), refusal.check);
        let is_wanted = message.envelope.recipients.iter().any(|to| has_quarantine(&state, to));
        if refusal.reply.is_transient() || !is_wanted {
            return;
        }
        if !message.may_quarantine {
            return METRICS.quarantine_skipped_total.inc();
        }
        if !matches!(check, FilterKind::Milter | FilterKind::Rspamd) {
            self.scan_rejected(rules, screening, message).await;
        }
        let Ok((header, ..)) = read_header(message.text).await else {
            return METRICS.quarantine_skipped_total.inc();
        };
        let (header, envelope) = (Entity::parse(&header), &mut *message.envelope);
        let (authors, may_be_malware) = (authors(&header), screening.may_be_malware);
        envelope.quarantined = Some(Box::new(Quarantined {
            author: authors.first().cloned(),
            subject: printable(&header.subject().unwrap_or_default()),
            score: envelope.spam_score,
            may_be_malware,
            allow: narrowest_rule(envelope, &authors, check, may_be_malware),
        }));
        // `X-Spam-Flag` is left out, so that a released message does not go to the junk folder.
        let score = envelope.spam_score.map(|score| format!("score={score:.1}, "));
        let score = score.unwrap_or_default();
        envelope.filter_fields += &format!("X-Spam-Status: Yes, {score}rejected by {check}\r\n");
    }

    /// Lets milters and Rspamd look for malware in a message that was rejected before their turn.
    /// Their changes are discarded.
    async fn scan_rejected(
        &self,
        rules: Rules,
        screening: &mut Screening,
        message: &mut ArrivedMessage<'_>,
    ) {
        let envelope = &mut message.envelope.clone();
        let mut copy = ArrivedMessage { envelope, text: &mut *message.text, ..*message };
        let rules = Rules { is_allowed: false, ..rules };
        let scanned = Box::pin(self.run_chain(rules, screening, &mut copy)).await;
        screening.may_be_malware |= scanned.is_err_and(|refusal| refusal.reply.is_transient());
        message.envelope.spam_score = envelope.spam_score;
    }
}

/// Returns the rule for one address that would have allowed a message that `check` has rejected.
fn narrowest_rule(
    envelope: &Envelope,
    authors: &[Address],
    check: FilterKind,
    may_be_malware: bool,
) -> AllowRule {
    // A rule for MAIL FROM does not lift one that blocks the From field.
    let passes_spf = envelope.authentication.as_ref().is_some_and(|found| found.has_spf_pass());
    let sender = envelope.mail_from.as_ref().filter(|_| passes_spf && check == FilterKind::Rspamd);
    let address = confirmed_author(authors, envelope).or(sender);
    let why = match address.and_then(|address| sender_pattern(address.as_str()).ok()) {
        _ if may_be_malware => "it may contain malware",
        _ if dmarc::is_forged(envelope) => "it fails DMARC, so its sender may be forged",
        Some(pattern) => return AllowRule::Sender(pattern),
        None => "neither SPF nor DKIM confirms its sender",
    };
    AllowRule::Impossible(why.to_owned())
}
