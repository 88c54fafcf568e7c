//! The state machine of one SMTP transaction. It does no I/O: it takes replies, and returns
//! commands and actions.
//!
//! With PIPELINING all commands up to DATA are sent in one write, and replies are matched to them
//! in order (RFC 2920 section 3.1). Without it they are sent one at a time.

use std::collections::VecDeque;

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Reply, Response, Stage};

use super::capabilities::Capabilities;
use super::commands::{self, Request};
use super::echo::remove_addresses;

/// The most extra replies, which belong to no command, that are read before the connection is given
/// up.
const SURPLUS_REPLIES_MAX: usize = 50;

/// The failure text for a transaction whose replies cannot be matched to its commands.
pub(crate) const MISMATCH: &str = "the server's replies do not match the commands";

/// What the connection does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// The connection writes the commands in the buffer.
    Send,
    /// The connection reads one reply and passes it to [`Transaction::handle_reply`].
    Read(Stage),
    /// The connection reads a further reply, if one comes soon, and passes it to
    /// [`Transaction::handle_surplus_reply`]. After a deferral, missing that reply does no harm.
    ReadSurplus { is_deferred: bool },
    /// The connection writes the text of the message and the final dot.
    SendText,
    /// The transaction is over, and [`Transaction::finish`] returns the responses.
    Done,
}

/// The state of the connection before a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartState {
    /// The connection has had no transaction yet.
    Fresh,
    /// The connection was used before. The server may have closed it since, which is no failure.
    Kept,
    /// The connection was used before, and the server still has an open transaction.
    Unfinished,
}

/// The state of the connection after a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndState {
    /// The connection is ready for the next MAIL.
    Clean,
    /// The server still has an open transaction, so RSET must come before the next MAIL.
    NeedsReset,
    /// The connection is closed, or no longer in sync.
    Closed,
    /// The server closed the connection at the recipient with this index in the request.
    ClosedAt(usize),
    /// The server sent more or fewer replies than it received commands.
    OutOfStep,
    /// MAIL was rejected because of the previous message on this connection.
    Confused,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    Rset,
    Mail,
    Rcpt(usize),
    Data,
    /// The client sends the text of the message and the final dot.
    Text,
}

impl Command {
    fn stage(self) -> Stage {
        match self {
            Self::Rset | Self::Mail => Stage::Mail,
            Self::Rcpt(_) => Stage::Rcpt,
            Self::Data => Stage::Data,
            Self::Text => Stage::FinalDot,
        }
    }
}

/// One transaction in progress.
#[derive(Debug)]
pub(crate) struct Transaction<'a> {
    request: Request<'a>,
    capabilities: &'a Capabilities,
    before: StartState,
    /// Maximum number of commands that are sent together.
    batch_max: usize,
    /// Commands that are not sent yet, in order.
    script: VecDeque<Command>,
    /// The commands that were sent and have no reply yet, in order.
    pending: VecDeque<Command>,
    /// The response for each recipient of the request; `NotTried` until the recipient has a result.
    responses: Vec<Response>,
    accepted: Vec<bool>,
    /// Whether the transaction is a callout, which ends after the replies to RCPT.
    is_question: bool,
    /// Number of rejections after which no more recipients are sent.
    refusals_max: usize,
    /// Whether DATA is sent only after a recipient was accepted, instead of being pipelined.
    hold_data: bool,
    /// The number of commands of any kind that were rejected or deferred so far.
    refusals: usize,
    /// The rejection of MAIL, which applies to every recipient.
    mail_refused: Option<Reply>,
    /// Whether the server has an open transaction.
    open: bool,
    closed: bool,
    /// The state that `finish` reports if the connection is closed.
    closing: EndState,
    /// A reply to DATA that may belong to an earlier command.
    doubtful: Option<Reply>,
    /// The number of times that an extra reply was awaited after the reply to DATA.
    surplus: usize,
    /// Whether the text was written completely, with the final dot.
    text_sent: bool,
}

impl<'a> Transaction<'a> {
    /// Starts a transaction. An `Err` means that the server does not support the message.
    pub(crate) fn new(
        request: Request<'a>,
        capabilities: &'a Capabilities,
        batch_max: usize,
        before: StartState,
    ) -> Result<Self, Failure> {
        commands::check_supported(&request, capabilities)?;
        let count = request.recipients.len();
        let taken = count.min(capabilities.recipients_max.unwrap_or(count));
        let mut script = VecDeque::with_capacity(taken + 3);
        let reset = before == StartState::Unfinished;
        script.extend(reset.then_some(Command::Rset));
        script.push_back(Command::Mail);
        let mut responses = vec![Response::NotTried; count];
        for (at, index) in request.recipients.iter().enumerate().take(taken) {
            if commands::is_unsupported_recipient(request.envelope, *index, capabilities) {
                responses[at] = Response::Failed(commands::smtputf8_failure(capabilities));
            } else {
                script.push_back(Command::Rcpt(at));
            }
        }
        script.push_back(Command::Data);
        Ok(Self {
            request,
            capabilities,
            before,
            batch_max: if capabilities.pipelining { batch_max.max(1) } else { 1 },
            script,
            pending: VecDeque::with_capacity(taken + 3),
            responses,
            accepted: vec![false; count],
            is_question: false,
            refusals_max: usize::MAX,
            hold_data: false,
            refusals: 0,
            mail_refused: None,
            open: reset,
            closed: false,
            closing: EndState::Closed,
            doubtful: None,
            surplus: 0,
            text_sent: false,
        })
    }

    /// Starts a callout: a transaction that asks about the recipients without sending a message.
    pub(crate) fn callout(
        request: Request<'a>,
        capabilities: &'a Capabilities,
        batch_max: usize,
        before: StartState,
    ) -> Result<Self, Failure> {
        let mut question = Self::new(request, capabilities, batch_max, before)?;
        question.script.retain(|command| *command != Command::Data);
        question.is_question = true;
        Ok(question)
    }

    /// Makes the transaction stop sending recipients after `refusals_max` rejections. Servers slow
    /// down or disconnect clients that try many unknown recipients, which would delay mail for the
    /// valid ones. If the connection `was_refused` before, DATA waits until a recipient is
    /// accepted, to avoid another error.
    pub(crate) fn with_rejection_limit(mut self, refusals_max: usize, was_refused: bool) -> Self {
        self.refusals_max = refusals_max;
        self.hold_data = was_refused;
        self
    }

    /// Returns the number of commands that the server has rejected or deferred in this transaction.
    pub(crate) fn refusals(&self) -> usize {
        self.refusals
    }

    /// Returns whether the server has accepted every recipient, with exactly one reply for each
    /// command.
    pub(crate) fn has_accepted_all(&self) -> bool {
        self.surplus == 0 && !self.accepted.contains(&false)
    }

    /// Returns what the connection must do next, and appends any commands to `out`.
    pub(crate) fn next(&mut self, out: &mut Vec<u8>) -> Action {
        if self.closed {
            return Action::Done;
        }
        if let Some(last) = &self.doubtful {
            return Action::ReadSurplus { is_deferred: last.is_transient() && self.refusals == 1 };
        }
        if let Some(command) = self.pending.front() {
            self.text_sent |= *command == Command::Text;
            return Action::Read(command.stage());
        }
        if self.mail_refused.is_some() {
            self.script.clear();
        }
        if self.refusals >= self.refusals_max {
            self.script.retain(|command| !matches!(command, Command::Rcpt(_)));
        }
        match self.script.front() {
            None => Action::Done,
            Some(Command::Text) => {
                self.pending.extend(self.script.pop_front());
                Action::SendText
            }
            Some(Command::Data) if !self.accepted.contains(&true) => Action::Done,
            Some(_) => {
                // The more recipients are accepted, the more are sent together.
                let accepted = self.accepted.iter().filter(|accepted| **accepted).count();
                let refusals_left = self.refusals_max.saturating_sub(self.refusals);
                let mut rcpt_left = refusals_left.saturating_add(accepted);
                while self.pending.len() < self.batch_max
                    && let Some(command) = self.script.pop_front_if(|command| match command {
                        Command::Rcpt(_) => rcpt_left > 0,
                        Command::Data => !self.hold_data || self.pending.is_empty(),
                        _ => true,
                    })
                {
                    rcpt_left -= usize::from(matches!(command, Command::Rcpt(_)));
                    self.write(command, out);
                    self.pending.push_back(command);
                }
                Action::Send
            }
        }
    }

    /// Processes the reply to the oldest pending command.
    pub(crate) fn handle_reply(&mut self, reply: Reply) {
        let Some(command) = self.pending.pop_front() else { return };
        self.refusals += usize::from(reply.code >= 400);
        if reply.code == 421 {
            return self.close(command, &reply);
        }
        match command {
            // If RSET fails, the connection cannot be used for another message.
            Command::Rset if !reply.is_positive() => self.closed = true,
            Command::Rset => self.open = false,
            Command::Mail if reply.is_positive() => self.open = true,
            // This rejection of MAIL may be about the previous message, so it counts only on a new
            // connection.
            Command::Mail if self.before != StartState::Fresh && is_about_connection(&reply) => {
                (self.closed, self.closing) = (true, EndState::Confused);
            }
            Command::Mail => self.mail_refused = Some(reply),
            // A 354 is the reply to DATA, so the reply to an earlier command is missing.
            Command::Rcpt(_) if reply.code == 354 && self.before == StartState::Kept => {
                self.fail_out_of_step(MISMATCH);
            }
            Command::Rcpt(index) => self.handle_rcpt_reply(index, reply),
            Command::Data => self.handle_data_reply(reply),
            Command::Text => {
                self.open = false;
                self.fill_responses(Stage::FinalDot, Response::from_reply(Stage::FinalDot, reply));
            }
        }
    }

    /// Returns whether the replies to several pipelined commands are outstanding.
    pub(crate) fn has_several_pending(&self) -> bool {
        self.pending.len() > 1
    }

    /// Processes what followed a reply to DATA other than 354. If the server has sent an extra
    /// reply earlier, each later reply was mistaken for the reply to the next command.
    pub(crate) fn handle_surplus_reply(&mut self, next: Option<Reply>) {
        let Some(last) = self.doubtful.take() else { return };
        // 221 announces the end of the connection, and is no reply to a command.
        let next = next.filter(|reply| reply.code != 221);
        self.surplus += 1;
        // If nothing was rejected, it does not matter which reply belongs to which command.
        let all_accepted = self.refusals == 0 && self.accepted.contains(&true);
        match next {
            None if last.code >= 400 => self.fail_remaining(Failure::from_reply(Stage::Data, last)),
            Some(next) if next.code / 100 == 3 && all_accepted => {
                self.script.push_back(Command::Text);
            }
            Some(next)
                if self.surplus < SURPLUS_REPLIES_MAX && next.is_positive() && all_accepted =>
            {
                self.doubtful = Some(next);
            }
            Some(next)
                if self.surplus < SURPLUS_REPLIES_MAX && next.code >= 400 && last.code >= 400 =>
            {
                self.doubtful = Some(last);
            }
            _ => self.fail_out_of_step(MISMATCH),
        }
    }

    /// Fails the transaction because it is unknown which reply belongs to which command, so that no
    /// reply counts.
    pub(crate) fn fail_out_of_step(&mut self, why: &str) {
        let stage = self.pending.front().map_or(Stage::Data, |command| command.stage());
        (self.closed, self.closing, self.mail_refused) = (true, EndState::OutOfStep, None);
        for response in &mut self.responses {
            if response.failure().is_none_or(|failure| failure.cause != Cause::Unsupported) {
                *response = Response::Failed(Failure::broken(stage, Cause::Garbled, why));
            }
        }
    }

    /// Fails the transaction because the server has closed the connection, or has not replied to
    /// the only pending command.
    pub(crate) fn hang_up(&mut self, cause: Cause, why: &str) {
        self.note_closed_at(self.pending.front().copied());
        self.fail(cause, why);
    }

    /// Fails the transaction because the connection has broken while a reply or the text was
    /// pending.
    pub(crate) fn fail(&mut self, cause: Cause, why: &str) {
        let stage = match self.pending.front() {
            // Without the final dot the server cannot have accepted the message.
            Some(Command::Text) if !self.text_sent => Stage::Data,
            command => command.map_or(Stage::Mail, |command| command.stage()),
        };
        self.closed = true;
        if self.mail_refused.is_none() && !self.was_closed_between_messages(stage) {
            self.fail_remaining(Failure::broken(stage, cause, why));
        }
    }

    /// Stops the transaction because of a local error. The connection must be closed without a
    /// final dot.
    pub(crate) fn abandon(&mut self, enhanced: Enhanced, text: &str) {
        self.closed = true;
        self.fail_remaining(Failure::new(Stage::Data, Cause::Local, enhanced, text));
    }

    /// Returns the response for each recipient, in the order of the request, and the state of the
    /// connection.
    pub(crate) fn finish(mut self) -> (Vec<Response>, EndState) {
        if let Some(reply) = self.mail_refused.take() {
            self.fail_remaining(Failure::from_reply(Stage::Mail, reply));
        }
        let ending = match (self.closed, self.open) {
            (true, _) => self.closing,
            (false, true) => EndState::NeedsReset,
            (false, false) => EndState::Clean,
        };
        (self.responses, ending)
    }

    fn write(&self, command: Command, out: &mut Vec<u8>) {
        match command {
            Command::Rset => out.extend_from_slice(b"RSET\r\n"),
            Command::Mail => commands::write_mail(&self.request, self.capabilities, out),
            Command::Rcpt(index) => {
                let recipient = self.request.recipients.get(index);
                commands::write_rcpt(self.request.envelope, recipient, self.capabilities, out);
            }
            Command::Data => out.extend_from_slice(b"DATA\r\n"),
            Command::Text => {}
        }
    }

    fn handle_rcpt_reply(&mut self, index: usize, reply: Reply) {
        if self.mail_refused.is_some() {
            return; // the server has no transaction
        }
        if self.is_question {
            self.set_rcpt_response(index, reply);
        } else if reply.is_positive() {
            self.accepted[index] = true;
        } else if is_too_many_recipients(&reply) && self.accepted.contains(&true) {
            // The server has reached its limit of recipients, so the remaining ones go into another
            // transaction at once (RFC 5321 section 4.5.3.1.10).
            self.script.retain(|command| !matches!(command, Command::Rcpt(_)));
        } else {
            self.set_rcpt_response(index, reply);
        }
    }

    fn set_rcpt_response(&mut self, index: usize, reply: Reply) {
        self.responses[index] = Response::from_reply(Stage::Rcpt, reply);
        remove_addresses(self.request, index, &mut self.responses[index]);
    }

    fn handle_data_reply(&mut self, reply: Reply) {
        let any = self.accepted.contains(&true);
        match reply.code / 100 {
            3 if any => self.script.push_back(Command::Text),
            // The server waits for a text, but rejected all recipients. RFC 2920 section 3.1 allows
            // an empty text, but some servers would deliver it to recipients of earlier messages.
            3 => self.closed = true,
            // Without an accepted recipient, the rejection of DATA is expected, and the replies to
            // RCPT count.
            4 | 5 if !any => {}
            _ => self.doubtful = Some(reply),
        }
    }

    /// Handles a 421 reply, with which the server closes the connection (RFC 5321 section 3.8).
    fn close(&mut self, command: Command, reply: &Reply) {
        self.closed = true;
        self.note_closed_at(Some(command));
        let stage = command.stage();
        if self.mail_refused.is_none() && !self.was_closed_between_messages(stage) {
            self.fail_remaining(Failure::from_reply(stage, reply.clone()));
        }
    }

    /// Notes at which recipient the server has closed the connection, because that may be one
    /// recipient too many.
    fn note_closed_at(&mut self, last: Option<Command>) {
        if let Some(Command::Rcpt(index)) = last
            && self.mail_refused.is_none()
        {
            self.closing = EndState::ClosedAt(index);
        }
    }

    /// Returns whether the server closed a used connection before it received MAIL. That shows
    /// nothing about the message or the server, so the caller uses a new connection.
    fn was_closed_between_messages(&self, stage: Stage) -> bool {
        self.before != StartState::Fresh && stage == Stage::Mail
    }

    /// Sets the response of all recipients that have none yet. From DATA on, the response applies
    /// only to accepted recipients.
    fn fill_responses(&mut self, stage: Stage, mut response: Response) {
        let is_open = |at: &usize| {
            self.responses[*at] == Response::NotTried && (stage < Stage::Data || self.accepted[*at])
        };
        let open: Vec<usize> = (0..self.responses.len()).filter(is_open).collect();
        // The reply is cleaned only once, because it may be copied to a thousand recipients.
        let Some(first) = open.first() else { return };
        remove_addresses(self.request, *first, &mut response);
        for at in open {
            self.responses[at].clone_from(&response);
        }
    }

    fn fail_remaining(&mut self, failure: Failure) {
        self.fill_responses(failure.stage, Response::Failed(failure));
    }
}

/// Returns whether a rejection of MAIL on a used connection may be about the connection instead of
/// the message: the server expects RSET first, or limits the messages on one connection.
fn is_about_connection(reply: &Reply) -> bool {
    const WORDS: [&str; 6] =
        ["already", "nested", "reset", "rset", "this connection", "this session"];
    let text = reply.text().to_ascii_lowercase();
    matches!(reply.code, 500..=504) || WORDS.iter().any(|word| text.contains(word))
}

/// Returns whether a reply means "too many recipients": 452 or its old form 552, with the status
/// X.5.3 or with such a text.
fn is_too_many_recipients(reply: &Reply) -> bool {
    let code = matches!(reply.code, 452 | 552);
    code && match reply.enhanced {
        Some(Enhanced(_, 5, 3)) => true,
        Some(Enhanced(_, subject, _)) if subject != 0 => false,
        _ => reply.text().to_ascii_lowercase().contains("too many"),
    }
}

#[cfg(test)]
mod tests;
