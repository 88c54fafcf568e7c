//! Records when each worker of this process last made progress.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::stop::stopped;
use crate::panics::is_failpoint;

/// The time of a worker's last progress. The worker holds one strong reference for as long as it
/// runs, and each of its idle waits holds another. So a wait that is dropped needs no cleanup.
type LastProgress = Mutex<Instant>;

static WORKERS: Mutex<Vec<(&str, Weak<LastProgress>)>> = Mutex::new(Vec::new());

tokio::task_local! {
    static CURRENT: Arc<LastProgress>;
}

/// Runs `work` as the worker `name`, in the current task. Loops that share a task each need this
/// call, or the progress of one would hide the stall of another. A worker is idle while it runs
/// other workers.
pub fn worker<F: Future>(name: &'static str, work: F) -> impl Future<Output = F::Output> {
    let mut work = Box::pin(async move {
        if is_failpoint("stall", || name.to_owned()) {
            stopped().await;
        }
        work.await
    });
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    let watched = poll_fn(move |context| {
        wakes.task.register(context.waker());
        if wakes.is_woken.swap(false, Ordering::Relaxed) {
            note_progress();
        }
        work.as_mut().poll(&mut Context::from_waker(&waker))
    });
    idle(CURRENT.scope(register(name), watched))
}

/// Runs `work` as the worker `name`, on the current thread. Nothing wakes a thread, so it makes
/// progress only in [`blocking_idle`] and [`note_progress`].
pub fn blocking_worker(name: &'static str, work: impl FnOnce()) {
    CURRENT.sync_scope(register(name), work);
}

/// Awaits `wait`, which may take any time without being a stall of the current worker: it waits for
/// new work, or for work that something else watches.
pub async fn idle<F: Future>(wait: F) -> F::Output {
    let _idle = CURRENT.try_with(Arc::clone);
    wait.await
}

/// Like [`idle`], for a thread.
pub fn blocking_idle<T>(wait: impl FnOnce() -> T) -> T {
    let _idle = CURRENT.try_with(Arc::clone);
    let event = wait();
    note_progress();
    event
}

/// Records that the current worker, if there is one, has made progress.
pub fn note_progress() {
    let _ = CURRENT.try_with(|last| *last.lock() = Instant::now());
}

/// Returns how long each worker has been in a round without progress, which is zero for an idle
/// one. Of several workers with the same name, the longest time counts.
pub fn times_without_progress() -> BTreeMap<&'static str, Duration> {
    let mut times = BTreeMap::<_, Duration>::new();
    // The lock also keeps other callers from adding strong references meanwhile.
    for (name, last) in WORKERS.lock().iter() {
        let Some(last) = last.upgrade() else { continue };
        let longest = times.entry(*name).or_default();
        // The worker and this function hold one reference each.
        if Arc::strong_count(&last) == 2 {
            *longest = last.lock().elapsed().max(*longest);
        }
    }
    times
}

fn register(name: &'static str) -> Arc<LastProgress> {
    let (last, mut workers) = (Arc::new(Mutex::new(Instant::now())), WORKERS.lock());
    workers.retain(|(_, last)| last.strong_count() > 0);
    workers.push((name, Arc::downgrade(&last)));
    last
}

/// The waker of one worker. A task polls all its workers when any of them is woken, so being polled
/// proves no progress.
#[derive(Default)]
struct Wakes {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.task.wake();
    }
}
