//! Replays past mail against a state that is not in effect yet. No server or filter is asked.

use std::net::IpAddr;

use mxfleet_base::smtp::{Address, ReversePath};
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;

use super::checks::{CHECKS, CUSTOMER_ACTIVE, SERVED_DOMAIN};
use super::{Policy, bytes_max};
use crate::filter::blocked_by_rules;

/// What is known about a past message for one recipient.
#[derive(Debug, Clone)]
pub struct PastMail {
    /// The recipient address as the client gave it.
    pub to: Address,
    pub from: ReversePath,
    pub client: Option<IpAddr>,
    /// The size of the message text.
    pub bytes: u64,
}

/// Why mail would not be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("the domain is removed")]
    Domain,
    #[error("the customer is suspended")]
    Customer,
    #[error("no such recipient")]
    Recipient,
    #[error("the sender is blocked")]
    Sender,
    #[error("the message is too large")]
    Size,
}

impl Policy {
    /// Returns why a fleet with this state would refuse the mail, or `None` if it would accept it.
    pub fn replay(&self, state: &State, mail: &PastMail, now: UnixTime) -> Option<Refused> {
        let to = self.recipient(state, mail.to.clone());
        let input = self.input(state, &to, now);
        let client = mail.client.map(|ip| (ip, None));
        let limits =
            [bytes_max(state, &to), Some(state.settings().get(settings::smtp::MESSAGE_SIZE_MAX))];
        match CHECKS.iter().find(|check| (check.run)(&input).is_some()).map(|check| check.name) {
            Some(SERVED_DOMAIN) => Some(Refused::Domain),
            Some(CUSTOMER_ACTIVE) => Some(Refused::Customer),
            Some(_) => Some(Refused::Recipient),
            None if blocked_by_rules(state, &mail.to, &mail.from, client).is_some() => {
                Some(Refused::Sender)
            }
            None => {
                limits.into_iter().flatten().any(|max| mail.bytes > max).then_some(Refused::Size)
            }
        }
    }
}
