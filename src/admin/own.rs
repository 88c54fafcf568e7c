//! Values that a row may have instead of their defaults.

use std::borrow::Cow;
use std::str::FromStr;

use mxfleet_cluster::OptionValue;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};

/// A value; `null` in JSON stands for the default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Own<T>(pub Option<T>);

impl<T> Own<T> {
    /// A field that is given, with this value.
    pub fn given(value: impl Into<Option<T>>) -> Option<Self> {
        Some(Self(value.into()))
    }
}

/// The value of a field, unless it is absent or the default.
pub fn own<T>(field: &Option<Own<T>>) -> Option<&T> {
    field.as_ref()?.0.as_ref()
}

/// Read a field that is present. Serde would take `null` for an absent one.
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
