//! Receives the text of a message with DATA or BDAT.

use std::pin::pin;
use std::task::Poll;

use bytes::Buf as _;
use futures_util::poll;
use mxfleet_base::smtp::canned;
use mxfleet_base::smtp::command::Chunk;
use mxfleet_base::smtp::dots::{Framing, Scan};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_util::panics;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::conversation::{Conversation, End};
use super::intake::Intake;
use super::message::{Message, NotAccepted};
use crate::session::{IncomingEnvelope, SessionAction};

impl<S, I> Conversation<'_, '_, '_, S, I>
where
    S: AsyncRead + AsyncWrite + Unpin,
    I: Intake,
{
    /// Handles DATA: sends 354 and reads the text up to the final dot.
    pub(super) async fn receive_data(
        &mut self,
        incoming: Box<IncomingEnvelope>,
    ) -> Result<(), End> {
        let mut message = match self.open(incoming, Framing::Data) {
            Ok(message) => message,
            Err(step) => return self.check_end(&step),
        };
        self.out.canned(canned::START_DATA);
        self.send().await?;
        loop {
            self.read_text(&mut message.due).await?;
            let Scan { text, nuls, consumed, end } = message.text.scan(&self.input);
            message.store_piece(self.inbound, &text, &nuls).await;
            drop(text);
            self.input.advance(consumed);
            // A faulty text is read to its end too, because the reply must follow the final dot
            // (RFC 5321 section 4.1.1.4).
            if end {
                return self.finish(message).await;
            }
            self.check_size(message.text.bytes())?;
        }
    }

    /// Handles BDAT: reads one chunk, even if the chunk is rejected.
    pub(super) async fn receive_chunk(
        &mut self,
        chunk: Chunk,
        incoming: Option<Box<IncomingEnvelope>>,
    ) -> Result<(), End> {
        let opened = match incoming {
            Some(incoming) => self.open(incoming, Framing::Chunks).map(Some),
            None => Ok(self.message.take()),
        };
        let mut message = match opened {
            Ok(Some(message)) => message,
            // This case should not occur: the session allows a further chunk only while a message
            // is open.
            Ok(None) => return self.close(canned::AFTER_BDAT),
            Err(step) => {
                self.check_end(&step)?;
                // The rejection must not be sent until the whole chunk has been read (RFC 3030
                // section 2).
                let aside = self.out.set_aside();
                self.discard(chunk.bytes).await?;
                self.out.resume(aside);
                return Ok(());
            }
        };
        // The deadline restarts with each chunk, because `command_timeout` limits the pause between
        // chunks.
        message.due = self.text_deadline();
        let mut left = chunk.bytes;
        while left > 0 {
            if self.input.is_empty() {
                self.send().await?;
                self.read_text(&mut message.due).await?;
            }
            let take = self.buffered_up_to(left);
            let scan = message.text.scan(&self.input[..take]);
            message.store_piece(self.inbound, &scan.text, &scan.nuls).await;
            drop(scan);
            self.input.advance(take);
            left -= take as u64;
            self.check_size(message.text.bytes())?;
        }
        // Chunks need not end with CRLF (RFC 3030 section 2), but the text in the spool must.
        if chunk.last {
            let missing = message.text.finish_chunks();
            message.store_piece(self.inbound, missing, &[]).await;
            return self.finish(message).await;
        }
        let fault = message.text.fault();
        self.message = Some(message);
        self.start_command_timeout();
        match fault {
            None => {
                self.out.canned(canned::CHUNK_OK);
                Ok(())
            }
            Some(fault) => {
                let step = self.session.reject(fault, &mut self.out);
                self.check_end(&step)
            }
        }
    }

    /// Reads and discards a rejected BDAT chunk.
    pub(super) async fn discard(&mut self, bytes: u64) -> Result<(), End> {
        self.check_size(bytes)?;
        let mut due = self.text_deadline();
        let mut left = bytes;
        while left > 0 {
            if self.input.is_empty() {
                self.send().await?;
                self.read_text(&mut due).await?;
            }
            let take = self.buffered_up_to(left);
            self.input.advance(take);
            left -= take as u64;
        }
        self.start_command_timeout();
        Ok(())
    }

    fn open(
        &mut self,
        incoming: Box<IncomingEnvelope>,
        framing: Framing,
    ) -> Result<Message<I::Draft>, SessionAction> {
        let due = self.text_deadline();
        Message::open(self.inbound, incoming, framing, due)
            .map_err(|reply| self.session.reject_message(reply, &mut self.out))
    }

    /// Commits the complete message to the spool, and replies to the client.
    async fn finish(&mut self, message: Message<I::Draft>) -> Result<(), End> {
        let inbound = self.inbound;
        panics::failpoint("receive", || format!("{:?}", message.incoming.recipients()));
        let screening = std::mem::take(&mut self.screening);
        let stored = message.commit(inbound, screening).await;
        self.shrink_input();
        self.start_command_timeout();
        match stored {
            Ok(stored) => {
                self.session.confirm_message(&stored.id, &mut self.out);
                // The reply goes first, because the client is waiting. There must be no `await`
                // before the delivery is scheduled: if this future were dropped there, the message
                // would be stuck.
                let mut sending = pin!(self.send_unless_pipelined());
                let sent = poll!(sending.as_mut());
                panics::uncontained(|| (inbound.accepted)(stored.queued));
                METRICS.message_size_bytes.observe(stored.bytes as f64);
                let seconds = stored.started.elapsed().as_secs_f64();
                METRICS.smtp_transaction_duration_seconds.observe(seconds);
                match sent {
                    Poll::Ready(sent) => sent,
                    Poll::Pending => sending.await,
                }
            }
            Err(NotAccepted::Rejected(reply)) => {
                let step = self.session.reject_message(reply, &mut self.out);
                self.check_end(&step)
            }
            Err(NotAccepted::Filtered(filtered)) => {
                let step = self.session.reject_filtered(&filtered.refusal.reply, &mut self.out);
                inbound.record_filtered(*filtered);
                self.check_end(&step)
            }
        }
    }

    /// Sends the pending replies, unless more commands have arrived, whose replies can share the
    /// write.
    async fn send_unless_pipelined(&mut self) -> Result<(), End> {
        if self.input.is_empty() { self.send().await } else { Ok(()) }
    }

    /// Disconnects a client whose text exceeds the size limit by more than `discard_bytes_max`.
    fn check_size(&mut self, bytes: u64) -> Result<(), End> {
        let excess = bytes.saturating_sub(self.inbound.policy.message_bytes_max());
        if excess > self.inbound.limits().discard_bytes_max {
            self.close(canned::TOO_MUCH)
        } else {
            Ok(())
        }
    }

    fn text_deadline(&self) -> Instant {
        let limits = self.inbound.limits();
        let stopping = self.deadline.is_stopping();
        Instant::now() + if stopping { limits.shutdown_timeout } else { limits.data_timeout }
    }

    fn buffered_up_to(&self, most: u64) -> usize {
        usize::try_from(most).unwrap_or(usize::MAX).min(self.input.len())
    }
}
