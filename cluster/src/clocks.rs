//! The kinds of time. They differ when a host's clock is wrong, so each has a type of its own.
//!
//! | Time | Type | It decides |
//! | --- | --- | --- |
//! | Wall: this host's clock | `u64` | What is shown and logged |
//! | Agreed: the median of the hosts' clocks | [`AgreedTime`] | What all hosts must judge alike |
//! | State: the newest time of any command | [`StateTime`] | What expires in the tables |
//! | Queue: how long this host has run | `QueueTime` of the program | The age of a message |

/// The time that the fleet agrees on. Until clocks are compared, it may be late but not early.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgreedTime(u64);

impl AgreedTime {
    /// From milliseconds since 1970, UTC.
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Milliseconds since 1970, UTC.
    pub const fn ms(self) -> u64 {
        self.0
    }
}

/// The newest time of any command that the state has applied. It never goes back, so it may be
/// ahead of the agreed time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StateTime(pub(crate) u64);

impl StateTime {
    /// The time at which the state would apply a command now: milliseconds since 1970, UTC.
    pub(crate) fn next_ms(self, now: AgreedTime) -> u64 {
        self.0.max(now.0)
    }

    /// How long ago the last command was applied.
    pub(crate) fn age_ms(self, now: AgreedTime) -> u64 {
        now.0.saturating_sub(self.0)
    }
}

/// One moment on this host's clock and on the fleet's. Either may be far behind, and the host's
/// may be ahead, so the caller chooses the error that does no harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FleetClock {
    pub(crate) wall_ms: u64,
    pub(crate) agreed: AgreedTime,
}

impl FleetClock {
    pub fn agreed(self) -> AgreedTime {
        self.agreed
    }

    /// A time that has certainly passed: for what must not expire early. Milliseconds since 1970.
    pub fn earliest_ms(self) -> u64 {
        self.wall_ms.min(self.agreed.0)
    }

    /// A time that is not behind: for what must not last too long. Milliseconds since 1970.
    pub fn latest_ms(self) -> u64 {
        self.wall_ms.max(self.agreed.0)
    }
}
