//! Small files that this host needs after a restart: recent takeovers, the hosts that had its disk
//! before, and whether the last process stopped cleanly.

use std::collections::BTreeSet;
use std::io;

use mxfleet_cluster::{HostId, UnixTime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::folder::Folder;

/// The file with the hosts that had this disk before.
const FORMER: &str = "former-hosts.json";
/// The file that exists from the start of a process until its clean stop.
const RUNNING: &str = "running.json";
/// The file with the latest takeovers.
const TAKEOVERS: &str = "takeovers.json";

/// The directory of the files.
#[derive(Debug, Clone)]
pub(crate) struct Records {
    pub(crate) dir: Folder,
}

/// A host has begun to deliver another host's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The name of the host that had accepted the messages.
    pub from: String,
    /// The name of the host that delivers them.
    pub by: String,
    pub at: UnixTime,
    /// The number of messages.
    pub messages: u64,
    /// The number of those that their first host may have delivered already.
    pub possible_duplicates: u64,
}

/// A process that has not stopped cleanly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Running {
    /// The boot ID of its machine; empty if that is unknown.
    pub(crate) boot: String,
    /// Destinations to which it sends nothing.
    pub(crate) unreachable: BTreeSet<String>,
}

impl Records {
    /// The latest takeovers, the newest first.
    pub(crate) fn takeovers(&self) -> io::Result<Vec<Takeover>> {
        Ok(read(&self.dir, TAKEOVERS)?.unwrap_or_default())
    }

    pub(crate) fn write_takeovers(&self, takeovers: &[Takeover]) -> io::Result<()> {
        self.replace(TAKEOVERS, &takeovers)
    }

    /// The hosts that had this disk before.
    pub(crate) fn former(&self) -> io::Result<BTreeSet<HostId>> {
        Ok(read(&self.dir, FORMER)?.unwrap_or_default())
    }

    pub(crate) fn write_former(&self, hosts: &BTreeSet<HostId>) -> io::Result<()> {
        self.replace(FORMER, hosts)
    }

    /// The last process, unless it has stopped cleanly.
    pub(crate) fn running(&self) -> io::Result<Option<Running>> {
        read(&self.dir, RUNNING)
    }

    pub(crate) fn write_running(&self, running: &Running) -> io::Result<()> {
        self.replace(RUNNING, running)
    }

    pub(crate) fn remove_running(&self) -> io::Result<()> {
        match self.dir.remove(RUNNING) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Replace a file. It survives a power loss.
    fn replace(&self, name: &str, content: &impl Serialize) -> io::Result<()> {
        self.dir.replace(name, &serde_json::to_vec(content)?)
    }
}

/// The content of a file; `None` if there is none.
fn read<T: DeserializeOwned>(dir: &Folder, name: &str) -> io::Result<Option<T>> {
    match dir.read(name) {
        Ok(json) => Ok(Some(serde_json::from_slice(&json)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records { dir: Folder::real(dir.path()).join("copies") };
        assert_eq!((records.former().unwrap(), records.running().unwrap()), ([].into(), None));
        records.write_former(&[2, 5].into()).unwrap();
        assert_eq!(records.former().unwrap(), [2, 5].into());
        let running = Running { boot: "1".to_owned(), unreachable: ["a.test".to_owned()].into() };
        records.write_running(&running).unwrap();
        assert_eq!(records.running().unwrap(), Some(running));
        records.remove_running().unwrap();
        assert_eq!(records.running().unwrap(), None);
    }
}
