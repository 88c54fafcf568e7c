//! What a connection passes to its session with each line, and what the session asks of it.

use std::time::Instant;

use mxfleet_base::smtp::canned::Canned;
use mxfleet_base::smtp::command::{Chunk, Rcpt};

use super::transaction::IncomingEnvelope;

/// The state of the connection and the node when a line arrives.
#[derive(Debug, Clone, Copy)]
pub struct LineContext {
    /// The current time, to measure transactions.
    pub now: Instant,
    /// Whether more input has already arrived after this command line.
    pub buffered: bool,
    /// Whether the spool accepts mail.
    pub writable: bool,
    /// Whether the node is stopping, or the host has ceased to accept mail.
    pub stopping: bool,
    /// Whether STARTTLS is offered to this client.
    pub tls: bool,
    /// The setting `smtp.message_size_max`.
    pub message_bytes_max: u64,
}

/// What the connection must do after the session has handled a command line.
#[derive(Debug)]
pub enum SessionAction {
    /// Send the replies and read the next line.
    Read,
    /// Check this recipient and call `Session::answer_rcpt`.
    Rcpt(Rcpt),
    /// Retry the mail of this domain and call `Session::answer_etrn`.
    Etrn(Box<str>),
    /// Send the replies, do the TLS handshake, and call `Session::on_tls_established`.
    StartTls,
    /// Send 354, read and store the text, and call `Session::confirm_message` or `Session::reject`.
    Data(Box<IncomingEnvelope>),
    /// Read this chunk. The first chunk of a message comes with its envelope.
    Chunk(Chunk, Option<Box<IncomingEnvelope>>),
    /// Discard a rejected chunk of this size, then send this reply.
    Discard(u64, Canned),
    /// Send the replies and close, after QUIT.
    Quit,
    /// Send the replies and close, although the client may still be sending.
    Close,
}
