//! What is counted, for whom, and in which intervals. Pure.

use std::ops::RangeInclusive;
use std::time::Duration;

use mxfleet_cluster::duration::{HOUR, MINUTE};
use mxfleet_cluster::settings::FilterKind;
use mxfleet_cluster::{HostId, OwnerId, UnixTime};
use ring::digest::{SHA256, digest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The time that a graph covers. Its last interval is the present one.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Period {
    /// 60 minutes, by minute
    Hour = 2,
    /// 24 hours, by hour
    #[default]
    Day = 0,
    /// 30 days, by day in UTC
    Month = 1,
}

impl Period {
    /// All of them, the shortest first. The database has their numbers.
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Month];

    /// Its length for people.
    pub fn label(self) -> &'static str {
        match self {
            Self::Hour => "60 minutes",
            Self::Day => "24 hours",
            Self::Month => "30 days",
        }
    }

    /// The length of an interval.
    pub fn interval(self) -> Duration {
        match self {
            Self::Hour => MINUTE,
            Self::Day => HOUR,
            Self::Month => 24 * HOUR,
        }
    }

    /// The numbers of its intervals, counted from 1970.
    pub fn intervals(self, now: UnixTime) -> RangeInclusive<u64> {
        let last = now.periods(self.interval());
        let earlier = match self {
            Self::Hour => 59,
            Self::Day => 23,
            Self::Month => 29,
        };
        last.saturating_sub(earlier)..=last
    }
}

/// Why a recipient was rejected.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// It is not on the recipient list, or the customer's server does not know it.
    UnknownRecipient,
    /// It is on the blacklist.
    Blacklisted,
    /// A rule about senders, a DNS list, Rspamd or a milter.
    Filter,
    /// Its domain is not a customer's.
    RelayDenied,
    /// Any reply that asks the client to try again.
    Temporary,
    /// Any other reason.
    Other,
}

impl Reason {
    /// All of them, in order.
    pub const ALL: [Self; 6] = [
        Self::UnknownRecipient,
        Self::Blacklisted,
        Self::Filter,
        Self::RelayDenied,
        Self::Temporary,
        Self::Other,
    ];

    /// The reason of a reply of the check with this name.
    pub(super) fn of(check: &str, reply: &str) -> Self {
        match check {
            _ if reply.starts_with('4') => Self::Temporary,
            "recipient_list" | "callout" => Self::UnknownRecipient,
            "blacklist" => Self::Blacklisted,
            _ if check.parse::<FilterKind>().is_ok() => Self::Filter,
            "served_domain" | "relay_syntax" => Self::RelayDenied,
            _ => Self::Other,
        }
    }

    /// Its name for people.
    pub fn label(self) -> &'static str {
        match self {
            Self::UnknownRecipient => "Unknown recipient",
            Self::Blacklisted => "Blacklisted",
            Self::Filter => "Sender or spam filter",
            Self::RelayDenied => "Relaying denied",
            Self::Temporary => "Temporary",
            Self::Other => "Other",
        }
    }
}

/// Whose mail is counted. It is a hash, so a row has the same size for any name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Scope(pub(super) i64);

impl Scope {
    /// All mail.
    pub const FLEET: Self = Self(0);

    /// The mail of a customer, or that for a domain while it was this customer's.
    pub fn of(owner: OwnerId, domain: Option<&str>) -> Self {
        Self::named(&format!("{owner} {}", domain.unwrap_or("")))
    }

    /// The mail that one host has handled.
    pub fn of_host(host: HostId) -> Self {
        Self::named(&format!("host {host}"))
    }

    fn named(name: &str) -> Self {
        let hash = digest(&SHA256, name.as_bytes());
        Self(i64::from_be_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default()))
    }
}

/// One of the values of a row. All but the first two are sums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// The most recipients in the queues of all hosts at one time.
    Queued,
    /// A host had mail before it began to count at this time: milliseconds since 1970, UTC.
    Began,
    /// Counts that were dropped because they could not be written.
    Dropped,
    /// Recipients of messages from clients.
    Accepted,
    /// Those that the next server accepted.
    Delivered,
    /// Those that failed, with or without a bounce.
    Failed,
    /// Those that an operator deleted.
    Removed,
    /// Recipients that were not accepted.
    Rejected(Reason),
}

impl Measure {
    fn index(self) -> usize {
        match self {
            Self::Queued => 0,
            Self::Began => 1,
            Self::Dropped => 2,
            Self::Accepted => 3,
            Self::Delivered => 4,
            Self::Failed => 5,
            Self::Removed => 6,
            Self::Rejected(reason) => 7 + reason as usize,
        }
    }
}

/// A number for each [`Measure`]. Their order is stored and sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Values(pub(super) [u64; Values::COUNT]);

impl Values {
    pub(super) const COUNT: usize = 13;
    /// The first values are maximums.
    pub(super) const MAXIMUMS: usize = 2;

    /// All others are 0.
    pub fn of(measure: Measure, value: u64) -> Self {
        let mut values = Self::default();
        values.0[measure.index()] = value;
        values
    }

    /// The value of a measure.
    pub fn get(&self, measure: Measure) -> u64 {
        self.0[measure.index()]
    }

    /// Include other events.
    pub fn add(&mut self, other: &Self) {
        for (index, (own, other)) in self.0.iter_mut().zip(other.0).enumerate() {
            *own = if index < Self::MAXIMUMS { other.max(*own) } else { own.saturating_add(other) };
        }
    }

    /// Include an earlier or later copy of the same row. Values only grow.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = other.max(*own));
    }
}

/// An interval of a scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Key(pub Period, pub u64, pub Scope);

/// What one process has counted: the key, a random number that stands for the process, and the
/// values. Only that process adds to it, so copies are merged without counting anything twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row(pub Key, pub u32, pub Values);
