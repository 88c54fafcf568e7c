//! The settings and limits of the fleet in this run.

use std::sync::LazyLock;
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_state::State;
use mxfleet_state::settings::{host, incident, queue, spool};

use crate::chance::{PROFILE, Profile, number, one_of, percent};

pub(crate) static SETTINGS: LazyLock<Settings> = LazyLock::new(Settings::draw);

/// Waiting costs CPU time even in a simulation, so most runs have short timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumIter)]
pub(crate) enum Timers {
    Default,
    Short,
    /// The run also outlasts `queue.lifetime`, and one server never works.
    ShortLifetime,
}

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) timers: Timers,
    pub(crate) retry_min: Duration,
    pub(crate) retry_max: Duration,
    pub(crate) lifetime: Duration,
    pub(crate) keep_failed: Duration,
    /// Whether `kept_bytes_max` is so small that kept mail is evicted.
    pub(crate) evicts: bool,
    pub(crate) incident_after: Duration,
    pub(crate) lost_after: Duration,
    pub(crate) isolation_wait: Duration,
    /// Whether `spool.copies` is `require`.
    pub(crate) requires_copies: bool,
}

impl Settings {
    fn draw() -> Self {
        match number(0..12) {
            0 => Self::defaults(),
            1 => Self::short(Timers::ShortLifetime, Duration::from_mins(5)),
            _ => Self::short(Timers::Short, Duration::from_hours(1)),
        }
    }

    fn defaults() -> Self {
        let state = State::default();
        Self {
            timers: Timers::Default,
            retry_min: state.settings().get(queue::RETRY_MIN),
            retry_max: state.settings().get(queue::RETRY_MAX),
            lifetime: state.settings().get(queue::LIFETIME),
            keep_failed: state.settings().get(queue::KEEP_FAILED),
            evicts: false,
            incident_after: state.settings().get(incident::AFTER),
            lost_after: state.settings().get(host::LOST_AFTER),
            isolation_wait: state.settings().get(spool::ISOLATION_WAIT),
            requires_copies: false,
        }
    }

    fn short(timers: Timers, lifetime: Duration) -> Self {
        // With the longer pauses, deferred mail is not due yet when it is taken over.
        let [retry_min, retry_max] = one_of(&[[3, 10], [20, 25]]).map(Duration::from_secs);
        let is_impatient = percent(if *PROFILE == Profile::Outages { 70 } else { 30 });
        Self {
            timers,
            retry_min,
            retry_max,
            lifetime,
            keep_failed: Duration::from_secs(if percent(15) { 60 } else { 86_400 }),
            evicts: percent(25),
            incident_after: Duration::from_secs(6),
            lost_after: Duration::from_secs(10),
            isolation_wait: Duration::from_secs(if is_impatient { 25 } else { 3600 }),
            requires_copies: percent(30),
        }
    }

    /// The names and values for `mxfleet config set`.
    pub(crate) fn values(&self) -> impl Iterator<Item = (&'static str, String)> {
        let durations = [
            ("delivery.address_notice", Duration::ZERO),
            ("queue.retry_min", self.retry_min),
            ("queue.retry_max", self.retry_max),
            ("queue.lifetime", self.lifetime),
            ("queue.keep_failed", self.keep_failed),
            ("incident.after", self.incident_after),
            ("host.lost_after", self.lost_after),
            ("spool.isolation_wait", self.isolation_wait),
        ];
        let copies = if self.requires_copies { "require" } else { "prefer" };
        let words = [("service.notifications", "off".into()), ("spool.copies", copies.into())];
        durations
            .map(|(name, time)| (name, format!("{}s", time.as_secs())))
            .into_iter()
            .chain(words)
    }

    /// The sizes are always small enough that a few hundred messages reach them.
    pub(crate) fn limits(&self) -> Limits {
        let limits = Limits {
            segment_bytes: 64 << 10,
            delivered_text_retention: Duration::from_secs(20),
            // A pause of compaction would block the only thread.
            compact_bytes_per_second: u64::MAX,
            inline_message_bytes_max: 4 << 10,
            fresh_message_bytes_max: 8 << 10,
            kept_bytes_max: if self.evicts { 16 << 10 } else { Limits::default().kept_bytes_max },
            ..Limits::default()
        };
        let timeout = Duration::from_secs(15);
        match self.timers {
            Timers::Default => limits,
            Timers::Short | Timers::ShortLifetime => Limits {
                connect_timeout: timeout,
                reply_timeout: timeout,
                data_reply_timeout: timeout,
                data_block_timeout: timeout,
                final_reply_timeout: timeout,
                probe_pause_min: Duration::from_secs(2),
                probe_pause_max: Duration::from_secs(8),
                ..limits
            },
        }
    }
}
