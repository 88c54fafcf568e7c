//! The journal of messages that are being sent, from which the next process learns which
//! deliveries a crash has interrupted.
//!
//! An entry is written before its message is sent, and erased after the result is on stable
//! storage. It is not synced, so it survives the process, but not the machine. For that case there
//! is a synced list of unreachable destinations, whose messages were certainly not being sent.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_cluster::HostId;
use mxfleet_spool::{EntryId, SpoolFile};

use super::folder::Folder;
use super::id_log::{self, BYTES, IdSlot};

/// Reserved in each of the two files, so that they can be written on a full disk.
const RESERVED_BYTES: u64 = 256 * 1024;
/// How long after a message was sent its destination counts as working. New messages for it are
/// announced in advance.
const WORKING_FOR: Duration = Duration::from_mins(10);
/// A destination works, although a connection has failed, if a message was sent this recently.
const SENT_JUST_NOW: Duration = Duration::from_secs(3);
/// The longest list of unreachable destinations, about 50 kB.
const UNREACHABLE_MAX: usize = 2000;

/// The journal, in two files that take turns.
pub(crate) struct Sending {
    /// The ID of this host.
    writer: HostId,
    /// The current one first.
    parts: [Part; 2],
    /// When a message was last sent to each destination.
    working: HashMap<Destination, Instant>,
    /// Destinations whose servers have accepted no connection since a message was last sent.
    pub(crate) unreachable: BTreeSet<Destination>,
    /// The last write has failed.
    is_failing: bool,
}

#[derive(Default)]
struct Part {
    /// `None` if it cannot be created.
    file: Option<Arc<dyn SpoolFile>>,
    /// The end of its entries.
    bytes: u64,
    messages: HashSet<(EntryId, Destination)>,
}

impl Part {
    /// Returns the messages that the last process has left in it.
    fn open(&mut self, dir: &Folder, name: &str, writer: HostId) -> io::Result<Vec<EntryId>> {
        let (file, bytes) = (dir.open(name)?, dir.read(name)?);
        let mut ids = Vec::new();
        for (end, entry) in (1..).zip(bytes.as_chunks().0) {
            if let IdSlot::Valid(id) = entries::decode(entry, writer) {
                ids.push(id);
                self.bytes = end * BYTES as u64;
            }
        }
        // A file system without this call only lacks the reserve.
        let _ = file.preallocate(RESERVED_BYTES);
        self.file = Some(file);
        Ok(ids)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.as_ref().ok_or(io::ErrorKind::NotFound)?.write_at(offset, bytes)
    }
}

impl Sending {
    /// The journal in `dir`, and the messages that the last process may have been sending. They
    /// stay in it until [`Sending::erase_older`] was called twice.
    pub(crate) fn open(dir: &Folder, writer: HostId) -> (Self, HashSet<EntryId>) {
        let (mut parts, mut interrupted) = (<[Part; 2]>::default(), HashSet::new());
        for (part, name) in parts.iter_mut().zip(["sending.0", "sending.1"]) {
            match part.open(dir, name, writer) {
                Ok(ids) => interrupted.extend(ids),
                Err(error) => tracing::warn!(%error, "cannot open the journal of deliveries"),
            }
        }
        let (working, unreachable) = (HashMap::new(), BTreeSet::new());
        (Self { writer, parts, working, unreachable, is_failing: false }, interrupted)
    }

    /// A message is about to be sent, or is still being sent. This only writes to the page cache.
    pub(crate) fn add(&mut self, id: EntryId, to: &Destination, now: Instant) {
        self.unreachable.remove(to);
        self.working.insert(to.clone(), now);
        let [part, _] = &mut self.parts;
        if !part.messages.insert((id, to.clone())) {
            return;
        }
        let written = part.write_at(part.bytes, &entries::encode(id, self.writer));
        part.bytes += if written.is_ok() { BYTES as u64 } else { 0 };
        self.note(written);
    }

    /// No server of a destination has accepted a connection.
    pub(crate) fn add_unreachable(&mut self, to: &Destination, now: Instant) {
        let is_recent = |sent: &Instant| now.saturating_duration_since(*sent) < SENT_JUST_NOW;
        if !self.working.get(to).is_some_and(is_recent) {
            self.working.remove(to);
            if self.unreachable.len() < UNREACHABLE_MAX {
                self.unreachable.insert(to.clone());
            }
        }
    }

    /// Whether messages for a destination are probably sent soon.
    pub(crate) fn works(&self, to: &Destination) -> bool {
        self.working.contains_key(to)
    }

    /// Whether there are no entries.
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.iter().all(|part| part.bytes == 0)
    }

    /// The messages in the older file. Those that are still being sent must be added again.
    pub(crate) fn older(&self) -> Vec<(EntryId, Destination)> {
        self.parts[1].messages.iter().cloned().collect()
    }

    /// Erase the older file, whose results are on stable storage, and continue in it.
    pub(crate) fn erase_older(&mut self, now: Instant) {
        self.working.retain(|_, sent| now.saturating_duration_since(*sent) < WORKING_FOR);
        self.parts.swap(0, 1);
        let [part, _] = &mut self.parts;
        part.messages.clear();
        let zeros = vec![0; usize::try_from(std::mem::take(&mut part.bytes)).unwrap_or(0)];
        if !zeros.is_empty() {
            let written = part.write_at(0, &zeros);
            self.note(written);
        }
    }

    fn note(&mut self, written: io::Result<()>) {
        let was_failing = std::mem::replace(&mut self.is_failing, written.is_err());
        if let (Err(error), false) = (written, was_failing) {
            tracing::warn!(%error, "cannot write the journal of deliveries; after a crash, \
                duplicates may not be marked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_finds_the_messages_that_were_not_erased() {
        let (dir, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let [one, two] = [1, 2].map(|micros| EntryId::new(micros, 1).unwrap());
        let (mut sending, to) =
            (Sending::open(&Folder::real(dir.path()), 1).0, Destination::from("acme.test"));
        sending.add(one, &to, now);
        sending.erase_older(now);
        sending.add(two, &to, now);
        assert_eq!(Sending::open(&Folder::real(dir.path()), 1).1, [one, two].into());
        assert_eq!(sending.older(), [(one, to)]);
        sending.erase_older(now);
        let (mut next, interrupted) = Sending::open(&Folder::real(dir.path()), 1);
        assert_eq!(interrupted, [two].into());
        (0..2).for_each(|_| next.erase_older(now));
        assert!(next.is_empty() && Sending::open(&Folder::real(dir.path()), 1).1.is_empty());
    }

    #[test]
    fn a_destination_works_from_a_message_until_no_server_accepts_a_connection() {
        let (dir, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let (mut sending, to) =
            (Sending::open(&Folder::real(dir.path()), 1).0, Destination::from("acme.test"));
        assert!(!sending.works(&to));
        sending.add(EntryId::new(1, 1).unwrap(), &to, now);
        sending.add_unreachable(&to, now);
        assert!(sending.works(&to), "another connection may still be sending");
        sending.add_unreachable(&to, now + SENT_JUST_NOW);
        assert!(!sending.works(&to) && sending.unreachable.contains(&to));
    }
}
