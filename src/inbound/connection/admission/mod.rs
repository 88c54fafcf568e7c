//! Load shedding: known senders are served first when the host cannot serve everybody.
//!
//! Clients that are shed get a 421 reply before TLS, which costs a thirtieth of a session. This
//! file measures the scheduling lag and keeps the state; `shedder.rs` decides whom to shed.

mod sample;
mod shedder;

use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use mxfleet_base::smtp::command::{self, Command};
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_util::workers::idle;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use self::sample::Sample;
use self::shedder::Shedder;

/// The pause between two measurements of the runtime's scheduling lag.
const SAMPLE_PAUSE: Duration = Duration::from_millis(50);
/// The host counts as overloaded for this time after it has turned a client away.
const OVERLOADED_FOR: Duration = Duration::from_secs(30);

/// Decides which clients are served while the host is overloaded. Clones share their state.
#[derive(Debug, Clone)]
pub struct Admission(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    known: KnownNetworks,
    exempt: Vec<IpNet>,
    shedder: Mutex<Shedder>,
    /// The running measurement of the scheduling lag, or `None` while the lag is not measured.
    sample: Mutex<Option<Sample>>,
    /// The value of [`count_parks`] when the last client asked for admission.
    parks: AtomicU64,
    /// Starts the lag measurement when no worker thread has run out of work between two admissions.
    busy: Notify,
    refused_at: Mutex<Option<Instant>>,
}

/// A session's permission from load shedding to continue without being admitted again.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ticket {
    client: IpAddr,
    pub(super) is_known: bool,
    /// Whether the session was admitted during an overload, and has not begun a message since.
    is_valid: bool,
}

impl Admission {
    /// Creates the admission control, which prefers `known` senders and always admits clients in
    /// the `exempt` networks.
    pub fn new(known: KnownNetworks, exempt: Vec<IpNet>) -> Self {
        let (shedder, refused_at) = (Mutex::new(Shedder::new(clock::now())), Mutex::default());
        let (sample, parks, busy) = Default::default();
        Self(Arc::new(Inner { known, exempt, shedder, sample, parks, busy, refused_at }))
    }

    /// Measures the scheduling lag whenever the SMTP sessions keep all threads busy. Must run on
    /// the sessions' runtime.
    pub async fn run(self) {
        loop {
            idle(self.0.busy.notified()).await;
            self.0.shedder.lock().observe(Duration::ZERO, clock::now()); // the quiet time ends
            while self.measure().await {}
            *self.0.sample.lock() = None;
        }
    }

    /// Takes one sample of the scheduling lag. Returns whether another sample is needed.
    async fn measure(&self) -> bool {
        let (due, parks) = (clock::now() + SAMPLE_PAUSE, count_parks());
        *self.0.sample.lock() = Some(Sample::new(due, parks));
        tokio::time::sleep_until(due.into()).await;
        wait_behind_all_tasks().await;
        let (mut shedder, now) = (self.0.shedder.lock(), clock::now());
        let lag = self.lag(now);
        shedder.observe(lag, now);
        shedder.is_shedding() || !lag.is_zero() || count_parks() == parks
    }

    /// Returns the scheduling lag that the running sample has accumulated so far.
    fn lag(&self, now: Instant) -> Duration {
        let mut sample = self.0.sample.lock();
        sample.as_mut().map_or(Duration::ZERO, |sample| sample.lag(count_parks(), now))
    }

    /// Returns whether clients were turned away recently, for lack of CPU time or of session slots.
    pub fn is_overloaded(&self) -> bool {
        self.0.refused_at.lock().is_some_and(|at| clock::now() - at < OVERLOADED_FOR)
    }

    /// Records that a client was turned away because the host is overloaded.
    pub(super) fn record_refusal(&self) {
        if !self.is_overloaded() {
            tracing::warn!("this host is overloaded: some clients get 421, known senders last");
        }
        *self.0.refused_at.lock() = Some(clock::now());
    }

    /// Returns a ticket if `client` is admitted, or `None` if it is shed.
    pub(super) fn admit(&self, client: IpAddr) -> Option<Ticket> {
        let parks = count_parks();
        if self.0.parks.swap(parks, Ordering::Relaxed) == parks {
            self.0.busy.notify_one();
        }
        let is_exempt = self.0.exempt.iter().any(|network| network.contains(&client));
        let is_known = is_exempt || self.0.known.contains(client, wall_time());
        let (mut shedder, now) = (self.0.shedder.lock(), clock::now());
        shedder.observe_unfinished(self.lag(now), now);
        let is_admitted = is_exempt || shedder.admit(client, is_known, now);
        is_admitted.then(|| Ticket { client, is_known, is_valid: shedder.is_shedding() })
    }

    /// Returns whether a session may execute the command `line`. STARTTLS and MAIL need a valid
    /// ticket, or a flood could keep using connections that it opened before the overload.
    pub(super) fn allows_command(&self, ticket: &mut Ticket, line: &[u8]) -> bool {
        let is_mail = match line.first().map(u8::to_ascii_uppercase) {
            Some(b'M') => true,
            Some(b'S') if matches!(command::parse(line, false), Ok(Command::StartTls)) => false,
            Some(_) | None => return true,
        };
        if !ticket.is_valid {
            let Some(new) = self.admit(ticket.client) else { return false };
            *ticket = new;
        }
        ticket.is_valid &= !is_mail;
        true
    }
}

/// Returns how often the threads of this runtime have gone to sleep for lack of work.
fn count_parks() -> u64 {
    let metrics = Handle::current().metrics();
    (0..metrics.num_workers()).map(|worker| metrics.worker_park_count(worker)).sum()
}

/// Waits until all tasks that are ready now have run.
async fn wait_behind_all_tasks() {
    // A worker's own queue holds 256 tasks, so in a flood most of them wait in the global queue.
    // Only a task that is spawned from another thread is sure to go there.
    let runtime = Handle::current();
    if runtime.metrics().global_queue_depth() > 0
        && let Ok(probe) = spawn_blocking(move || runtime.spawn(async {})).await
    {
        let _ = probe.await; // it fails only if the runtime stops
    }
    // Waking itself puts this task at the end of the worker's queue. After `yield_now`, tokio might
    // resume the task first.
    let mut has_waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_lag_includes_tasks_that_have_overflowed_the_queue_of_a_worker() {
        static DONE: AtomicUsize = AtomicUsize::new(0);
        let flood = tokio::spawn(async {
            for _ in 0..5000 {
                tokio::spawn(async { DONE.fetch_add(1, Ordering::Relaxed) });
            }
            wait_behind_all_tasks().await;
            DONE.load(Ordering::Relaxed)
        });
        assert_eq!(flood.await.unwrap(), 5000);
    }
}
