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
        if let Err(error) = self.try_save(record) {
            tracing::warn!(%error, "cannot record {}", T::WHAT);
        }
    }

    /// The same for a checkpoint. An old one would claim that nothing is sent to a destination, so
    /// on a full disk its list is erased in place. A torn write has the same effect. Blocks.
    pub(crate) fn save_checkpoint(&self, running: &Running) {
        let erase_list = |_| {
            let file = self.open(Running::FILE)?;
            let mut json =
                serde_json::to_vec(&Running { boot: running.boot.clone(), ..Running::default() })?;
            json.resize(json.len().max(self.read(Running::FILE)?.len()), b' ');
            file.write_at(0, &json)?;
            file.sync_data()
        };
        if let Err(error) = self.try_save(running).or_else(erase_list) {
            tracing::warn!(%error, "cannot record {}", Running::WHAT);
        }
    }

    fn try_save<T: Record>(&self, record: &T) -> io::Result<()> {
        self.replace(T::FILE, &serde_json::to_vec(record)?)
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

    #[test]
    fn a_checkpoint_that_cannot_be_replaced_loses_its_list() {
        let dir = tempfile::tempdir().unwrap();
        let dir = Folder::real(dir.path());
        let running = |to: &str| Running { boot: "1".into(), unreachable: [to.into()].into() };
        dir.save_checkpoint(&running("a.test"));
        std::fs::create_dir(dir.path.join("running.tmp")).unwrap();
        dir.save_checkpoint(&running("b.test"));
        assert_eq!(dir.load(), Some(Running { boot: "1".into(), ..Running::default() }));
    }
}
