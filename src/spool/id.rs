//! Queue IDs: the time at which a message began, in microseconds, and the number of the host.
//!
//! The IDs look like the long queue IDs of Postfix. They use 52 digits and consonants, so that no
//! ID spells a word. The length is fixed, so alphabetical order is time order.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use mxfleet_base::system::queue_clock::QueueTime;
use mxfleet_state::HostId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const ALPHABET: &[u8; 52] = b"0123456789BCDFGHJKLMNPQRSTVWXYZbcdfghjklmnpqrstvwxyz";
const BASE: u64 = 52;
const MICROS_DIGITS: usize = 10;
const NODE_DIGITS: usize = 3;
/// Length of an ID as text.
const ID_BYTES: usize = MICROS_DIGITS + NODE_DIGITS;
/// The latest time that ten digits can express, some 4580 years after 1970.
const MICROS_MAX: u64 = BASE.pow(10) - 1;

/// The bit of the host's number that distinguishes a renewed ID. No fleet has that many hosts.
const RENEWED: HostId = 1 << 15;

/// A queue ID, unique in the fleet forever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    micros: u64,
    node: HostId,
}

/// The error for a text that is not a valid queue ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a queue ID has 13 digits and consonants")]
pub struct IdError;

impl EntryId {
    /// Creates the ID of a message that began on `node` at the Unix time `micros`. Returns `None`
    /// after the year 6550.
    pub fn new(micros: u64, node: HostId) -> Option<Self> {
        (micros <= MICROS_MAX).then_some(Self { micros, node })
    }

    /// Returns the ID's timestamp in Unix microseconds. IDs strictly increase, so the timestamp can
    /// be ahead of the clock.
    pub fn micros(self) -> u64 {
        self.micros
    }

    /// Returns when the message was accepted, for measuring its age.
    pub fn time(self) -> QueueTime {
        QueueTime { us: self.micros }
    }

    /// Returns the ID of the host that accepted the message.
    pub fn node(self) -> HostId {
        self.node
    }

    /// Returns the ID under which mail that was kept before cluster version 19 gets its copy
    /// (`kept.rs`). Hosts take it for another message, but it is displayed like this ID.
    #[must_use]
    pub fn renewed(self) -> Self {
        Self { node: self.node | RENEWED, ..self }
    }

    /// Returns the ID by which people know the message, whether it was renewed or not.
    #[must_use]
    pub fn public(self) -> Self {
        Self { node: self.node & !RENEWED, ..self }
    }

    fn digits(self) -> [u8; ID_BYTES] {
        let mut text = [b'0'; ID_BYTES];
        let (mut micros, mut node) = (self.micros, u64::from(self.node));
        for place in (0..ID_BYTES).rev() {
            let rest = if place >= MICROS_DIGITS { &mut node } else { &mut micros };
            let digit = usize::try_from(*rest % BASE).unwrap_or(0);
            text[place] = ALPHABET[digit];
            *rest /= BASE;
        }
        text
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(str::from_utf8(&self.public().digits()).unwrap_or_default())
    }
}

impl FromStr for EntryId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let digits = text.as_bytes();
        if digits.len() != ID_BYTES {
            return Err(IdError);
        }
        let (micros, node) = digits.split_at(MICROS_DIGITS);
        let node = u16::try_from(parse_base52(node)?).map_err(|_| IdError)?;
        Self::new(parse_base52(micros)?, node).ok_or(IdError)
    }
}

fn parse_base52(digits: &[u8]) -> Result<u64, IdError> {
    digits.iter().try_fold(0_u64, |number, digit| {
        let value = ALPHABET.binary_search(digit).map_err(|_| IdError)?;
        Ok(number * BASE + value as u64)
    })
}

impl Serialize for EntryId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(str::from_utf8(&self.digits()).unwrap_or_default())
    }
}

impl<'de> Deserialize<'de> for EntryId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Assigns strictly increasing IDs, even if the clock is set back.
#[derive(Debug)]
pub(super) struct IdSource {
    last_micros: AtomicU64,
    node: HostId,
}

impl IdSource {
    /// Creates a source of IDs whose timestamps are later than `floor_micros`.
    pub(super) fn new(node: HostId, floor_micros: u64) -> Self {
        Self { last_micros: AtomicU64::new(floor_micros.min(MICROS_MAX)), node }
    }

    /// Assigns the next ID. Its timestamp is `wall_us`, or just after the previous ID if that is
    /// later.
    pub(super) fn next(&self, wall_us: u64) -> EntryId {
        let later = |last: u64| wall_us.max(last.saturating_add(1)).min(MICROS_MAX);
        let last = self
            .last_micros
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(later(last)))
            .unwrap_or_else(|last| last);
        EntryId { micros: later(last), node: self.node }
    }

    /// Ensures that all further IDs have timestamps later than `micros`.
    pub(super) fn skip_to(&self, micros: u64) {
        self.last_micros.fetch_max(micros.min(MICROS_MAX), Ordering::Relaxed);
    }

    /// Returns the timestamp of the latest assigned ID, which all further IDs exceed.
    pub(super) fn floor(&self) -> u64 {
        self.last_micros.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_thirteen_digits_and_reads_back() {
        for (micros, node) in [(0, 0), (1_780_000_000_000_000, 3), (MICROS_MAX, RENEWED - 1)] {
            let id = EntryId::new(micros, node).unwrap();
            let text = id.to_string();
            assert_eq!(text.len(), ID_BYTES);
            assert_eq!(text.parse(), Ok(id));
            let json = serde_json::to_string(&id).unwrap();
            assert_eq!(serde_json::from_str::<EntryId>(&json).unwrap(), id);
            let json = serde_json::to_string(&id.renewed()).unwrap();
            assert_eq!(serde_json::from_str::<EntryId>(&json).unwrap(), id.renewed());
            assert_eq!(id.renewed().to_string(), text);
        }
        assert_eq!(EntryId::new(MICROS_MAX + 1, 0), None);
    }

    #[test]
    fn text_order_is_time_order() {
        let ids: Vec<EntryId> =
            (0..40).map(|shift| EntryId::new((1 << shift) + 51, 7).unwrap()).collect();
        let mut texts: Vec<String> = ids.iter().map(EntryId::to_string).collect();
        texts.sort();
        let back: Vec<EntryId> = texts.iter().map(|text| text.parse().unwrap()).collect();
        assert_eq!(back, ids);
    }

    #[test]
    fn what_is_no_id_is_refused() {
        for text in ["", "0", "A000000000000", "000000000000é", "00000000000000", "0000000000zzz"]
        {
            assert_eq!(text.parse::<EntryId>(), Err(IdError), "{text}");
        }
    }

    #[test]
    fn ids_increase_though_the_clock_stands_or_goes_back() {
        let source = IdSource::new(1, 500);
        let micros: Vec<u64> =
            [100, 1000, 1000, 10, 2000].map(|wall| source.next(wall).micros()).into();
        assert_eq!(micros, [501, 1000, 1001, 1002, 2000]);
        assert_eq!(source.floor(), 2000);
    }
}
