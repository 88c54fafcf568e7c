//! The keys that sign VERP return paths.

mod commands;

use std::sync::Arc;

pub use commands::ReturnPathCommand;
use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::table::{Table, save_fields};
use crate::{CommandError, CommandResult, State};

/// How many signing keys are kept: the newest, and two older keys whose signatures are still valid.
const KEYS_MAX: usize = 3;
/// The maximum size of an encrypted key. A key of 32 bytes takes 60 bytes when encrypted.
const SEALED_BYTES_MAX: usize = 256;

/// A key that signs return paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnKey {
    /// The sequence number of the key, starting at 1.
    pub number: u32,
    /// When the key began to sign return paths.
    pub since: UnixTime,
    /// The key, encrypted by `Cluster::seal` with the context from
    /// [`ReturnKey::seal_context`].
    pub sealed: Vec<u8>,
}

impl ReturnKey {
    /// Returns the context to which the encryption of the key with this number is bound.
    pub fn seal_context(number: u32) -> Vec<u8> {
        format!("return path key {number}").into_bytes()
    }
}

/// The table of the keys that sign VERP return paths.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReturnPaths {
    /// The signing keys, newest first.
    keys: Arc<Vec<ReturnKey>>,
}

impl Table for ReturnPaths {
    save_fields!(keys);
}

impl ReturnPaths {
    /// Returns the encrypted signing keys, newest first.
    pub fn keys(&self) -> &[ReturnKey] {
        &self.keys
    }

    pub(super) fn keys_mut(&mut self) -> &mut [ReturnKey] {
        Arc::make_mut(&mut self.keys).as_mut_slice()
    }

    /// Adds a signing key, which must have the next `number`. So if two nodes propose a key at the
    /// same time, the second is refused.
    fn add_key(&mut self, number: u32, sealed: &[u8], now: UnixTime) -> CommandResult {
        if sealed.len() > SEALED_BYTES_MAX {
            return Err(CommandError::invalid("a sealed key has at most 256 bytes"));
        }
        let newest = self.keys.first().map_or(0, |key| key.number);
        if newest.checked_add(1) != Some(number) {
            return Err(CommandError::conflict(format!(
                "the newest key for return paths is {newest}, so {number} is not the next one"
            )));
        }
        let keys = Arc::make_mut(&mut self.keys);
        keys.insert(0, ReturnKey { number, since: now, sealed: sealed.to_vec() });
        keys.truncate(KEYS_MAX);
        Ok(1)
    }
}

impl State {
    /// Returns the table for the return paths of relayed mail.
    pub fn return_paths(&self) -> &ReturnPaths {
        &self.return_paths
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(byte: u8) -> Vec<u8> {
        vec![byte; 60]
    }

    #[test]
    fn a_new_key_replaces_the_oldest() {
        let mut paths = ReturnPaths::default();
        for number in 1..=5 {
            paths
                .add_key(u32::from(number), &sealed(number), UnixTime::from_ms(u64::from(number)))
                .unwrap();
            paths.add_key(u32::from(number), &sealed(9), UnixTime::EPOCH).unwrap_err();
        }
        let kept: Vec<(u32, u64)> = paths.keys().iter().map(|k| (k.number, k.since.ms())).collect();
        assert_eq!(kept, [(5, 5), (4, 4), (3, 3)]);
        assert_eq!(paths.keys()[0].sealed, sealed(5));
        assert!(paths.add_key(6, &[0; SEALED_BYTES_MAX + 1], UnixTime::EPOCH).is_err());
    }
}
