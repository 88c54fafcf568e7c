//! One connection to a milter, which serves one SMTP transaction.

use futures_util::FutureExt as _;
use mxfleet_base::smtp::dots::Unstuffer;
use mxfleet_base::smtp::{Enhanced, Recipient, Reply};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixStream};

use super::answer::{self, Continuation, Modifications, Stop};
use super::opening::{self, MacroContext, SessionInfo};
use super::packet::{self, DATA_BYTES_MAX, MilterEvent, Negotiated};
use crate::filter::error::FilterError;
use crate::filter::header::Header;
use crate::filter::text::Text;

/// A TCP or Unix socket to a milter.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A connection to a milter, with its negotiated options.
pub(super) struct Dialog {
    stream: BufReader<Box<dyn Stream>>,
    /// Packets that are not sent yet, or not completely.
    out: Vec<u8>,
    negotiated: Negotiated,
    /// The kind of event that the milter has asked to skip from now on.
    skipped: Option<MilterEvent>,
}

impl Dialog {
    /// Connects to `host:port`, `inet:host:port` or `unix:/path`, and negotiates the protocol
    /// options.
    pub(super) async fn open(address: &str) -> Result<Self, FilterError> {
        let stream: Box<dyn Stream> = match address.strip_prefix("unix:") {
            Some(path) => Box::new(UnixStream::connect(path).await?),
            None => {
                let server = address.strip_prefix("inet:").unwrap_or(address);
                let stream = TcpStream::connect(server).await?;
                // Each step is a small packet. With Nagle's algorithm it would take 40 ms.
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
        };
        let (stream, negotiated) = (BufReader::new(stream), Negotiated::default());
        let mut dialog = Self { stream, out: Vec::new(), negotiated, skipped: None };
        packet::write(&mut dialog.out, b'O', &Negotiated::offer());
        dialog.flush().await?;
        let (command, length) = packet::read_head(&mut dialog.stream).await?;
        let data = packet::read_data(&mut dialog.stream, length).await?;
        dialog.negotiated = Negotiated::parse(command, &data)?;
        Ok(dialog)
    }

    /// Returns whether the milter still waits for the next step. A milter may close an idle
    /// connection.
    pub(super) fn is_waiting(&mut self) -> bool {
        self.stream.fill_buf().now_or_never().is_none()
    }

    /// Sends the client's address, its EHLO and its MAIL command to the milter.
    pub(super) async fn begin(&mut self, opening: &SessionInfo) -> Result<(), Stop> {
        let context = MacroContext { opening, recipient: None, id: None };
        let client = packet::encode_connect(opening.link.client, opening.client_name.as_deref());
        self.send_event(context, packet::CONNECT, &client).await?;
        self.send_event(context, packet::HELO, &packet::encode_strings([&opening.helo])).await?;
        self.send_event(context, packet::MAIL, &opening::encode_mail(&opening.mail)).await
    }

    pub(super) async fn send_recipient(
        &mut self,
        opening: &SessionInfo,
        to: &Recipient,
    ) -> Result<(), Stop> {
        let context = MacroContext { opening, recipient: Some(to.given_address()), id: None };
        self.send_event(context, packet::RCPT, &opening::encode_rcpt(to)).await?;
        Ok(self.flush().await?)
    }

    /// Sends the message to the milter, and reads the milter's changes into `ending`.
    pub(super) async fn send_message(
        &mut self,
        context: MacroContext<'_>,
        text: &mut Text<'_>,
        ending: &mut Modifications,
    ) -> Result<(), Stop> {
        self.send_event(context, packet::DATA, &[]).await?;
        self.send_header(context, &text.header).await?;
        self.send_event(context, packet::HEADER_END, &[]).await?;
        self.send_body(context, text).await?;
        self.buffer_event(context, packet::MESSAGE_END, &[]);
        self.flush().await?;
        answer::read(&mut self.stream, Some(ending), self.negotiated.keeps_spaces()).await?;
        Ok(())
    }

    async fn send_header(
        &mut self,
        context: MacroContext<'_>,
        header: &Header,
    ) -> Result<(), Stop> {
        for field in header.seen() {
            if !self.wants(packet::HEADER) {
                break;
            }
            let value = field.value();
            let value = match value.strip_prefix(b" ") {
                Some(rest) if !self.negotiated.keeps_spaces() => rest,
                _ => &value,
            };
            let data = [field.name(), b"\0", value, b"\0"].concat();
            // Truncating an oversized field would let the customer receive text that the milter has
            // not seen.
            if data.len() > DATA_BYTES_MAX {
                let why = "a header field is longer than the 64 KiB that a filter can check";
                return Err(Stop::Refuse(Reply::new(552, Enhanced(5, 3, 4), why)));
            }
            self.send_event(context, packet::HEADER, &data).await?;
        }
        Ok(())
    }

    async fn send_body(
        &mut self,
        context: MacroContext<'_>,
        text: &mut Text<'_>,
    ) -> Result<(), Stop> {
        if !self.wants(packet::BODY) {
            return Ok(());
        }
        let mut pieces = text.body().await.map_err(FilterError::Text)?;
        let (mut dots, mut chunk) = (Unstuffer::default(), Vec::new());
        while self.wants(packet::BODY)
            && let Some(piece) = pieces.next().await.map_err(FilterError::Text)?
        {
            let mut rest = &piece[..];
            while let Some(mut part) = dots.next(&mut rest) {
                while let Some((now, later)) = part.split_at_checked(DATA_BYTES_MAX - chunk.len()) {
                    chunk.extend_from_slice(now);
                    self.send_event(context, packet::BODY, &chunk).await?;
                    chunk.clear();
                    part = later;
                }
                chunk.extend_from_slice(part);
            }
        }
        if chunk.is_empty() { Ok(()) } else { self.send_event(context, packet::BODY, &chunk).await }
    }

    /// Sends one event to the milter, and reads the answer if the milter answers such events.
    async fn send_event(
        &mut self,
        context: MacroContext<'_>,
        step: MilterEvent,
        data: &[u8],
    ) -> Result<(), Stop> {
        let is_answered = self.buffer_event(context, step, data) && self.negotiated.answers(step);
        if is_answered || self.out.len() >= DATA_BYTES_MAX {
            self.flush().await?;
        }
        if is_answered && answer::read(&mut self.stream, None, false).await? == Continuation::Skip {
            self.skipped = Some(step);
        }
        Ok(())
    }

    /// Buffers the macros of an event, and the event itself if the milter wants it. Returns whether
    /// the event was buffered.
    fn buffer_event(&mut self, context: MacroContext<'_>, step: MilterEvent, data: &[u8]) -> bool {
        if !self.negotiated.knows(step) {
            return false;
        }
        if let Some(macros) = context.macros(step, &self.negotiated) {
            packet::write(&mut self.out, b'D', &macros);
        }
        let is_wanted = self.wants(step);
        if is_wanted {
            packet::write(&mut self.out, step.command, data);
        }
        is_wanted
    }

    fn wants(&self, step: MilterEvent) -> bool {
        self.negotiated.wants(step) && self.skipped != Some(step)
    }

    async fn flush(&mut self) -> std::io::Result<()> {
        self.stream.write_all(&self.out).await?;
        self.out.clear();
        Ok(())
    }
}

impl Drop for Dialog {
    /// Sends `QUIT` without waiting. A missing `QUIT` only makes libmilter log an error.
    fn drop(&mut self) {
        if self.out.is_empty() {
            packet::write(&mut self.out, b'Q', &[]);
            let _ = self.flush().now_or_never();
        }
    }
}
