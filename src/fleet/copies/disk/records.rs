//! Small JSON files that this host needs after a restart. A failure is logged and loses no mail.

use std::collections::BTreeSet;
use std::io;

use mxfleet_cluster::HostId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::folder::Folder;
use crate::copies::messages::Takeover;
use crate::copies::previous::Running;

/// The content of such a file.
pub(crate) trait Record: Serialize + DeserializeOwned + Default {
    const FILE: &str;
    /// Its description in the log.
    const WHAT: &str;
}

impl Record for BTreeSet<HostId> {
    const FILE: &str = "former-hosts.json";
    const WHAT: &str = "which hosts had this disk before";
}

/// The file exists from the start of a process until its clean stop.
impl Record for Running {
    const FILE: &str = "running.json";
    const WHAT: &str = "whether the node runs; marks of duplicates after a crash may be wrong";
}

impl Record for Vec<Takeover> {
    const FILE: &str = "takeovers.json";
    const WHAT: &str = "the list of recent takeovers";
}

impl Folder {
    /// `None` if there is no file, and the default if it cannot be read. Blocks.
    pub(crate) fn load<T: Record>(&self) -> Option<T> {
        match self.read(T::FILE).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Ok(record) => Some(record),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, "cannot read {}", T::WHAT);
                Some(T::default())
            }
        }
    }

    /// Replace a file on stable storage. Blocks.
    pub(crate) fn save<T: Record>(&self, record: &T) {
        let json = serde_json::to_vec(record).map_err(io::Error::from);
        if let Err(error) = json.and_then(|json| self.replace(T::FILE, &json)) {
            tracing::warn!(%error, "cannot record {}", T::WHAT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_back_and_a_damaged_one_still_shows_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let dir = Folder::real(dir.path()).join("copies");
        assert_eq!(dir.load::<Running>(), None);
        let running = Running { boot: "1".to_owned(), unreachable: ["a.test".to_owned()].into() };
        dir.save(&running);
        assert_eq!(dir.load(), Some(running));
        dir.replace(Running::FILE, b"{").unwrap();
        assert_eq!(dir.load(), Some(Running::default()));
    }
}
