//! Lets DNS lookups continue after their caller has stopped waiting.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Runs `work`. If this future is dropped early, a background task finishes the work, provided that
/// a permit is free.
pub(super) async fn run_to_completion<T: 'static>(
    work: BoxFuture<'static, T>,
    permits: Option<&Arc<Semaphore>>,
) -> T {
    let mut unfinished = SpawnOnDrop { work, permits };
    let result = (&mut unfinished.work).await;
    unfinished.permits = None;
    result
}

struct SpawnOnDrop<'a, T: 'static> {
    work: BoxFuture<'static, T>,
    permits: Option<&'a Arc<Semaphore>>,
}

impl<T> Drop for SpawnOnDrop<'_, T> {
    fn drop(&mut self) {
        if let Some(permits) = self.permits.filter(|_| !std::thread::panicking())
            && let Ok(permit) = Arc::clone(permits).try_acquire_owned()
            && let Ok(runtime) = Handle::try_current()
        {
            let work = std::mem::replace(&mut self.work, Box::pin(poll_fn(|_| Poll::Pending)));
            runtime.spawn(work.map(|_| drop(permit)));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_goes_on_without_its_caller_as_long_as_there_are_permits() {
        let permits = Arc::new(Semaphore::new(1));
        let [first, second] = [(); 2].map(|()| {
            let (sender, receiver) = oneshot::channel::<()>();
            assert_eq!(run_to_completion(receiver.boxed(), Some(&permits)).now_or_never(), None);
            sender
        });
        assert!(second.is_closed());
        first.send(()).unwrap();
        drop(permits.acquire().await.unwrap());
    }
}
