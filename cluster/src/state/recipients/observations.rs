//! What nodes observe about recipients. Nodes keep it in memory, send it at least once, and lose it
//! when they stop.
//!
//! Nothing here is counted, so repetitions do no harm. Rejections, which are counted, come in
//! [`crate::state::BlacklistCommand::Report`].

use serde::{Deserialize, Serialize};

use super::{RecipientAnswer, record_known};
use crate::clocks::UnixTime;
use crate::state::text::ADDRESS_BYTES_MAX;
use crate::state::{CommandError, Outcome, State, domain_of};

const OBSERVATIONS_MAX: usize = 5_000;

/// An observation of one node. Addresses have the form that [`crate::state::RecipientEvent`]
/// describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecipientObservation {
    /// The server accepted mail for an address without rejections.
    Accepted { address: String, at: UnixTime },
    /// The server answered a callout.
    Answered {
        address: String,
        /// Whether it accepts the recipient; `None` if its reply is inconclusive.
        is_known: Option<bool>,
        /// The version that the domain's row had then.
        version: u64,
        at: UnixTime,
        /// The start of its reply, for people.
        reply: String,
    },
    /// The server answered a callout for a random address.
    CatchAll {
        /// The domain, as lowercase A-label.
        domain: String,
        /// Whether it accepted the address.
        is_catch_all: bool,
        /// The version that the domain's row had then.
        version: u64,
        at: UnixTime,
    },
}

impl RecipientObservation {
    /// The address or domain.
    pub fn subject(&self) -> &str {
        match self {
            Self::Accepted { address, .. } | Self::Answered { address, .. } => address,
            Self::CatchAll { domain, .. } => domain,
        }
    }
}

/// Record what a node observed.
pub(in crate::state) fn record(
    state: &mut State,
    observations: &[RecipientObservation],
) -> Outcome {
    if observations.len() > OBSERVATIONS_MAX {
        return Err(CommandError::invalid("a command has at most 5000 observations"));
    }
    let now = state.request_time;
    for observation in observations.iter().filter(|one| one.subject().len() <= ADDRESS_BYTES_MAX) {
        match observation {
            RecipientObservation::Accepted { address, at } => {
                let (policies, blacklist) = state.blacklist_mut();
                blacklist.record_accepted(policies, address, *at, now);
                record_known(state, address, *at);
            }
            RecipientObservation::Answered { address, is_known, version, at, reply } => {
                let at = (*at).min(now);
                let is_current = state.recipients().is_current(domain_of(address), *version);
                if is_current {
                    let answer = RecipientAnswer::new(*is_known, *version, at, reply);
                    state.answers.put(address, answer);
                }
                if *is_known == Some(true) {
                    confirm(state, address, at, is_current);
                }
            }
            RecipientObservation::CatchAll { domain, is_catch_all, version, at } => {
                if state.recipients().is_current(domain, *version) {
                    let at = (*at).min(now);
                    let answer = RecipientAnswer::new(Some(*is_catch_all), *version, at, "");
                    state.answers.put_domain(domain, answer);
                }
            }
        }
    }
    Ok(observations.len() as u64)
}

/// A recipient is known and leaves the blacklist, because its server accepts it. Domains with VERP
/// return paths are excluded: their servers accept any recipient at RCPT, and report failures
/// later. `is_current`: the domain has not changed since the callout.
fn confirm(state: &mut State, address: &str, at: UnixTime, is_current: bool) {
    if state.domains.uses_verp(domain_of(address)) {
        return;
    }
    if is_current {
        let now = state.request_time;
        let (policies, blacklist) = state.blacklist_mut();
        blacklist.correct(policies, address, at, now);
    }
    // The delivery that follows at once is not reported while this answer is on its way. So the
    // answer counts in its place, whatever has changed meanwhile.
    record_known(state, address, at);
}
