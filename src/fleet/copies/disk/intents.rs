//! The log of delivery intents, from which the next process learns which deliveries a crash has
//! interrupted.
//!
//! An entry is written before its message is sent, and erased after the result is on stable
//! storage. It is not synced, so it survives the process, but not the machine.

use std::collections::HashSet;
use std::io;

use mxfleet_base::smtp::Destination;
use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

use super::folder::Folder;
use super::id_log::IdLog;

/// Reserved in each of the two files, so that they can be written on a full disk.
const RESERVED_BYTES: u64 = 256 * 1024;

/// Two files that take turns.
#[derive(Default)]
pub(crate) struct IntentLog {
    /// The current one first.
    parts: [Part; 2],
    /// The last write has failed.
    is_failing: bool,
    /// Entries of the last process could not be read.
    pub(crate) was_damaged: bool,
}

#[derive(Default)]
struct Part {
    /// `None` if it cannot be created.
    log: Option<IdLog>,
    intents: HashSet<(EntryId, Destination)>,
}

impl IntentLog {
    /// The log in `dir`, and the messages that the last process may have been sending. They stay in
    /// it until [`IntentLog::erase_older`] was called twice.
    pub(crate) fn open(dir: &Folder, writer: HostId) -> (Self, HashSet<EntryId>) {
        let (mut this, mut interrupted) = (Self::default(), HashSet::new());
        for (part, name) in [0, 1].into_iter().zip(["sending.0", "sending.1"]) {
            let opened = IdLog::open(dir, name, writer).map(|(log, contents)| {
                interrupted.extend(contents.ids);
                this.was_damaged |= contents.damaged > 0;
                this.parts[part].log.insert(log).reserve(RESERVED_BYTES);
            });
            this.was_damaged |= opened.is_err();
            this.note(opened);
        }
        if this.was_damaged {
            tracing::warn!("the log of delivery intents is damaged; more messages may be marked");
        }
        (this, interrupted)
    }

    /// A message is about to be sent, or is still being sent. This only writes to the page cache.
    pub(crate) fn add(&mut self, id: EntryId, to: &Destination) {
        let [Part { log, intents }, _] = &mut self.parts;
        if let (true, Some(log)) = (intents.insert((id, to.clone())), log) {
            let written = log.append(&[id]);
            self.note(written);
        }
    }

    /// Whether a delivery to a destination may still lack its result on stable storage.
    pub(crate) fn has_any(&self, to: &Destination) -> bool {
        self.parts.iter().flat_map(|part| &part.intents).any(|intent| intent.1 == *to)
    }

    /// The intents in the older file. Those of running deliveries must be added again.
    pub(crate) fn older(&self) -> Vec<(EntryId, Destination)> {
        self.parts[1].intents.iter().cloned().collect()
    }

    /// Erase the older file, whose results are on stable storage, and continue in it.
    pub(crate) fn erase_older(&mut self) {
        self.parts.swap(0, 1);
        let [Part { log, intents }, _] = &mut self.parts;
        intents.clear();
        if let Some(written) = log.as_mut().filter(|log| log.bytes() > 0).map(IdLog::clear) {
            self.note(written);
        }
    }

    fn note(&mut self, written: io::Result<()>) {
        let was_failing = std::mem::replace(&mut self.is_failing, written.is_err());
        if let (Err(error), false) = (written, was_failing) {
            tracing::warn!(%error, "cannot write the log of delivery intents; after a crash, \
                duplicates may not be marked");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_finds_the_messages_that_were_not_erased() {
        let (dir, to) = (tempfile::tempdir().unwrap(), Destination::from("acme.test"));
        let [one, two] = [1, 2].map(|micros| EntryId::new(micros, 1).unwrap());
        let open = || IntentLog::open(&Folder::real(dir.path()), 1);
        let mut log = open().0;
        log.add(one, &to);
        log.erase_older();
        assert!(log.has_any(&to) && !log.has_any(&"other.test".into()));
        log.add(two, &to);
        assert_eq!((open().1, log.older()), ([one, two].into(), vec![(one, to)]));
        log.erase_older();
        let (mut next, interrupted) = open();
        assert_eq!(interrupted, [two].into());
        (0..2).for_each(|_| next.erase_older());
        assert!(open().1.is_empty() && !open().0.was_damaged);
        Folder::real(dir.path()).replace("sending.1", &[1; 16]).unwrap();
        assert!(open().0.was_damaged);
    }
}
