//! Applies the DMARC policy of the author's domain (RFC 9989 section 5.4). Customers' servers
//! cannot do that, because they see our address instead of the sender's.

use mxfleet_base::smtp::authentication::DmarcPolicy;
use mxfleet_base::smtp::{Enhanced, Envelope, Reply};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::State;
use mxfleet_cluster::settings::{FilterKind, FilterMode};

use super::{Refusal, may_reject_author, rules};

/// Marks or rejects a message that has failed DMARC. No policy applies after a temporary error.
pub(super) fn apply(
    mode: FilterMode,
    view: &State,
    envelope: &mut Envelope,
) -> Result<(), Refusal> {
    let results = envelope.authentication.as_ref();
    let Some(dmarc) = results.and_then(|results| results.dmarc.as_ref()) else { return Ok(()) };
    let why = || match dmarc.from.as_str() {
        "" => {
            "the message fails the DMARC policy of a domain in its ambiguous From field".to_owned()
        }
        from => format!("the message fails the DMARC policy of {from}"),
    };
    match (mode, dmarc.disposition()) {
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
