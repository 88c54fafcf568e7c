//! Prepares a message that was rejected after its text for the quarantine.
//!
//! **Invariant:** a released message is not filtered again, so customers can release only what the
//! filters have checked for malware.

use mxfleet_base::mime::Entity;
use mxfleet_base::smtp::{Address, AllowRule, Envelope, Quarantined, Recipient, printable};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::senders::sender_pattern;
use mxfleet_state::settings::{FilterKind, QuarantineMode};
use mxfleet_state::{State, settings, shorten_reply};

use super::authors::{authors, confirmed_author};
use super::chain::ArrivedMessage;
use super::rules::Rules;
use super::screening::Objection;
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
pub(crate) fn excerpt(text: &str) -> String {
    printable(&shorten_reply(text, TEXT_BYTES_MAX))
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
        let (authors, objection) = (authors(&header), screening.objection);
        envelope.quarantined = Some(Box::new(Quarantined {
            author: authors.first().cloned(),
            subject: excerpt(&header.subject().unwrap_or_default()),
            score: envelope.spam_score,
            may_be_malware: objection == Objection::Malware,
            allow: narrowest_rule(envelope, &authors, objection),
        }));
        // The trace shows this verdict. A release takes it back.
        let score = envelope.spam_score.map(|score| format!("score={score:.1}, "));
        let score = score.unwrap_or_default();
        envelope.filter_fields += &format!("X-Spam-Status: Yes, {score}rejected by {check}\r\n");
    }

    /// Lets milters and Rspamd look for malware in a message that was rejected before their turn.
    /// Their changes to the text are kept, and those to the sender and the recipients are not.
    async fn scan_rejected(
        &self,
        rules: Rules,
        screening: &mut Screening,
        message: &mut ArrivedMessage<'_>,
    ) {
        let original = Envelope::clone(message.envelope);
        let rules = Rules { is_allowed: false, ..rules };
        let scanned = Box::pin(self.run_chain(rules, screening, message)).await;
        if scanned.is_err_and(|refusal| refusal.reply.is_transient()) {
            screening.objection = Objection::Malware;
        }
        let (spam_score, insertions) =
            (message.envelope.spam_score, std::mem::take(&mut message.envelope.insertions));
        *message.envelope = Envelope { spam_score, insertions, ..original };
    }
}

/// Returns the rule that allows the author's next message of this kind.
///
/// A rule for MAIL FROM is never offered. People do not see that address, a forger can choose it,
/// and a mailing service has a new one for each message.
fn narrowest_rule(envelope: &Envelope, authors: &[Address], objection: Objection) -> AllowRule {
    let author = confirmed_author(authors, envelope);
    let why = match (objection, author.map(|author| sender_pattern(author.as_str()))) {
        (Objection::Malware, _) => "it may contain malware",
        (Objection::Forced, _) => "a rule of the spam filter rejects it, whatever its score",
        _ if dmarc::is_forged(envelope) => "it fails DMARC, so its sender may be forged",
        (Objection::None, None) => "neither SPF nor DKIM confirms its From field",
        (Objection::None, Some(Ok(pattern))) if pattern.contains('@') => {
            return AllowRule::Sender(pattern);
        }
        (Objection::None, Some(_)) => "no rule can name this address",
    };
    AllowRule::Impossible(why.to_owned())
}
