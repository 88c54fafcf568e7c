//! Starts workers, and stops them together.

use std::sync::Arc;

use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::progress::worker;
use super::stop::{STOP, until_stop};

/// The owner of the workers that stop at the same step of a shutdown. Clones share the workers, and
/// dropping the last clone stops none.
#[derive(Clone, Default)]
pub struct Supervisor {
    /// Asks the workers to end when it is canceled.
    pub stop: CancellationToken,
    tasks: TaskTracker,
    first_ended: Arc<SetOnce<&'static str>>,
}

impl Supervisor {
    /// Starts the worker `name` on the current runtime. A stop drops `work`, even in a round.
    pub fn start(&self, name: &'static str, work: impl Future + Send + 'static) {
        self.start_graceful(name, until_stop(Box::pin(work)));
    }

    /// Starts a worker that a stop does not interrupt. `work` must end by itself, usually because
    /// `Ticks::tick` returns `false`.
    pub fn start_graceful(&self, name: &'static str, work: impl Future + Send + 'static) {
        let work = STOP.scope(self.stop.clone(), worker(name, work));
        let first_ended = Arc::clone(&self.first_ended);
        self.tasks.spawn(async move {
            work.await;
            let _ = first_ended.set(name); // another worker may have ended before
        });
    }

    /// Waits until any worker has ended, and returns its name.
    pub async fn wait_for_exit(&self) -> &'static str {
        self.first_ended.wait().await
    }

    /// Stops the workers, and waits until all have ended.
    pub async fn shut_down(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
