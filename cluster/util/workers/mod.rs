//! Named workers: the loops that last as long as the node, and the supervisor that starts and stops
//! them.
//!
//! A worker alternates between waiting for work, in [`idle`] or for a tick, and a *round* of
//! work. It makes progress whenever something that it awaits wakes it. So a round may take any time
//! while answers keep arriving, but a worker that awaits something that never comes is in
//! [`times_without_progress`].
//!
//! # Example
//!
//! ```
//! use std::time::Duration;
//! use mxfleet_util::Ticks;
//! use mxfleet_util::workers::Supervisor;
//!
//! async fn run(workers: Supervisor) {
//!     workers.start_graceful("greeter", async {
//!         let mut ticks = Ticks::new(Duration::from_secs(60));
//!         while ticks.tick().await {
//!             println!("another minute has passed");
//!         }
//!     });
//!     workers.shut_down().await;
//! }
//! ```

mod progress;
mod stop;
mod supervisor;
#[cfg(test)]
mod tests;

pub use progress::{
    blocking_idle, blocking_worker, idle, note_progress, times_without_progress, worker,
};
pub use stop::{is_stopping, stopped, until_stop};
pub use supervisor::Supervisor;
