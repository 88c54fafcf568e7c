//! How formats grow: values that exist only once the fleet has reached a cluster version.
//!
//! A stored type may gain a field of the type [`Added`], and an enum a variant that contains a
//! [`Since`]. Only the replicated state creates a `Since` (`Hosts::since`), so nothing new reaches
//! a disk or a peer while a host may still return to the previous program. A call may gain a plain
//! field that is marked with [`is_unused`], and an enum a plain value with a version
//! (`Hosts::allow`). `tests/formats` rejects every other change of a released type.
//!
//! bincode is positional, so its envelope names the newest version that the content needs, and
//! fields of later versions are left out. A value without new content therefore has the same bytes
//! in every program. JSON needs no version, because it names its fields.

use std::cell::Cell;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The newest cluster version that this program understands. It grows with every release that
/// changes what is stored or sent, or what a command does.
pub const CLUSTER_VERSION: u16 = 19;
/// The cluster version of mxfleet 1.0.0-rc.3, whose data and hosts every later program accepts.
pub const OLDEST_VERSION: u16 = 18;

/// A value that needs the cluster version `VERSION`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Since<const VERSION: u16, T = ()>(T);

impl<const VERSION: u16, T> Since<VERSION, T> {
    /// Wraps a value without checking the cluster version. Use this only in decoders that do not
    /// use serde, where the writer of the data had the version.
    pub const fn decoded(value: T) -> Self {
        Self(value)
    }

    /// Wraps another value, using `self` as proof that the fleet has reached `VERSION`.
    pub fn with<U>(&self, value: U) -> Since<VERSION, U> {
        Since(value)
    }
}

impl<const VERSION: u16, T> Deref for Since<VERSION, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<const VERSION: u16, T: Serialize> Serialize for Since<VERSION, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        NEEDED.set(NEEDED.get().max(VERSION));
        self.0.serialize(serializer)
    }
}

impl<'de, const VERSION: u16, T: Deserialize<'de>> Deserialize<'de> for Since<VERSION, T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self)
    }
}

/// A field that was added in the cluster version `VERSION`; empty in older data. Declare it with
/// `#[serde(skip_serializing_if = "Added::is_omitted")]`. In JSON, `null` is empty too, so `T` must
/// not be `()` or an `Option`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Added<const VERSION: u16, T>(Option<Since<VERSION, T>>);

impl<const VERSION: u16, T> Added<VERSION, T> {
    /// Returns the value, or `None` if the field is empty.
    pub fn get(&self) -> Option<&T> {
        self.0.as_deref()
    }

    /// Returns whether serialization must skip this field, because it is empty and newer than the
    /// layout being written.
    pub fn is_omitted(&self) -> bool {
        self.0.is_none() && LAYOUT.get() < VERSION
    }
}

impl<const VERSION: u16, T> Default for Added<VERSION, T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<const VERSION: u16, T> From<Since<VERSION, T>> for Added<VERSION, T> {
    fn from(value: Since<VERSION, T>) -> Self {
        Self(Some(value))
    }
}

impl<const VERSION: u16, T: Serialize> Serialize for Added<VERSION, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de, const VERSION: u16, T: Deserialize<'de>> Deserialize<'de> for Added<VERSION, T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() && LAYOUT.get() < VERSION {
            return Ok(Self(None));
        }
        Option::deserialize(deserializer).map(Self)
    }
}

/// Returns whether a plain field that a call has gained in the cluster version `VERSION` has its
/// default. Declare the field with `#[serde(default, skip_serializing_if = "is_unused::<19, _>")]`.
/// With any other value, the call needs that version, because an older host would ignore the field.
pub fn is_unused<const VERSION: u16, T: Default + PartialEq>(value: &T) -> bool {
    let is_unused = *value == T::default();
    if !is_unused {
        NEEDED.set(NEEDED.get().max(VERSION));
    }
    is_unused
}

// The versions are thread-local, because serde passes no context from a format to the types that it
// encodes.
thread_local! {
    /// The binary data that is being read or written has the fields up to this version.
    static LAYOUT: Cell<u16> = const { Cell::new(0) };
    /// The highest cluster version of any new value in the data that is being written.
    static NEEDED: Cell<u16> = const { Cell::new(0) };
}

/// Runs `work`, which reads or writes binary data, with the fields that exist in cluster version
/// `version`.
pub(crate) fn with_layout<R>(version: u16, work: impl FnOnce() -> R) -> R {
    let outer = LAYOUT.replace(version);
    let result = work();
    LAYOUT.set(outer);
    result
}

/// Runs `write` with the oldest layout that can hold its data. Returns the result and the version
/// of that layout, which is 0 if the data contains nothing new.
pub fn in_oldest_layout<R>(write: impl Fn() -> R) -> (R, u16) {
    let outer = NEEDED.replace(0);
    let written = with_layout(0, &write);
    let needed = NEEDED.get();
    let written = if needed == 0 { written } else { with_layout(needed, &write) };
    NEEDED.set(outer);
    (written, needed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{self, CodecError, Kind};

    const NEXT: u16 = CLUSTER_VERSION + 1;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Released {
        name: String,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Grown {
        name: String,
        #[serde(skip_serializing_if = "Added::is_omitted")]
        size: Added<3, u32>,
        #[serde(skip_serializing_if = "Added::is_omitted")]
        note: Added<4, String>,
        #[serde(skip_serializing_if = "Added::is_omitted")]
        next: Added<NEXT, bool>,
    }

    fn released() -> Released {
        Released { name: "a".to_owned() }
    }

    fn grown() -> Grown {
        Grown { name: "a".to_owned(), ..Grown::default() }
    }

    #[test]
    fn empty_fields_change_no_byte() {
        let old = codec::encode(Kind::Meta, &vec![released(), released()]).unwrap();
        assert_eq!(codec::encode(Kind::Meta, &vec![grown(), grown()]).unwrap(), old);
        assert_eq!(codec::decode(Kind::Meta, &old), Ok(vec![grown(), grown()]));
        let old = serde_json::to_string(&released()).unwrap();
        assert_eq!(serde_json::to_string(&grown()).unwrap(), old);
        assert_eq!(serde_json::from_str::<Grown>(&old).unwrap(), grown());
    }

    #[test]
    fn rows_with_and_without_new_fields_share_an_envelope() {
        let sized = || Grown { size: Since(7).into(), ..grown() };
        let noted = || Grown { note: Since("b".to_owned()).into(), ..grown() };
        for (rows, version) in [(vec![grown(), sized()], 3), (vec![sized(), grown(), noted()], 4)] {
            assert_eq!(codec::version_needed(&rows), version);
            let bytes = codec::encode(Kind::Meta, &rows).unwrap();
            assert_eq!(codec::size(&rows), Ok(bytes.len()));
            assert_eq!(codec::decode::<Vec<Grown>>(Kind::Meta, &bytes).as_ref(), Ok(&rows));
            let json = serde_json::to_string(&rows).unwrap();
            assert_eq!(serde_json::from_str::<Vec<Grown>>(&json).unwrap(), rows);
        }
    }

    #[test]
    fn data_of_the_next_version_is_refused_with_that_version() {
        let bytes = codec::encode(Kind::Meta, &Grown { next: Since(true).into(), ..grown() });
        let error = codec::decode::<Released>(Kind::Meta, &bytes.unwrap()).unwrap_err();
        assert!(error.is_newer());
        assert_eq!(error, CodecError::Version(NEXT));
    }
}
