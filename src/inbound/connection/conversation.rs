//! Runs one connection from the banner to its end: reads lines, passes them to the session and
//! executes the steps that the session returns.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures_util::poll;
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::system::gate::ConnectionPermit;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::admission::Ticket;
use super::counters::COUNTERS;
use super::deadline::{Deadline, Interrupt};
use super::intake::Intake;
use super::message::Message;
use super::turn::Turn;
use super::wire::MaybeTlsStream;
use super::{Inbound, proxy};
use crate::filter::{ConnectionInfo, Screening};
use crate::policy::PendingGuess;
use crate::session::{Framed, LineContext, LineReader, ReplyBuffer, Session, SessionAction};

/// Size of the read buffer for commands.
const INPUT_BYTES_MIN: usize = 8 * 1024;
/// Size of the read buffer while a client sends text fast.
const INPUT_BYTES_MAX: usize = 64 * 1024;
/// Replies to pipelined commands are sent early when they reach this size.
const OUTBOX_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of bytes that are read and discarded after the server has ended a session.
const LINGER_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// How a conversation ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The client sent QUIT and waits for our reply.
    Quit,
    /// We end the session, and the client may still be sending.
    Close,
    /// The connection is lost, or the client does not deserve a reply.
    Gone,
    /// The connection is closed at once in favor of another client.
    Replaced,
}

/// Runs the SMTP dialog with an admitted client, and closes the connection.
pub(super) async fn converse<S, I>(
    inbound: &Inbound<I>,
    stream: S,
    link: ConnectionInfo,
    (pass, ticket): (&ConnectionPermit, Ticket),
    stop: &CancellationToken,
) where
    S: AsyncRead + AsyncWrite + Unpin,
    I: Intake,
{
    let limits = inbound.limits();
    let client = pass.ip();
    // Only a client that has not waited for the banner lately is made to wait, so that regular
    // senders lose no time.
    let untested = (!inbound.patient.contains(client, Instant::now().into_std())).then_some(client);
    let crowded_timeout = limits.crowded_timeout;
    let pause = if untested.is_some() { limits.greet_pause } else { crowded_timeout };
    let sleep = pin!(tokio::time::sleep(pause));
    let stop = pin!(stop.cancelled());
    let mut conversation = Conversation {
        inbound,
        wire: MaybeTlsStream::Clear(stream),
        input: BytesMut::with_capacity(INPUT_BYTES_MIN),
        input_bytes: INPUT_BYTES_MIN,
        is_tls_offered: inbound.offers_tls(client),
        lines: LineReader::default(),
        out: ReplyBuffer::default(),
        session: Session::new(Arc::clone(&inbound.server), client),
        ticket,
        turn: inbound.turns.first_turn(ticket.is_known),
        guesses: Vec::new(),
        message: None,
        link,
        screening: Screening::default(),
        deadline: Deadline::new(sleep, stop, pass, crowded_timeout),
    };
    let end = tokio::select! {
        biased;
        ended = conversation.run(untested) => match ended {
            Ok(never) => match never {},
            Err(end) => end,
        },
        // A full host closes a session in favor of another client, wherever that session waits.
        () = pass.evicted() => End::Replaced,
    };
    // Log before the last reply, because a client may keep the connection open for a long time.
    if end == End::Replaced {
        conversation.out.rejections.record_reply(canned::BUSY);
    }
    inbound.log_rejections(&conversation.session, &conversation.out.rejections);
    conversation.close_connection(end).await;
}

pub(super) struct Conversation<'a, 'p, 't, S, I: Intake> {
    pub(super) inbound: &'a Inbound<I>,
    pub(super) wire: MaybeTlsStream<S>,
    pub(super) input: BytesMut,
    /// The number of bytes to make room for in the next socket read.
    input_bytes: usize,
    pub(super) is_tls_offered: bool,
    lines: LineReader,
    pub(super) out: ReplyBuffer,
    pub(super) session: Session,
    pub(super) ticket: Ticket,
    turn: Turn<'a>,
    /// The unknown recipients of the transaction.
    pub(super) guesses: Vec<PendingGuess>,
    /// The BDAT message in progress, while more chunks are expected.
    pub(super) message: Option<Message<I::Draft>>,
    pub(super) link: ConnectionInfo,
    /// What filters know about the current transaction.
    pub(super) screening: Screening,
    pub(super) deadline: Deadline<'p, 't>,
}

impl<S, I> Conversation<'_, '_, '_, S, I>
where
    S: AsyncRead + AsyncWrite + Unpin,
    I: Intake,
{
    /// Greets the client and handles its commands until the connection ends. `untested` is the
    /// client's address, unless it has recently passed the greeting pause.
    async fn run(&mut self, untested: Option<IpAddr>) -> Result<Infallible, End> {
        let limits = self.inbound.limits();
        self.greet(untested).await?;
        loop {
            self.turn.count_command().await;
            let framed = self.lines.next(
                &self.input,
                limits.command_bytes_max,
                limits.command_discard_bytes_max,
            );
            match framed {
                Framed::Line(bytes) => self.handle_line(bytes).await?,
                Framed::More { discard } => {
                    self.input.advance(discard);
                    self.read_command().await?;
                }
                // An overlong line gets 500, and the session goes on (RFC 5321 section 4.5.3.1.10).
                Framed::TooLong(bytes) => {
                    self.input.advance(bytes);
                    self.start_command_timeout();
                    let step = self.session.reject(canned::TOO_LONG, &mut self.out);
                    self.check_end(&step)?;
                }
                Framed::Endless => return self.close(canned::TOO_MUCH),
                // A client that begins with TLS could not read a reply in plain text.
                Framed::TlsHello => return Err(End::Gone),
            }
        }
    }

    /// Sends the banner, after a pause if the client is `untested`. A client that talks before the
    /// banner is not a mail server (RFC 5321 section 4.3.1).
    async fn greet(&mut self, untested: Option<IpAddr>) -> Result<(), End> {
        let reading = self.wire.read_buf(&mut self.input);
        let read = match untested {
            Some(_) => self.deadline.timeout_or_stop(reading).await,
            None => match poll!(pin!(reading)) {
                Poll::Ready(read) => Ok(read),
                Poll::Pending => Err(Interrupt::Late),
            },
        };
        match read {
            Err(Interrupt::Late) => {
                let now = Instant::now().into_std();
                if let Some(client) = untested {
                    self.inbound.patient.add(client, now);
                }
            }
            Err(Interrupt::Stop) => return self.close(canned::STOPPING),
            Ok(Ok(bytes)) if bytes > 0 => {
                self.refuse_proxy_header()?;
                COUNTERS.early_talker.inc();
                return self.close(canned::TALKED_EARLY);
            }
            Ok(_) => return Err(End::Gone),
        }
        COUNTERS.accepted.inc();
        self.start_command_timeout();
        self.session.greet(&mut self.out);
        self.read_command().await?;
        self.refuse_proxy_header()
    }

    /// Closes the connection if the input is a PROXY header. A load balancer that is not in
    /// `smtp.proxies` would make all clients appear under its own address.
    fn refuse_proxy_header(&mut self) -> Result<(), End> {
        if !proxy::is_header(&self.input) {
            return Ok(());
        }
        COUNTERS.bad_proxy.inc();
        self.close(canned::PROXY_UNTRUSTED)
    }

    /// Handles the command line in the first `bytes` bytes of the input, including its line ending.
    async fn handle_line(&mut self, bytes: usize) -> Result<(), End> {
        let now = self.start_command_timeout();
        let context = LineContext {
            now: now.into_std(),
            // Some commands must be the last of a pipelined group (RFC 2920 section 3.1).
            buffered: self.input.len() > bytes,
            writable: self.inbound.intake.is_writable(),
            stopping: self.deadline.is_stopping() || !self.inbound.serving.is_serving(),
            tls: self.is_tls_offered,
            message_bytes_max: self.inbound.policy.message_bytes_max(),
        };
        let line = &self.input[..bytes - 1];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if !self.inbound.admission.allows_command(&mut self.ticket, line) {
            return self.close(self.inbound.shed());
        }
        let step = self.session.handle_line(line, &context, &mut self.out);
        self.input.advance(bytes);
        // RSET, EHLO or an error has ended the transaction, and dropping the draft frees its space.
        if !self.session.is_chunking() {
            self.message = None;
        }
        match step {
            SessionAction::Rcpt(rcpt) => self.handle_rcpt(rcpt).await?,
            SessionAction::Etrn(domain) => {
                let (view, client) = (self.inbound.policy.state(), self.session.ip());
                let result = self.inbound.etrn.request(&view, &domain, client);
                let step = self.session.answer_etrn(result, &mut self.out);
                self.check_end(&step)?;
            }
            SessionAction::StartTls => self.start_tls().await?,
            SessionAction::Data(incoming) => self.receive_data(incoming).await?,
            SessionAction::Chunk(chunk, incoming) => self.receive_chunk(chunk, incoming).await?,
            SessionAction::Discard(bytes, reply) => {
                self.discard(bytes).await?;
                let step = self.session.reject(reply, &mut self.out);
                self.check_end(&step)?;
            }
            SessionAction::Read | SessionAction::Quit | SessionAction::Close => {
                self.check_end(&step)?
            }
        }
        if self.session.mail_command().is_none() && !self.session.is_chunking() {
            self.screening = Screening::default();
            self.guesses = Vec::new();
        }
        // Replies wait until the input is used up, so that pipelined commands share one write (RFC
        // 2920 section 3.2).
        if self.out.bytes().len() > OUTBOX_BYTES_MAX { self.send().await } else { Ok(()) }
    }

    /// Returns `Err` if the session's action ends the connection.
    pub(super) fn check_end(&self, step: &SessionAction) -> Result<(), End> {
        match step {
            SessionAction::Quit => Err(End::Quit),
            SessionAction::Close => Err(End::Close),
            _ => Ok(()),
        }
    }

    /// Sends the pending replies, then reads more of a command line.
    async fn read_command(&mut self) -> Result<(), End> {
        self.send().await?;
        // A server that stops sends 421 first (RFC 5321 section 3.8). A message in chunks may still
        // be completed.
        if self.deadline.is_stopping() && !self.session.is_chunking() {
            return self.close(canned::STOPPING);
        }
        self.make_room();
        match self.deadline.timeout_or_stop(self.wire.read_buf(&mut self.input)).await {
            Ok(Ok(bytes)) if bytes > 0 => Ok(()),
            Ok(_) => Err(End::Gone),
            Err(Interrupt::Late) => self.close(canned::TIMED_OUT),
            // The next call sees that the node is stopping, and sends the reply.
            Err(Interrupt::Stop) => Ok(()),
        }
    }

    /// Reads more of a message's text. Each byte extends the deadline `due`, so that a slow client
    /// can send a large message but a nearly silent client times out.
    pub(super) async fn read_text(&mut self, due: &mut Instant) -> Result<(), End> {
        let limits = self.inbound.limits();
        let now = Instant::now();
        let idle = now + limits.data_idle_timeout;
        self.deadline.set(now, idle.min(*due));
        self.make_room();
        match self.deadline.timeout_or_stop(self.wire.read_buf(&mut self.input)).await {
            Ok(Ok(bytes)) if bytes > 0 => {
                // During a shutdown, progress earns no more time.
                if !self.deadline.is_stopping() {
                    *due = extend_deadline(*due, bytes, limits.data_rate_min, limits.data_timeout);
                }
                self.turn.count_bytes(bytes).await;
                if self.input.len() >= self.input_bytes {
                    self.input_bytes = (2 * self.input_bytes).min(INPUT_BYTES_MAX);
                }
                Ok(())
            }
            Ok(_) => Err(End::Gone),
            Err(Interrupt::Late) => self.close(canned::TIMED_OUT),
            // A message that is arriving may finish, so that its sender need not send it again.
            Err(Interrupt::Stop) => {
                *due = now + limits.shutdown_timeout;
                Ok(())
            }
        }
    }

    /// Makes room in the input buffer for the next read, reusing the space of consumed input.
    fn make_room(&mut self) {
        let missing = self.input_bytes.saturating_sub(self.input.len());
        if self.input.capacity() - self.input.len() < missing {
            self.input.reserve(missing);
        }
    }

    /// Shrinks the input buffer if it has grown during a message.
    pub(super) fn shrink_input(&mut self) {
        if self.input_bytes > INPUT_BYTES_MIN {
            self.input_bytes = INPUT_BYTES_MIN;
            self.input = BytesMut::from(&self.input[..]);
        }
    }

    /// Gives the client `command_timeout` to send its next command. Returns the current time.
    pub(super) fn start_command_timeout(&mut self) -> Instant {
        let now = Instant::now();
        let timeout = self.inbound.limits().command_timeout;
        self.deadline.set(now, now + timeout);
        now
    }

    pub(super) fn close<T>(&mut self, reply: Canned) -> Result<T, End> {
        self.out.canned(reply);
        Err(End::Close)
    }

    /// Sends all pending replies in one write.
    pub(super) async fn send(&mut self) -> Result<(), End> {
        if self.out.bytes().is_empty() {
            return Ok(());
        }
        let work = async {
            self.wire.write_all(self.out.bytes()).await?;
            self.wire.flush().await
        };
        let sent = self.deadline.timeout(work).await;
        self.count_replies();
        if matches!(sent, Some(Ok(()))) { Ok(()) } else { Err(End::Gone) }
    }

    fn count_replies(&mut self) {
        for code in self.out.codes() {
            COUNTERS.count_reply(*code);
        }
        self.out.clear();
    }

    /// Sends the last reply and closes the connection. Remaining input is drained, because the
    /// kernel would otherwise send a reset, and the client could lose the reply.
    async fn close_connection(&mut self, end: End) {
        let now = Instant::now();
        if end == End::Replaced {
            COUNTERS.replaced.inc();
            // If replies are pending, part of one may have been sent, so nothing is added. The
            // final reply is dropped unless it can be sent at once.
            if self.out.bytes().is_empty() {
                self.out.canned(canned::BUSY);
                self.deadline.set(now, now);
                let _ = self.send().await;
            }
            return;
        }
        if end == End::Gone {
            return;
        }
        let timeout = self.inbound.limits().linger_timeout;
        self.deadline.set(now, now + timeout);
        // Buffering the reply lets the TLS `close_notify` go out in the same packet.
        if self.wire.try_buffer(self.out.bytes()) {
            self.count_replies();
        }
        if self.send().await.is_err()
            || (end == End::Quit && matches!(self.wire, MaybeTlsStream::Clear(_)))
        {
            return;
        }
        let farewell = async {
            self.wire.shutdown().await?;
            let mut left = LINGER_BYTES_MAX;
            while end == End::Close && left > 0 {
                self.turn.count_bytes(self.input.len()).await;
                self.input.clear();
                match self.wire.read_buf(&mut self.input).await? {
                    0 => break,
                    bytes => left = left.saturating_sub(bytes as u64),
                }
            }
            Ok::<(), std::io::Error>(())
        };
        let _ = self.deadline.timeout(farewell).await;
    }
}

/// Returns `due` extended by the time that `bytes` take at the given rate, but at most `timeout`
/// from now.
fn extend_deadline(
    due: Instant,
    bytes: usize,
    bytes_per_second: u64,
    timeout: Duration,
) -> Instant {
    let earned_us = (bytes as u64).saturating_mul(1_000_000) / bytes_per_second;
    (due + Duration::from_micros(earned_us)).min(Instant::now() + timeout)
}
