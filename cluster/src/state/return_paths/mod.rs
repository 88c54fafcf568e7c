//! The keys that sign VERP return paths.

mod commands;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use commands::ReturnPathCommand;

use super::{CommandError, Outcome};
use crate::clocks::UnixTime;

/// The newest key, and two older ones whose signatures are still valid.
const KEYS_MAX: usize = 3;
/// A sealed key of 32 bytes has 60.
const SEALED_BYTES_MAX: usize = 256;

/// A key that signs return paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReturnKey {
    /// Counted from 1.
    pub number: u32,
    /// Since when it is used.
    pub since: UnixTime,
    /// The key, sealed by [`crate::Cluster::seal`] for [`ReturnKey::about`].
    pub sealed: Vec<u8>,
}

impl ReturnKey {
    /// The context that the key with this number is sealed for.
    pub fn about(number: u32) -> Vec<u8> {
        format!("return path key {number}").into_bytes()
    }
}

/// The keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReturnPaths {
    /// The newest first.
    keys: Arc<Vec<ReturnKey>>,
}

impl ReturnPaths {
    /// The sealed keys, the newest first.
    pub fn keys(&self) -> &[ReturnKey] {
        &self.keys
    }

    pub(super) fn keys_mut(&mut self) -> &mut [ReturnKey] {
        Arc::make_mut(&mut self.keys).as_mut_slice()
    }

    /// Two nodes may propose the next key at the same time: one of them is refused.
    fn add_key(&mut self, number: u32, sealed: &[u8], now: UnixTime) -> Outcome {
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
