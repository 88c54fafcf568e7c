//! How a worker learns that its supervisor stops it. A task without a supervisor is never stopped.

use tokio_util::sync::CancellationToken;

tokio::task_local! {
    pub(super) static STOP: CancellationToken;
}

/// Returns whether the current worker must end.
pub fn is_stopping() -> bool {
    STOP.try_with(CancellationToken::is_cancelled).unwrap_or(false)
}

/// Waits until the current worker must end.
pub async fn stopped() {
    STOP.try_get().unwrap_or_default().cancelled().await;
}

/// Returns the result of `work`, or drops it and returns `None` when the current worker must end.
pub async fn until_stop<F: Future>(work: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        () = stopped() => None,
        result = work => Some(result),
    }
}
