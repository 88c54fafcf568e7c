//! Tasks that work at the same time.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinHandle, JoinSet};

/// Run work that may take long, while another thread runs the other tasks. Unlike tokio's function,
/// this also works on a runtime with one thread, as in simulations.
pub fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        Ok(_) | Err(_) => work(),
    }
}

/// Run work that blocks on another thread. In a simulation it is a task instead, so that the order
/// of events does not depend on the system.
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

/// Wait for all tasks, and return their results. When the process ends, tasks are cancelled and
/// have no result: `JoinSet::join_all` would panic then.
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
