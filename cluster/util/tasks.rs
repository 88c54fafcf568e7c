//! Helpers for running blocking work and for joining Tokio tasks.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinHandle, JoinSet};

/// Runs blocking `work` on this thread, while another thread takes over the other tasks. Unlike
/// Tokio's function, this also works on a single-threaded runtime, as in simulations.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        Ok(_) | Err(_) => work(),
    }
}

/// Runs blocking `work` on another thread. In a simulation it runs as an ordinary task, so that the
/// order of events does not depend on the operating system.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(feature = "testing")]
    if let Some(machine) = crate::simulation::machine() {
        return tokio::spawn(async move {
            machine.access_disk().await;
            work()
        });
    }
    tokio::task::spawn_blocking(work)
}

/// Waits for all tasks, and returns their results. Tasks that were canceled because the process
/// ends are skipped, whereas `JoinSet::join_all` would panic.
pub async fn results_of<T: 'static>(mut tasks: JoinSet<T>) -> Vec<T> {
    let mut results = Vec::with_capacity(tasks.len());
    while let Some(ended) = tasks.join_next().await {
        match ended {
            Ok(result) => results.push(result),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => {}
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cancelled_task_has_no_result() {
        let mut tasks = JoinSet::new();
        tasks.spawn(std::future::pending());
        tasks.abort_all();
        tasks.spawn(async { 7 });
        assert_eq!(results_of(tasks).await, [7]);
    }
}
