//! The connections of this host to one milter.
//!
//! A milter needs a thread for each connection, so clients must not decide how many there are.
//! Those that work have a limit, and a timeout. Those that wait for an SMTP client have another
//! limit: the oldest is closed, and its transaction is repeated to the milter if it ever continues.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Limits;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use super::dialog::Dialog;
use crate::filter::breaker::Breaker;
use crate::filter::error::FilterError;

/// A milter that needs longer for a new connection may have no room for it.
const OPEN_WAIT: Duration = Duration::from_secs(1);
/// The time for a milter to notice that connections were closed.
const CLOSE_WAIT: Duration = Duration::from_millis(200);

/// A milter, which all transactions share.
pub(in crate::filter) struct Milter {
    address: String,
    pub(in crate::filter) breaker: Breaker,
    turns: Semaphore,
    /// Dialogs that wait for their clients, by ticket.
    idle: Mutex<Idle>,
    idle_max: usize,
}

#[derive(Default)]
struct Idle {
    dialogs: BTreeMap<u64, Dialog>,
    last_number: u64,
}

/// The claim to an idle dialog, which is closed with it.
pub(super) struct Ticket {
    milter: Arc<Milter>,
    number: u64,
}

impl Milter {
    pub(in crate::filter) fn new(address: &str, limits: &Limits) -> Self {
        Self {
            address: address.to_owned(),
            breaker: Breaker::new(address.to_owned()),
            turns: Semaphore::new(limits.milter_sessions_max),
            idle: Mutex::default(),
            idle_max: limits.milter_idle_sessions_max,
        }
    }

    /// Wait for the permission to use a connection.
    pub(super) async fn turn(&self) -> Result<SemaphorePermit<'_>, FilterError> {
        self.turns.acquire().await.map_err(|closed| FilterError::Connection(closed.to_string()))
    }

    /// Begin a dialog. The milter's own limit may be lower than ours, so idle dialogs make room.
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

    /// The health test.
    pub(in crate::filter) async fn test(&self) -> Result<(), FilterError> {
        self.open().await.map(drop)
    }

    /// Returns whether there were any.
    fn close_idle(&self) -> bool {
        let dialogs = std::mem::take(&mut self.idle.lock().dialogs);
        !dialogs.is_empty()
    }

    /// Keep a dialog until its client continues, if there is room for that long.
    pub(super) fn keep(self: &Arc<Self>, dialog: Dialog) -> Ticket {
        let mut idle = self.idle.lock();
        idle.last_number += 1;
        let number = idle.last_number;
        idle.dialogs.insert(number, dialog);
        let oldest = (idle.dialogs.len() > self.idle_max).then(|| idle.dialogs.pop_first());
        // Closing it is a system call, for which others need not wait.
        drop(idle);
        drop(oldest);
        Ticket { milter: Arc::clone(self), number }
    }
}

impl Ticket {
    /// The dialog, unless one side has closed it.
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
