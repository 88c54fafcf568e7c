//! Does the network I/O of one SMTP transaction.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use mxfleet_base::smtp::{Cause, Enhanced, Reply, ReplyParseError, Response, Stage};

use super::Connection;
use super::ahead::MAIL_TIMEOUT;
use crate::client::dialog::{Action, EndState, MISMATCH, StartState, Transaction};
use crate::client::wire::WireError;
use crate::client::{Text, TextError};

/// A text is written in blocks of this size, each with its own timeout.
const BLOCK_BYTES: usize = 64 * 1024;
/// How long an extra reply is awaited after DATA was deferred. The time is short, because it delays
/// trying the next server.
const SURPLUS_REPLY_TIMEOUT: Duration = Duration::from_millis(200);

impl Connection {
    pub(super) async fn run(
        &mut self,
        mut transaction: Transaction<'_>,
        text: &mut Option<Text>,
    ) -> Vec<Response> {
        let (mut broken, mut has_text) = (false, false);
        let mut ahead = self.ahead.sent.take();
        let mut began_ahead = false;
        loop {
            self.out.clear();
            let sent = match transaction.next(&mut self.out) {
                Action::Done => break,
                Action::Read(stage) => {
                    self.receive(stage, began_ahead, &mut transaction).await;
                    continue;
                }
                Action::ReadSurplus { is_deferred } => {
                    let usual = self.limits.last_reply_timeout;
                    let within = if is_deferred { usual.min(SURPLUS_REPLY_TIMEOUT) } else { usual };
                    transaction.handle_surplus_reply(self.wire.read_reply(within).await.ok());
                    continue;
                }
                Action::Send if ahead.is_some() => {
                    began_ahead = ahead.take().is_some_and(|sent| sent == self.out);
                    if !began_ahead {
                        transaction.fail(Cause::Closed, "the commands were for another message");
                    }
                    continue;
                }
                Action::Send => {
                    // If the server has sent an extra reply, an earlier rejection may belong to
                    // another recipient. The exception is a server whose late replies were awaited:
                    // its extra replies only repeat those to RCPT.
                    let has_surplus = self.wire.skip_surplus();
                    if has_surplus && transaction.refusals() > 0 && !self.workarounds.waits {
                        transaction.fail_out_of_step(MISMATCH);
                        continue;
                    }
                    self.wire.write(&self.out[..], self.limits.reply_timeout).await
                }
                Action::SendText => {
                    has_text = true;
                    self.send_message(text.take(), &mut transaction).await
                }
            };
            if let Err(error) = sent {
                broken = true;
                // The server may have replied before it closed. Only a rejection counts, because
                // the server has not received everything.
                match self.read_closing_reply().await {
                    Some(reply) if reply.code >= 400 => transaction.handle_reply(reply),
                    _ => transaction.hang_up(error.cause(), &error.to_string()),
                }
            }
        }
        self.transactions += 1;
        self.refusals += transaction.refusals();
        let (mut responses, ending) = transaction.finish();
        self.before = match ending {
            EndState::NeedsReset => StartState::Unfinished,
            EndState::Clean if self.workarounds.resets => StartState::Unfinished,
            _ => StartState::Kept,
        };
        self.ending = ending;
        self.closed =
            broken || ahead.is_some() || !matches!(ending, EndState::Clean | EndState::NeedsReset);
        self.review_ahead(&mut responses, began_ahead, has_text);
        responses
    }

    /// Writes the text of a message, and the commands that are planned to follow it.
    async fn send_message(
        &mut self,
        text: Option<Text>,
        transaction: &mut Transaction<'_>,
    ) -> Result<(), WireError> {
        match self.send_text(text).await {
            Ok(()) => self.send_ahead(transaction).await,
            Err(TextFailure::Wire(error)) => return Err(error),
            Err(TextFailure::Source(error @ TextError::NotOwner)) => {
                transaction.abandon(Enhanced(4, 3, 0), &error.to_string());
            }
            Err(TextFailure::Source(TextError::Unreadable(error))) => {
                tracing::error!(%error, "cannot read the text of a message");
                transaction.abandon(Enhanced(4, 3, 0), "our copy of the message could not be read");
            }
        }
        Ok(())
    }

    /// Reads the reply to the oldest pending command, and passes it to the transaction.
    /// `began_ahead` means that MAIL was pipelined behind the last text.
    async fn receive(
        &mut self,
        stage: Stage,
        began_ahead: bool,
        transaction: &mut Transaction<'_>,
    ) {
        let is_grouped = transaction.has_several_pending();
        match self.read(stage, is_grouped, began_ahead).await {
            Ok(reply) => transaction.handle_reply(reply),
            Err(WireError::Garbage(ReplyParseError::NotAReply(text)))
                if stage == Stage::FinalDot =>
            {
                transaction.fail(Cause::Garbled, &text);
            }
            Err(error @ WireError::Garbage(_)) if is_grouped => {
                transaction.fail_out_of_step(&error.to_string());
            }
            Err(error @ (WireError::Closed | WireError::Io(_))) => {
                transaction.hang_up(error.cause(), &error.to_string());
            }
            // The server may be silent for only one recipient, for example while a directory lookup
            // hangs.
            Err(error @ WireError::Timeout) if !is_grouped => {
                transaction.hang_up(error.cause(), &error.to_string())
            }
            Err(error) => transaction.fail(error.cause(), &error.to_string()),
        }
    }

    async fn read(
        &mut self,
        stage: Stage,
        is_grouped: bool,
        began_ahead: bool,
    ) -> Result<Reply, WireError> {
        match stage {
            Stage::Data => self.wire.read_reply(self.limits.data_reply_timeout).await,
            Stage::Mail if began_ahead => {
                self.wire.read_pipelined_reply(self.limits.reply_timeout.min(MAIL_TIMEOUT)).await
            }
            Stage::FinalDot if self.ahead.sent.is_some() => self.read_pipelined_final_reply().await,
            Stage::FinalDot => self.read_final_reply().await,
            _ if is_grouped => self.wire.read_pipelined_reply(self.limits.reply_timeout).await,
            _ => self.wire.read_reply(self.limits.reply_timeout).await,
        }
    }

    /// Reads the reply to the final dot. Mistaking a success for a failure would cause a duplicate,
    /// so everything that an administrator would read as success counts as such.
    async fn read_final_reply(&mut self) -> Result<Reply, WireError> {
        let within = self.limits.final_reply_timeout;
        let reply = match self.wire.read_final_reply(within).await {
            Ok(reply) if reply.code / 100 == 3 => reply,
            // A server that stops, or takes the text for commands, may not have stored the message.
            Ok(reply) if reply.code == 221 => {
                return Err(ReplyParseError::NotAReply(reply.to_string()).into());
            }
            result => return result,
        };
        // The server has repeated its 354. Either the reply to the final dot follows, or the server
        // still waits for the end of the text. Another dot is harmless in both cases.
        let next = match self.wire.read_reply(self.limits.last_reply_timeout).await {
            Err(WireError::Timeout) => match self.send_block(Bytes::new(), b".\r\n").await {
                Ok(()) => self.wire.read_final_reply(within).await,
                Err(error) => Err(error),
            },
            next => next,
        };
        match next {
            Ok(next) if next.code / 100 != 3 && !matches!(next.code, 221 | 500..=504) => Ok(next),
            _ => Err(ReplyParseError::NotAReply(reply.to_string()).into()),
        }
    }

    async fn read_closing_reply(&mut self) -> Option<Reply> {
        let within = self.limits.last_reply_timeout;
        self.wire.read_reply(within).await.ok()
    }

    /// Writes the text and the final dot. A small text needs one write.
    async fn send_text(&mut self, text: Option<Text>) -> Result<(), TextFailure> {
        let mut text = text.unwrap_or(Text::Whole(Bytes::new()));
        let mut block = text.next().await?.unwrap_or_default();
        let mut tail = LastTwoBytes::default();
        loop {
            let following = text.next().await?;
            while block.len() > BLOCK_BYTES {
                let first = block.split_to(BLOCK_BYTES);
                tail.update(&first);
                self.send_block(first, b"").await?;
            }
            tail.update(&block);
            let Some(following) = following else {
                // A reply that arrives before the final dot does not confirm the message.
                self.wire.skip_surplus();
                // The final dot is not sent to a server that has closed the connection: the write
                // would succeed, and the message would count as possibly delivered.
                if self.wire.has_ended() {
                    return Err(WireError::Closed.into());
                }
                return Ok(self.send_block(block, tail.terminator()).await?);
            };
            self.send_block(block, b"").await?;
            block = following;
        }
    }

    async fn send_block(&mut self, block: Bytes, end: &'static [u8]) -> Result<(), WireError> {
        let within = self.limits.data_block_timeout;
        self.wire.write(block.chain(end), within).await
    }
}

enum TextFailure {
    Source(TextError),
    Wire(WireError),
}

impl From<TextError> for TextFailure {
    fn from(error: TextError) -> Self {
        Self::Source(error)
    }
}

impl From<WireError> for TextFailure {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

/// The last two bytes of a text, which determine the line end before the final dot.
#[derive(Default)]
struct LastTwoBytes(Option<u8>, Option<u8>);

impl LastTwoBytes {
    fn update(&mut self, block: &[u8]) {
        match block {
            [] => {}
            [only] => *self = Self(self.1, Some(*only)),
            [.., first, second] => *self = Self(Some(*first), Some(*second)),
        }
    }

    /// Returns the line with the final dot, preceded by CRLF if the text does not end with one
    /// (RFC 5321 section 4.1.1.4).
    fn terminator(&self) -> &'static [u8] {
        match (self.0, self.1) {
            (_, None) | (Some(b'\r'), Some(b'\n')) => b".\r\n",
            _ => b"\r\n.\r\n",
        }
    }
}
