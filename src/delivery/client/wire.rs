//! Reads replies and writes bytes, with timeouts.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use mxfleet_base::config::Limits;
use mxfleet_base::smtp::parse::reply_without_code;
use mxfleet_base::smtp::{Cause, Failure, Reply, ReplyParseError, ReplyParser, Stage};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, timeout, timeout_at};

use super::socket::Socket;

/// Size of the receive buffer. The replies to one batch of commands fit into one read.
const READ_BYTES: usize = 4096;
/// How long the rest of an incomplete reply is awaited if the reply is malformed, or if it answers
/// the final dot and its code is known.
const PARTIAL_REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the rest of an incomplete reply to the final dot is awaited if the result is still
/// open. The server may be scanning the text.
const RESULT_TIMEOUT: Duration = Duration::from_mins(2);

/// Why a read or write failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    /// The server closed the connection.
    #[error("lost connection")]
    Closed,
    /// The network or TLS has failed.
    #[error("lost connection: {0}")]
    Io(io::Error),
    #[error("timed out")]
    Timeout,
    /// The data is not SMTP.
    #[error(transparent)]
    Garbage(#[from] ReplyParseError),
}

impl WireError {
    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::Closed | Self::Io(_) => Cause::Closed,
            Self::Timeout => Cause::Timeout,
            Self::Garbage(_) => Cause::Garbled,
        }
    }

    /// Converts this error into a delivery failure at `stage`.
    pub(crate) fn to_failure(&self, stage: Stage) -> Failure {
        Failure::broken(stage, self.cause(), self.to_string())
    }
}

/// A socket with the data that was received but not parsed yet.
#[derive(Debug)]
pub(crate) struct Wire {
    socket: Socket,
    parser: ReplyParser,
    inbox: BytesMut,
    /// Whether data has arrived since the last write, which would have acknowledged it.
    is_unacknowledged: bool,
    /// Whether the server may be sending session tickets after the TLS handshake. It sends more
    /// data only when the tickets are acknowledged.
    has_tickets: bool,
    is_in_doubt: bool,
    has_ended: bool,
    has_had_surplus: bool,
    /// Whether the server sends surplus replies late, so that the client waits for them.
    pub(crate) has_late_replies: bool,
}

impl Wire {
    /// Wraps a socket, with the limits on the size of replies from `limits`.
    pub(crate) fn new(socket: Socket, limits: &Limits) -> Self {
        Self {
            has_tickets: socket.tls_version().is_some(),
            socket,
            parser: ReplyParser::new(limits.reply_bytes_max, limits.reply_lines_max),
            inbox: BytesMut::new(),
            is_unacknowledged: false,
            is_in_doubt: false,
            has_ended: false,
            has_had_surplus: false,
            has_late_replies: false,
        }
    }

    /// Returns the socket, so that its TLS state can be inspected.
    pub(crate) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Returns the socket for the upgrade to TLS. Fails if data other than empty lines has arrived
    /// before the handshake: such data is not protected, and means an attack or a broken server
    /// (CVE-2011-0411).
    pub(crate) fn into_socket(self) -> Result<Socket, &'static str> {
        if self.inbox.trim_ascii().is_empty() && !self.parser.has_partial_reply() {
            Ok(self.socket)
        } else {
            Err("the server sent data between its reply to STARTTLS and the handshake")
        }
    }

    /// Reads one reply. The timeout covers the whole reply. A reply that the server does not
    /// complete counts if its code is known.
    pub(crate) async fn read_reply(&mut self, within: Duration) -> Result<Reply, WireError> {
        self.read(within, false).await
    }

    /// Reads the reply to one of several pipelined commands. A line without a code is an error: it
    /// may be meant as a reply, and then the next reply belongs to the next command.
    pub(crate) async fn read_pipelined_reply(
        &mut self,
        within: Duration,
    ) -> Result<Reply, WireError> {
        let reply = self.read(within, false).await?;
        match self.parser.last_stray_line() {
            Some(text) => Err(ReplyParseError::NotAReply(text.to_owned()).into()),
            None => Ok(reply),
        }
    }

    /// Reads the reply to the final dot. The rest of an incomplete reply has a shorter timeout.
    pub(crate) async fn read_final_reply(&mut self, within: Duration) -> Result<Reply, WireError> {
        self.read(within, true).await
    }

    async fn read(&mut self, within: Duration, is_final: bool) -> Result<Reply, WireError> {
        let end = Instant::now() + within;
        let error = loop {
            match self.parse() {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => {}
                Err(garbage) if is_final => break garbage.into(),
                Err(garbage) => return Err(garbage.into()),
            }
            let pause = rest_timeout(&self.parser, is_final);
            let until = pause.map_or(end, |pause| end.min(Instant::now() + pause));
            self.inbox.reserve(READ_BYTES);
            if std::mem::take(&mut self.is_unacknowledged) {
                self.socket.acknowledge();
            }
            match timeout_at(until, self.socket.read_buf(&mut self.inbox)).await {
                Ok(Ok(0)) => break WireError::Closed,
                Ok(Ok(_)) => self.is_unacknowledged = true,
                // Many servers close without ending TLS, which the library reports at length.
                Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    break WireError::Closed;
                }
                Ok(Err(error)) => break WireError::Io(error),
                Err(_) => break WireError::Timeout,
            }
        };
        self.is_in_doubt |= self.parser.has_partial_reply();
        let noise = self.parser.stray_line().map(str::to_owned);
        match (self.parser.take_partial_reply(), noise) {
            (Some(reply), _) => Ok(reply),
            (None, Some(text)) => {
                reply_without_code(&text).ok_or_else(|| ReplyParseError::NotAReply(text).into())
            }
            (None, None) => Err(error),
        }
    }

    /// Writes and flushes all of `bytes` within the timeout.
    pub(crate) async fn write(
        &mut self,
        mut bytes: impl Buf,
        within: Duration,
    ) -> Result<(), WireError> {
        self.is_unacknowledged = std::mem::take(&mut self.has_tickets);
        let writing = async {
            self.socket.write_all_buf(&mut bytes).await?;
            self.socket.flush().await
        };
        timeout(within, writing).await.unwrap_or(Err(io::ErrorKind::TimedOut.into())).map_err(
            |error| match error.kind() {
                io::ErrorKind::TimedOut => WireError::Timeout,
                _ => WireError::Io(error),
            },
        )
    }

    /// Returns whether another command can be sent: there is no unread reply, and the connection is
    /// not closed. The check needs no system call unless the kernel has reported something.
    pub(crate) fn is_quiet(&mut self) -> bool {
        loop {
            let blank = self.inbox.iter().take_while(|byte| byte.is_ascii_whitespace()).count();
            self.inbox.advance(blank);
            if !self.inbox.is_empty() || self.parser.has_partial_reply() {
                return false;
            }
            match self.receive_now() {
                Poll::Pending => return true,
                Poll::Ready(true) => {}
                Poll::Ready(false) => return false,
            }
        }
    }

    /// Adds data that has arrived to the inbox, without waiting. Returns `Ready(false)` if the
    /// server has closed the connection.
    fn receive_now(&mut self) -> Poll<bool> {
        let mut room = [0; 256];
        let mut room = ReadBuf::new(&mut room);
        let mut context = Context::from_waker(Waker::noop());
        let read = Pin::new(&mut self.socket).poll_read(&mut context, &mut room);
        self.inbox.extend_from_slice(room.filled());
        let has_data = read.map(|read| read.is_ok() && !room.filled().is_empty());
        self.has_ended |= has_data == Poll::Ready(false);
        has_data
    }

    /// Returns a further reply that is already in the buffer. Some servers mark each line of a
    /// reply as the last one.
    pub(crate) fn take_buffered_reply(&mut self) -> Option<Reply> {
        self.parse().ok().flatten()
    }

    /// Drops positive replies that belong to no command. Returns whether there were any.
    pub(crate) fn skip_surplus(&mut self) -> bool {
        while self.inbox.len() < READ_BYTES && self.receive_now() == Poll::Ready(true) {}
        let mut has_surplus = false;
        while self.inbox.first() == Some(&b'2') && self.take_buffered_reply().is_some() {
            has_surplus = true;
        }
        self.has_had_surplus |= has_surplus;
        has_surplus
    }

    /// Returns whether [`Wire::skip_surplus`] has ever dropped a reply.
    pub(crate) fn has_had_surplus(&self) -> bool {
        self.has_had_surplus
    }

    /// Drops complete lines that belong to no command, such as a welcome after the reply to EHLO.
    /// Rejections are kept.
    pub(crate) fn skip_lines(&mut self) {
        self.parser.discard_partial_reply();
        while !self.is_quiet()
            && let Some(end) = memchr::memchr(b'\n', &self.inbox)
            && !matches!(self.inbox[..], [b'4' | b'5', b'0'..=b'9', b'0'..=b'9', ..])
        {
            self.inbox.advance(end + 1);
        }
    }

    /// Returns why no command can be sent: the server has sent something unexpected, or has closed
    /// the connection.
    pub(crate) fn unusable_reason(&mut self) -> (Cause, String) {
        match self.take_buffered_reply() {
            Some(reply) => (Cause::Garbled, format!("unexpected reply: {reply}")),
            None if self.parser.has_partial_reply() => {
                (Cause::Garbled, "unexpected data".to_owned())
            }
            None => (Cause::Closed, WireError::Closed.to_string()),
        }
    }

    /// Returns whether a reply was incomplete, so that the next data may belong to it.
    pub(crate) fn had_incomplete_reply(&self) -> bool {
        self.is_in_doubt
    }

    /// Returns whether [`Wire::skip_surplus`] has found that the server closed the connection.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Closes the connection, without waiting.
    pub(crate) async fn close(&mut self) {
        poll_fn(|context| {
            let _ = Pin::new(&mut self.socket).poll_shutdown(context);
            Poll::Ready(())
        })
        .await;
    }

    fn parse(&mut self) -> Result<Option<Reply>, ReplyParseError> {
        if self.inbox.is_empty() {
            return Ok(None);
        }
        let (taken, reply) = self.parser.push(&self.inbox)?;
        self.inbox.advance(taken);
        Ok(reply)
    }
}

/// Returns how long to wait for the rest of an incomplete reply; `None` for the whole timeout.
fn rest_timeout(parser: &ReplyParser, is_final: bool) -> Option<Duration> {
    let is_warning = parser.stray_line().is_some_and(|text| reply_without_code(text).is_none());
    if is_final && (parser.expects_line() || (is_warning && !parser.has_code())) {
        return Some(RESULT_TIMEOUT);
    }
    (parser.stray_line().is_some() || (is_final && parser.has_code()))
        .then_some(PARTIAL_REPLY_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_waits_longer_while_the_result_of_a_delivery_is_open() {
        for (received, expected) in [
            ("", None),
            ("250-scanning\r\n", Some(RESULT_TIMEOUT)),
            ("WARNING: the virus database is old\r\n", Some(RESULT_TIMEOUT)),
            ("250 ok", Some(PARTIAL_REPLY_TIMEOUT)),
            ("Ok: queued\r\n", Some(PARTIAL_REPLY_TIMEOUT)),
        ] {
            let mut parser = ReplyParser::new(1000, 10);
            parser.push(received.as_bytes()).unwrap();
            assert_eq!(rest_timeout(&parser, true), expected, "{received:?}");
        }
    }
}
