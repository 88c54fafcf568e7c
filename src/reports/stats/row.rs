//! The data types of the statistics: what is counted, for whom, and in which intervals.

use std::ops::RangeInclusive;
use std::time::Duration;

use mxfleet_state::settings::FilterKind;
use mxfleet_state::{HostId, OwnerId};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, HOUR, MINUTE};
use ring::digest::{SHA256, digest};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// How many days the daily rows stay: enough to compare a month with that of the year before.
pub const DAYS_KEPT: u64 = 400;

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
    /// All periods, shortest first. The database stores their discriminants.
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Month];

    /// Returns the length of the period as text, such as "24 hours".
    pub fn label(self) -> &'static str {
        match self {
            Self::Hour => "60 minutes",
            Self::Day => "24 hours",
            Self::Month => "30 days",
        }
    }

    /// Returns the length of one interval of the period, which is one data point in a graph.
    pub fn interval(self) -> Duration {
        match self {
            Self::Hour => MINUTE,
            Self::Day => HOUR,
            Self::Month => 24 * HOUR,
        }
    }

    /// Returns the numbers, counted from 1970, of the intervals in the period that ends at `now`.
    pub fn intervals(self, now: UnixTime) -> RangeInclusive<u64> {
        let last = now.periods(self.interval());
        let earlier = match self {
            Self::Hour => 59,
            Self::Day => 23,
            Self::Month => 29,
        };
        last.saturating_sub(earlier)..=last
    }

    /// Returns the number of the oldest interval whose rows are kept at `now`.
    pub fn first_kept(self, now: UnixTime) -> u64 {
        match self {
            Self::Hour | Self::Day => *self.intervals(now).start(),
            Self::Month => now.periods(DAY).saturating_sub(DAYS_KEPT),
        }
    }
}

/// Why a recipient was rejected.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The recipient is not on the recipient list, or is unknown to the customer's server.
    UnknownRecipient,
    /// The recipient is on the blacklist.
    Blacklisted,
    /// A sender rule, a DNS list, Rspamd or a milter rejected the mail.
    Filter,
    /// The recipient's domain does not belong to a customer.
    RelayDenied,
    /// The rejection was temporary (4xx), whatever its cause.
    Temporary,
    /// The recipient was rejected permanently for any other reason.
    Other,
}

impl Reason {
    /// All reasons for rejections, in the order of their declaration.
    pub const ALL: [Self; 6] = [
        Self::UnknownRecipient,
        Self::Blacklisted,
        Self::Filter,
        Self::RelayDenied,
        Self::Temporary,
        Self::Other,
    ];

    /// Classifies a rejection by the name of its check and by the SMTP reply.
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

    /// Returns the name of the reason for display.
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

/// Whose mail a row counts: the fleet, a host, a customer or a domain. The name is hashed, so that
/// all rows have the same size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Scope(pub(super) i64);

impl Scope {
    /// The scope that counts all mail of the fleet.
    pub const FLEET: Self = Self(0);

    /// Returns the scope of a customer's mail, or of the mail to `domain` while the customer owned
    /// it.
    pub fn of(owner: OwnerId, domain: Option<&str>) -> Self {
        Self::named(&format!("{owner} {}", domain.unwrap_or("")))
    }

    /// Returns the scope of the mail that `host` has handled.
    pub fn of_host(host: HostId) -> Self {
        Self::named(&format!("host {host}"))
    }

    fn named(name: &str) -> Self {
        let hash = digest(&SHA256, name.as_bytes());
        Self(i64::from_be_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default()))
    }
}

/// A quantity in a row of the statistics. `Queued` and `Began` are maximums; the others are sums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// The peak number of recipients in the queues of all hosts.
    Queued,
    /// The time at which a host with earlier, uncounted mail began to count, in milliseconds since
    /// 1970, UTC.
    Began,
    /// How often counts were dropped because they could not be written.
    Dropped,
    /// The number of recipients of messages accepted from SMTP clients.
    Accepted,
    /// The number of recipients that the next hop accepted.
    Delivered,
    /// The number of recipients that failed, with or without a bounce.
    Failed,
    /// The number of recipients that an operator deleted from the queue.
    Removed,
    /// The number of recipients that the fleet rejected for the given reason.
    Rejected(Reason),
    /// The number of failed recipients that were queued again later. They are counted at the time
    /// of their failure, which they take back.
    Requeued,
    /// The number of accepted recipients whose client used TLS, or did not.
    Received {
        is_encrypted: bool,
    },
    /// The number of delivered recipients whose server was reached with TLS, or without.
    Sent {
        is_encrypted: bool,
    },
    /// The number of accepted messages. One for several domains of a customer counts for each of
    /// them, and once for the customer.
    Messages,
    /// The size of those messages.
    Bytes,
    /// The number of rejected recipients whose message went into the quarantine.
    Quarantined,
    /// How often a process has begun to count on this day, and how often it has written all its
    /// counts and ended. They differ after a crash.
    Opened,
    Closed,
}

impl Measure {
    pub(super) fn index(self) -> usize {
        match self {
            Self::Queued => 0,
            Self::Began => 1,
            Self::Dropped => 2,
            Self::Accepted => 3,
            Self::Delivered => 4,
            Self::Failed => 5,
            Self::Removed => 6,
            Self::Rejected(reason) => 7 + reason as usize,
            Self::Requeued => 13,
            Self::Received { is_encrypted } => 14 + usize::from(is_encrypted),
            Self::Sent { is_encrypted } => 16 + usize::from(is_encrypted),
            Self::Messages => 18,
            Self::Bytes => 19,
            Self::Quarantined => 20,
            Self::Opened => 21,
            Self::Closed => 22,
        }
    }
}

/// The column of each [`Measure`] in the database, with the cluster version that it needs. The order
/// is part of the disk and network formats, so a new column goes to the end.
pub(super) const COLUMNS: &[(&str, u16)] = &[
    ("queued", 0),
    ("began", 0),
    ("dropped", 0),
    ("accepted", 0),
    ("delivered", 0),
    ("failed", 0),
    ("removed", 0),
    ("unknown_recipient", 0),
    ("blacklisted", 0),
    ("filtered", 0),
    ("relay_denied", 0),
    ("temporary", 0),
    ("other", 0),
    ("requeued", 19),
    ("received_plain", 19),
    ("received_tls", 19),
    ("sent_plain", 19),
    ("sent_tls", 19),
    ("messages", 19),
    ("bytes", 19),
    ("quarantined", 19),
    ("opened", 19),
    ("closed", 19),
];

/// One number for each of the [`Measure`]s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Values(pub(super) [u64; Values::COUNT]);

/// Leaves out the new columns while they are 0, because an older host refuses a longer list.
impl Serialize for Values {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0[..self.width()].serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut numbers = Vec::<u64>::deserialize(deserializer)?.into_iter();
        Ok(Self(std::array::from_fn(|_| numbers.next().unwrap_or(0))))
    }
}

impl Values {
    pub(super) const COUNT: usize = COLUMNS.len();
    /// The number of leading values that are combined by maximum instead of by sum.
    pub(super) const MAXIMUMS: usize = 2;

    /// Creates values in which `measure` is `value` and all other measures are 0.
    pub fn of(measure: Measure, value: u64) -> Self {
        let mut values = Self::default();
        values.0[measure.index()] = value;
        values
    }

    /// Returns the values without those of the columns that need more than the cluster `version`.
    pub(super) fn in_version(self, version: u16) -> Self {
        Self(std::array::from_fn(|at| if COLUMNS[at].1 <= version { self.0[at] } else { 0 }))
    }

    /// Returns the number of columns that the values need: those of every version, and all up to
    /// the last that is not 0.
    pub(super) fn width(&self) -> usize {
        let is_needed = |(value, (_, since)): (&u64, &(_, u16))| *value != 0 || *since == 0;
        self.0.iter().zip(COLUMNS).rposition(is_needed).map_or(0, |last| last + 1)
    }

    /// Returns the value of `measure`.
    pub fn get(&self, measure: Measure) -> u64 {
        self.0[measure.index()]
    }

    /// Adds the counts of `other`, and keeps the larger value of each measure that is a maximum.
    pub fn add(&mut self, other: &Self) {
        for (index, (own, other)) in self.0.iter_mut().zip(other.0).enumerate() {
            *own = if index < Self::MAXIMUMS { other.max(*own) } else { own.saturating_add(other) };
        }
    }

    /// Merges another copy of the same row. Values only grow, so the larger value wins.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = other.max(*own));
    }
}

/// The key of a row of the statistics: the period, the number of the interval, and the scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Key(pub Period, pub u64, pub Scope);

/// What one process has counted: the key, a random number that stands for the process, and the
/// values. Only that process adds to it, so copies are merged without counting anything twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessCounts(pub Key, pub u32, pub Values);
