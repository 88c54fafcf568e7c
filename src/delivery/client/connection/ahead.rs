//! Sends the envelope of the next message right behind a text, before the reply to its final dot
//! (RFC 2920 section 3.1). A backlog then needs one round trip for each message instead of two.
//!
//! **Invariant:** commands that were sent ahead count only if the next transaction begins with the
//! very same ones. Otherwise the connection is closed without another byte: after a 354, nothing
//! else cancels a message.
//!
//! **Invariant:** if commands were pipelined behind a text, only a positive reply of one line
//! confirms that text, since the reply to MAIL looks alike. A refusal does not count, because the
//! pipelined commands may have caused it.

use std::time::Duration;

use mxfleet_base::smtp::{Failure, Reply, ReplyParseError, Response, Stage};
use mxfleet_base::system::clock;

use super::Connection;
use crate::client::commands::Request;
use crate::client::dialog::{EndState, StartState, Transaction};
use crate::client::wire::WireError;
use crate::client::workarounds::objects_to_pipelining;

/// The number of messages in a row that a server must have confirmed on a connection, with one line
/// each, before commands are pipelined behind a text.
const CONFIRMED_MIN: u32 = 2;
/// How long the reply to a MAIL that was pipelined behind a text is awaited. Some servers discard
/// what follows a text.
pub(super) const MAIL_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of sending the next message's commands ahead, before the reply to the current text.
#[derive(Debug, Default)]
pub(super) struct SendAhead {
    /// The commands that will be sent right after the next text.
    planned: Option<Vec<u8>>,
    /// The commands that were sent right after the last text. Their replies are unread.
    pub(super) sent: Option<Vec<u8>>,
    /// The number of texts in a row that the server has confirmed with a reply of one line.
    confirmed: u32,
    /// Whether the server has accepted a message whose commands were sent ahead.
    works: bool,
}

impl Connection {
    /// Returns whether the commands of another message may be pipelined behind the next text.
    pub(crate) fn can_send_ahead(&self) -> bool {
        let workarounds = self.workarounds;
        let max = workarounds.transactions_max.or(self.capabilities.transactions_max);
        self.ahead.confirmed >= CONFIRMED_MIN
            && self.capabilities.pipelining
            && !(workarounds.awaits_result || workarounds.waits || workarounds.resets)
            && !self.has_forwarded_client()
            && max.is_none_or(|max| self.transactions + 1 < max)
    }

    /// Prepares the commands for `next`, to be sent right after the text of the coming transaction.
    pub(crate) fn plan_ahead(&mut self, next: Request<'_>) {
        let batch_max = self.limits.pipelined_commands_max;
        let begun = Transaction::new(next, &self.capabilities, batch_max, StartState::Kept);
        self.ahead.planned = begun.ok().filter(|_| self.can_send_ahead()).map(|transaction| {
            let mut commands = Vec::new();
            self.limit_rejections(transaction).next(&mut commands);
            commands
        });
    }

    /// Discards the commands that were to be sent right after the next text.
    pub(crate) fn cancel_plan(&mut self) {
        self.ahead.planned = None;
    }

    /// Sends the planned commands after a text. A write error is ignored, because the next read
    /// fails too.
    pub(super) async fn send_ahead(&mut self, transaction: &Transaction<'_>) {
        // Nothing is sent ahead after a refused recipient, because the next transaction then begins
        // differently, or is for the same message.
        let is_plain = transaction.has_accepted_all() && !self.wire.has_had_surplus();
        if let Some(commands) = self.ahead.planned.take().filter(|_| is_plain) {
            _ = self.wire.write(&commands[..], self.limits.reply_timeout).await;
            self.ahead.sent = Some(commands);
        }
    }

    /// Reads the reply to a final dot behind which the next message's commands were sent.
    pub(super) async fn read_pipelined_final_reply(&mut self) -> Result<Reply, WireError> {
        let reply = self.wire.read_pipelined_reply(self.limits.final_reply_timeout).await?;
        let confirms = reply.is_positive() && reply.code != 221 && reply.lines.len() <= 1;
        match confirms || reply.code >= 400 {
            true => Ok(reply),
            false => Err(ReplyParseError::NotAReply(reply.to_string()).into()),
        }
    }

    /// Withdraws the refusals in a finished transaction that commands sent ahead may have caused,
    /// and stops sending ahead to a server that cannot cope. `began_ahead` means that the
    /// transaction's own commands were sent ahead, and `has_text` that its text was sent or begun.
    pub(super) fn review_ahead(
        &mut self,
        responses: &mut [Response],
        began_ahead: bool,
        has_text: bool,
    ) {
        let is_confirmed = |one: &Response| match one {
            Response::Accepted { stage: Stage::FinalDot, reply } => reply.lines.len() <= 1,
            Response::Accepted { .. } | Response::Failed(_) | Response::NotTried => false,
        };
        let is_delivered = responses.iter().any(is_confirmed);
        self.ahead.planned = None;
        if has_text {
            self.ahead.confirmed = if is_delivered { self.ahead.confirmed + 1 } else { 0 };
        }
        let failures = || responses.iter().filter_map(Response::failure);
        let is_suspect =
            |failure: &Failure| failure.reply.as_ref().is_none_or(objects_to_pipelining);
        let has_failed = if self.ahead.sent.is_some() && !is_delivered {
            failures().any(is_suspect)
        } else if began_ahead && !has_text && !self.ahead.works {
            let is_unexpected = |one: &Failure| one.stage != Stage::Rcpt || is_suspect(one);
            if !self.closed && !failures().any(is_unexpected) {
                return; // its recipients were refused
            }
            true
        } else {
            self.ahead.works |= began_ahead && is_delivered;
            return;
        };
        let is_unconfirmed = |failure: &Failure| has_text && failure.reply.is_none();
        for response in
            responses.iter_mut().filter(|one| !one.failure().is_some_and(is_unconfirmed))
        {
            *response = Response::NotTried;
        }
        (self.closed, self.ending) = (true, EndState::Closed);
        if has_failed && !self.ahead.works {
            self.workarounds.awaits_result = true;
            self.client.health.learn(&self.hop.key(), self.workarounds, clock::now());
            let relay = self.relay();
            tracing::info!(relay, "this server needs workarounds: {}", self.workarounds);
        }
    }
}
