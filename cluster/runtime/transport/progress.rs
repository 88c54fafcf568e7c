//! Distinguishes a slow call from one that is stuck.
//!
//! A caller cannot see how far its call has come, because QUIC buffers megabytes. So until it
//! answers, the called node sends one-byte reports of whether it has read more of the call. These
//! reveal a stall of the network, the process or its disk.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mxfleet_util::codec::{BODY_BYTES_MAX, HEAD_BYTES};
use quinn::{ReadToEndError, RecvStream, SendStream};
use tokio::time::timeout;

use crate::timers::round_trips;

/// The interval between progress reports. Nearly all calls are answered before the first report.
pub(super) const REPORT_EVERY: Duration = round_trips(1);
/// The report that a call has not advanced. No answer begins with this byte, or with `ADVANCED`.
const WAITING: u8 = 0;
const ADVANCED: u8 = 1;
pub(super) const ANSWER_BYTES_MAX: usize = BODY_BYTES_MAX + HEAD_BYTES;

/// A flag that shows whether a call has advanced since the last check. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<AtomicBool>);

impl Progress {
    pub(crate) fn advance(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }

    /// Returns the result of `call`, or `None` if it does not advance for the time that `limit`
    /// returns.
    pub(crate) async fn unless_stalled<T>(
        &self,
        limit: impl Fn() -> Duration,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        const CHECK_EVERY: Duration = Duration::from_millis(200);
        let (mut call, mut stalled_for) = (pin!(call), Duration::ZERO);
        loop {
            if let Ok(result) = timeout(CHECK_EVERY, &mut call).await {
                return Some(result);
            }
            // The stall is measured in checks rather than elapsed time, because a pause of this
            // process is not the fault of the peer.
            stalled_for = if self.take() { Duration::ZERO } else { stalled_for + CHECK_EVERY };
            if stalled_for > limit() {
                return None;
            }
        }
    }

    /// Runs the `work` of a call, and meanwhile sends progress reports to the calling node.
    pub(super) async fn report_during<T>(
        &self,
        to: &mut SendStream,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        loop {
            if let Ok(result) = timeout(REPORT_EVERY, &mut work).await {
                return result;
            }
            if to.write_all(&[if self.take() { ADVANCED } else { WAITING }]).await.is_err() {
                return work.await; // the caller has given up
            }
        }
    }

    /// Reads the progress reports of the called node, and returns the answer that follows them.
    pub(super) async fn read_answer(
        &self,
        mut from: RecvStream,
    ) -> Result<Vec<u8>, ReadToEndError> {
        let mut answer = Vec::new();
        while let Some(chunk) = from.read_chunk(usize::MAX, true).await? {
            let is_report = |byte: &&u8| answer.is_empty() && [WAITING, ADVANCED].contains(byte);
            let (reports, text) =
                chunk.bytes.split_at(chunk.bytes.iter().take_while(is_report).count());
            if reports.contains(&ADVANCED) || !text.is_empty() {
                self.advance();
            }
            answer.extend_from_slice(text);
            if answer.len() > ANSWER_BYTES_MAX {
                return Err(ReadToEndError::TooLong);
            }
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::SECOND;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_may_take_any_time_while_it_advances() {
        for (pause, result) in [(SECOND, Some(())), (3 * SECOND, None)] {
            let progress = Progress::default();
            let call = async {
                for _ in 0..1000 {
                    progress.advance();
                    sleep(pause).await;
                }
            };
            assert_eq!(progress.unless_stalled(|| 2 * SECOND, call).await, result);
        }
    }
}
