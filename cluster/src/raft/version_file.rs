//! Which program a data folder or a backup needs. An older one finds that out before it reads or
//! changes anything else, so the format of the version file never changes.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::file::replace_file;
use crate::since::OLDEST_VERSION;
use crate::state::State;

const FILE: &str = "version.json";

/// A program, with the cluster version that it supports or has used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionFile {
    pub(crate) program: String,
    pub(crate) cluster_version: u16,
}

impl VersionFile {
    /// The version file of a node's folder; the default if it has none.
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        match std::fs::read(dir.join(FILE)) {
            Ok(json) => serde_json::from_slice(&json).map_err(|error| {
                io::Error::other(format!("{FILE} is damaged, and can be deleted: {error}"))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// The version file for data in which this program writes `state`.
    pub(crate) fn for_state(&self, state: &State) -> Self {
        let cluster_version = state.hosts().cluster_version().unwrap_or_default();
        Self { program: self.program.clone(), cluster_version }
    }

    /// Why the program `own` cannot use the data at `place`, and what to do; `None` if it can.
    pub(crate) fn refusal(&self, place: &Path, own: &Self) -> Option<String> {
        if (1..OLDEST_VERSION).contains(&self.cluster_version) {
            return Some(format!(
                "{} was written by a development build, whose data mxfleet {} cannot read. Nothing \
                 was changed. To move: run that build until its queue is empty, and save the \
                 output of `mxfleet export`. Then create a new fleet with empty data folders, and \
                 run `mxfleet apply` with that file",
                place.display(),
                own.program
            ));
        }
        (self.cluster_version > own.cluster_version).then(|| {
            format!(
                "{} has cluster version {}, but mxfleet {} supports only {}: install mxfleet {} or \
                 later. Nothing was changed",
                place.display(),
                self.cluster_version,
                own.program,
                own.cluster_version,
                self.program
            )
        })
    }
}

/// Keeps the version file of a node's folder at the cluster version.
pub(crate) struct VersionWriter {
    path: PathBuf,
    own: VersionFile,
    /// The cluster version in the file.
    written: u16,
    has_failed: bool,
}

impl VersionWriter {
    /// `own` is the running program, and `found` the version file of the folder `dir`.
    pub(crate) fn new(dir: &Path, own: VersionFile, found: &VersionFile) -> Self {
        Self { path: dir.join(FILE), own, written: found.cluster_version, has_failed: false }
    }

    /// Call this before a state is published, because from then on new formats are written.
    pub(super) fn update(&mut self, state: &State) {
        let version = state.hosts().cluster_version().unwrap_or_default();
        if version <= self.written || version > self.own.cluster_version {
            return;
        }
        let written = replace_file(&self.path, 0o644, |file| {
            file.write_all(&serde_json::to_vec(&self.own.for_state(state))?)
        });
        match written {
            Ok(()) => self.written = version,
            // A full disk must not stop the node. The Raft log stops an older program, too.
            Err(error) if !std::mem::replace(&mut self.has_failed, true) => {
                tracing::warn!(%error, "cannot write {}; trying again", self.path.display());
            }
            Err(_) => {}
        }
    }
}
