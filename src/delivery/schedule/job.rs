//! Stores all delivery jobs in one slab, with 48 bytes for each job.
//!
//! A million jobs must fit into memory. So other structures refer to a job by its slot, and a
//! single recipient, the usual case, is stored in the job itself.

use std::collections::HashMap;

use super::time::ScheduleTime;
use super::turns::Turn;

/// Indexes of recipients in the message's envelope; never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recipients {
    /// The job has one recipient, which needs no allocation.
    One(u32),
    /// The job has several recipients, in the order of the envelope.
    Many(Box<[u32]>),
}

impl Recipients {
    /// Creates the list from indexes in the envelope; `None` if `indexes` is empty.
    pub fn new(indexes: &[u32]) -> Option<Self> {
        match indexes {
            [] => None,
            [one] => Some(Self::One(*one)),
            many => Some(Self::Many(many.into())),
        }
    }

    /// Returns the indexes of the recipients in the envelope, in order.
    pub fn as_slice(&self) -> &[u32] {
        match self {
            Self::One(index) => std::slice::from_ref(index),
            Self::Many(indexes) => indexes,
        }
    }
}

/// The state of a job, which determines where it waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// The job is due: it was accepted while the destination worked, and has had no attempt.
    Fresh,
    /// The job is due: it was recovered after a restart, released, or queued while the destination
    /// failed.
    Backlog,
    /// The job waits for the time of its next attempt.
    Waiting,
    /// An operator has put the job on hold.
    Held,
    /// The job is being delivered.
    Running,
    /// The job is being delivered, and will be put on hold afterward.
    RunningToHold,
    /// The slot of the slab contains no job.
    Vacant,
}

const LANES: [Lane; 7] = [
    Lane::Fresh,
    Lane::Backlog,
    Lane::Waiting,
    Lane::Held,
    Lane::Running,
    Lane::RunningToHold,
    Lane::Vacant,
];
const POSITION_BITS: u32 = 29;

/// The lane of a job and its position in that lane's heap, packed into four bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct LanePosition(u32);

impl LanePosition {
    pub(super) fn new(lane: Lane, position: u32) -> Self {
        debug_assert!(position < 1 << POSITION_BITS, "the slab has at most 2^29 rows");
        Self(((lane as u32) << POSITION_BITS) | position)
    }

    pub(super) fn lane(self) -> Lane {
        LANES[(self.0 >> POSITION_BITS) as usize]
    }

    pub(super) fn position(self) -> u32 {
        self.0 & ((1 << POSITION_BITS) - 1)
    }
}

/// A message with its recipients at one destination, as the slab stores it.
#[derive(Debug)]
pub(super) struct Job<K> {
    pub(super) id: K,
    /// When the job became due, or when it will be due.
    pub(super) due_at: ScheduleTime,
    pub(super) destination: u32,
    /// The index in the envelope of the job's only recipient, or [`MANY_RECIPIENTS`].
    recipient: u32,
    pub(super) place: LanePosition,
    /// The position of the job in its destination's heap by age.
    pub(super) age_position: u32,
    /// The size of the message. Messages larger than 4 GiB are not accepted.
    pub(super) bytes: u32,
    pub(super) turn: Turn,
}

/// The marker for a job with several recipients, which are in [`Slab::many`]. No real index is this
/// high.
const MANY_RECIPIENTS: u32 = u32::MAX;

/// All jobs, by slot. The `slab` crate would add a tag of 8 bytes to each job of 48.
#[derive(Debug)]
pub(super) struct Slab<K> {
    rows: Vec<Job<K>>,
    free: Vec<u32>,
    many: HashMap<u32, Box<[u32]>>,
}

impl<K> Slab<K> {
    pub(super) fn new() -> Self {
        Self { rows: Vec::new(), free: Vec::new(), many: HashMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len() - self.free.len()
    }

    /// Adds a job and returns its slot. The job starts in the lane `Running`, which has no heap.
    pub(super) fn insert(
        &mut self,
        id: K,
        destination: u32,
        recipients: Recipients,
        bytes: u64,
        due_at: ScheduleTime,
    ) -> u32 {
        let place = LanePosition::new(Lane::Running, 0);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let (recipient, turn) = (MANY_RECIPIENTS, Turn::default());
        let row = Job { id, due_at, destination, recipient, place, age_position: 0, bytes, turn };
        let slot = match self.free.pop() {
            Some(slot) => {
                self.rows[slot as usize] = row;
                slot
            }
            None => {
                #[expect(clippy::expect_used, reason = "2^32 rows take 160 GiB")]
                let slot = u32::try_from(self.rows.len()).expect("fewer than 2^32 jobs");
                self.rows.push(row);
                slot
            }
        };
        self.set_recipients(slot, recipients);
        slot
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.rows.len() * size_of::<Job<K>>() + self.free.len() * size_of::<u32>()
    }

    /// Returns all jobs with their slots.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Job<K>)> {
        (0..).zip(&self.rows).filter(|(_, job)| job.place.lane() != Lane::Vacant)
    }

    /// Removes a job, and frees its slot for reuse.
    pub(super) fn remove(&mut self, slot: u32) {
        self.many.remove(&slot);
        self[slot].place = LanePosition::new(Lane::Vacant, 0);
        self.free.push(slot);
        if self.free.len() == self.rows.len() {
            // An empty slab is replaced, which frees the memory of a large backlog.
            *self = Self::new();
        }
    }

    pub(super) fn recipients(&self, slot: u32) -> Recipients {
        match self[slot].recipient {
            MANY_RECIPIENTS => self
                .many
                .get(&slot)
                .cloned()
                .map_or(Recipients::One(MANY_RECIPIENTS), Recipients::Many),
            index => Recipients::One(index),
        }
    }

    pub(super) fn recipient_count(&self, slot: u32) -> u64 {
        match self[slot].recipient {
            MANY_RECIPIENTS => self.many.get(&slot).map_or(1, |indexes| indexes.len() as u64),
            _ => 1,
        }
    }

    pub(super) fn set_recipients(&mut self, slot: u32, recipients: Recipients) {
        match recipients {
            Recipients::One(index) => {
                self[slot].recipient = index;
                self.many.remove(&slot);
            }
            Recipients::Many(indexes) => {
                self[slot].recipient = MANY_RECIPIENTS;
                self.many.insert(slot, indexes);
            }
        }
    }
}

/// A slot comes only from `insert` and is not used after `remove`, so it is always in bounds.
impl<K> std::ops::Index<u32> for Slab<K> {
    type Output = Job<K>;

    fn index(&self, slot: u32) -> &Job<K> {
        &self.rows[slot as usize]
    }
}

impl<K> std::ops::IndexMut<u32> for Slab<K> {
    fn index_mut(&mut self, slot: u32) -> &mut Job<K> {
        &mut self.rows[slot as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_with_an_id_of_16_bytes_has_48_bytes() {
        assert_eq!(size_of::<Job<(u64, u16)>>(), 48);
    }

    #[test]
    fn a_place_stores_lane_and_position() {
        for lane in LANES {
            let place = LanePosition::new(lane, (1 << POSITION_BITS) - 1);
            assert_eq!((place.lane(), place.position()), (lane, (1 << POSITION_BITS) - 1));
        }
    }

    #[test]
    fn one_or_several_recipients_are_stored() {
        let mut slab = Slab::new();
        let one = slab.insert(1, 0, Recipients::One(7), 0, ScheduleTime::EPOCH);
        let many = slab.insert(2, 0, Recipients::new(&[1, 2, 3]).unwrap(), 0, ScheduleTime::EPOCH);
        assert_eq!(slab.recipients(one).as_slice(), [7]);
        assert_eq!(slab.recipients(many).as_slice(), [1, 2, 3]);
        slab.set_recipients(many, Recipients::One(2));
        assert_eq!(slab.recipients(many).as_slice(), [2]);
        assert!(slab.many.is_empty());
        slab.remove(one);
        assert_eq!(
            slab.insert(3, 0, Recipients::One(0), 0, ScheduleTime::EPOCH),
            one,
            "slots are reused"
        );
    }
}
