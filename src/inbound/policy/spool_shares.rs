//! Shares of the spool, so that queued mail for one customer cannot use up the disk for all others.
//!
//! The queued mail of a customer may use a percentage of the space that others leave free, however
//! many domains the customer has. Beyond that share, the customer's recipients get a 452 reply.
//! Mail to role addresses and bounces to signed return paths each have a small fixed share.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::{Address, Destination, Recipient};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_reports::bounce::verp::is_verp_token;
use mxfleet_spool::Spool;
use mxfleet_state::domains::Domain;
use mxfleet_state::{State, StateView};
use parking_lot::Mutex;

/// Minimum time between two measurements of the queue.
const MEASURE_EVERY: Duration = Duration::from_millis(100);
/// The pause after measuring the queue is at least this multiple of the time that measuring took.
const MEASURE_PAUSE_FACTOR: u32 = 20;
/// Text of an incoming message is counted in steps of this size. Smaller messages are counted once
/// they are queued.
const STEP_BYTES: u64 = 64 * 1024;

/// A callback that returns the queued bytes of each destination.
type QueueSizes = Box<dyn Fn() -> Vec<(Destination, u64)> + Send + Sync>;

/// Limits the part of the spool that each customer may use.
#[derive(Clone)]
pub struct SpoolShares {
    inner: Arc<Inner>,
}

struct Inner {
    view: Arc<dyn StateView>,
    spool: Spool,
    limits: Arc<Limits>,
    queue_sizes: QueueSizes,
    usage: Mutex<Usage>,
}

/// Whose share of the spool a message counts against.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Owner {
    /// The share belongs to the customer with this ID.
    Customer(String),
    /// The share holds mail to role addresses, which goes to the operators.
    Operators,
    /// The share holds bounces of relayed mail, which go to this relay's return paths.
    ReturnPaths,
}

/// Bytes in the spool by owner.
#[derive(Debug, Default)]
struct Usage {
    next_measurement: Option<Instant>,
    /// Free disk space beyond the reserve.
    free: u64,
    /// The bytes of queued mail by owner, measured only if the whole spool could fill a share.
    queued: HashMap<Owner, u64>,
    /// An upper bound for owners that are not in `queued`: the size of the whole spool.
    unmeasured: u64,
    /// The bytes of the messages that are being received, by owner.
    incoming: HashMap<Owner, u64>,
    /// The bytes of the messages received since the last measurement, by owner.
    received: HashMap<Owner, u64>,
    /// The owners that have used up their share, remembered so that only changes are logged.
    full: HashSet<Owner>,
}

/// A guard that counts a message against its owners' spool shares while it is received.
pub struct IncomingMessage {
    shares: SpoolShares,
    owners: Vec<Owner>,
    bytes: u64,
    counted: u64,
}

impl SpoolShares {
    /// Creates the accounting of shares for `spool`. `queue_sizes` returns the queued bytes of each
    /// destination.
    pub fn new(
        view: impl StateView,
        spool: Spool,
        limits: Arc<Limits>,
        queue_sizes: QueueSizes,
    ) -> Self {
        let usage = Mutex::default();
        Self { inner: Arc::new(Inner { view: Arc::new(view), spool, limits, queue_sizes, usage }) }
    }

    /// Returns whether the spool share that `recipient` belongs to has room for another message.
    pub fn has_room(&self, recipient: &Address) -> bool {
        self.owner_has_room(&owner(&self.inner.view.state(), recipient))
    }

    /// Starts counting an incoming message against the spool shares of `recipients`.
    pub fn begin_message(&self, recipients: &[Recipient]) -> IncomingMessage {
        let state = self.inner.view.state();
        let mut owners: Vec<Owner> = Vec::with_capacity(1);
        for recipient in recipients {
            let owner = owner(&state, &recipient.address);
            if !owners.contains(&owner) {
                owners.push(owner);
            }
        }
        IncomingMessage { shares: self.clone(), owners, bytes: 0, counted: 0 }
    }

    fn owner_has_room(&self, owner: &Owner) -> bool {
        let mut usage = self.inner.usage.lock();
        let now = Instant::now();
        if usage.next_measurement.is_none_or(|at| now >= at) {
            self.measure(&mut usage, false);
            let pause = MEASURE_EVERY.max(now.elapsed() * MEASURE_PAUSE_FACTOR);
            usage.next_measurement = Some(Instant::now() + pause);
        }
        if usage.unmeasured > 0 && !usage.has_room(owner, &self.inner.limits) {
            self.measure(&mut usage, true);
        }
        usage.has_room(owner, &self.inner.limits)
    }

    /// Measures the spool, and logs which shares have become full or free.
    fn measure(&self, usage: &mut Usage, by_owner: bool) {
        let Inner { view, spool, limits, queue_sizes, .. } = &*self.inner;
        usage.free = spool.room_bytes();
        usage.queued.clear();
        usage.received.clear();
        let smallest = limits.role_waiting_bytes_max.min(share_bytes(usage.free, 0, limits));
        usage.unmeasured = spool.stats().bytes;
        if by_owner || usage.unmeasured >= smallest {
            usage.unmeasured = 0;
            let state = view.state();
            for (queue, bytes) in queue_sizes() {
                if queue.relayed_domain().is_some() {
                    *usage.queued.entry(owner_of(queue.row(&state))).or_default() += bytes;
                }
            }
        }
        let is_full = |owner: &&Owner| !usage.has_room(owner, limits);
        let full: HashSet<Owner> = usage.queued.keys().filter(is_full).cloned().collect();
        for owner in full.difference(&usage.full) {
            tracing::warn!(%owner, "share of the spool used up; its recipients are answered 452");
        }
        for owner in usage.full.difference(&full) {
            tracing::info!(%owner, "share of the spool has room again");
        }
        METRICS.spool_shares_full.set(i64::try_from(full.len()).unwrap_or(i64::MAX));
        usage.full = full;
    }
}

impl IncomingMessage {
    /// Counts `bytes` more of the message's text.
    ///
    /// # Errors
    ///
    /// Returns the reply that refuses the message if a share is used up, or if mail to a role
    /// address exceeds `unread_message_bytes_max` while no operators are configured.
    pub fn grow(&mut self, bytes: usize) -> Result<(), Canned> {
        self.bytes += bytes as u64;
        if self.bytes - self.counted < STEP_BYTES {
            return Ok(());
        }
        let Inner { view, limits, .. } = &*self.shares.inner;
        // Nobody would read a large message while no operators are configured.
        if self.bytes > limits.unread_message_bytes_max
            && self.owners.contains(&Owner::Operators)
            && view.state().settings().operators().next().is_none()
        {
            return Err(canned::TOO_BIG);
        }
        let more = self.bytes - self.counted;
        self.counted = self.bytes;
        {
            let mut usage = self.shares.inner.usage.lock();
            for owner in &self.owners {
                *usage.incoming.entry(owner.clone()).or_default() += more;
            }
        }
        let has_room = self.owners.iter().all(|owner| self.shares.owner_has_room(owner));
        if has_room { Ok(()) } else { Err(canned::SHARE_FULL) }
    }
}

impl Drop for IncomingMessage {
    fn drop(&mut self) {
        if self.counted == 0 {
            return;
        }
        let mut usage = self.shares.inner.usage.lock();
        for owner in &self.owners {
            *usage.received.entry(owner.clone()).or_default() += self.counted;
            if let Some(bytes) = usage.incoming.get_mut(owner) {
                *bytes = bytes.saturating_sub(self.counted);
                if *bytes == 0 {
                    usage.incoming.remove(owner);
                }
            }
        }
    }
}

impl Usage {
    fn has_room(&self, owner: &Owner, limits: &Limits) -> bool {
        let of = |bytes: &HashMap<Owner, u64>| bytes.get(owner).copied();
        let queued = of(&self.queued).unwrap_or(self.unmeasured);
        let incoming = of(&self.incoming).unwrap_or(0) + of(&self.received).unwrap_or(0);
        match owner {
            Owner::Customer(_) => queued + incoming <= share_bytes(self.free, queued, limits),
            Owner::Operators | Owner::ReturnPaths => {
                queued + incoming <= limits.role_waiting_bytes_max
            }
        }
    }
}

/// Returns the bytes that a customer with `queued` bytes of mail may use, on a disk with `free`
/// bytes left.
fn share_bytes(free: u64, queued: u64, limits: &Limits) -> u64 {
    (free.saturating_add(queued) / 100).saturating_mul(limits.spool_share_percent)
}

fn owner(state: &State, recipient: &Address) -> Owner {
    match owner_of(state.row_of(recipient.domain())) {
        Owner::Operators if is_verp_token(recipient.local_part()) => Owner::ReturnPaths,
        owner => owner,
    }
}

/// Returns the owner of a domain's queue. Bounces to return paths need no case here, because they
/// leave the queue at once.
fn owner_of(row: Option<&Domain>) -> Owner {
    match row {
        Some(row) => Owner::Customer(row.customer.clone()),
        None => Owner::Operators,
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Customer(id) => write!(f, "customer {id}"),
            Self::Operators => f.write_str("role addresses"),
            Self::ReturnPaths => f.write_str("return paths"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounces_have_room_while_unread_mail_fills_the_share_of_operators() {
        let limits = Limits::default();
        let view = State::default();
        let address = |text: &str| Address::parse(text, false).unwrap();
        let role = owner(&view, &address("postmaster@relay.test"));
        let bounce = owner(&view, &address("rp-aaaaaaaaaaaa@relay.test"));
        let queued = HashMap::from([(role.clone(), limits.role_waiting_bytes_max + 1)]);
        let usage = Usage { free: 1 << 40, queued, ..Usage::default() };
        assert!(!usage.has_room(&role, &limits) && usage.has_room(&bounce, &limits));
    }

    #[test]
    fn a_customer_may_use_a_fifth_of_the_space_that_others_leave_free() {
        let limits = Limits::default();
        let owner = Owner::Customer("acme".to_owned());
        let usage = |free, queued, incoming| Usage {
            free,
            queued: HashMap::from([(owner.clone(), queued)]),
            incoming: HashMap::from([(owner.clone(), incoming)]),
            ..Usage::default()
        };
        for (free, queued, incoming, expected) in [
            (1000, 0, 0, true),
            (800, 200, 0, true),
            (799, 201, 0, false),
            (800, 200, 1, false),
            (100, 0, 0, true),
        ] {
            let usage = usage(free, queued, incoming);
            assert_eq!(usage.has_room(&owner, &limits), expected, "{free} {queued} {incoming}");
            assert!(usage.has_room(&Owner::Customer("bolt".to_owned()), &limits));
        }
    }
}
