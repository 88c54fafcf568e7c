//! Applies the DMARC policy of the author's domain (RFC 9989 section 5.4). Customers' servers
//! cannot do that, because they see our address instead of the sender's.

use mxfleet_base::smtp::authentication::DmarcPolicy;
use mxfleet_base::smtp::{Enhanced, Envelope, Reply};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::State;
use mxfleet_state::settings::{FilterKind, FilterMode};

use super::rules::{self, Rules};
use super::{Refusal, may_reject_author};

/// Returns whether a message fails DMARC under the policy `reject`.
pub(super) fn is_forged(envelope: &Envelope) -> bool {
    let dmarc = envelope.authentication.as_ref().and_then(|results| results.dmarc.as_ref());
    dmarc.is_some_and(|dmarc| dmarc.disposition() == DmarcPolicy::Reject)
}

/// Marks or rejects a message that has failed DMARC. No policy applies after a temporary error.
///
/// No rule lifts a policy, because it may allow a mailing service, whose other users must not be
/// able to forge a bank. Under `reject`, the rule does not even lift the spam score.
pub(super) fn apply(
    rules: &mut Rules,
    view: &State,
    envelope: &mut Envelope,
) -> Result<(), Refusal> {
    if rules.is_allowed && rules.dmarc != FilterMode::Off && is_forged(envelope) {
        rules.is_allowed = false;
        envelope.filter_notes.push("but no rule lifts the DMARC policy `reject`".to_owned());
    }
    let results = envelope.authentication.as_ref();
    let Some(dmarc) = results.and_then(|results| results.dmarc.as_ref()) else { return Ok(()) };
    let why = || match dmarc.from.as_str() {
        "" => {
            "the message fails the DMARC policy of a domain in its ambiguous From field".to_owned()
        }
        from => format!("the message fails the DMARC policy of {from}"),
    };
    match (rules.dmarc, dmarc.disposition()) {
        (FilterMode::Off, _) | (_, DmarcPolicy::None) => Ok(()),
        (FilterMode::Reject, DmarcPolicy::Reject)
            if may_reject_author(view, &envelope.recipients) =>
        {
            let check = FilterKind::Dmarc;
            METRICS.policy_decisions_total.with_label_values(&[check.into(), "reject"]).inc();
            Err(Refusal { reply: Reply::new(550, Enhanced(5, 7, 1), why()), check })
        }
        (FilterMode::Tag | FilterMode::Reject, DmarcPolicy::Quarantine | DmarcPolicy::Reject) => {
            rules::mark_as_spam(&mut envelope.filter_fields, &why());
            Ok(())
        }
    }
}
