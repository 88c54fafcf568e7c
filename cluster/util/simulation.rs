//! The simulated machine that a task runs on. It is the one way in which the code of a node reaches
//! the simulator.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Handle, Id};

/// What differs between the machines of a simulation.
pub trait Machine: Send + Sync {
    /// Its name in the history.
    fn name(&self) -> &str;
    /// Its wall clock: microseconds since 1970, UTC.
    fn wall_us(&self) -> u64;
    /// Wait for as long as an access to its disk takes.
    fn access_disk(&self) -> BoxFuture<'_, ()>;
    /// Open a connection.
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;
}

/// A simulated connection.
pub trait Stream: AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync> Stream for T {}

thread_local! {
    /// Each simulated process has a runtime, and all of them share a thread.
    static MACHINES: RefCell<HashMap<Id, Arc<dyn Machine>>> = RefCell::default();
}

/// All tasks of the current runtime run on this machine from now on.
pub fn enter(machine: Arc<dyn Machine>) {
    MACHINES.with_borrow_mut(|all| all.insert(Handle::current().id(), machine));
}

/// The machine of the current task; `None` outside of a simulation.
pub fn machine() -> Option<Arc<dyn Machine>> {
    let runtime = Handle::try_current().ok()?.id();
    MACHINES.try_with(|all| all.borrow().get(&runtime).cloned()).ok()?
}
