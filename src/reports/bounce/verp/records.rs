//! Records of VERP deliveries: the original sender, if it may receive a bounce, and the bounces
//! that were processed.
//!
//! Each record is a line of JSON in the file of the day on which the token expires. The file is
//! deleted after that day. Processed bounces are also kept in memory.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mxfleet_cluster::Clock;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::VerpToken;
use super::awaited::{Awaited, Deliveries};
use crate::base::smtp::{Address, Envelope};
use crate::base::system::private::erase_lines;
use crate::spool::EntryId;

const DAY_S: u64 = 86_400;
const SUFFIX: &str = ".returns";
/// Only the node's user may read who wrote to whom.
const PRIVATE: u32 = 0o600;

/// A delivery whose sender receives a bounce if it fails later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    /// The message.
    pub id: EntryId,
    /// The index of the recipient.
    pub recipient: u16,
    /// Its envelope, for that recipient only.
    pub envelope: Envelope,
    /// The beginning of its header, which is included in the bounce.
    pub header: String,
}

impl Sent {
    fn names(&self, address: &str) -> bool {
        let address = address.to_lowercase();
        let is = |found: &Address| found.to_string().to_lowercase() == address;
        self.envelope.mail_from.as_ref().is_some_and(is)
            || self.envelope.recipients.iter().any(|recipient| is(&recipient.address))
            || self.header.to_lowercase().contains(&address)
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Sent(Box<Sent>),
    Came { id: EntryId, recipient: u16 },
}

/// The records of a node. Clones are handles to the same ones.
#[derive(Clone)]
pub struct VerpRecords {
    shared: Arc<Shared>,
}

impl std::fmt::Debug for VerpRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VerpRecords").finish_non_exhaustive()
    }
}

struct Shared {
    files: Mutex<Files>,
    /// Processed bounces, with the day of their file. Not locked while a file is written.
    came: Mutex<HashMap<(EntryId, u16), u64>>,
    came_max: usize,
    awaited: Mutex<Deliveries>,
    clock: Clock,
}

#[derive(Debug)]
struct Files {
    dir: PathBuf,
    /// The day and its file, the last one that was written to.
    open: Option<(u64, File)>,
}

/// Whether a bounce for a recipient was processed before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Before {
    /// It was not.
    New,
    /// It was.
    Seen,
    /// Unknown, because `verp_reports_max` is reached.
    Full,
}

impl VerpRecords {
    /// The records in `dir`; made if missing. Those of days that are over are removed, and of what
    /// has come back at most `came_max` are remembered. `clock` decides which day it is: one
    /// that is ahead would lose records that are still needed.
    ///
    /// Nothing is lost without a file that cannot be read: bounces that need it are deferred, and
    /// mail whose delivery cannot be recorded keeps the return path of its sender.
    pub fn open(dir: &Path, came_max: usize, clock: Clock) -> Self {
        let files = Files { dir: dir.to_owned(), open: None };
        let report = |path: &Path, error: io::Error| {
            tracing::error!(%error, "cannot use the record of return paths in {}", path.display());
        };
        let days = std::fs::create_dir_all(dir)
            .and_then(|()| files.remove_before(today(&clock)))
            .and_then(|()| files.days());
        let days = days.map_err(|error| report(dir, error)).unwrap_or_default();
        let mut came = HashMap::new();
        for (day, path) in days {
            let seen = read(&path, |record| {
                if let Record::Came { id, recipient } = record {
                    came.insert((id, recipient), day);
                }
            });
            seen.unwrap_or_else(|error| report(&path, error));
        }
        let shared = Shared {
            files: Mutex::new(files),
            came: Mutex::new(came),
            came_max,
            awaited: Mutex::default(),
            clock,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Store the delivery of this token. Blocks for a sync.
    pub fn keep(&self, tag: &VerpToken, sent: Sent) -> io::Result<()> {
        self.write(day(tag), &Record::Sent(Box::new(sent)))
    }

    /// The delivery of this token, if this node has a record of it. Blocks.
    pub fn sent(&self, tag: &VerpToken) -> io::Result<Option<Sent>> {
        let path = self.shared.files.lock().path(day(tag));
        let mut found = None;
        read(&path, |record| {
            if let Record::Sent(sent) = record
                && (sent.id, sent.recipient) == (tag.id, tag.recipient)
            {
                found = Some(*sent);
            }
        })?;
        Ok(found)
    }

    /// Begin to process a bounce for this recipient. Only the first one is [`Before::New`], also if
    /// several are processed at the same time.
    pub fn begin(&self, tag: &VerpToken) -> Before {
        let mut came = self.shared.came.lock();
        let is_full = came.len() >= self.shared.came_max;
        match came.entry((tag.id, tag.recipient)) {
            Entry::Occupied(_) => Before::Seen,
            Entry::Vacant(_) if is_full => Before::Full,
            Entry::Vacant(entry) => {
                entry.insert(day(tag));
                Before::New
            }
        }
    }

    /// The bounce is not processed now, or is none.
    pub fn abandon(&self, tag: &VerpToken) {
        self.shared.came.lock().remove(&(tag.id, tag.recipient));
    }

    /// The bounce is processed. Blocks for a sync.
    pub fn note(&self, tag: &VerpToken) -> io::Result<()> {
        let (id, recipient) = (tag.id, tag.recipient);
        self.write(day(tag), &Record::Came { id, recipient })?;
        self.shared.came.lock().insert((id, recipient), day(tag));
        Ok(())
    }

    /// A message was delivered to the recipient with this canonical address.
    pub fn delivered(&self, address: &str, delivery: Awaited) {
        self.shared.awaited.lock().add(address, delivery);
    }

    /// A bounce that counts has arrived for this recipient.
    pub fn reported(&self, address: &str) {
        self.shared.awaited.lock().remove(address);
    }

    /// Deliveries until `before_ms` without such a bounce. Each is returned once.
    pub fn unreported(&self, before_ms: u64) -> Vec<(String, Awaited)> {
        self.shared.awaited.lock().take_until(before_ms)
    }

    fn write(&self, day: u64, record: &Record) -> io::Result<()> {
        let is_new_day = self.shared.files.lock().write(day, record)?;
        if is_new_day { self.expire() } else { Ok(()) }
    }

    /// Delete the records of expired tokens. Blocks.
    pub fn expire(&self) -> io::Result<()> {
        let today = today(&self.shared.clock);
        self.shared.files.lock().remove_before(today)?;
        self.shared.came.lock().retain(|_, day| *day >= today);
        Ok(())
    }

    /// Remove every delivery whose envelope or header names this address; how many there were. Its
    /// sender will not be notified of a late failure. Blocks.
    pub fn erase(&self, address: &str) -> io::Result<u64> {
        let mut files = self.shared.files.lock();
        // The next record opens its file again.
        files.open = None;
        let names = |line: &[u8]| match serde_json::from_slice(line) {
            Ok(Record::Sent(sent)) => sent.names(address),
            _ => false,
        };
        let mut erased = 0;
        for (_, path) in files.days()? {
            erased += erase_lines(&path, names)?;
        }
        Ok(erased)
    }
}

impl Files {
    fn path(&self, day: u64) -> PathBuf {
        self.dir.join(format!("{day:06}{SUFFIX}"))
    }

    /// Files by day.
    fn days(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut days = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str());
            let day = name.and_then(|name| name.strip_suffix(SUFFIX)?.parse().ok());
            days.extend(day.map(|day| (day, path)));
        }
        Ok(days)
    }

    /// Append and sync; whether it is the first record of its day.
    fn write(&mut self, day: u64, record: &Record) -> io::Result<bool> {
        let mut is_new = false;
        if self.open.as_ref().is_none_or(|(open, _)| *open != day) {
            let path = self.path(day);
            is_new = !path.exists();
            let mut file = File::options().create(true).append(true).mode(PRIVATE).open(&path)?;
            // After a crash the last line may have no end.
            file.write_all(b"\n")?;
            if is_new {
                File::open(&self.dir)?.sync_all()?;
            }
            self.open = Some((day, file));
        }
        let Some((_, file)) = &mut self.open else { return Ok(false) };
        let mut line = serde_json::to_vec(record)?;
        line.push(b'\n');
        let written = file.write_all(&line).and_then(|()| file.sync_data());
        if written.is_err() {
            self.open = None;
        }
        written.map(|()| is_new)
    }

    fn remove_before(&self, today: u64) -> io::Result<()> {
        let old = self.days()?.into_iter().filter(|(day, _)| *day < today);
        old.map(|(_, path)| path).try_for_each(std::fs::remove_file)
    }
}

/// Read a file line by line, and skip lines that a crash has cut.
fn read(path: &Path, mut see: impl FnMut(Record)) -> io::Result<()> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for line in BufReader::new(file).split(b'\n') {
        if let Ok(record) = serde_json::from_slice(&line?) {
            see(record);
        }
    }
    Ok(())
}

fn today(clock: &Clock) -> u64 {
    clock() / 1000 / DAY_S
}

fn day(tag: &VerpToken) -> u64 {
    u64::from(tag.expires_s) / DAY_S
}

#[cfg(test)]
mod tests {
    use super::super::SigningKey;
    use super::*;
    use crate::base::system::clock::wall_ms;
    use crate::delivery::client::testing::envelope;

    fn tag(micros: u64, recipient: u16, in_days: i64) -> VerpToken {
        let key = SigningKey::new(1, &[1; 32]);
        let now_s = i64::try_from(wall_ms() / 1000).unwrap();
        let expires_s = u32::try_from(now_s + in_days * 86_400).unwrap();
        let id = EntryId::new(micros, 1).unwrap();
        VerpToken::new(&key, id, recipient, "a@acme.test", None, expires_s)
    }

    fn sent(tag: &VerpToken) -> Sent {
        let (envelope, header) = (envelope(&["a@acme.test"]), "Subject: x\r\n".to_owned());
        Sent { id: tag.id, recipient: tag.recipient, envelope, header }
    }

    fn open(dir: &tempfile::TempDir) -> VerpRecords {
        VerpRecords::open(dir.path(), 3, Arc::new(wall_ms))
    }

    #[test]
    fn without_its_files_a_node_starts_and_defers_bounces() {
        let dir = tempfile::tempdir().unwrap();
        let (later, other) = (tag(1, 0, 2), tag(2, 0, 3));
        let records = open(&dir);
        records.keep(&later, sent(&later)).unwrap();
        records.note(&other).unwrap();
        let path = records.shared.files.lock().path(day(&later));
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        let records = open(&dir);
        assert!(records.sent(&later).is_err() && records.keep(&later, sent(&later)).is_err());
        assert_eq!(records.begin(&other), Before::Seen, "the other files are read");
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        let records = VerpRecords::open(&file, 3, Arc::new(wall_ms));
        assert!(records.keep(&later, sent(&later)).is_err());
    }

    #[test]
    fn records_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let returns = open(&dir);
        let (one, two, far) = (tag(1, 0, 5), tag(1, 1, 5), tag(2, 0, 9));
        for tag in [&one, &two, &far] {
            returns.keep(tag, sent(tag)).unwrap();
        }
        returns.note(&one).unwrap();
        returns.note(&far).unwrap();
        for returns in [returns, open(&dir)] {
            let before = [&one, &two, &far].map(|tag| returns.begin(tag));
            assert_eq!(before, [Before::Seen, Before::New, Before::Seen]);
            for tag in [&one, &two, &far] {
                assert_eq!(returns.sent(tag).unwrap(), Some(sent(tag)));
            }
            assert_eq!(returns.sent(&tag(3, 0, 5)).unwrap(), None);
            assert_eq!(returns.sent(&tag(1, 0, 7)).unwrap(), None);
        }
    }

    #[test]
    fn of_reports_that_come_at_the_same_time_one_is_new() {
        let dir = tempfile::tempdir().unwrap();
        let (returns, tag) = (open(&dir), tag(1, 0, 5));
        assert_eq!([(); 2].map(|()| returns.begin(&tag)), [Before::New, Before::Seen]);
        returns.abandon(&tag);
        assert_eq!(returns.begin(&tag), Before::New);
        assert_eq!(open(&dir).begin(&tag), Before::New, "a crash has it processed again");
    }

    #[test]
    fn a_day_that_is_over_is_forgotten_and_so_much_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        let returns = open(&dir);
        let old = tag(1, 0, -1);
        returns.note(&old).unwrap();
        assert_eq!(returns.begin(&old), Before::Seen);
        for recipient in 0..3 {
            assert_eq!(returns.begin(&tag(2, recipient, 1)), Before::New);
            returns.note(&tag(2, recipient, 1)).unwrap();
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert_eq!(returns.begin(&old), Before::Full);
        assert_eq!(returns.begin(&tag(2, 2, 1)), Before::Seen);
    }

    #[test]
    fn a_person_is_erased_and_what_has_come_back_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let returns = open(&dir);
        let (one, two) = (tag(1, 0, 5), tag(2, 0, 6));
        returns.keep(&one, sent(&one)).unwrap();
        returns.keep(&two, sent(&two)).unwrap();
        returns.note(&one).unwrap();
        assert_eq!(returns.erase("b@acme.test").unwrap(), 0);
        assert_eq!(returns.erase("A@acme.test").unwrap(), 2);
        returns.keep(&two, sent(&two)).unwrap();
        for returns in [returns, open(&dir)] {
            assert_eq!(returns.sent(&one).unwrap(), None);
            assert_eq!(returns.sent(&two).unwrap(), Some(sent(&two)), "written afterwards");
            assert_eq!(returns.begin(&one), Before::Seen);
        }
    }

    #[test]
    fn a_line_that_a_crash_cut_spoils_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (tag(1, 0, 5), tag(2, 0, 5));
        open(&dir).note(&one).unwrap();
        let path = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
        let mut file = File::options().append(true).open(&path).unwrap();
        file.write_all(b"{\"came\":{\"id\":").unwrap();
        open(&dir).note(&two).unwrap();
        let returns = open(&dir);
        assert_eq!([one, two].map(|tag| returns.begin(&tag)), [Before::Seen; 2]);
    }
}
