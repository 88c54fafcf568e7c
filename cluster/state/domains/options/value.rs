//! The types of options, and their values as text.

use std::time::Duration;

use mxfleet_util::duration::{parse_duration, render_duration};
use serde::{Deserialize, Serialize};
use strum::{Display, VariantArray};

use crate::domains::Extensions;
use crate::settings::{CopyRule, FilterFailure, FilterMode, Phrases, QuarantineMode};
use crate::{Route, RouteError, Size, TlsPolicy, parse_size};

/// A type that a domain option can have, with its conversions to and from text.
///
/// **Invariant:** `parse` must read the result of `text` back as the same value, because options
/// are stored as text.
pub trait OptionValue: Sized {
    /// The type that represents the value in JSON and TOML.
    type Plain: ToString;

    /// Parses a value from its text on a command line or in the replicated state.
    ///
    /// # Errors
    ///
    /// Returns a message that describes the valid values if `text` is not one of them.
    fn parse(text: &str) -> Result<Self, String>;

    /// Returns the value for JSON and TOML, or `None` if the fleet's setting applies.
    fn plain(&self) -> Option<Self::Plain>;

    /// Returns the value as it is written on a command line, or `None` if the fleet's setting
    /// applies.
    fn text(&self) -> Option<String> {
        self.plain().map(|plain| plain.to_string())
    }
}

/// How a recipient is verified before it is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum Verify {
    /// The domain's server is not asked about recipients.
    #[default]
    Off,
    /// Recipients are verified by a callout to the domain's server, if it is up.
    Callout,
}

/// Which recipients of a domain are accepted while its server is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Display, VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum OutageRecipients {
    /// All usual recipients are accepted, as well as those that a callout would have rejected.
    #[default]
    All,
    /// Only known recipients are accepted, plus `outage.unknown_per_hour` others each hour.
    Known,
}

/// The mode of an MTA-STS policy, which decides what senders do if an MX host is not in the policy
/// or has no valid certificate.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Display, VariantArray,
)]
#[strum(serialize_all = "lowercase")]
pub enum MtaStsMode {
    /// Senders deliver regardless of the policy. A policy file calls this mode `none`.
    #[default]
    Off,
    /// Senders deliver despite a policy failure, and report it (RFC 8460).
    Testing,
    /// Senders do not deliver to a host that fails the policy.
    Enforce,
}

/// The envelope sender of relayed mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum ReturnPath {
    /// Relayed mail keeps its original envelope sender.
    Plain,
    /// The envelope sender is a signed address of the fleet, so that bounces come back to the
    /// fleet.
    Verp,
}

/// A score of Rspamd, from 0.1 to 1000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Score(u32);

impl Score {
    /// Returns the score in tenths of a point.
    pub fn tenths(self) -> u32 {
        self.0
    }
}

fn is_not(text: &str, expected: &str) -> String {
    format!("`{}` is not {expected}", text.escape_debug())
}

fn word<T: VariantArray + ToString + Copy>(text: &str) -> Result<T, String> {
    T::VARIANTS.iter().copied().find(|word| word.to_string() == text).ok_or_else(|| {
        let words: Vec<String> = T::VARIANTS.iter().map(T::to_string).collect();
        is_not(text, &format!("`{}` or `default`", words.join("`, `")))
    })
}

macro_rules! option_values {
    ($($($type:ty),+ => $plain:ty, $parse:expr, $show:expr;)*) => {$($(
        impl OptionValue for $type {
            type Plain = $plain;

            fn parse(text: &str) -> Result<Self, String> {
                ($parse)(text)
            }

            fn plain(&self) -> Option<$plain> {
                ($show)(self)
            }
        }
    )+)*};
}

option_values! {
    TlsPolicy, Extensions, Phrases => String,
        |text: &str| text.parse::<Self>().map_err(|error| error.to_string()),
        |value: &Self| Some(value.to_string());
    Option<Route>, Option<TlsPolicy> => String,
        |text: &str| text.parse().map(Some).map_err(|error: RouteError| error.to_string()),
        |value: &Self| value.as_ref().map(ToString::to_string);
    Verify, OutageRecipients, MtaStsMode, ReturnPath => String,
        word,
        |value: &Self| Some(value.to_string());
    Option<CopyRule>, Option<FilterMode>, Option<FilterFailure>, Option<QuarantineMode> => String,
        |text| word(text).map(Some),
        |value: &Self| value.map(|word| word.to_string());
    Option<u32> => u32, count, Self::clone;
    Option<u64> => u64, count, Self::clone;
    Option<Duration> => String,
        duration,
        |value: &Self| value.map(render_duration);
    Option<Size> => String, size, |value: &Self| value.map(Size::text);
    Option<Score> => String,
        score,
        |value: &Self| value.map(|Score(tenths)| format!("{}.{}", tenths / 10, tenths % 10));
}

/// Parses a count. As with sizes, durations and scores, 0 stands for the default and yields `None`.
fn count<T: std::str::FromStr + Default + PartialEq>(text: &str) -> Result<Option<T>, String> {
    let count: T = text.parse().map_err(|_| is_not(text, "a number"))?;
    Ok((count != T::default()).then_some(count))
}

fn size(text: &str) -> Result<Option<Size>, String> {
    let bytes = parse_size(text).ok_or_else(|| is_not(text, "a size such as 10240000 or 25MiB"))?;
    Ok((bytes != 0).then_some(Size(bytes)))
}

fn duration(text: &str) -> Result<Option<Duration>, String> {
    let duration =
        parse_duration(text).ok_or_else(|| is_not(text, "a duration such as 90s, 4h or 5d"))?;
    Ok((!duration.is_zero()).then_some(duration))
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the range is checked")]
fn score(text: &str) -> Result<Option<Score>, String> {
    let score: Option<f64> = text.parse().ok().filter(|score| (0.0..=1000.0).contains(score));
    let tenths = (score.ok_or("a score is between 0 and 1000")? * 10.0).round() as u32;
    Ok((tenths != 0).then_some(Score(tenths)))
}

impl OptionValue for bool {
    type Plain = Self;

    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "on" | "true" => Ok(true),
            "off" | "false" => Ok(false),
            _ => Err("it is `on` or `off`".to_owned()),
        }
    }

    fn plain(&self) -> Option<Self> {
        Some(*self)
    }

    fn text(&self) -> Option<String> {
        Some(if *self { "on" } else { "off" }.to_owned())
    }
}
