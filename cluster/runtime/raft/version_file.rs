//! The version file, which names the program that a data folder or a backup needs. An older program
//! checks it before it reads or changes anything else, so its format never changes.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use mxfleet_state::{State, rc2};
use mxfleet_util::{OLDEST_VERSION, replace_file};
use serde::{Deserialize, Serialize};

const FILE: &str = "version.json";

/// The version of a program, with the cluster version that it supports or has written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionFile {
    pub(crate) program: String,
    pub(crate) cluster_version: u16,
}

impl VersionFile {
    /// Reads the version file in `dir`, or returns the default if there is none.
    pub(crate) fn read(dir: &Path) -> io::Result<Self> {
        match std::fs::read(dir.join(FILE)) {
            Ok(json) => serde_json::from_slice(&json).map_err(|error| {
                io::Error::other(format!("{FILE} is damaged, and can be deleted: {error}"))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Returns the version file that describes `state` when this program writes it.
    pub(crate) fn for_state(&self, state: &State) -> Self {
        let cluster_version = state.hosts().cluster_version().unwrap_or_default();
        Self { program: self.program.clone(), cluster_version }
    }

    /// Returns a message with the reason and the remedy if the program `own` cannot use the data at
    /// `place`.
    pub(crate) fn incompatibility(&self, place: &Path, own: &Self) -> Option<String> {
        let (place, Self { program, cluster_version }) = (place.display(), self);
        let why = match *cluster_version {
            rc2::VERSION => format!(
                "which only a restore converts. To move: run `mxfleet cluster backup` with mxfleet \
                 {program}, stop all nodes, and move only {place} away. Then run `mxfleet cluster \
                 restore` on only one host, and let the others join. The release notes have all steps"
            ),
            1..OLDEST_VERSION => format!(
                "which mxfleet {} cannot read. To move: run the build of {program} that wrote it \
                 until its queue is empty, and save the output of `mxfleet export`. Then create a \
                 new fleet with empty data folders, and run `mxfleet apply` with that file",
                own.program
            ),
            newer if newer > own.cluster_version => format!(
                "but mxfleet {} supports only {}: install mxfleet {program} or later",
                own.program, own.cluster_version
            ),
            _ => return None,
        };
        Some(format!("{place} has cluster version {cluster_version}, {why}. Nothing was changed"))
    }
}

/// A writer that updates a node's version file when the cluster version rises.
pub(crate) struct VersionWriter {
    path: PathBuf,
    own: VersionFile,
    /// The cluster version in the file.
    written: u16,
    has_failed: bool,
}

impl VersionWriter {
    /// Creates the writer for `dir`. `own` is the running program, and `found` is the folder's
    /// present version file.
    pub(crate) fn new(dir: &Path, own: VersionFile, found: &VersionFile) -> Self {
        Self { path: dir.join(FILE), own, written: found.cluster_version, has_failed: false }
    }

    /// Rewrites the version file if `state` has a higher cluster version. Call this before
    /// publishing the state, because new formats are written from then on.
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
            // The error is only logged, because a full disk must not stop the node. An older
            // program would still stop when it reads the Raft log.
            Err(error) if !std::mem::replace(&mut self.has_failed, true) => {
                tracing::warn!(%error, "cannot write {}; trying again", self.path.display());
            }
            Err(_) => {}
        }
    }
}
