//! A circuit breaker that suspends a filter that is down, so that only the messages already in
//! progress wait for the filter.
//!
//! A sender can make a filter fail on its message. So a failure only causes a health test, which
//! contains nothing that a sender chose, and only a failed test suspends the filter.

use std::time::{Duration, Instant};

use mxfleet_base::telemetry::metrics::METRICS;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::error::FilterError;

/// How long a filter is suspended after a failed health test. The next message then triggers
/// another test.
const SUSPEND_FOR: Duration = Duration::from_secs(10);
/// The interval of health tests while a message waits for a filter's answer. The tests let a long
/// scan finish, but stop a hung filter from keeping all clients waiting for minutes.
const WATCH_EVERY: Duration = Duration::from_secs(10);
/// The timeout of a health test. A filter that is merely busy answers the test between two
/// messages.
const TEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a failing health test is repeated until `TEST_TIMEOUT` is over. A message
/// may have crashed the filter, which its supervisor then restarts.
const TEST_EVERY: Duration = Duration::from_millis(200);

/// The circuit breaker of one filter, which suspends the filter while it fails its health test.
#[derive(Debug)]
pub(super) struct Breaker {
    filter: String,
    state: Mutex<State>,
    /// A lock that is held during a health test, so that many failures do not flood the filter with
    /// tests.
    testing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the filter's answers and health test results. A change shows that another task
    /// has a newer result.
    results: u64,
    /// When the filter's suspension ends, or `None` if the filter works.
    paused_until: Option<Instant>,
    tally: FilterCounts,
}

/// Counts of how a filter has handled messages since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FilterCounts {
    /// The number of messages that the filter has accepted, marked or rejected.
    pub judged: u64,
    /// The number of messages that the filter has deferred, failed on, or missed while suspended.
    pub missed: u64,
}

/// What a filter has done with a message: the label `result` of `filter_checks_total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckResult {
    Accept,
    Tag,
    Reject,
    Defer,
    Failed,
    Skipped,
}

/// Whether the circuit breaker lets a message through to the filter.
#[derive(Debug, PartialEq, Eq)]
enum Admission {
    Ask,
    /// The filter is asked only if it first passes a health test.
    Test,
    Skip,
}

/// Why a message was not checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The filter is suspended.
    Down,
    /// The filter failed, possibly because of this message. The string is the reason for the
    /// client.
    Message(&'static str),
}

impl Breaker {
    pub(super) fn new(filter: String) -> Self {
        METRICS.filter_failing.with_label_values(&[&*filter]).set(0);
        Self { filter, state: Mutex::default(), testing: Default::default() }
    }

    /// Runs the request `ask` with the timeout `within`, unless the filter is suspended. `test` is
    /// the filter's health test.
    pub(super) async fn run<T, F: Future<Output = Result<(), FilterError>>>(
        &self,
        within: Duration,
        test: impl Fn() -> F,
        ask: impl Future<Output = Result<T, FilterError>>,
    ) -> Result<T, Failure> {
        let is_up = match self.admit(Instant::now()) {
            Admission::Ask => true,
            Admission::Test => self.passes_test(within, test()).await,
            Admission::Skip => false,
        };
        if !is_up {
            self.count(CheckResult::Skipped);
            return Err(Failure::Down);
        }
        let passes = || self.passes_test(within, retry_test(within.min(TEST_TIMEOUT), &test));
        let breakdown = async {
            sleep(WATCH_EVERY).await;
            while passes().await {
                sleep(WATCH_EVERY).await;
            }
        };
        let error = tokio::select! {
            biased;
            answer = with_timeout(within, ask) => match answer {
                Ok(answer) => {
                    self.record_success();
                    return Ok(answer);
                }
                Err(error) => Some(error),
            },
            () = breakdown => None,
        };
        self.count(CheckResult::Failed);
        let Some(error) = error else { return Err(Failure::Down) };
        if !passes().await {
            return Err(Failure::Down);
        }
        tracing::warn!("{} failed on a message, which is deferred: {error}", self.filter);
        Err(Failure::Message(error.public_reason()))
    }

    /// Counts a result of the filter, in the metrics and in the breaker's own totals.
    pub(super) fn count(&self, result: CheckResult) {
        let (label, is_judged) = match result {
            CheckResult::Accept => ("accept", true),
            CheckResult::Tag => ("tag", true),
            CheckResult::Reject => ("reject", true),
            CheckResult::Defer => ("defer", false),
            CheckResult::Failed => ("failed", false),
            CheckResult::Skipped => ("skipped", false),
        };
        METRICS.filter_checks_total.with_label_values(&[&*self.filter, label]).inc();
        let tally = &mut self.state.lock().tally;
        *if is_judged { &mut tally.judged } else { &mut tally.missed } += 1;
    }

    pub(super) fn tally(&self) -> FilterCounts {
        self.state.lock().tally
    }

    /// Decides whether the next message goes to the filter. After a suspension, one message tests
    /// the filter, and other messages skip it until the test has a result.
    fn admit(&self, now: Instant) -> Admission {
        let mut state = self.state.lock();
        match state.paused_until {
            None => Admission::Ask,
            Some(until) if now < until => Admission::Skip,
            Some(_) => {
                state.paused_until = Some(now + SUSPEND_FOR);
                Admission::Test
            }
        }
    }

    /// Returns whether the filter passes the health test, and suspends the filter if not.
    async fn passes_test(
        &self,
        within: Duration,
        test: impl Future<Output = Result<(), FilterError>>,
    ) -> bool {
        let before = self.state.lock().results;
        // A result that another task gets meanwhile overrides this test. A filter that answers
        // other tasks is only overloaded, which a sender may intend.
        let found = |state: &State| (state.results != before).then(|| state.paused_until.is_none());
        let _turn = self.testing.lock().await;
        if let Some(works) = found(&self.state.lock()) {
            return works;
        }
        let Err(why) = with_timeout(within.min(TEST_TIMEOUT), test).await else {
            self.record_success();
            return true;
        };
        let mut state = self.state.lock();
        if let Some(works) = found(&state) {
            return works;
        }
        state.results += 1;
        if state.paused_until.replace(Instant::now() + SUSPEND_FOR).is_none() {
            METRICS.filter_failing.with_label_values(&[&*self.filter]).set(1);
            tracing::warn!("{} does not work, so mail is not filtered: {why}", self.filter);
        }
        false
    }

    fn record_success(&self) {
        let mut state = self.state.lock();
        state.results += 1;
        if state.paused_until.take().is_some() {
            METRICS.filter_failing.with_label_values(&[&*self.filter]).set(0);
            tracing::info!("{} works again", self.filter);
        }
    }
}

/// Repeats `test` until it succeeds, or returns its last error shortly before `within` is over.
async fn retry_test<F: Future<Output = Result<(), FilterError>>>(
    within: Duration,
    test: impl Fn() -> F,
) -> Result<(), FilterError> {
    let start = tokio::time::Instant::now();
    loop {
        match test().await {
            Err(_) if start.elapsed() + 2 * TEST_EVERY < within => sleep(TEST_EVERY).await,
            result => return result,
        }
    }
}

/// Waits for a filter's answer, and fails with `FilterError::Late` after `within`.
pub(super) async fn with_timeout<T>(
    within: Duration,
    ask: impl Future<Output = Result<T, FilterError>>,
) -> Result<T, FilterError> {
    timeout(within, ask).await.unwrap_or(Err(FilterError::Late(within)))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    const WITHIN: Duration = Duration::from_secs(10);
    type Answer = Result<(), FilterError>;

    #[tokio::test]
    async fn no_number_of_failed_messages_suspends_a_filter_that_passes_the_test() {
        let breaker = Breaker::new("test".to_owned());
        for _ in 0..10 {
            let failed =
                breaker.run(WITHIN, || ready(Ok(())), ready::<Answer>(Err(FilterError::Busy)));
            assert_eq!(failed.await, Err(Failure::Message("it is busy")));
        }
        assert_eq!(breaker.run(WITHIN, pending, ready(Ok(1))).await, Ok(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_filter_that_is_restarted_after_a_crash_is_not_suspended() {
        let breaker = Breaker::new("test".to_owned());
        let up = tokio::time::Instant::now() + TEST_TIMEOUT / 2;
        let test =
            || ready((tokio::time::Instant::now() >= up).then_some(()).ok_or(FilterError::Busy));
        let crashed = breaker.run(WITHIN, test, ready::<Answer>(Err(FilterError::Busy))).await;
        assert_eq!(crashed, Err(Failure::Message("it is busy")));
        assert_eq!(breaker.admit(Instant::now()), Admission::Ask);
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_message_in_each_pause_waits_for_a_filter_that_is_down() {
        let breaker = Breaker::new("test".to_owned());
        let start = tokio::time::Instant::now();
        for _ in 0..5 {
            assert_eq!(breaker.run(WITHIN, pending, pending::<Answer>()).await, Err(Failure::Down));
        }
        assert_eq!(start.elapsed(), WITHIN + TEST_TIMEOUT);
        let later = Instant::now() + SUSPEND_FOR;
        assert_eq!(breaker.admit(later), Admission::Test);
        assert_eq!(breaker.admit(later), Admission::Skip, "another message is testing it");
        assert!(breaker.passes_test(WITHIN, ready(Ok(()))).await);
        assert_eq!(breaker.admit(later), Admission::Ask);
    }

    #[tokio::test(start_paused = true)]
    async fn a_scan_has_minutes_unless_the_filter_hangs() {
        let (breaker, within) = (Breaker::new("test".to_owned()), Duration::from_mins(5));
        let scan = async {
            sleep(Duration::from_mins(4)).await;
            Ok(1)
        };
        assert_eq!(breaker.run(within, || ready(Ok(())), scan).await, Ok(1));
        let start = tokio::time::Instant::now();
        assert_eq!(breaker.run(within, pending, pending::<Answer>()).await, Err(Failure::Down));
        assert_eq!(start.elapsed(), WATCH_EVERY + TEST_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_filter_that_answers_others_during_the_test_is_not_suspended() {
        let breaker = Breaker::new("test".to_owned());
        let failing = breaker.run(WITHIN, pending, ready::<Answer>(Err(FilterError::Busy)));
        let other = async {
            sleep(TEST_TIMEOUT / 2).await;
            breaker.run(WITHIN, pending, ready(Ok(()))).await
        };
        assert_eq!(tokio::join!(failing, other), (Err(Failure::Message("it is busy")), Ok(())));
    }
}
