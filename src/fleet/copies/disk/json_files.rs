//! Small JSON files that this host needs after a restart. A failure is logged and loses no mail.

use std::io;

use mxfleet_util::spawn_blocking;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::folder::Folder;
use crate::copies::messages::Takeover;

/// A value that is stored in a JSON file of its own, under a fixed name.
pub(crate) trait JsonFile: Serialize + DeserializeOwned + Default + Send + 'static {
    const NAME: &str;
}

/// The file for `Tracker::losses`: the first and the last Raft index at which this host was
/// declared lost.
impl JsonFile for Option<(u64, u64)> {
    const NAME: &str = "losses.json";
}

impl JsonFile for Vec<Takeover> {
    const NAME: &str = "takeovers.json";
}

impl Folder {
    /// Reads the JSON file of `T`, or returns the default if the file is missing or cannot be read.
    /// This function blocks.
    pub(crate) fn load<T: JsonFile>(&self) -> T {
        let read = self.read(T::NAME).and_then(|json| Ok(serde_json::from_slice(&json)?));
        read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {}", self.path.join(T::NAME).display());
            }
            T::default()
        })
    }

    /// Replaces the JSON file of `T`. Returns whether the new content is on stable storage.
    pub(crate) async fn save<T: JsonFile>(&self, content: T) -> bool {
        let dir = self.clone();
        let saved =
            spawn_blocking(move || dir.replace(T::NAME, &serde_json::to_vec(&content)?)).await;
        if let Ok(Err(error)) = &saved {
            tracing::warn!(%error, "cannot write {}", self.path.join(T::NAME).display());
        }
        matches!(saved, Ok(Ok(())))
    }
}
