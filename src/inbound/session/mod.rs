//! The SMTP server as a state machine. It turns a command line into a reply and the next step.
//! Pure: no I/O, no clock.
//!
//! The connection splits its input with [`LineReader`] and executes each [`SessionAction`].
//! The text of a message goes through [`Text`], not through the session.

mod forged;
mod header;
mod identity;
mod interface;
mod lines;
mod received;
mod reply_buffer;
mod tally;
mod text;
mod transaction;

use std::net::IpAddr;
use std::sync::Arc;

pub use forged::OwnFields;
pub use header::Normalizer;
pub use identity::ServerIdentity;
pub use interface::{LineContext, SessionAction};
pub use lines::{Framed, LineReader};
pub use reply_buffer::ReplyBuffer;
pub use text::Text;
pub use transaction::{IncomingEnvelope, Transaction};

use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::command::{self, Chunk, Command, Mail, Rcpt};
use mxfleet_base::smtp::{Recipient, Reply, ReversePath};

/// The state of one SMTP session.
#[derive(Debug)]
pub struct Session {
    server: Arc<ServerIdentity>,
    ip: IpAddr,
    helo: Option<Helo>,
    tls: Option<Tls>,
    transaction: Option<Box<Transaction>>,
    /// Whether the last MAIL got 452 because the spool is full. A pipelining client sends the rest
    /// of its envelope anyway, and could mistake a permanent error there for the result.
    deferred: bool,
    /// Whether a BDAT message is in progress: its first chunk was read, but not its last.
    chunking: bool,
    commands: u32,
    tally: tally::ErrorCounts,
    messages: u32,
}

/// The argument of HELO or EHLO.
#[derive(Debug)]
struct Helo {
    name: String,
    extended: bool,
}

/// The result of the TLS handshake.
#[derive(Debug)]
struct Tls {
    /// The negotiated protocol version, such as `TLSv1.3`.
    version: &'static str,
    mx_name: Option<String>,
}

impl Session {
    /// Creates a session with the client at `ip`.
    pub fn new(server: Arc<ServerIdentity>, ip: IpAddr) -> Self {
        Self {
            server,
            ip,
            helo: None,
            tls: None,
            transaction: None,
            deferred: false,
            chunking: false,
            commands: 0,
            tally: tally::ErrorCounts::default(),
            messages: 0,
        }
    }

    /// Adds the 220 greeting to `out`.
    pub fn greet(&self, out: &mut ReplyBuffer) {
        out.line(220, self.server.banner());
    }

    /// Handles one command line, given without its CRLF, and adds any reply to `out`.
    pub fn handle_line(
        &mut self,
        line: &[u8],
        context: &LineContext,
        out: &mut ReplyBuffer,
    ) -> SessionAction {
        self.commands = self.commands.saturating_add(1);
        let utf8 = self.transaction.as_ref().is_some_and(|t| t.mail.parameters.smtputf8);
        let command = command::parse(line, utf8);
        if context.stopping && !(self.chunking && matches!(command, Ok(Command::Bdat(_)))) {
            return Self::close(canned::STOPPING, out);
        }
        if self.commands > self.server.limits().session_commands_max {
            return Self::close(canned::TOO_MANY_COMMANDS, out);
        }
        match command {
            Ok(command) if self.tally.count_command(&command, self.server.limits()) => {
                Self::close(canned::TOO_MANY_ERRORS, out)
            }
            Ok(command) => self.command(command, context, out),
            Err(reply) => {
                // After a malformed RCPT, DATA must report "no valid recipients", not "need RCPT".
                if command::is_rcpt(line)
                    && let Some(transaction) = &mut self.transaction
                {
                    transaction.rejected_any = true;
                }
                self.reject(reply, out)
            }
        }
    }

    fn command(
        &mut self,
        command: Command,
        context: &LineContext,
        out: &mut ReplyBuffer,
    ) -> SessionAction {
        match command {
            Command::Rcpt(rcpt) => self.rcpt(rcpt, out),
            Command::Mail(mail) => self.mail(mail, context, out),
            Command::Ehlo(name) => self.hello(name, true, context, out),
            Command::Helo(name) => self.hello(name, false, context, out),
            Command::Data => self.data(context, out),
            Command::Bdat(chunk) => self.bdat(chunk),
            Command::BdatBroken => Self::close(canned::BDAT_SYNTAX, out),
            Command::Rset => {
                self.reset();
                respond(canned::OK, out)
            }
            Command::Noop => respond(canned::OK, out),
            Command::Help => respond(canned::HELP, out),
            Command::Vrfy => respond(canned::VRFY, out),
            Command::Etrn(domain) => self.etrn(domain, out),
            Command::StartTls => self.start_tls(context, out),
            Command::Quit => {
                out.canned(canned::BYE);
                SessionAction::Quit
            }
            Command::Unsupported => self.reject(canned::UNSUPPORTED, out),
            Command::Foreign => Self::close(canned::FOREIGN, out),
        }
    }

    /// Handles EHLO or HELO, which ends the transaction (RFC 5321 section 4.1.4). No command may be
    /// pipelined after either (RFC 2920 section 3.1).
    fn hello(
        &mut self,
        name: String,
        extended: bool,
        context: &LineContext,
        out: &mut ReplyBuffer,
    ) -> SessionAction {
        if context.buffered {
            return Self::close(canned::TALKED_EARLY, out);
        }
        self.reset();
        self.helo = Some(Helo { name, extended });
        let offers_tls = context.tls && self.tls.is_none();
        out.line(250, &self.server.hello_reply(extended, offers_tls, context.message_bytes_max));
        SessionAction::Read
    }

    fn mail(&mut self, mail: Mail, context: &LineContext, out: &mut ReplyBuffer) -> SessionAction {
        let limits = self.server.limits();
        if self.helo.is_none() {
            return self.reject(canned::NEED_HELO, out);
        }
        if self.chunking {
            return self.reject(canned::AFTER_BDAT, out);
        }
        if self.transaction.is_some() {
            return self.reject(canned::NESTED_MAIL, out);
        }
        if mail.parameters.size.is_some_and(|size| size > context.message_bytes_max) {
            return self.reject(canned::TOO_BIG, out);
        }
        if self.messages >= limits.session_messages_max {
            return Self::close(canned::TOO_MANY_MESSAGES, out);
        }
        self.deferred = !context.writable;
        if self.deferred {
            return respond(canned::SPOOL_FULL, out);
        }
        self.messages += 1;
        let memory = self.server.envelope_memory(self.ip);
        self.transaction = Some(Box::new(Transaction::new(mail, context.now, memory)));
        respond(canned::MAIL_OK, out)
    }

    fn rcpt(&mut self, rcpt: Rcpt, out: &mut ReplyBuffer) -> SessionAction {
        if self.chunking {
            return self.reject(canned::AFTER_BDAT, out);
        }
        let limits = self.server.limits();
        let has_room = self.transaction.as_mut().is_some_and(|it| {
            !it.only_bounces && it.accepted < limits.recipients_max && it.make_room(&rcpt, limits)
        });
        match &self.transaction {
            None if self.deferred => respond(canned::SPOOL_FULL, out),
            None => self.reject(canned::NEED_MAIL, out),
            Some(_) if !has_room => {
                // This counts as no error: the client sends to the rest in another transaction.
                respond(canned::TOO_MANY_RECIPIENTS, out)
            }
            Some(_) => SessionAction::Rcpt(rcpt),
        }
    }

    /// Returns the client's IP address.
    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    /// Returns the name that the client gave in HELO or EHLO.
    pub fn helo(&self) -> Option<&str> {
        self.helo.as_ref().map(|helo| helo.name.as_str())
    }

    /// Returns whether the session uses TLS.
    pub(crate) fn is_secured(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the envelope sender, which is `None` for the null sender or outside a transaction.
    pub fn sender(&self) -> &ReversePath {
        const NONE: &ReversePath = &None;
        self.transaction.as_ref().map_or(NONE, |t| &t.mail.from)
    }

    /// Returns the MAIL command of the current transaction, or `None` once the text has begun.
    pub(crate) fn mail_command(&self) -> Option<&Mail> {
        self.transaction.as_ref().map(|transaction| &transaction.mail)
    }

    /// Returns the accepted recipients of the current transaction.
    pub fn recipients(&self) -> &[Recipient] {
        self.transaction.as_ref().map_or(&[], |transaction| &transaction.recipients)
    }

    /// Answers the RCPT command of [`SessionAction::Rcpt`] with the policy's decision.
    ///
    /// A deferral is not the client's error. Neither is a rejection after an accepted recipient, or
    /// a mailing list with old addresses would lose its connection before the text.
    pub fn answer_rcpt(
        &mut self,
        decision: Result<Recipient, Reply>,
        out: &mut ReplyBuffer,
    ) -> SessionAction {
        let Some(transaction) = &mut self.transaction else {
            return self.reject(canned::NEED_MAIL, out);
        };
        let reply = match decision {
            Ok(recipient) => {
                transaction.add(recipient);
                return respond(canned::RCPT_OK, out);
            }
            Err(reply) => reply,
        };
        transaction.rejected_any = true;
        transaction.deferred_any |= reply.is_transient();
        if reply.is_permanent() && transaction.recipients.is_empty() {
            return self.reject_with(&reply, out);
        }
        out.reply(&reply);
        SessionAction::Read
    }

    /// Accepts RCPT for a return path that a server is verifying. Any message will be rejected, so
    /// the return path must be the only recipient.
    pub(crate) fn accept_without_message(&mut self, out: &mut ReplyBuffer) -> SessionAction {
        match &mut self.transaction {
            Some(transaction) if transaction.recipients.is_empty() => {
                transaction.only_bounces = true;
                respond(canned::RCPT_OK, out)
            }
            _ => self.reject(canned::ONLY_BOUNCES, out),
        }
    }

    /// Handles DATA, which must end a group of pipelined commands (RFC 2920 section 3.1). A client
    /// that sends text before our 354 does not read replies, and is disconnected.
    fn data(&mut self, context: &LineContext, out: &mut ReplyBuffer) -> SessionAction {
        if context.buffered {
            return Self::close(canned::TALKED_EARLY, out);
        }
        match self.finish_envelope() {
            Ok(incoming) => SessionAction::Data(incoming),
            Err(_) if self.deferred => respond(canned::SPOOL_FULL, out),
            Err(reply) => self.reject(reply, out),
        }
    }

    /// Handles BDAT. The client sends the chunk even if it is rejected (RFC 3030 section 2).
    fn bdat(&mut self, chunk: Chunk) -> SessionAction {
        if self.chunking {
            return SessionAction::Chunk(chunk, None);
        }
        match self.finish_envelope() {
            Ok(incoming) => {
                self.chunking = true;
                SessionAction::Chunk(chunk, Some(incoming))
            }
            Err(_) if self.deferred => SessionAction::Discard(chunk.bytes, canned::SPOOL_FULL),
            Err(reply) => SessionAction::Discard(chunk.bytes, reply),
        }
    }

    /// Completes the envelope before the text, or returns the reply that refuses the text.
    fn finish_envelope(&mut self) -> Result<Box<IncomingEnvelope>, Canned> {
        if self.chunking {
            return Err(canned::AFTER_BDAT);
        }
        let (Some(transaction), Some(helo)) = (&self.transaction, &self.helo) else {
            return Err(canned::NEED_RCPT);
        };
        if transaction.only_bounces {
            return Err(canned::ONLY_BOUNCES);
        }
        if transaction.recipients.is_empty() && transaction.deferred_any {
            return Err(canned::RECIPIENTS_DEFERRED);
        }
        if transaction.recipients.is_empty() {
            let rejected = transaction.rejected_any;
            return Err(if rejected { canned::NO_RECIPIENTS } else { canned::NEED_RCPT });
        }
        let protocol = received::protocol(
            helo.extended,
            self.tls.is_some(),
            transaction.mail.parameters.smtputf8,
        );
        let mx_name = self.tls.as_ref().and_then(|tls| tls.mx_name.clone());
        let tls = self.tls.as_ref().map(|tls| tls.version);
        let helo = helo.name.clone();
        let transaction = self.transaction.take().ok_or(canned::NEED_RCPT)?;
        let transaction = *transaction;
        Ok(Box::new(IncomingEnvelope { transaction, helo, ip: self.ip, protocol, tls, mx_name }))
    }

    /// Handles ETRN, which is not allowed during a transaction (RFC 1985 section 5).
    fn etrn(&mut self, domain: Box<str>, out: &mut ReplyBuffer) -> SessionAction {
        if self.helo.is_none() {
            return self.reject(canned::NEED_HELO, out);
        }
        if self.transaction.is_some() || self.chunking {
            return self.reject(canned::ETRN_IN_TRANSACTION, out);
        }
        SessionAction::Etrn(domain)
    }

    /// Answers the ETRN command of [`SessionAction::Etrn`] with `result`.
    pub fn answer_etrn(
        &mut self,
        result: Result<(), Canned>,
        out: &mut ReplyBuffer,
    ) -> SessionAction {
        match result {
            Ok(()) => respond(canned::ETRN_OK, out),
            Err(reply) => self.reject(reply, out),
        }
    }

    fn start_tls(&mut self, context: &LineContext, out: &mut ReplyBuffer) -> SessionAction {
        if self.tls.is_some() {
            return self.reject(canned::TLS_ALREADY, out);
        }
        if !context.tls {
            return self.reject(canned::UNSUPPORTED, out);
        }
        if self.helo.is_none() {
            return self.reject(canned::NEED_HELO, out);
        }
        if context.buffered {
            return Self::close(canned::TALKED_EARLY, out);
        }
        out.canned(canned::START_TLS);
        SessionAction::StartTls
    }

    /// Restarts the session after the TLS handshake (RFC 3207 section 4.2). `mx_name` is the server
    /// name that the client requested, if it is one of ours.
    pub fn on_tls_established(&mut self, version: &'static str, mx_name: Option<String>) {
        self.reset();
        self.helo = None;
        self.tls = Some(Tls { version, mx_name });
    }

    /// Replies 250 for the message that was stored as `id`, and resets the error counts.
    pub fn confirm_message(&mut self, id: &dyn std::fmt::Display, out: &mut ReplyBuffer) {
        self.chunking = false;
        self.tally = tally::ErrorCounts::default();
        out.format(250, format_args!("250 2.0.0 Ok: queued as {id}\r\n"));
    }

    /// Rejects the current message with a fixed reply.
    pub(crate) fn reject_message(&mut self, reply: Canned, out: &mut ReplyBuffer) -> SessionAction {
        self.chunking = false;
        self.reject(reply, out)
    }

    /// Rejects the current message with the reply of a filter.
    pub(crate) fn reject_filtered(
        &mut self,
        reply: &Reply,
        out: &mut ReplyBuffer,
    ) -> SessionAction {
        self.chunking = false;
        self.reject_with(reply, out)
    }

    fn reject_with(&mut self, reply: &Reply, out: &mut ReplyBuffer) -> SessionAction {
        match self.count_error() {
            Some(last_reply) => Self::close(last_reply, out),
            None => {
                out.reply(reply);
                SessionAction::Read
            }
        }
    }

    /// Returns whether further BDAT chunks of a message are expected.
    pub(crate) fn is_chunking(&self) -> bool {
        self.chunking
    }

    /// Replies with an error, or ends the session if the client has caused too many errors.
    pub fn reject(&mut self, reply: Canned, out: &mut ReplyBuffer) -> SessionAction {
        match self.count_error() {
            Some(last_reply) => Self::close(last_reply, out),
            None => respond(reply, out),
        }
    }

    /// Adds a last reply, and returns the action that ends the session.
    pub fn close(reply: Canned, out: &mut ReplyBuffer) -> SessionAction {
        out.canned(reply);
        SessionAction::Close
    }

    fn count_error(&mut self) -> Option<Canned> {
        self.tally.count_error(self.server.limits()).then_some(canned::TOO_MANY_ERRORS)
    }

    fn reset(&mut self) {
        self.transaction = None;
        self.deferred = false;
        self.chunking = false;
    }
}

fn respond(reply: Canned, out: &mut ReplyBuffer) -> SessionAction {
    out.canned(reply);
    SessionAction::Read
}

#[cfg(test)]
mod tests;
