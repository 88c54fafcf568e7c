//! Lets sessions take turns.
//!
//! tokio counts reads, but one read may hold over a thousand commands. So sessions count their work:
//! a turn has 16 commands or 64 KiB of input. A session that needs another one waits here instead of
//! in tokio's run queue. That stays short however many clients send without a pause, and an ordinary
//! message, which fits into one turn, waits for only a few of them.

use std::num::NonZero;

use tokio::sync::Semaphore;

/// The work of one turn, in bytes of input.
const TURN_BYTES: usize = 64 << 10;
/// A command is as much work as this input.
const COMMAND_BYTES: usize = TURN_BYTES / 16;
/// Sessions of each queue that may be ready for another turn, so that no processor is idle.
const READY_PER_PROCESSOR: usize = 2;

/// The sessions that wait for another turn. Known senders do not wait behind strangers.
pub(super) struct TurnQueues {
    known: Semaphore,
    strangers: Semaphore,
}

impl TurnQueues {
    pub(super) fn new() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self::with(READY_PER_PROCESSOR * processors)
    }

    fn with(ready_max: usize) -> Self {
        Self { known: Semaphore::new(ready_max), strangers: Semaphore::new(ready_max) }
    }

    /// The first turn of a session. `is_known`: its client is a known sender.
    pub(super) fn first_turn(&self, is_known: bool) -> Turn<'_> {
        Turn { queue: if is_known { &self.known } else { &self.strangers }, bytes: 0 }
    }
}

/// The work of a session in its current turn.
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
            // The queue is never closed. No client can keep a place, since none is held during I/O.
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
        let (queues, turns) = (Arc::new(TurnQueues::with(2)), Arc::new(AtomicUsize::new(0)));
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
