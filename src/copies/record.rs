//! What this host must still know after a restart: the messages of lost hosts that it has taken
//! over, the hosts that had its disk before, and the messages that its disk has lost.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::spool::EntryId;

/// The file with the hosts that had this disk before.
const FORMER: &str = "former-hosts.json";
/// The file about lost messages, until all other hosts have delivered them.
const LOSSES: &str = "losses.json";
/// The file with the latest takeovers.
const TAKEOVERS: &str = "takeovers.json";

/// A directory with a file for each lost host.
#[derive(Debug, Clone)]
pub(super) struct Records {
    pub(super) dir: PathBuf,
}

/// The messages of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TakenOver {
    /// The epoch of the loss.
    pub(super) epoch: u64,
    /// Those that this host has taken over.
    pub(super) ids: BTreeSet<EntryId>,
    /// Those that other hosts have taken over, and have delivered or copied.
    #[serde(default)]
    pub(super) elsewhere: BTreeSet<EntryId>,
}

impl TakenOver {
    /// The messages that any host has taken over, in order.
    pub(super) fn all(&self) -> impl Iterator<Item = EntryId> {
        self.ids.union(&self.elsewhere).copied()
    }
}

/// Messages that only this host knows to be taken over, by their owner and the epoch of its loss.
pub(super) type Unshared = BTreeMap<(u16, u64), BTreeSet<EntryId>>;

/// A host has begun to deliver another host's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The name of the host that had accepted the messages.
    pub from: String,
    /// The name of the host that delivers them.
    pub by: String,
    /// Milliseconds since 1970, UTC.
    pub at_ms: u64,
    /// The number of messages.
    pub messages: u64,
    /// The number of those that their first host may have delivered already.
    pub possible_duplicates: u64,
}

/// Which messages a damaged spool may have lost: those that are older and were not found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Losses {
    /// Microseconds since 1970, UTC.
    pub(super) until_us: u64,
    pub(super) found: HashSet<EntryId>,
}

impl Records {
    fn path(&self, owner: u16) -> PathBuf {
        self.dir.join(format!("host-{owner}.json"))
    }

    /// What was taken over in this epoch. An earlier one has ended.
    pub(super) fn read(&self, owner: u16, epoch: u64) -> io::Result<TakenOver> {
        let none = TakenOver { epoch, ids: BTreeSet::new(), elsewhere: BTreeSet::new() };
        let record: Option<TakenOver> = read(&self.path(owner))?;
        Ok(record.filter(|record| record.epoch == epoch).unwrap_or(none))
    }

    /// The latest record of each host.
    pub(super) fn all(&self) -> io::Result<Vec<(u16, TakenOver)>> {
        let files = match std::fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files?,
        };
        let mut all = Vec::new();
        for file in files {
            let name = file?.file_name().into_string().unwrap_or_default();
            let number = name.strip_prefix("host-").and_then(|rest| rest.strip_suffix(".json"));
            if let Some(owner) = number.and_then(|number| number.parse().ok()) {
                all.extend(read(&self.path(owner))?.map(|record| (owner, record)));
            }
        }
        Ok(all)
    }

    /// Replace the record of a host.
    pub(super) fn write(&self, owner: u16, record: &TakenOver) -> io::Result<()> {
        self.replace(&self.path(owner), record)
    }

    /// The latest takeovers, the newest first.
    pub(super) fn takeovers(&self) -> io::Result<Vec<Takeover>> {
        Ok(read(&self.dir.join(TAKEOVERS))?.unwrap_or_default())
    }

    pub(super) fn write_takeovers(&self, takeovers: &[Takeover]) -> io::Result<()> {
        self.replace(&self.dir.join(TAKEOVERS), &takeovers)
    }

    /// The hosts that had this disk before.
    pub(super) fn former(&self) -> io::Result<BTreeSet<u16>> {
        Ok(read(&self.dir.join(FORMER))?.unwrap_or_default())
    }

    pub(super) fn write_former(&self, hosts: &BTreeSet<u16>) -> io::Result<()> {
        self.replace(&self.dir.join(FORMER), hosts)
    }

    /// What an earlier process found out about lost messages.
    pub(super) fn losses(&self) -> io::Result<Option<Losses>> {
        read(&self.dir.join(LOSSES))
    }

    pub(super) fn write_losses(&self, losses: &Losses) -> io::Result<()> {
        self.replace(&self.dir.join(LOSSES), losses)
    }

    pub(super) fn forget_losses(&self) -> io::Result<()> {
        match std::fs::remove_file(self.dir.join(LOSSES)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Replace a file. It survives a power loss.
    fn replace(&self, path: &Path, content: &impl Serialize) -> io::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        let draft = path.with_extension("draft");
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(content)?)?;
        file.sync_all()?;
        std::fs::rename(draft, path)?;
        File::open(&self.dir)?.sync_all()
    }
}

/// The content of a file; `None` if there is none.
fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match std::fs::read(path) {
        Ok(json) => Ok(Some(serde_json::from_slice(&json)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_belongs_to_one_loss() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records { dir: dir.path().join("copies") };
        assert_eq!(records.read(3, 70).unwrap().ids, BTreeSet::new());
        assert_eq!(records.all().unwrap(), []);
        let [ids, elsewhere] = [2, 1].map(|micros| [EntryId::new(micros, 3).unwrap()].into());
        let record = TakenOver { epoch: 70, ids, elsewhere };
        records.write(3, &record).unwrap();
        assert_eq!(records.read(3, 70).unwrap(), record);
        assert_eq!(records.read(3, 90).unwrap().ids, BTreeSet::new());
        assert_eq!(records.read(2, 70).unwrap().ids, BTreeSet::new());
        assert_eq!(records.former().unwrap(), BTreeSet::new());
        records.write_former(&[2, 5].into()).unwrap();
        assert_eq!(records.former().unwrap(), [2, 5].into());
        assert_eq!(records.all().unwrap(), [(3, record)]);
    }

    #[test]
    fn losses_are_known_until_all_hosts_have_delivered_them() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records { dir: dir.path().join("copies") };
        assert_eq!(records.losses().unwrap(), None);
        records.forget_losses().unwrap();
        let losses = Losses { until_us: 7, found: [EntryId::new(1, 3).unwrap()].into() };
        records.write_losses(&losses).unwrap();
        assert_eq!(records.losses().unwrap(), Some(losses));
        records.forget_losses().unwrap();
        assert_eq!(records.losses().unwrap(), None);
    }
}
