//! Observations that nodes make about recipients. A node buffers them in memory and sends them at
//! least once, but loses unsent ones when it stops.
//!
//! Observations are not counted, so duplicates do no harm. Rejections, which are counted, arrive in
//! [`crate::blacklist::BlacklistCommand::Report`].

use mxfleet_util::{Added, UnixTime};
use serde::{Deserialize, Serialize};

use super::{RecipientAnswer, record_known};
use crate::table::TableCommand;
use crate::text::ADDRESS_BYTES_MAX;
use crate::{CommandError, CommandResult, OwnerId, State, domain_of};

const OBSERVATIONS_MAX: usize = 5_000;

/// What one node has learned about a recipient from a delivery or callout. Addresses have the form
/// that [`crate::blacklist::RecipientEvent`] describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecipientObservation {
    /// The server accepted mail for an address that has no recorded rejections.
    Accepted {
        address: String,
        at: UnixTime,
        #[serde(skip_serializing_if = "Added::is_omitted")]
        owner: Added<19, OwnerId>,
    },
    /// The server answered a callout.
    Answered {
        address: String,
        /// Whether the server accepts the recipient; `None` if its reply is inconclusive.
        is_known: Option<bool>,
        /// The version of the domain's row at the time of the callout.
        version: u64,
        at: UnixTime,
        /// The start of the server's reply, for display.
        reply: String,
        #[serde(skip_serializing_if = "Added::is_omitted")]
        owner: Added<19, OwnerId>,
    },
    /// The server answered a callout for a random address.
    CatchAll {
        /// The domain name, in lowercase A-labels.
        domain: String,
        /// Whether the server accepted the random address.
        is_catch_all: bool,
        /// The version of the domain's row at the time of the callout.
        version: u64,
        at: UnixTime,
    },
}

impl RecipientObservation {
    /// Returns the address or domain that the observation is about.
    pub fn subject(&self) -> &str {
        match self {
            Self::Accepted { address, .. } | Self::Answered { address, .. } => address,
            Self::CatchAll { domain, .. } => domain,
        }
    }
}

/// Records as known a recipient that a callout has confirmed, and removes it from the blacklist if
/// the domain has not changed since (`is_current`). Domains with VERP return paths are skipped:
/// their servers accept any recipient at RCPT, and report failures later.
fn confirm(state: &mut State, address: &str, at: UnixTime, is_current: bool) {
    if state.domains.uses_verp(domain_of(address)) {
        return;
    }
    if is_current {
        let now = state.request_time;
        let (policies, blacklist) = state.blacklist_mut();
        blacklist.correct(policies, address, at, now);
    }
    // The delivery that follows a callout is not reported while the callout's answer is still being
    // sent. So the answer makes the recipient known in its place, even if the domain has changed.
    record_known(state, address, at);
}

/// Applies a node's observations to the blacklist, the callout cache and the known recipients.
impl TableCommand for Vec<RecipientObservation> {
    fn apply(&self, state: &mut State) -> CommandResult {
        if self.len() > OBSERVATIONS_MAX {
            return Err(CommandError::invalid("a command has at most 5000 observations"));
        }
        let now = state.request_time;
        for observation in self.iter().filter(|one| one.subject().len() <= ADDRESS_BYTES_MAX) {
            match observation {
                RecipientObservation::Accepted { address, owner, .. }
                | RecipientObservation::Answered { address, owner, .. }
                    if !state.domains.is_current(domain_of(address), owner) => {}
                RecipientObservation::Accepted { address, at, .. } => {
                    let (policies, blacklist) = state.blacklist_mut();
                    blacklist.record_accepted(policies, address, *at, now);
                    record_known(state, address, *at);
                }
                RecipientObservation::Answered {
                    address, is_known, version, at, reply, ..
                } => {
                    let at = (*at).min(now);
                    let is_current =
                        state.recipients().is_current_version(domain_of(address), *version);
                    if is_current {
                        let answer = RecipientAnswer::new(*is_known, *version, at, reply);
                        state.answers.put(address, answer);
                    }
                    if *is_known == Some(true) {
                        confirm(state, address, at, is_current);
                    }
                }
                RecipientObservation::CatchAll { domain, is_catch_all, version, at } => {
                    if state.recipients().is_current_version(domain, *version) {
                        let at = (*at).min(now);
                        let answer = RecipientAnswer::new(Some(*is_catch_all), *version, at, "");
                        state.answers.put_domain(domain, answer);
                    }
                }
            }
        }
        Ok(self.len() as u64)
    }
}
