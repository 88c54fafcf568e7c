//! Known recipients: those for which their server accepted mail, with the time when it last did.
//!
//! Known recipients are recorded for all domains, because they are needed when the server can no
//! longer be asked. A catch-all server has an unlimited number of them. So when the table is full,
//! the customers that use most of it lose the oldest recipients of their largest domains.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use compact_str::CompactString;
use mxfleet_util::UnixTime;

use crate::collections::Sharded;
use crate::domains::Domains;
use crate::parts::{Reader, Writer, in_pieces};
use crate::table::Table;

/// The most bytes for the known recipients of one domain: about 200,000 recipients.
const DOMAIN_BYTES_MAX: usize = 8 << 20;
/// The most bytes for the known recipients of all domains: about 3 million recipients.
const ALL_BYTES_MAX: usize = 128 << 20;
/// The most recipients in one chunk. Each change copies a whole chunk.
const CHUNK_ROWS_MAX: usize = 128;

/// A recipient, and when it last received mail.
type Row = (CompactString, UnixTime);

fn bytes_of(recipient: &str) -> usize {
    size_of::<[u64; 4]>() + recipient.len()
}

/// Returns the size to shrink to when `bytes_max` is exceeded: seven eighths of it, so that
/// eviction is rare.
fn low_water_mark(bytes_max: usize) -> usize {
    bytes_max / 8 * 7
}

/// The known recipients of one domain.
#[derive(Debug, Clone, Default)]
struct DomainRecipients {
    /// The recipients in sorted order, split into chunks. No chunk is empty.
    chunks: Vec<Arc<Vec<Row>>>,
    bytes: usize,
}

impl DomainRecipients {
    fn iter(&self) -> impl Iterator<Item = (&str, UnixTime)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|row| (row.0.as_str(), row.1))
    }

    /// Returns the index of the chunk that holds `recipient`, or would hold it.
    fn chunk_of(&self, recipient: &str) -> usize {
        let is_before =
            |chunk: &Arc<Vec<Row>>| chunk.first().is_some_and(|row| row.0.as_str() <= recipient);
        self.chunks.partition_point(is_before).saturating_sub(1)
    }

    fn get(&self, recipient: &str) -> Option<UnixTime> {
        let chunk = self.chunks.get(self.chunk_of(recipient))?;
        let at = chunk.binary_search_by(|row| row.0.as_str().cmp(recipient)).ok()?;
        chunk.get(at).map(|row| row.1)
    }

    fn put(&mut self, recipient: &str, at: UnixTime) {
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        }
        let number = self.chunk_of(recipient);
        let Some(chunk) = self.chunks.get_mut(number).map(Arc::make_mut) else { return };
        let place = chunk.partition_point(|row| row.0.as_str() < recipient);
        match chunk.get_mut(place).filter(|row| row.0 == recipient) {
            Some(row) => row.1 = at,
            None => {
                chunk.insert(place, (recipient.into(), at));
                self.bytes += bytes_of(recipient);
            }
        }
        if chunk.len() > CHUNK_ROWS_MAX {
            let second = chunk.split_off(CHUNK_ROWS_MAX / 2);
            chunk.shrink_to_fit();
            self.chunks.insert(number + 1, Arc::new(second));
        }
    }

    /// Returns a copy with only the recipients for which `passes` is true.
    fn filter(&self, passes: impl Fn(&str, UnixTime) -> bool) -> Self {
        let rows = self.iter().filter(|(recipient, at)| passes(recipient, *at));
        let rows: Vec<_> = rows.map(|(recipient, at)| (recipient.into(), at)).collect();
        let chunks = rows.chunks(CHUNK_ROWS_MAX).map(|chunk| Arc::new(chunk.to_vec())).collect();
        let kept = Self { chunks, bytes: 0 };
        let bytes = kept.iter().map(|(recipient, _)| bytes_of(recipient)).sum();
        Self { bytes, ..kept }
    }

    /// Returns a copy with the recipients that received mail most recently, up to `bytes_max`.
    fn newest(&self, bytes_max: usize) -> Self {
        let mut by_age: Vec<(UnixTime, &str)> = self.iter().map(|(name, at)| (at, name)).collect();
        by_age.sort_unstable();
        let mut bytes = 0;
        let newest_dropped = by_age.into_iter().rev().find(|(_, recipient)| {
            bytes += bytes_of(recipient);
            bytes > bytes_max
        });
        self.filter(|recipient, at| Some((at, recipient)) > newest_dropped)
    }
}

/// Returns the largest size at which all `sizes` can be capped so that their sum is at most
/// `total`.
fn fair_share(sizes: impl Iterator<Item = usize>, mut total: usize) -> usize {
    let mut sizes: Vec<usize> = sizes.collect();
    sizes.sort_unstable();
    for (left, size) in (1..=sizes.len()).rev().zip(&sizes) {
        if *size > total / left {
            return total / left;
        }
        total -= size;
    }
    usize::MAX
}

/// The recipients for which each domain's server has accepted mail, with the time when it last did.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownRecipients {
    domains: Sharded<Arc<str>, Arc<DomainRecipients>>,
    bytes: usize,
}

impl Table for KnownRecipients {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        // The pieces do not depend on the boundaries of the chunks in memory.
        out.rows(
            self.domains.sorted().into_iter().flat_map(|row| {
                in_pieces(row.value.iter()).map(|recipients| (&row.key, recipients))
            }),
        )
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|(domain, recipients): (String, Vec<(String, UnixTime)>)| {
            for (recipient, at) in recipients {
                self.put(&domain, &recipient, at);
            }
        })
    }

    fn forget_domain(&mut self, domain: &str) {
        self.replace(domain, |_| DomainRecipients::default());
    }
}

impl KnownRecipients {
    pub(super) fn get(&self, domain: &str, recipient: &str) -> Option<UnixTime> {
        self.domains.get(domain)?.value.get(recipient)
    }

    /// Returns the known recipients of a domain in sorted order, each with the time of its last
    /// mail.
    pub(super) fn of_domain(
        &self,
        domain: &str,
    ) -> impl Iterator<Item = (&str, UnixTime)> + use<'_> {
        self.domains.get(domain).into_iter().flat_map(|row| row.value.iter())
    }

    /// Records that `recipient` received mail, and evicts the oldest recipients if a size limit is
    /// exceeded.
    pub(super) fn record(&mut self, owners: &Domains, domain: &str, recipient: &str, at: UnixTime) {
        self.put(domain, recipient, at);
        if self.domains.get(domain).is_some_and(|row| row.value.bytes > DOMAIN_BYTES_MAX) {
            self.replace(domain, |known| known.newest(low_water_mark(DOMAIN_BYTES_MAX)));
        }
        if self.bytes > ALL_BYTES_MAX {
            let customer_of = |domain: &str| owners.get(domain).map(|row| row.customer.as_str());
            self.evict_to(low_water_mark(ALL_BYTES_MAX), customer_of);
        }
    }

    fn put(&mut self, domain: &str, recipient: &str, at: UnixTime) {
        if self.domains.get(domain).is_none() {
            self.domains.put(domain.into(), 0, Arc::default());
        }
        self.domains.change(domain, |known| {
            self.bytes -= known.bytes;
            Arc::make_mut(known).put(recipient, at);
            self.bytes += known.bytes;
        });
    }

    fn replace(
        &mut self,
        domain: &str,
        change: impl FnOnce(&DomainRecipients) -> DomainRecipients,
    ) {
        let Some(before) = self.domains.remove(domain) else { return };
        let after = change(&before.value);
        self.bytes = self.bytes - before.value.bytes + after.bytes;
        if after.bytes > 0 {
            self.domains.put(before.key, 0, Arc::new(after));
        }
    }

    /// Evicts the oldest recipients of the largest customers until the table has at most
    /// `bytes_max`.
    fn evict_to<C: Ord>(&mut self, bytes_max: usize, customer_of: impl Fn(&str) -> C) {
        let before = self.domains.clone();
        let mut customers: BTreeMap<C, Vec<(&str, usize)>> = BTreeMap::new();
        for row in before.sorted() {
            customers.entry(customer_of(&row.key)).or_default().push((&row.key, row.value.bytes));
        }
        let sizes = customers.values().map(|domains| domains.iter().map(|one| one.1).sum());
        let of_customer = fair_share(sizes, bytes_max);
        for domains in customers.values() {
            let share = fair_share(domains.iter().map(|one| one.1), of_customer);
            for (domain, _) in domains.iter().filter(|one| one.1 > share) {
                self.replace(domain, |known| known.newest(share));
            }
        }
    }

    /// Deletes the known recipients of a domain that match `is_meant`, and returns their number.
    pub(crate) fn erase(&mut self, domain: &str, is_meant: impl Fn(&str) -> bool) -> usize {
        let count = self.of_domain(domain).filter(|(recipient, _)| is_meant(recipient)).count();
        if count > 0 {
            self.replace(domain, |known| known.filter(|recipient, _| !is_meant(recipient)));
        }
        count
    }

    /// Deletes the recipients whose last mail is older than `since`.
    pub(super) fn sweep(&mut self, since: UnixTime) {
        for row in self.domains.clone().sorted() {
            if row.value.iter().any(|(_, at)| at < since) {
                self.replace(&row.key, |known| known.filter(|_, at| at >= since));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::testing::{pieces_of, restored};

    fn fill(table: &mut KnownRecipients, domain: &str, times: std::ops::Range<u64>) {
        for at in times {
            table.put(domain, &format!("u{:07}", at * 7919 % 1_000_003), UnixTime::from_ms(at));
        }
    }

    #[test]
    fn a_restored_table_has_the_same_recipients_and_size() {
        let mut table = KnownRecipients::default();
        fill(&mut table, "a.test", 0..3000);
        table.put("a.test", "u0007919", UnixTime::from_ms(5000));
        table.sweep(UnixTime::from_ms(1000));
        let copy = restored(&table);
        assert!(pieces_of(&copy) == pieces_of(&table));
        assert_eq!((copy.bytes, table.bytes), (2001 * 40, 2001 * 40));
        assert!(table.of_domain("a.test").all(|(name, at)| copy.get("a.test", name) == Some(at)));
        assert_eq!([(); 2].map(|()| table.erase("a.test", |local| local == "u0007919")), [1, 0]);
        table.forget_domain("a.test");
        assert_eq!((table.bytes, table.domains.sorted().len()), (0, 0));
    }

    #[test]
    fn servers_that_accept_everybody_push_out_only_their_own_oldest_recipients() {
        let mut table = KnownRecipients::default();
        fill(&mut table, "a.test", 0..300);
        fill(&mut table, "b.test", 0..20);
        // Each of them is smaller than the domain of the other customer.
        (0..20).for_each(|n| fill(&mut table, &format!("b{n}.test"), 1000..1200));
        table.evict_to(1000 * 40, |domain| domain.starts_with('a'));
        let count = |domain| table.of_domain(domain).count();
        assert_eq!((count("a.test"), count("b.test"), count("b7.test")), (300, 20, 34));
        assert!(table.of_domain("b7.test").all(|(_, at)| at >= UnixTime::from_ms(1166)));
        assert_eq!(table.bytes, 1000 * 40);
    }

    #[test]
    fn one_domain_has_a_limit() {
        let (mut table, owners) = (KnownRecipients::default(), Domains::default());
        let name = |n: u64| format!("{n:0224}");
        (0..40_000).for_each(|n| table.record(&owners, "a.test", &name(n), UnixTime::from_ms(n)));
        assert!((low_water_mark(DOMAIN_BYTES_MAX)..=DOMAIN_BYTES_MAX).contains(&table.bytes));
        assert_eq!(table.get("a.test", &name(0)), None);
        assert_eq!(table.get("a.test", &name(39_999)), Some(UnixTime::from_ms(39_999)));
    }
}
