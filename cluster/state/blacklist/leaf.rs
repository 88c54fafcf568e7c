//! Encodes a leaf, one hash bucket of the blacklist: a few addresses with their histories, as one
//! byte string.
//!
//! ```text
//! record: length of the rest u16 | length of the address, and its top bit, u16 | address |
//!         if the top bit is set: when it last accepted mail u48 |
//!         if it was rejected: the oldest time u48 | the differences to the next times, as varints
//! ```
//!
//! Times are milliseconds since 1970; numbers are little-endian; records are in order of address.
//! An address with one rejection takes its own length and 10 bytes, so ten million of them fit.
//! Copying a leaf is one `memcpy`.
//!
//! **Invariant:** parsing terminates without a panic, whatever the bytes are.

use std::ops::Range;
use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::millis;

/// The number of rejections that are kept for an address, which is also the highest possible
/// threshold.
pub(crate) const REJECTIONS_MAX: usize = 10;
/// The tolerated difference between the clocks of two hosts, for example when one saw a rejection
/// and the other made a callout.
pub(crate) const CLOCK_SKEW: Duration = Duration::from_mins(5);
/// The flag in a record's address length which marks that the time of the last accepted mail
/// follows the address.
const ACCEPTED_BIT: u16 = 1 << 15;

/// The times of an address's newest rejections, the oldest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RejectionTimes {
    count: usize,
    at: [UnixTime; REJECTIONS_MAX],
}

impl RejectionTimes {
    /// Creates a list with the single rejection time `at`.
    pub(crate) fn one(at: UnixTime) -> Self {
        let mut times = Self::default();
        times.push(at);
        times
    }

    /// Appends a time that is newer than all others, and drops the oldest if the list is full.
    pub(crate) fn push(&mut self, at: UnixTime) {
        if self.count == REJECTIONS_MAX {
            self.at.rotate_left(1);
            self.count -= 1;
        }
        if let Some(place) = self.at.get_mut(self.count) {
            *place = at;
            self.count += 1;
        }
    }

    /// Inserts a time at its sorted position, and drops the oldest if the list is full.
    pub(crate) fn insert(&mut self, at: UnixTime) {
        let mut all = self.as_slice().to_vec();
        all.insert(all.partition_point(|known| *known <= at), at);
        *self = Self::default();
        all.into_iter().for_each(|at| self.push(at));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the times, oldest first.
    pub(crate) fn as_slice(&self) -> &[UnixTime] {
        self.at.get(..self.count).unwrap_or_default()
    }

    pub(crate) fn newest(&self) -> Option<UnixTime> {
        self.as_slice().last().copied()
    }

    /// Returns the `nth` newest time, where 1 is the newest.
    pub(crate) fn nth_newest(&self, nth: usize) -> Option<UnixTime> {
        let at = self.count.checked_sub(nth)?;
        self.as_slice().get(at).copied()
    }
}

/// The rejections of an address, and when it last accepted mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct History {
    /// The times of the rejections that count toward blacklisting.
    pub(crate) rejected: RejectionTimes,
    /// When the server last accepted mail for the address while it had no rejections. The time is
    /// refreshed only once per quarter of `blacklist.window`.
    pub(crate) accepted_at: Option<UnixTime>,
}

impl History {
    pub(crate) fn is_empty(&self) -> bool {
        self.rejected.is_empty() && self.accepted_at.is_none()
    }

    /// Returns the history without times that are clearly after `now`. A host recorded such times
    /// while its clock was ahead, perhaps by years.
    pub(crate) fn valid_at(&self, now: UnixTime) -> Self {
        let is_valid = |at: &UnixTime| *at <= now + CLOCK_SKEW;
        let mut rejected = RejectionTimes::default();
        let valid = self.rejected.as_slice().iter().copied().filter(is_valid);
        valid.for_each(|at| rejected.push(at));
        Self { rejected, accepted_at: self.accepted_at.filter(is_valid) }
    }

    /// Returns the time of the last rejection or acceptance.
    pub(crate) fn newest(&self) -> Option<UnixTime> {
        self.rejected.newest().max(self.accepted_at)
    }
}

/// An address with its history, as parsed from a leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddressHistory<'a> {
    pub(crate) address: &'a str,
    pub(crate) history: History,
}

/// Returns the records of a leaf, in order of address.
pub(crate) fn records(leaf: &[u8]) -> impl Iterator<Item = AddressHistory<'_>> {
    raw_records(leaf).map_while(|raw| {
        let address = std::str::from_utf8(raw.address).ok()?;
        Some(AddressHistory { address, history: raw.history()? })
    })
}

/// Returns the history of `address`, if the leaf has a record for it.
pub(crate) fn find(leaf: &[u8], address: &str) -> Option<History> {
    // Most lookups skip several records, which are not parsed.
    let found = raw_records(leaf).find(|raw| raw.address >= address.as_bytes())?;
    if found.address == address.as_bytes() { found.history() } else { None }
}

/// A record that is not parsed yet.
struct RawRecord<'a> {
    address: &'a [u8],
    is_accepted: bool,
    rest: &'a [u8],
    place: Range<usize>,
}

impl RawRecord<'_> {
    fn history(&self) -> Option<History> {
        read(self.rest, self.is_accepted)
    }
}

fn raw_records(leaf: &[u8]) -> impl Iterator<Item = RawRecord<'_>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let length = usize::from(u16_at(leaf, at)?);
        let place = at..at + 2 + length;
        let body = leaf.get(at + 2..place.end)?;
        at = place.end;
        let head = u16_at(body, 0)?;
        let (address, rest) = body.get(2..)?.split_at_checked(usize::from(head & !ACCEPTED_BIT))?;
        Some(RawRecord { address, is_accepted: head & ACCEPTED_BIT != 0, rest, place })
    })
}

/// Returns a copy of the leaf with a new history for `address`. An empty history removes the
/// record.
pub(crate) fn replace(leaf: &[u8], address: &str, history: &History) -> Vec<u8> {
    let place = raw_records(leaf).find(|raw| raw.address >= address.as_bytes()).map_or(
        leaf.len()..leaf.len(),
        |raw| {
            if raw.address == address.as_bytes() {
                raw.place
            } else {
                raw.place.start..raw.place.start
            }
        },
    );
    let mut bytes = Vec::with_capacity(leaf.len() + address.len() + 64);
    bytes.extend_from_slice(leaf.get(..place.start).unwrap_or_default());
    if !history.is_empty() {
        write(&mut bytes, address, history);
    }
    bytes.extend_from_slice(leaf.get(place.end..).unwrap_or_default());
    bytes
}

fn write(bytes: &mut Vec<u8>, address: &str, history: &History) {
    let Ok(length) = u16::try_from(address.len()) else { return };
    let accepted_bit = if history.accepted_at.is_some() { ACCEPTED_BIT } else { 0 };
    let start = bytes.len();
    bytes.extend_from_slice(&[0; 2]); // the length is written last
    bytes.extend_from_slice(&(length | accepted_bit).to_le_bytes());
    bytes.extend_from_slice(address.as_bytes());
    if let Some(accepted_at) = history.accepted_at {
        write_time(bytes, accepted_at);
    }
    let mut before = None;
    for at in history.rejected.as_slice() {
        let Some(before) = before.replace(*at) else {
            write_time(bytes, *at);
            continue;
        };
        let mut step = millis(*at - before);
        while step >= 0x80 {
            bytes.push((step & 0x7f) as u8 | 0x80);
            step >>= 7;
        }
        bytes.push((step & 0x7f) as u8);
    }
    match (u16::try_from(bytes.len() - start - 2), bytes.get_mut(start..start + 2)) {
        (Ok(length), Some(place)) => place.copy_from_slice(&length.to_le_bytes()),
        _ => bytes.truncate(start),
    }
}

fn read(mut bytes: &[u8], is_accepted: bool) -> Option<History> {
    let mut history = History::default();
    if is_accepted {
        history.accepted_at = Some(read_time(&mut bytes)?);
    }
    if !bytes.is_empty() {
        let mut before = read_time(&mut bytes)?;
        history.rejected.push(before);
        let (mut step, mut shift) = (0_u64, 0_u32);
        for byte in bytes {
            step |= u64::from(byte & 0x7f).checked_shl(shift)?;
            if byte & 0x80 == 0 {
                before += Duration::from_millis(step);
                history.rejected.push(before);
                (step, shift) = (0, 0);
            } else {
                shift += 7;
            }
        }
    }
    Some(history)
}

fn write_time(bytes: &mut Vec<u8>, at: UnixTime) {
    bytes.extend_from_slice(at.ms().to_le_bytes().get(..6).unwrap_or_default());
}

fn read_time(bytes: &mut &[u8]) -> Option<UnixTime> {
    let (time, rest) = bytes.split_first_chunk::<6>()?;
    *bytes = rest;
    let mut wide = [0; 8];
    wide[..6].copy_from_slice(time);
    Some(UnixTime::from_ms(u64::from_le_bytes(wide)))
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_leaf_behaves_as_an_ordered_map(
            steps in proptest::collection::vec(
                ("[a-c]{1,3}@d", proptest::collection::vec(0_u64..1 << 40, 0..14),
                proptest::option::of(0_u64..1 << 40)), 1..60)
        ) {
            let mut leaf = Vec::new();
            let mut model = BTreeMap::new();
            for (address, mut times, accepted) in steps {
                let accepted_at = accepted.map(UnixTime::from_ms);
                times.sort_unstable();
                let mut history = History { accepted_at, ..History::default() };
                times.into_iter().for_each(|at| history.rejected.push(UnixTime::from_ms(at)));
                leaf = replace(&leaf, &address, &history);
                match history.is_empty() {
                    false => { model.insert(address, history); }
                    true => { model.remove(&address); }
                }
                let rows = records(&leaf).map(|r| (r.address.to_owned(), r.history));
                let rows: Vec<_> = rows.collect();
                prop_assert_eq!(rows, model.clone().into_iter().collect::<Vec<_>>());
                for (address, history) in &model {
                    prop_assert_eq!(find(&leaf, address), Some(*history));
                }
            }
        }

        #[test]
        fn any_bytes_can_be_read(bytes in proptest::collection::vec(0_u8.., 0..100)) {
            records(&bytes).count();
            replace(&bytes, "a@b", &History { accepted_at: Some(UnixTime::from_ms(1)), ..History::default() });
        }
    }

    #[test]
    fn an_address_rejected_once_costs_its_length_and_ten_bytes() {
        let rejected = RejectionTimes::one(UnixTime::from_ms(1_700_000_000_000));
        let leaf = replace(&[], "someone@example.org", &History { rejected, accepted_at: None });
        assert_eq!(leaf.len(), 19 + 10);
    }
}
