//! One timer per session. Extending the deadline only changes a number, and the timer is reset when
//! it fires too early. So a session with a thousand commands does not set a thousand timers.
//!
//! While the host is crowded (short of session slots), silent clients time out sooner. Crowding is
//! checked each time the timer fires, so it also affects clients that were already silent.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use mxfleet_base::system::gate::ConnectionPermit;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::WaitForCancellationFuture;

/// Why waiting was interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interrupt {
    /// The deadline passed.
    Late,
    /// The node is stopping. Each session gets this interrupt only once.
    Stop,
}

/// The timeout of a session, combined with the node's shutdown signal.
pub(super) struct Deadline<'p, 't> {
    sleep: Pin<&'p mut Sleep>,
    stop: Pin<&'p mut WaitForCancellationFuture<'t>>,
    pass: &'p ConnectionPermit,
    /// How long a client may be silent while the host is short of session slots.
    crowded_timeout: Duration,
    /// When the client was last active.
    since: Instant,
    due: Instant,
    stopping: bool,
}

impl<'p, 't> Deadline<'p, 't> {
    pub(super) fn new(
        sleep: Pin<&'p mut Sleep>,
        stop: Pin<&'p mut WaitForCancellationFuture<'t>>,
        pass: &'p ConnectionPermit,
        crowded_timeout: Duration,
    ) -> Self {
        let (since, due) = (Instant::now(), sleep.deadline());
        Self { sleep, stop, pass, crowded_timeout, since, due, stopping: false }
    }

    /// Records that the client was active at `now`, and sets its next deadline to `due`.
    pub(super) fn set(&mut self, now: Instant, due: Instant) {
        self.pass.touch();
        (self.since, self.due) = (now, due);
        if due < self.sleep.deadline() {
            self.sleep.as_mut().reset(due);
        }
    }

    /// Returns whether [`Interrupt::Stop`] has been reported.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Runs `work` until it finishes, the deadline passes, or the node stops.
    pub(super) async fn timeout_or_stop<F: Future>(
        &mut self,
        work: F,
    ) -> Result<F::Output, Interrupt> {
        let mut work = pin!(work);
        poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending if self.poll_expired(cx) => Poll::Ready(Err(Interrupt::Late)),
            Poll::Pending if self.poll_stop(cx) => Poll::Ready(Err(Interrupt::Stop)),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// Runs `work` until the deadline, even if the node stops. Returns `None` if the deadline
    /// passed.
    pub(super) async fn timeout<F: Future>(&mut self, work: F) -> Option<F::Output> {
        let mut work = pin!(work);
        poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Ready(done) => Poll::Ready(Some(done)),
            Poll::Pending if self.poll_expired(cx) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    fn poll_expired(&mut self, cx: &mut Context<'_>) -> bool {
        while self.sleep.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            let crowded_due = self.since + self.crowded_timeout;
            if now >= self.due || (now >= crowded_due && self.pass.is_crowded()) {
                return true;
            }
            let next = if now < crowded_due { crowded_due } else { now + self.crowded_timeout };
            self.sleep.as_mut().reset(next.min(self.due));
        }
        false
    }

    fn poll_stop(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.stopping && self.stop.as_mut().poll(cx).is_ready() {
            self.stopping = true;
            return true;
        }
        false
    }
}
