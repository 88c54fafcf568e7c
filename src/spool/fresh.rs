//! Keeps the texts of new messages in memory until their first delivery, up to a limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// Counts the memory used by the texts of new messages, against a limit.
#[derive(Debug)]
pub(super) struct FreshCache {
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl FreshCache {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicUsize::new(0), bytes_max })
    }

    /// Reserves `bytes` until the result is dropped. Returns `None` if the limit would be exceeded.
    pub(super) fn reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        let (reservation, fits) = self.count(bytes);
        fits.then_some(reservation)
    }

    /// Returns `text` as shared bytes, and whether the limit allows keeping it. Its memory is
    /// counted until the last clone is dropped.
    pub(super) fn wrap(self: &Arc<Self>, text: Vec<u8>) -> (Bytes, bool) {
        let (_reservation, kept) = self.count(text.capacity());
        (Bytes::from_owner(CachedText { _reservation, text }), kept)
    }

    fn count(self: &Arc<Self>, bytes: usize) -> (Reservation, bool) {
        let fits = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.bytes_max;
        (Reservation { cache: Arc::clone(self), bytes }, fits)
    }

    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// Memory that is reserved in the cache of new texts, and released on drop.
pub(super) struct Reservation {
    cache: Arc<FreshCache>,
    bytes: usize,
}

struct CachedText {
    _reservation: Reservation,
    text: Vec<u8>,
}

impl AsRef<[u8]> for CachedText {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.cache.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_counts_until_its_last_copy_is_dropped() {
        let cache = FreshCache::new(10);
        let (first, kept) = cache.wrap(vec![1; 8]);
        assert!(kept);
        let copy = first.slice(2..4);
        drop(first);
        assert_eq!(cache.bytes(), 8);
        let (second, kept) = cache.wrap(vec![2; 8]);
        assert!(!kept && second[..] == [2; 8]);
        drop((copy, second));
        assert_eq!(cache.bytes(), 0);
    }
}
