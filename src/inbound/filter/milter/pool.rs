//! The connections of this host to one milter.
//!
//! A milter needs a thread for each connection, so clients must not decide how many connections
//! there are. Active connections have a limit and a timeout. Idle connections, which wait for an
//! SMTP client, have a separate limit: the oldest is closed, and its transaction is replayed to the
//! milter if the client ever continues.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::share::{Party, Pool, Portion, Resource};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::dialog::Dialog;
use crate::filter::breaker::Breaker;
use crate::filter::error::FilterError;

/// How long a new connection may take before idle ones are closed, because the milter may have
/// reached its connection limit.
const OPEN_WAIT: Duration = Duration::from_secs(1);
/// The time for a milter to notice that connections were closed.
const CLOSE_WAIT: Duration = Duration::from_millis(200);

/// The connection pool and circuit breaker of one milter, shared by all transactions.
pub(in crate::filter) struct Milter {
    address: String,
    pub(in crate::filter) breaker: Breaker,
    turns: Pool,
    /// The milter connections that are waiting for their SMTP clients, by ticket number.
    idle: Mutex<IdleDialogs>,
    idle_max: usize,
}

#[derive(Default)]
struct IdleDialogs {
    dialogs: BTreeMap<u64, Dialog>,
    last_number: u64,
}

/// A handle to an idle milter connection in the pool. Dropping the handle closes the connection.
pub(super) struct Ticket {
    milter: Arc<Milter>,
    number: u64,
}

impl Milter {
    pub(in crate::filter) fn new(address: &str, limits: &Limits) -> Self {
        Self {
            address: address.to_owned(),
            breaker: Breaker::new(address.to_owned()),
            turns: Pool::new(Resource::FilterCalls, limits.milter_sessions_max),
            idle: Mutex::default(),
            idle_max: limits.milter_idle_sessions_max,
        }
    }

    /// Waits until the network of `client` may have another of the `milter_sessions_max` active
    /// connections.
    pub(super) async fn acquire(&self, client: IpAddr) -> Portion {
        self.turns.take(Party::of_client(client)).await
    }

    /// Opens a connection to the milter. If that fails or is slow, idle connections are closed,
    /// because the milter's own limit may be lower than ours.
    pub(super) async fn open(&self) -> Result<Dialog, FilterError> {
        let mut opening = pin!(Dialog::open(&self.address));
        match timeout(OPEN_WAIT, &mut opening).await {
            Ok(Err(_)) if self.close_idle() => {
                sleep(CLOSE_WAIT).await;
                Dialog::open(&self.address).await
            }
            Ok(result) => result,
            Err(_) => {
                self.close_idle();
                opening.await
            }
        }
    }

    /// Tests the milter's health by opening a connection and negotiating.
    pub(in crate::filter) async fn test(&self) -> Result<(), FilterError> {
        self.open().await.map(drop)
    }

    /// Closes all idle connections to the milter. Returns whether there were any.
    fn close_idle(&self) -> bool {
        let dialogs = std::mem::take(&mut self.idle.lock().dialogs);
        !dialogs.is_empty()
    }

    /// Keeps a milter connection until its SMTP client continues. If too many are idle, the oldest
    /// is closed.
    pub(super) fn keep(self: &Arc<Self>, dialog: Dialog) -> Ticket {
        let mut idle = self.idle.lock();
        idle.last_number += 1;
        let number = idle.last_number;
        idle.dialogs.insert(number, dialog);
        let oldest = (idle.dialogs.len() > self.idle_max).then(|| idle.dialogs.pop_first());
        // Release the lock before closing the evicted connection, which takes a system call.
        drop(idle);
        drop(oldest);
        Ticket { milter: Arc::clone(self), number }
    }
}

impl Ticket {
    /// Takes the milter connection back from the pool, unless either side has closed it.
    pub(super) fn redeem(self) -> Option<Dialog> {
        let mut dialog = self.take()?;
        dialog.is_waiting().then_some(dialog)
    }

    fn take(&self) -> Option<Dialog> {
        self.milter.idle.lock().dialogs.remove(&self.number)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.take();
    }
}
