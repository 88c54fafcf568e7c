//! Shares the CPU fairly among SMTP sessions, by making busy sessions take turns.
//!
//! tokio's cooperative budget counts reads, but one read may hold over a thousand commands. So
//! sessions count their work: a turn is 16 commands or 64 KiB of input. A session that needs
//! another turn waits here instead of in tokio's run queue. The run queue thus stays short however
//! many clients send without a pause, and an ordinary message, which fits into one turn, waits for
//! only a few of those clients.

use std::num::NonZero;

use tokio::sync::Semaphore;

/// The bytes of input that a session may process before it yields to other sessions.
const TURN_BYTES: usize = 64 << 10;
/// The cost of one SMTP command, expressed in bytes of input.
const COMMAND_BYTES: usize = TURN_BYTES / 16;
/// How many sessions of each queue may be runnable per CPU, so that no CPU is idle.
const READY_PER_PROCESSOR: usize = 2;

/// The sessions that wait for another turn. Known senders do not wait behind strangers.
pub(super) struct TurnQueues {
    known: Semaphore,
    strangers: Semaphore,
}

impl TurnQueues {
    pub(super) fn new() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self::with_permits(READY_PER_PROCESSOR * processors)
    }

    fn with_permits(ready_max: usize) -> Self {
        Self { known: Semaphore::new(ready_max), strangers: Semaphore::new(ready_max) }
    }

    /// Returns the work counter for a new session. `is_known` selects the queue for known senders.
    pub(super) fn first_turn(&self, is_known: bool) -> Turn<'_> {
        Turn { queue: if is_known { &self.known } else { &self.strangers }, bytes: 0 }
    }
}

/// Counts a session's work, and makes the session yield to others after each `TURN_BYTES`.
pub(super) struct Turn<'a> {
    queue: &'a Semaphore,
    bytes: usize,
}

impl Turn<'_> {
    pub(super) async fn count_command(&mut self) {
        self.count_bytes(COMMAND_BYTES).await;
    }

    pub(super) async fn count_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
        while self.bytes >= TURN_BYTES {
            self.bytes -= TURN_BYTES;
            // The semaphore is never closed. No client can keep a permit, since none is held during
            // I/O.
            let _place = self.queue.acquire().await;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    #[tokio::test]
    async fn a_known_sender_does_not_wait_for_each_busy_stranger() {
        const STRANGERS: usize = 1000;
        let (queues, turns) =
            (Arc::new(TurnQueues::with_permits(2)), Arc::new(AtomicUsize::new(0)));
        for _ in 0..STRANGERS {
            let (queues, turns) = (Arc::clone(&queues), Arc::clone(&turns));
            tokio::spawn(async move {
                let mut turn = queues.first_turn(false);
                loop {
                    turn.count_bytes(TURN_BYTES).await;
                    turns.fetch_add(1, Relaxed);
                }
            });
        }
        let sender = tokio::spawn(async move {
            let before = turns.load(Relaxed);
            queues.first_turn(true).count_bytes(10 * TURN_BYTES).await;
            turns.load(Relaxed) - before
        });
        let meanwhile = sender.await.unwrap();
        assert!((1..STRANGERS / 10).contains(&meanwhile), "{meanwhile}");
    }
}
