//! openraft's runtime: Tokio, except that a panic in a Raft task halts Raft instead of ending the
//! node.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::panics;
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};

use crate::raft::halt::{Halt, HaltReason};

tokio::task_local! {
    /// The latch that a panicking Raft task sets. openraft passes no context to its runtime, so
    /// each task inherits the latch from its parent.
    pub(crate) static HALT: Arc<Halt>;
}

#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    #[cfg(not(any(test, feature = "testing")))]
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    #[cfg(any(test, feature = "testing"))]
    type ThreadLocalRng = crate::simulation::SeededRng;
    type Mpsc = TokioMpsc;
    #[cfg(not(any(test, feature = "testing")))]
    type Watch = openraft_rt_tokio::TokioWatch;
    #[cfg(any(test, feature = "testing"))]
    type Watch = crate::simulation::OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let Ok(halt) = HALT.try_with(Arc::clone) else { return tokio::spawn(future) };
        let mut future = Box::pin(future);
        tokio::spawn(HALT.scope(Arc::clone(&halt), async move {
            panics::contain_future(future.as_mut()).await.unwrap_or_else(|panic| {
                halt.set(HaltReason::Raft(panic.to_string()));
                // `resume_unwind` ends the task without running the panic hook.
                std::panic::resume_unwind(Box::new(panic))
            })
        }))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Default::default()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
