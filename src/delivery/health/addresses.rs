//! Remembers the addresses at which connections fail, so that mail goes to the other addresses of
//! the same server. An address that drops packets costs a lot of time.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// A connection that takes longer than this to open has probably failed.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long after a failure the other addresses of the server are tried first.
const AVOIDED_FOR: Duration = Duration::from_mins(5);
/// The most failed addresses that are remembered.
const ENTRIES_MAX: usize = 10_000;

/// For each address, when a connection failed, or when a pending connection will have taken too
/// long.
#[derive(Debug, Default)]
pub(crate) struct FailedAddresses(HashMap<SocketAddr, Instant>);

impl FailedAddresses {
    /// Returns the sort key of an address: the time of its recent failure, or `None`, which is
    /// tried first. After `AVOIDED_FOR`, one connection tries a failed address again.
    pub(crate) fn rank(&mut self, address: SocketAddr, now: Instant) -> Option<Instant> {
        let failed = self.0.get_mut(&address).filter(|failed| **failed <= now)?;
        if now.duration_since(*failed) < AVOIDED_FOR {
            return Some(*failed);
        }
        *failed = now;
        None
    }

    /// Notes that a connection is about to be opened. The address counts as failed if that takes
    /// too long.
    pub(crate) fn connecting(&mut self, address: SocketAddr, now: Instant) {
        if self.0.len() >= ENTRIES_MAX {
            self.0.clear();
        }
        self.0.entry(address).or_insert(now + TIMEOUT);
    }

    /// Notes whether a connection to `address` was opened or has failed.
    pub(crate) fn record_result(&mut self, address: SocketAddr, is_open: bool, now: Instant) {
        if is_open {
            self.0.remove(&address);
        } else {
            self.0.insert(address, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_fails_is_tried_last_and_again_by_one_connection() {
        let [v6, v4] = ["[2001:db8::1]:25", "192.0.2.1:25"]
            .map(|address| address.parse::<SocketAddr>().unwrap());
        let (mut failed, start) = (FailedAddresses::default(), Instant::now());
        let first = |failed: &mut FailedAddresses, seconds| {
            let now = start + Duration::from_secs(seconds);
            let mut addresses = [v6, v4];
            addresses.sort_by_cached_key(|address| failed.rank(*address, now));
            failed.connecting(addresses[0], now);
            addresses[0]
        };
        assert_eq!([first(&mut failed, 0), first(&mut failed, 2)], [v6, v6]);
        assert_eq!(first(&mut failed, 3), v4, "the first one takes too long");
        failed.record_result(v4, true, start);
        failed.record_result(v6, false, start + Duration::from_secs(30));
        assert_eq!(first(&mut failed, 31), v4);
        failed.record_result(v4, false, start + Duration::from_secs(32));
        assert_eq!(first(&mut failed, 33), v6, "both fail, and it has been longer");
        failed.record_result(v4, true, start);
        assert_eq!([first(&mut failed, 330), first(&mut failed, 330)], [v6, v4]);
        failed.record_result(v6, true, start);
        assert_eq!(first(&mut failed, 331), v6);
    }
}
