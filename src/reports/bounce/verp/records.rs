//! Stores the original sender of each VERP delivery, if that sender may receive a bounce.
//!
//! Each record is a line of JSON in the file of the day on which the token expires. The file is
//! deleted after that day.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mxfleet_base::smtp::{Address, Envelope};
use mxfleet_base::system::private::{self, erase_lines};
use mxfleet_spool::EntryId;
use mxfleet_state::Person;
use mxfleet_util::{Clock, UnixTime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::VerpToken;
use super::awaited::{Deliveries, VerpDelivery};

const DAY_S: u64 = 86_400;
const SUFFIX: &str = ".returns";

/// The record of a VERP delivery, from which a DSN is composed if the message bounces later.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Sent {
    /// The queue ID of the delivered message.
    pub id: EntryId,
    /// The index of the recipient in the original envelope.
    pub recipient: u16,
    /// The original envelope, reduced to this one recipient.
    pub envelope: Envelope,
    /// The beginning of the message's header, which is included in the bounce.
    pub header: String,
}

impl Sent {
    fn mentions(&self, person: &Person) -> bool {
        let is = |found: &Address| person.has_address(found.as_str());
        self.envelope.mail_from.as_ref().is_some_and(is)
            || self.envelope.recipients.iter().any(|to| is(&to.address) || is(to.given_address()))
            || person.is_named_in(&self.header)
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record {
    Sent(Box<Sent>),
}

/// A node's records of VERP deliveries. Clones share their state.
#[derive(Clone)]
pub struct VerpRecords {
    shared: Arc<Shared>,
}

struct Shared {
    files: Mutex<Files>,
    awaited: Mutex<Deliveries>,
    clock: Clock,
}

#[derive(Debug)]
struct Files {
    dir: PathBuf,
    /// The file that was last written, with its day number.
    open: Option<(u64, File)>,
}

impl VerpRecords {
    /// Opens the records in `dir`, which is created if it is missing. `clock` determines when
    /// records expire, so it must not run ahead.
    ///
    /// Nothing is lost if a file cannot be used: bounces that need it are deferred, and mail whose
    /// delivery cannot be recorded keeps the return path of its sender.
    pub fn open(dir: &Path, clock: Clock) -> Self {
        if let Err(error) = std::fs::create_dir_all(dir) {
            tracing::error!(%error, "cannot use the record of return paths in {}", dir.display());
        }
        let files = Mutex::new(Files { dir: dir.to_owned(), open: None });
        Self { shared: Arc::new(Shared { files, awaited: Mutex::default(), clock }) }
    }

    /// Stores the record of the delivery with the token `tag`. Blocks until it is synced.
    ///
    /// # Errors
    ///
    /// Fails if the day's file cannot be opened, written or synced. The caller must then keep the
    /// sender's own return path.
    pub fn store(&self, tag: &VerpToken, sent: Sent) -> io::Result<()> {
        self.shared.files.lock().write(expiry_day(tag), &Record::Sent(Box::new(sent)))
    }

    /// Returns this node's record of the delivery with the token `tag`, if any. Blocks on file I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file of the token's expiry day exists but cannot be read.
    pub fn find(&self, tag: &VerpToken) -> io::Result<Option<Sent>> {
        let path = self.shared.files.lock().path(expiry_day(tag));
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other?,
        };
        let mut found = None;
        for line in BufReader::new(file).split(b'\n') {
            // Invalid lines are skipped, because a crash may have truncated a line.
            if let Ok(Record::Sent(sent)) = serde_json::from_slice(&line?)
                && (sent.id, sent.recipient) == (tag.id, tag.recipient)
            {
                found = Some(*sent);
            }
        }
        Ok(found)
    }

    /// Starts waiting for a bounce after a delivery to the canonical `address`.
    pub fn await_bounce(&self, address: &str, delivery: VerpDelivery) {
        self.shared.awaited.lock().add(address, delivery);
    }

    /// Records that a genuine bounce has arrived for `address`, so its delivery does not count as
    /// accepted.
    pub fn mark_bounced(&self, address: &str) {
        self.shared.awaited.lock().remove(address);
    }

    /// Removes and returns the deliveries up to the time `before` for which no genuine bounce
    /// arrived.
    pub fn take_unbounced(&self, before: UnixTime) -> Vec<(String, VerpDelivery)> {
        self.shared.awaited.lock().take_until(before)
    }

    /// Deletes the records of expired tokens. Blocks on file I/O.
    ///
    /// # Errors
    ///
    /// Fails if the folder cannot be listed or a file cannot be deleted. The next call retries the
    /// remaining files.
    pub fn expire(&self) -> io::Result<()> {
        let today = (self.shared.clock)().secs() / DAY_S;
        let files = self.shared.files.lock();
        let old = files.days()?.into_iter().filter(|(day, _)| *day < today);
        old.map(|(_, path)| path).try_for_each(std::fs::remove_file)
    }

    /// Deletes every record whose envelope or header names `person`, and returns their number. The
    /// senders will not be notified of late failures. Blocks on file I/O.
    ///
    /// # Errors
    ///
    /// Fails if the folder cannot be listed, or a file cannot be read or rewritten. The erasure is
    /// then incomplete and can be repeated.
    pub fn erase(&self, person: &Person) -> io::Result<u64> {
        let mut files = self.shared.files.lock();
        // Erasing rewrites the files, so the next record must reopen its file.
        files.open = None;
        let names = |line: &[u8]| match serde_json::from_slice(line) {
            Ok(Record::Sent(sent)) => sent.mentions(person),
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

    /// Lists the record files, each with its day number.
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

    /// Appends `record` to the file of `day`, and syncs the file.
    fn write(&mut self, day: u64, record: &Record) -> io::Result<()> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != day) {
            let path = self.path(day);
            let is_new = !path.exists();
            let mut file =
                File::options().create(true).append(true).mode(private::MODE).open(&path)?;
            // After a crash, the file's last line may lack its newline.
            file.write_all(b"\n")?;
            if is_new {
                File::open(&self.dir)?.sync_all()?;
            }
            self.open = Some((day, file));
        }
        let Some((_, file)) = &mut self.open else { return Ok(()) };
        let mut line = serde_json::to_vec(record)?;
        line.push(b'\n');
        let written = file.write_all(&line).and_then(|()| file.sync_data());
        if written.is_err() {
            self.open = None;
        }
        written
    }
}

fn expiry_day(tag: &VerpToken) -> u64 {
    u64::from(tag.expires_s) / DAY_S
}

#[cfg(test)]
mod tests {
    use mxfleet_base::system::clock::wall_time;
    use mxfleet_base::testing::envelope;

    use super::super::SigningKey;
    use super::*;

    fn tag(micros: u64, recipient: u16, in_days: i64) -> VerpToken {
        let key = SigningKey::new(1, &[1; 32]);
        let now_s = i64::try_from(wall_time().secs()).unwrap();
        let expires_s = u32::try_from(now_s + in_days * 86_400).unwrap();
        let id = EntryId::new(micros, 1).unwrap();
        VerpToken::new(&key, id, recipient, "a@acme.test", None, expires_s)
    }

    fn sent(tag: &VerpToken) -> Sent {
        let (envelope, header) = (envelope(&["a@acme.test"]), "Subject: x\r\n".to_owned());
        Sent { id: tag.id, recipient: tag.recipient, envelope, header }
    }

    fn open(dir: &tempfile::TempDir) -> VerpRecords {
        VerpRecords::open(dir.path(), Arc::new(wall_time))
    }

    #[test]
    fn without_its_files_a_node_starts_and_defers_bounces() {
        let dir = tempfile::tempdir().unwrap();
        let (later, other) = (tag(1, 0, 2), tag(2, 0, 3));
        let records = open(&dir);
        records.store(&later, sent(&later)).unwrap();
        records.store(&other, sent(&other)).unwrap();
        let path = records.shared.files.lock().path(expiry_day(&later));
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        let records = open(&dir);
        assert!(records.find(&later).is_err() && records.store(&later, sent(&later)).is_err());
        assert_eq!(records.find(&other).unwrap(), Some(sent(&other)), "the other files are read");
        let file = dir.path().join("file");
        std::fs::write(&file, "").unwrap();
        let records = VerpRecords::open(&file, Arc::new(wall_time));
        assert!(records.store(&later, sent(&later)).is_err());
    }

    #[test]
    fn records_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let returns = open(&dir);
        let (one, two, far) = (tag(1, 0, 5), tag(1, 1, 5), tag(2, 0, 9));
        for tag in [&one, &two, &far] {
            returns.store(tag, sent(tag)).unwrap();
        }
        for returns in [returns, open(&dir)] {
            for tag in [&one, &two, &far] {
                assert_eq!(returns.find(tag).unwrap(), Some(sent(tag)));
            }
            assert_eq!(returns.find(&tag(3, 0, 5)).unwrap(), None);
            assert_eq!(returns.find(&tag(1, 0, 7)).unwrap(), None);
        }
    }

    #[test]
    fn a_day_that_is_over_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (returns, tags) = (open(&dir), [tag(1, 0, -1), tag(2, 0, 1)]);
        for tag in &tags {
            returns.store(tag, sent(tag)).unwrap();
        }
        returns.expire().unwrap();
        assert_eq!(tags.map(|tag| returns.find(&tag).unwrap().is_some()), [false, true]);
    }

    #[test]
    fn a_person_is_erased() {
        let dir = tempfile::tempdir().unwrap();
        let returns = open(&dir);
        let (one, two) = (tag(1, 0, 5), tag(2, 0, 6));
        returns.store(&one, sent(&one)).unwrap();
        returns.store(&two, sent(&two)).unwrap();
        assert_eq!(
            returns.erase(&mxfleet_state::State::default().person("b@acme.test")).unwrap(),
            0
        );
        assert_eq!(
            returns.erase(&mxfleet_state::State::default().person("A@acme.test")).unwrap(),
            2
        );
        returns.store(&two, sent(&two)).unwrap();
        for returns in [returns, open(&dir)] {
            assert_eq!(returns.find(&one).unwrap(), None);
            assert_eq!(returns.find(&two).unwrap(), Some(sent(&two)), "written afterwards");
        }
    }

    #[test]
    fn a_line_that_a_crash_cut_spoils_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (tag(1, 0, 5), tag(2, 0, 5));
        open(&dir).store(&one, sent(&one)).unwrap();
        let path = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
        let mut file = File::options().append(true).open(&path).unwrap();
        file.write_all(b"{\"sent\":{\"id\":").unwrap();
        open(&dir).store(&two, sent(&two)).unwrap();
        let returns = open(&dir);
        assert_eq!([one, two].map(|tag| returns.find(&tag).unwrap().is_some()), [true; 2]);
    }
}
