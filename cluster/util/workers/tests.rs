//! All tests share the list of workers, so each uses names of its own.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use super::*;
use crate::{Ticks, tick};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

fn seconds(name: &str) -> Option<u64> {
    times_without_progress().get(name).map(Duration::as_secs)
}

#[tokio::test(start_paused = true)]
async fn waiting_for_work_is_no_stall_but_waiting_in_a_round_is() {
    let (workers, work) = (Supervisor::default(), Arc::new(Notify::new()));
    let arrived = Arc::clone(&work);
    workers.start("consumer", async move {
        idle(arrived.notified()).await;
        pending::<()>().await;
    });
    workers.start("daily", tick(24 * HOUR));
    sleep(HOUR).await;
    assert_eq!((seconds("consumer"), seconds("daily")), (Some(0), Some(0)));
    work.notify_one();
    sleep(7 * SECOND).await;
    assert_eq!(seconds("consumer"), Some(7));
    workers.shut_down().await;
    assert_eq!(seconds("consumer"), None);
}

#[tokio::test(start_paused = true)]
async fn a_long_round_that_makes_progress_does_not_hide_a_stall_in_the_same_task() {
    let survey = async {
        loop {
            sleep(7 * SECOND).await;
        }
    };
    Supervisor::default().start("both", async {
        tokio::join!(worker("survey", survey), worker("stuck", pending::<()>()))
    });
    sleep(HOUR).await;
    assert_eq!(["both", "survey", "stuck"].map(seconds), [0, 3600 % 7, 3600].map(Some));
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_was_given_up_excuses_no_stall() {
    Supervisor::default().start("impatient", async {
        tokio::select! {
            () = idle(pending()) => {}
            () = sleep(SECOND) => pending().await,
        }
    });
    sleep(HOUR).await;
    assert_eq!(seconds("impatient"), Some(3599));
}

#[tokio::test(start_paused = true)]
async fn an_idle_worker_does_not_hide_a_stalled_one_of_the_same_name() {
    let workers = Supervisor::default();
    workers.start("twin", pending::<()>());
    workers.start("twin", idle(pending::<()>()));
    sleep(HOUR).await;
    assert_eq!(seconds("twin"), Some(3600));
}

#[test]
fn a_thread_is_stalled_only_outside_its_waits() {
    let time = || times_without_progress()["thread"];
    let (sender, receiver) = channel();
    blocking_worker("thread", || {
        std::thread::sleep(Duration::from_millis(1));
        sender.send((time(), blocking_idle(time))).unwrap();
    });
    let (in_round, in_wait) = receiver.recv().unwrap();
    assert!(in_round > Duration::ZERO && in_wait.is_zero());
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_only_for_the_rounds_of_graceful_workers() {
    let count_rounds = async |rounds: Arc<AtomicU32>| {
        let mut ticks = Ticks::new(HOUR);
        while ticks.tick().await {
            sleep(2 * SECOND).await;
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    };
    let (workers, dropped, graceful) = (Supervisor::default(), Arc::default(), Arc::default());
    workers.start("dropped", count_rounds(Arc::clone(&dropped)));
    workers.start_graceful("graceful", count_rounds(Arc::clone(&graceful)));
    sleep(SECOND).await;
    workers.shut_down().await;
    assert_eq!([dropped, graceful].map(|rounds| rounds.load(Ordering::Relaxed)), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn the_supervisor_names_a_worker_that_ends_early() {
    let workers = Supervisor::default();
    workers.start("lasting", pending::<()>());
    workers.start("quitter", sleep(SECOND));
    assert_eq!(workers.wait_for_exit().await, "quitter");
}

#[tokio::test(start_paused = true)]
async fn a_stop_in_the_middle_of_a_round_drops_a_worker_that_ignores_it() {
    let (workers, rounds) = (Supervisor::default(), Arc::new(AtomicU32::new(0)));
    let (stop, counted) = (workers.stop.clone(), Arc::clone(&rounds));
    workers.start("heedless", async move {
        let mut ticks = Ticks::new(HOUR);
        for _ in 0..1000 {
            ticks.tick().await;
            counted.fetch_add(1, Ordering::Relaxed);
            // Another thread can do this at any time.
            stop.cancel();
        }
    });
    workers.wait_for_exit().await;
    assert_eq!(rounds.load(Ordering::Relaxed), 1);
}
