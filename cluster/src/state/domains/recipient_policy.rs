//! Which recipients of a domain are accepted, where this differs from the fleet's settings.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::duration::render_duration;
use crate::state::CommandError;
use crate::state::settings::blacklist;

/// A domain's own values; `None` is the fleet's setting.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecipientPolicy {
    /// Whether no recipient of this domain is blacklisted, and rejections are not counted.
    pub blacklist_off: bool,
    /// As the setting `blacklist.threshold`.
    pub threshold: Option<u64>,
    /// As the setting `blacklist.window`, in milliseconds.
    pub window_ms: Option<u64>,
    /// As the setting `blacklist.hold`, in milliseconds.
    pub hold_ms: Option<u64>,
    /// How a recipient is verified at RCPT.
    pub verify: Verify,
}

/// How a recipient is verified before it is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Verify {
    /// It is not.
    #[default]
    Off,
    /// By a callout to the domain's server, if it is up.
    Callout,
}

impl FromStr for Verify {
    type Err = CommandError;

    fn from_str(text: &str) -> Result<Self, CommandError> {
        match text {
            "off" => Ok(Self::Off),
            "callout" => Ok(Self::Callout),
            _ => Err(CommandError::invalid("verification is `off` or `callout`")),
        }
    }
}

impl fmt::Display for Verify {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Callout => "callout",
        })
    }
}

/// New values for a [`RecipientPolicy`]; `None` keeps the old one, `Some(None)` restores the
/// fleet's setting.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecipientChange {
    /// Whether the blacklist is off.
    pub blacklist_off: Option<bool>,
    pub threshold: Option<Option<u64>>,
    /// The window, in milliseconds.
    pub window_ms: Option<Option<u64>>,
    /// The hold, in milliseconds.
    pub hold_ms: Option<Option<u64>>,
    /// How recipients are verified.
    pub verify: Option<Verify>,
}

impl RecipientChange {
    pub(super) fn apply(&self, policy: &mut RecipientPolicy) {
        policy.blacklist_off = self.blacklist_off.unwrap_or(policy.blacklist_off);
        policy.threshold = self.threshold.unwrap_or(policy.threshold);
        policy.window_ms = self.window_ms.unwrap_or(policy.window_ms);
        policy.hold_ms = self.hold_ms.unwrap_or(policy.hold_ms);
        policy.verify = self.verify.unwrap_or(policy.verify);
    }
}

impl fmt::Display for RecipientChange {
    /// As options of a command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(is_off) = self.blacklist_off {
            write!(f, " --blacklist {}", if is_off { "off" } else { "on" })?;
        }
        if let Some(count) = self.threshold {
            write!(f, " --blacklist-threshold {}", count.unwrap_or(0))?;
        }
        for (name, ms) in [("window", self.window_ms), ("hold", self.hold_ms)] {
            if let Some(ms) = ms {
                write!(f, " --blacklist-{name} {}", render_duration(ms.unwrap_or(0)))?;
            }
        }
        self.verify.map_or(Ok(()), |verify| write!(f, " --verify {verify}"))
    }
}

impl RecipientPolicy {
    /// The bounds are those of the fleet's settings.
    pub(super) fn check(&self) -> Result<(), CommandError> {
        for (setting, value) in [
            (blacklist::THRESHOLD.setting, self.threshold.map(|count| count.to_string())),
            (blacklist::WINDOW.setting, self.window_ms.map(render_duration)),
            (blacklist::HOLD.setting, self.hold_ms.map(render_duration)),
        ] {
            value.map_or(Ok(()), |value| setting.check(&value))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_has_the_limits_of_the_settings() {
        let refused = |policy: RecipientPolicy| policy.check().unwrap_err().to_string();
        let policy = RecipientPolicy { threshold: Some(11), ..RecipientPolicy::default() };
        assert_eq!(refused(policy), "blacklist.threshold must be a whole number from 1 to 10");
        let policy = RecipientPolicy { window_ms: Some(1), ..RecipientPolicy::default() };
        assert_eq!(
            refused(policy),
            "blacklist.window must be a duration from 1s to 60d, such as 90s, 4h or 5d"
        );
    }
}
