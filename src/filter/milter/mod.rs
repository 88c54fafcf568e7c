//! Asks milters about a message, as Postfix and Sendmail do, but at the end of its text: so a slow
//! client keeps no milter waiting.
//!
//! A milter can reject, defer and change a message: its header, body, sender and recipients. A
//! message that it would drop silently or keep in a quarantine is rejected, so that its sender
//! learns of it.

mod packet;

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use self::packet::{Answer, Negotiated, Step};
use super::edit::{Edits, Removal};
use super::envelope::{EnvelopeEdit, EnvelopeEdits};
use super::fields::Field;
use super::text::Source;
use super::{Arrived, Names, header};
use crate::smtp::dots::Unstuffer;
use crate::smtp::{Address, Enhanced, Reply, ReversePath};

/// Body in one packet.
const BODY_BYTES_MAX: usize = 65_535;
/// How much longer a milter can make a message. The new body is kept in memory until the message is
/// stored again.
const GROWTH_BYTES_MAX: u64 = 4 << 20;

/// What a milter decides.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Decision {
    /// The message is rejected or deferred.
    pub(super) refusal: Option<Reply>,
    /// Fields to add.
    pub(super) add: Vec<Field>,
    pub(super) edits: Edits,
    pub(super) envelope: EnvelopeEdits,
    /// The new body so far.
    body: Option<BytesMut>,
}

/// Any connection to a milter.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A dialog with a milter.
struct Dialog {
    stream: Box<dyn Stream>,
    negotiated: Negotiated,
}

/// Ask the milter at `address:port` or `unix:/path`. `added`: header fields in front of the text.
pub(super) async fn check(
    address: &str,
    names: Names<'_>,
    arrived: Arrived<'_>,
    added: &str,
    text: &mut dyn Source,
) -> io::Result<Decision> {
    let mut dialog = Dialog::open(address).await?;
    let decision = match dialog.envelope(names, arrived).await? {
        Some(decision) => decision,
        None => match dialog.text(added, text).await? {
            Some(decision) => decision,
            None => dialog.end(arrived.bytes.unwrap_or_default() + GROWTH_BYTES_MAX).await?,
        },
    };
    dialog.close().await;
    Ok(decision)
}

/// Whether the milter at `address` answers.
pub(super) async fn test(address: &str) -> io::Result<()> {
    Dialog::open(address).await?.close().await;
    Ok(())
}

impl Dialog {
    async fn open(address: &str) -> io::Result<Self> {
        let mut stream: Box<dyn Stream> = match address.strip_prefix("unix:") {
            Some(path) => Box::new(UnixStream::connect(path).await?),
            None => {
                let server = address.strip_prefix("inet:").unwrap_or(address);
                let stream = TcpStream::connect(server).await?;
                // Each step is a few small packets. With Nagle's algorithm it would take 40 ms.
                stream.set_nodelay(true)?;
                Box::new(stream)
            }
        };
        let negotiated = packet::negotiate(&mut stream).await?;
        Ok(Self { stream, negotiated })
    }

    /// The result is complete, whether the milter reads this or not.
    async fn close(mut self) {
        let _ = packet::send(&mut self.stream, b'Q', &[]).await;
        let _ = self.stream.shutdown().await;
    }

    /// Send a step. Returns the decision if the milter needs no more.
    async fn step(&mut self, step: Step, data: &[u8]) -> io::Result<Option<Decision>> {
        if !self.negotiated.wants(step) {
            return Ok(None);
        }
        packet::send(&mut self.stream, step.command, data).await?;
        if !self.negotiated.answers(step) {
            return Ok(None);
        }
        let mut decision = Decision::default();
        loop {
            let answer = packet::answer(&mut self.stream).await?;
            match answer {
                Answer::Progress => {}
                Answer::Continue | Answer::Skip => return Ok(None),
                Answer::Body(_) => {
                    let why = "it changes the body before the end of the message";
                    return Err(io::Error::new(io::ErrorKind::InvalidData, why));
                }
                answer => {
                    if decision.add(answer)? {
                        return Ok(Some(decision));
                    }
                }
            }
        }
    }

    /// Macros that filters use, before the step that they belong to.
    async fn macros(&mut self, step: Step, values: &[&str]) -> io::Result<()> {
        let mut data = vec![step.command];
        data.extend(packet::strings(values.iter().copied()));
        packet::send(&mut self.stream, b'D', &data).await
    }

    async fn envelope(
        &mut self,
        names: Names<'_>,
        arrived: Arrived<'_>,
    ) -> io::Result<Option<Decision>> {
        let (ip, name) = (arrived.client.ip, names.client.unwrap_or("unknown"));
        let (address, both) = (ip.to_string(), format!("{name} [{ip}]"));
        let about = ["j", names.own, "_", &both, "{client_name}", name, "{client_addr}", &address];
        self.macros(packet::CONNECT, &about).await?;
        let client = packet::client(ip, names.client);
        if let Some(decision) = self.step(packet::CONNECT, &client).await? {
            return Ok(Some(decision));
        }
        self.macros(packet::HELO, &["{tls_version}", arrived.tls.unwrap_or_default()]).await?;
        let helo = packet::strings([arrived.client.helo]);
        if let Some(decision) = self.step(packet::HELO, &helo).await? {
            return Ok(Some(decision));
        }
        let sender = arrived.sender.as_ref().map_or("", Address::as_str);
        self.macros(packet::MAIL, &["i", arrived.id, "{mail_addr}", sender]).await?;
        let mail = packet::strings([format!("<{sender}>").as_str()]);
        if let Some(decision) = self.step(packet::MAIL, &mail).await? {
            return Ok(Some(decision));
        }
        let mut refused = Vec::new();
        for recipient in arrived.recipients {
            let address = recipient.address.as_str();
            self.macros(packet::RCPT, &["{rcpt_addr}", address]).await?;
            let rcpt = packet::strings([format!("<{address}>").as_str()]);
            match self.step(packet::RCPT, &rcpt).await? {
                // This concerns only the recipient.
                Some(decision) if decision.refusal.is_some() => refused.push(decision),
                Some(decision) => return Ok(Some(decision)),
                None => {}
            }
        }
        if refused.len() == arrived.recipients.len() {
            return Ok(refused.pop());
        }
        self.step(packet::DATA, &[]).await
    }

    /// Send header and body.
    async fn text(&mut self, added: &str, text: &mut dyn Source) -> io::Result<Option<Decision>> {
        let (mut pieces, mut dots) = (text.open().await?, Unstuffer::default());
        let (mut header, mut body) = (Some(Vec::new()), Vec::new());
        while let Some(piece) = pieces.next().await? {
            let mut rest = &piece[..];
            while let Some(part) = dots.next(&mut rest) {
                match &mut header {
                    Some(start) => start.extend_from_slice(part),
                    None => body.extend_from_slice(part),
                }
            }
            if let Some(start) = &header
                && let Some(end) = header::end(start)
            {
                body = start[end..].to_vec();
                let fields = header.take().unwrap_or_default();
                if let Some(decision) = self.header(added, &fields[..end]).await? {
                    return Ok(Some(decision));
                }
            }
            while body.len() >= BODY_BYTES_MAX {
                let rest = body.split_off(BODY_BYTES_MAX);
                if let Some(decision) = self.step(packet::BODY, &body).await? {
                    return Ok(Some(decision));
                }
                body = rest;
            }
        }
        if let Some(fields) = header
            && let Some(decision) = self.header(added, &fields).await?
        {
            return Ok(Some(decision));
        }
        match body.is_empty() {
            true => Ok(None),
            false => self.step(packet::BODY, &body).await,
        }
    }

    async fn header(&mut self, added: &str, header: &[u8]) -> io::Result<Option<Decision>> {
        // The first field is the one of this relay.
        let fields = header::fields(added.as_bytes()).chain(header::fields(header).skip(1));
        for field in fields {
            let (name, mut value) = (header::name(field), header::value(field));
            if name.is_empty() {
                continue;
            }
            if !self.negotiated.keeps_spaces() && value.starts_with(b" ") {
                value.remove(0);
            }
            // A longer packet would end the dialog.
            value.truncate(BODY_BYTES_MAX - name.len().min(BODY_BYTES_MAX) - 2);
            let data = [name, b"\0", &value, b"\0"].concat();
            if let Some(decision) = self.step(packet::HEADER, &data).await? {
                return Ok(Some(decision));
            }
        }
        self.step(packet::HEADER_END, &[]).await
    }

    /// The message is complete. Now the milter can change it.
    async fn end(&mut self, body_bytes_max: u64) -> io::Result<Decision> {
        packet::send(&mut self.stream, packet::END.command, &[]).await?;
        let mut decision = Decision::default();
        while !decision.add(packet::answer(&mut self.stream).await?)? {
            if decision.body.as_ref().is_some_and(|body| body.len() as u64 > body_bytes_max) {
                // The old body may contain what the milter removes, so it is not accepted.
                let why = "the message is too long after it was filtered";
                let refusal = Some(Reply::new(552, Enhanced(5, 3, 4), why));
                return Ok(Decision { refusal, ..Decision::default() });
            }
        }
        decision.edits.body = decision.body.take().map(BytesMut::freeze);
        Ok(decision)
    }
}

impl Decision {
    /// Apply an answer. Returns whether it is the last one.
    fn add(&mut self, answer: Answer) -> io::Result<bool> {
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let refuse = |code, enhanced, why: &str| Some(Reply::new(code, enhanced, why));
        let rejected = Enhanced(5, 7, 1);
        match answer {
            Answer::Progress | Answer::Skip => return Ok(false),
            Answer::Continue | Answer::Accept => {}
            Answer::Reject => self.refusal = refuse(550, rejected, "the message was rejected"),
            Answer::Discard => self.refusal = refuse(550, rejected, "the message is not accepted"),
            // As a filter of its own would: ClamAV answers this while its scanner is down.
            Answer::TempFail => return Err(io::Error::other("it cannot check mail at the moment")),
            Answer::Reply(text) => {
                let reply = parse_reply(&text);
                self.refusal = Some(reply.ok_or_else(|| invalid(format!("the reply {text:?}")))?);
            }
            Answer::Quarantine(why) => {
                self.refusal = refuse(550, rejected, &why);
                return Ok(false);
            }
            Answer::Add { name, value } => {
                let field = Field::new(&name, &value);
                self.add.push(field.ok_or_else(|| invalid(format!("the field {name:?}")))?);
                return Ok(false);
            }
            Answer::Change { name, value, place } => {
                if name.eq_ignore_ascii_case("subject") && !value.is_empty() {
                    self.edits.subject = Some(value);
                    return Ok(false);
                }
                if !value.is_empty() {
                    let field = Field::new(&name, &value);
                    self.add.push(field.ok_or_else(|| invalid(format!("the field {name:?}")))?);
                }
                self.edits.remove.push(Removal { name, place: i64::from(place).max(1) });
                return Ok(false);
            }
            Answer::Body(part) => {
                self.body.get_or_insert_default().extend_from_slice(&part);
                return Ok(false);
            }
            Answer::AddRecipient(text) => {
                let to = parse_path(&text)?.ok_or_else(|| invalid("no recipient".to_owned()))?;
                self.envelope.push(EnvelopeEdit::Add(to));
                return Ok(false);
            }
            Answer::RemoveRecipient(text) => {
                let to = parse_path(&text)?.ok_or_else(|| invalid("no recipient".to_owned()))?;
                self.envelope.push(EnvelopeEdit::Remove(to));
                return Ok(false);
            }
            Answer::Sender(text) => {
                self.envelope.push(EnvelopeEdit::Sender(parse_path(&text)?));
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// An address, with or without angle brackets. `None` is the null sender.
fn parse_path(text: &str) -> io::Result<ReversePath> {
    let address = text.trim().trim_start_matches('<').trim_end_matches('>');
    if address.is_empty() {
        return Ok(None);
    }
    let invalid = |error| {
        let why = format!("the address {text:?}: {error}");
        io::Error::new(io::ErrorKind::InvalidData, why)
    };
    Address::parse(address, true).map(Some).map_err(invalid)
}

/// A reply such as `550 5.7.1 text`. Several lines are joined.
fn parse_reply(text: &str) -> Option<Reply> {
    let first = text.lines().next()?;
    let code: u16 = first.get(..3)?.parse().ok().filter(|code| (400..600).contains(code))?;
    let rest = |line: &str| line.get(4..).unwrap_or_default().to_owned();
    let default = Enhanced(u8::try_from(code / 100).ok()?, 7, 1);
    let lines = text.lines().map(rest).map(|line| match Enhanced::parse_prefix(&line) {
        Some((enhanced, rest)) => (enhanced, rest.to_owned()),
        None => (default, line),
    });
    let (codes, texts): (Vec<Enhanced>, Vec<String>) = lines.unzip();
    Some(Reply::new(code, codes.first().copied()?, texts.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_needs_a_code_that_refuses() {
        let parsed = |text| parse_reply(text).map(|reply| reply.to_string());
        assert_eq!(parsed("550 5.7.1 infected").as_deref(), Some("550 5.7.1 infected"));
        assert_eq!(parsed("451-4.7.1 a\r\n451 4.7.1 b").as_deref(), Some("451 4.7.1 a b"));
        assert_eq!(parsed("554 no").as_deref(), Some("554 5.7.1 no"));
        for invalid in ["", "250 ok", "55", "5x0 no", "600 no"] {
            assert_eq!(parsed(invalid), None, "{invalid:?}");
        }
    }
}
