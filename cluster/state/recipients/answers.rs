//! A cache of callout results: whether customers' servers accept a recipient.
//!
//! The oldest answers are dropped first. An answer expires, and is invalid once its domain changes.
//! Positive answers have a limit of their own, so that a dictionary attack does not drop them.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::collections::{Ring, Sharded};
use crate::parts::{Reader, Writer};
use crate::table::Table;
use crate::text::clip;

const POSITIVE_ANSWERS_MAX: usize = 100_000;
const NEGATIVE_ANSWERS_MAX: usize = 100_000;

const REPLY_BYTES_MAX: usize = 120;

/// The answer of a customer's server to a callout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecipientAnswer {
    /// Whether the server accepts the recipient; `None` if its reply is inconclusive. In the answer
    /// about a domain, whether the server is a catch-all.
    pub is_known: Option<bool>,
    /// The version of the domain's row at the time of the callout.
    pub version: u64,
    pub at: UnixTime,
    /// The start of the server's reply; empty in the answer about a domain.
    pub reply: Arc<str>,
}

impl RecipientAnswer {
    pub(crate) fn new(is_known: Option<bool>, version: u64, at: UnixTime, reply: &str) -> Self {
        Self { is_known, version, at, reply: clip(reply, REPLY_BYTES_MAX).into() }
    }

    /// Returns whether the answer is dated within `lifetime` of `now`, in either direction. An
    /// answer from a clock that was far ahead would otherwise be valid for years.
    pub fn is_recent(&self, now: UnixTime, lifetime: Duration) -> bool {
        now.abs_diff(self.at) < lifetime
    }

    /// Returns whether the server accepted the recipient, which decides in which ring buffer the
    /// cache keeps the answer.
    fn is_positive(&self) -> bool {
        self.is_known == Some(true)
    }
}

/// The cache of servers' answers to callouts, with separate size limits for positive and other
/// answers.
#[derive(Debug, Clone, Default)]
pub(crate) struct CalloutCache {
    rows: Sharded<Arc<str>, RecipientAnswer>,
    known: Ring<Arc<str>, POSITIVE_ANSWERS_MAX>,
    unknown: Ring<Arc<str>, NEGATIVE_ANSWERS_MAX>,
    /// For each domain, whether its server is a catch-all that accepts every recipient.
    domains: Sharded<Arc<str>, RecipientAnswer>,
}

impl Table for CalloutCache {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows([self.rows.seed()])?;
        out.rows(self.known.chunks().map(|chunk| self.with_answers(chunk)))?;
        out.rows(self.unknown.chunks().map(|chunk| self.with_answers(chunk)))?;
        self.domains.save(out)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        // The seed comes first, so that chosen addresses cannot crowd one leaf even while loading.
        input.rows(|seed| self.set_seed(seed))?;
        input.rows(|chunk| self.known.push_chunk(restore_answers(&mut self.rows, chunk)))?;
        input.rows(|chunk| self.unknown.push_chunk(restore_answers(&mut self.rows, chunk)))?;
        self.domains.load(input)
    }

    fn forget_domain(&mut self, domain: &str) {
        self.domains.remove(domain);
    }
}

/// The addresses of one chunk of a ring in a snapshot, each with its answer if it still has one.
type AnswersChunk = Vec<(Arc<str>, Option<RecipientAnswer>)>;

/// Adds the answers of a chunk to `rows`, and returns its addresses.
fn restore_answers(
    rows: &mut Sharded<Arc<str>, RecipientAnswer>,
    chunk: AnswersChunk,
) -> Vec<Arc<str>> {
    let addresses = chunk.iter().map(|(address, _)| Arc::clone(address)).collect();
    for (address, answer) in chunk {
        if let Some(answer) = answer {
            rows.put(address, 0, answer);
        }
    }
    addresses
}

impl CalloutCache {
    fn with_answers(&self, chunk: &[Arc<str>]) -> AnswersChunk {
        chunk.iter().map(|address| (Arc::clone(address), self.get(address).cloned())).collect()
    }

    /// Rehashes the cache with the fleet's secret `seed`, so that attackers cannot choose addresses
    /// that collide in one leaf.
    pub(crate) fn set_seed(&mut self, seed: u64) {
        let before = std::mem::replace(&mut self.rows, Sharded::seeded(seed));
        for row in before.sorted() {
            self.rows.put(row.key.clone(), row.version, row.value.clone());
        }
    }

    /// Returns the number of answers in the largest leaf of the hash table.
    #[cfg(test)]
    pub(crate) fn leaf_rows_max(&self) -> usize {
        self.rows.leaf_rows_max()
    }

    pub(crate) fn get(&self, address: &str) -> Option<&RecipientAnswer> {
        self.rows.get(address).map(|row| &row.value)
    }

    pub(crate) fn of_domain(&self, domain: &str) -> Option<&RecipientAnswer> {
        self.domains.get(domain).map(|row| &row.value)
    }

    pub(crate) fn put(&mut self, address: &str, answer: RecipientAnswer) {
        let (address, is_positive): (Arc<str>, _) = (address.into(), answer.is_positive());
        let before = self.rows.put(Arc::clone(&address), 0, answer);
        if before.is_some_and(|before| before.value.is_positive() == is_positive) {
            return; // it stays in its ring
        }
        let dropped = match is_positive {
            true => self.known.push(address),
            false => self.unknown.push(address),
        };
        for address in dropped.iter().flat_map(|chunk| chunk.iter()) {
            // If a newer answer has put the address into the other ring buffer, that answer must
            // stay.
            if self.get(address.as_ref()).is_some_and(|other| other.is_positive() == is_positive) {
                self.rows.remove(address);
            }
        }
    }

    pub(crate) fn put_domain(&mut self, domain: &str, answer: RecipientAnswer) {
        self.domains.put(domain.into(), 0, answer);
    }

    /// Deletes the answers that are older than `lifetime`.
    pub(crate) fn sweep(&mut self, now: UnixTime, lifetime: Duration) {
        for ring in [&self.known, &self.unknown] {
            for address in ring.iter() {
                let at = self.rows.get(address.as_ref()).map(|row| row.value.at);
                if at.is_some_and(|at| at + lifetime <= now) {
                    self.rows.remove(address);
                }
            }
        }
        let rows = &self.rows;
        self.known.remove(|address| rows.get(address.as_ref()).is_none());
        self.unknown.remove(|address| rows.get(address.as_ref()).is_none());
    }

    /// Deletes the addresses that match `is_meant` from the cache, with their answers. Returns
    /// their number.
    pub(crate) fn erase(&mut self, is_meant: impl Fn(&str) -> bool) -> usize {
        let matches = |address: &Arc<str>| is_meant(address);
        let meant: BTreeSet<_> = self
            .known
            .iter()
            .chain(self.unknown.iter())
            .filter(|one| matches(one))
            .cloned()
            .collect();
        self.known.remove(matches);
        self.unknown.remove(matches);
        meant.iter().for_each(|address| _ = self.remove(address));
        meant.len()
    }

    /// Deletes the cached answer for `address`, and returns whether there was one.
    pub(crate) fn remove(&mut self, address: &str) -> bool {
        self.rows.remove(address).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::testing::{pieces_of, restored};

    fn answer(is_known: bool) -> RecipientAnswer {
        RecipientAnswer::new(Some(is_known), 1, UnixTime::from_ms(1), "250 ok")
    }

    #[test]
    fn a_dictionary_attack_does_not_drop_positive_answers() {
        let mut answers = CalloutCache::default();
        answers.put("jane@x.test", answer(true));
        answers.put("u0@x.test", answer(true));
        for n in 0..NEGATIVE_ANSWERS_MAX + 1000 {
            answers.put(&format!("u{n}@x.test"), answer(false));
        }
        assert_eq!(answers.get("jane@x.test"), Some(&answer(true)));
        assert_eq!(answers.get("u0@x.test"), None, "the oldest is dropped");
        assert!(answers.remove("u9000@x.test") && !answers.remove("u9000@x.test"));
        let mut copy = restored(&answers);
        assert!(pieces_of(&copy) == pieces_of(&answers));
        for n in 0..1000 {
            let again = format!("u{}@x.test", n * 7);
            answers.put(&again, answer(n % 2 == 0));
            copy.put(&again, answer(n % 2 == 0));
        }
        assert!(pieces_of(&copy) == pieces_of(&answers));
    }
}
