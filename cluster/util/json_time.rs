//! The one form of a time in JSON, RFC 3339 in UTC, and the one of a duration, a number of seconds.
//!
//! [`UnixTime`](crate::UnixTime) has this form by itself. Fields of other types name one of these
//! modules in `#[serde(with)]`.

use std::borrow::Cow;

use jiff::Timestamp;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The time that never comes, as in certificates (RFC 5280 section 4.1.2.5).
const NEVER: &str = "9999-12-31T23:59:59Z";

/// Microseconds since 1970 that are written as RFC 3339. A time after the year 9999 becomes the
/// last second of that year, which is read as `u64::MAX`.
#[derive(Debug)]
pub struct Rfc3339(pub(crate) u64);

impl Serialize for Rfc3339 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let us = i64::try_from(self.0).unwrap_or(i64::MAX);
        match Timestamp::from_microsecond(us) {
            Ok(at) => serializer.collect_str(&at),
            Err(_) => serializer.serialize_str(NEVER),
        }
    }
}

impl<'de> Deserialize<'de> for Rfc3339 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text == NEVER {
            return Ok(Self(u64::MAX));
        }
        let at = text.parse::<Timestamp>().ok();
        let us = at.and_then(|at| u64::try_from(at.as_microsecond()).ok());
        us.map(Self).ok_or_else(|| D::Error::custom("expected a time such as 2010-05-31T12:00:00Z"))
    }
}

impl JsonSchema for Rfc3339 {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Time".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "format": "date-time" })
    }
}

/// Declares a module for `#[serde(with)]` that converts a field to its form in JSON, and back.
macro_rules! adapter {
    ($(#[$doc:meta])* $name:ident: $field:ty => $json:ty, $write:expr, $read:expr) => {
        $(#[$doc])*
        pub mod $name {
            use super::*;

            #[doc(hidden)]
            pub fn serialize<S: Serializer>(field: &$field, to: S) -> Result<S::Ok, S::Error> {
                let write: fn($field) -> $json = $write;
                write(*field).serialize(to)
            }

            #[doc(hidden)]
            pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<$field, D::Error> {
                <$json>::deserialize(from).map($read)
            }
        }
    };
}

adapter! {
    /// Writes microseconds since 1970 as RFC 3339.
    us: u64 => Rfc3339, Rfc3339, |at| at.0
}

adapter! {
    /// Writes optional microseconds since 1970 as RFC 3339 or `null`.
    optional_us: Option<u64> => Option<Rfc3339>, |us| us.map(Rfc3339), |at| at.map(|at| at.0)
}

adapter! {
    /// Writes an optional duration as seconds with a fraction. A negative number is read as `None`.
    optional_seconds: Option<std::time::Duration> => Option<f64>,
    |duration| duration.map(|duration| duration.as_secs_f64()),
    |seconds| std::time::Duration::try_from_secs_f64(seconds?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::UnixTime;

    #[test]
    fn a_time_is_written_in_utc_and_read_with_any_offset() {
        let at = UnixTime::from_ms(1_275_307_200_250);
        assert_eq!(json!(at), "2010-05-31T12:00:00.25Z");
        assert_eq!(json!(Rfc3339(at.us() + 1)), "2010-05-31T12:00:00.250001Z");
        assert_eq!(from_value::<UnixTime>(json!("2010-05-31T14:00:00.25+02:00")).unwrap(), at);
        assert_eq!(from_value::<UnixTime>(json!(UnixTime::MAX)).unwrap(), UnixTime::MAX);
        for wrong in [json!(at.ms()), json!("2010-05-31T12:00:00"), json!("1969-12-31T00:00:00Z")] {
            assert!(from_value::<UnixTime>(wrong).is_err());
        }
    }
}
