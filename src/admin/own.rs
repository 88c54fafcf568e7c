//! The fields of API calls that can be absent (unchanged), `null` (reset to the default), or set to
//! a value.

use std::borrow::Cow;
use std::str::FromStr;

use mxfleet_state::domains::OptionValue;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};

/// A value that overrides a default. `None`, which is `null` in JSON, stands for the default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Own<T>(pub Option<T>);

impl<T> Own<T> {
    /// Creates a field that is present, with `value`. `None` selects the default.
    pub fn given(value: impl Into<Option<T>>) -> Option<Self> {
        Some(Self(value.into()))
    }
}

/// Returns the value of `field`, unless the field is absent or selects the default.
pub fn explicit_value<T>(field: &Option<Own<T>>) -> Option<&T> {
    field.as_ref()?.0.as_ref()
}

/// Deserializes a field that is present as `Some`, even if it is `null`. Serde would treat `null`
/// like an absent field.
pub(super) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

impl<T: JsonSchema> JsonSchema for Own<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        Option::<T>::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Option::<T>::json_schema(generator)
    }
}

impl FromStr for Own<bool> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        OptionValue::parse(text).map(|is_on| Self(Some(is_on)))
    }
}

macro_rules! read_as_usual {
    ($($type:ty),*) => {$(
        impl FromStr for Own<$type> {
            type Err = <$type as FromStr>::Err;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(|value| Self(Some(value)))
            }
        }
    )*};
}

read_as_usual!(String, u32, u64);
