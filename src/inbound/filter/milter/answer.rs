//! Reads what a milter answers to a step: its changes, and its verdict.
//!
//! A message that the milter would discard or quarantine is rejected instead, so that its sender
//! finds out.

use std::borrow::Cow;

use mxfleet_base::smtp::{Enhanced, Reply};
use tokio::io::AsyncRead;

use super::packet::{self, take_string, take_u32};
use crate::filter::body::BodyBuilder;
use crate::filter::edit::{Changes, Edit};
use crate::filter::envelope::EnvelopeEdit;
use crate::filter::error::FilterError;
use crate::filter::field::Field;
use crate::filter::reply_text;

/// The maximum number of empty packets, such as progress reports, in one answer. Such packets do
/// not extend `filter.timeout`.
const EMPTY_PACKETS_MAX: usize = 1000;
/// The maximum number of lines in a milter's reply to the client, as in libmilter (`MAXREPLIES`).
const REPLY_LINES_MAX: usize = 32;

/// How the dialog with a milter continues after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuation {
    Continue,
    /// The milter needs no more steps of this kind.
    Skip,
}

/// Why the dialog with a milter ends early.
#[derive(Debug)]
pub(super) enum Stop {
    /// The milter accepts the message, and needs no further steps.
    Accept,
    /// The milter rejects or defers the message, or the recipient of this step.
    Refuse(Reply),
    Error(FilterError),
}

impl<E: Into<FilterError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

/// What a milter changes at the end of a message.
#[derive(Debug)]
pub(in crate::filter) struct Modifications {
    pub(in crate::filter) changes: Changes,
    pub(in crate::filter) body: BodyBuilder,
}

/// Reads a milter's answer to a step. Changes to the message are allowed only if `ending` is given.
/// `keeps_spaces` means that header values include the space after the colon.
pub(super) async fn read(
    from: &mut (impl AsyncRead + Unpin),
    mut ending: Option<&mut Modifications>,
    keeps_spaces: bool,
) -> Result<Continuation, Stop> {
    let refuse = |code, enhanced, why: &str| Stop::Refuse(Reply::new(code, enhanced, why));
    let (mut is_quarantined, mut empty) = (false, 0);
    while empty <= EMPTY_PACKETS_MAX {
        let (command, length) = packet::read_head(from).await?;
        if let (b'b', Some(ending)) = (command, &mut ending) {
            empty += usize::from(!read_body(from, length, &mut ending.body).await?);
            continue;
        }
        let data = packet::read_data(from, length).await?;
        let is_accepted = matches!(command, b'c' | b's' | b'a');
        if command == b'd' || (is_accepted && is_quarantined) {
            return Err(refuse(550, Enhanced(5, 7, 1), "the message is not accepted"));
        }
        empty += usize::from(command == b'q' || data.iter().all(|b| *b == 0));
        match (command, &mut ending) {
            (b'c', _) => return Ok(Continuation::Continue),
            (b's', _) => return Ok(Continuation::Skip),
            (b'a', _) => return Err(Stop::Accept),
            (b'r', _) => return Err(refuse(550, Enhanced(5, 7, 1), "rejected by a filter")),
            // With `4` and `f`, the milter asks to end the SMTP connection. The client is deferred
            // instead.
            (b't' | b'4' | b'f', _) => {
                return Err(refuse(
                    451,
                    Enhanced(4, 7, 1),
                    "deferred by a filter, try again later",
                ));
            }
            (b'y', _) => return Err(Stop::Refuse(parse_reply(&take_text(&mut &data[..])?)?)),
            (b'p', _) if data.is_empty() => {}
            (b'q', _) => is_quarantined = true,
            (_, Some(ending)) => parse_change(&mut ending.changes, command, &data, keeps_spaces)?,
            (_, None) => return Err(unexpected(command).into()),
        }
    }
    Err(FilterError::invalid("it does not end").into())
}

/// Appends a packet of `length` bytes to a new body, in pieces, because Rspamd sends a whole body
/// as one packet. Returns whether it had more than CRs and NULs, which are dropped.
async fn read_body(
    from: &mut (impl AsyncRead + Unpin),
    mut length: usize,
    body: &mut BodyBuilder,
) -> Result<bool, Stop> {
    let mut has_text = false;
    loop {
        let data = packet::read_data(from, length.min(packet::DATA_BYTES_MAX)).await?;
        has_text |= data.iter().any(|b| !matches!(b, b'\r' | 0));
        body.push(&data)?;
        body.check_size().map_err(Stop::Refuse)?;
        length -= data.len();
        if length == 0 {
            return Ok(has_text);
        }
    }
}

fn parse_change(
    changes: &mut Changes,
    command: u8,
    mut data: &[u8],
    keeps_spaces: bool,
) -> Result<(), FilterError> {
    let data = &mut data;
    match command {
        b'h' | b'i' | b'm' => {
            let index = if command == b'h' { Some(u32::MAX) } else { take_u32(data) };
            let (Some(index), Some(name), Some(value)) =
                (index, take_string(data), take_string(data))
            else {
                return Err(FilterError::invalid("a header field is incomplete"));
            };
            let (index, space) = (index as usize, if keeps_spaces { "" } else { " " });
            let field = Field::new(name, &[space.as_bytes(), value].concat())?;
            changes.edit_header(match command {
                b'm' => {
                    let field = (!value.is_empty()).then_some(field);
                    Edit::Change { name: name.to_vec(), place: index, field }
                }
                _ => Edit::Insert { index, field },
            })
        }
        b'+' | b'2' => {
            let (path, parameters) = (take_text(data)?, take_text(data).unwrap_or_default());
            changes.edit_envelope(EnvelopeEdit::add(&path, &parameters)?)
        }
        b'-' => changes.edit_envelope(EnvelopeEdit::remove(&take_text(data)?)?),
        b'e' => changes.edit_envelope(EnvelopeEdit::sender(&take_text(data)?)?),
        _ => Err(unexpected(command)),
    }
}

fn unexpected(command: u8) -> FilterError {
    FilterError::invalid(format!("the unexpected packet '{}'", command.escape_ascii()))
}

fn take_text<'a>(data: &mut &'a [u8]) -> Result<Cow<'a, str>, FilterError> {
    take_string(data)
        .map(String::from_utf8_lossy)
        .ok_or_else(|| FilterError::invalid("a NUL is missing"))
}

/// Parses a milter's SMTP reply, such as `550 5.7.1 text`, in which `%` is doubled.
fn parse_reply(text: &str) -> Result<Reply, FilterError> {
    let code = text.get(..3).and_then(|code| code.parse().ok());
    let (code, class) = match code {
        // The code 421 would announce that we close the connection, so it becomes 451.
        Some(421) => (451, 4),
        Some(code @ 400..500) => (code, 4),
        Some(code @ 500..600) => (code, 5),
        _ => return Err(FilterError::invalid("a reply that neither rejects nor defers")),
    };
    let (mut enhanced, mut lines) = (None, Vec::new());
    for line in text.lines().take(REPLY_LINES_MAX) {
        let line = line.get(4..).unwrap_or_default();
        let found = Enhanced::parse_prefix(line);
        enhanced = enhanced.or(found.map(|(code, _)| code).filter(|code| code.0 == class));
        lines.push(reply_text(&found.map_or(line, |(_, rest)| rest).replace("%%", "%")));
    }
    Ok(Reply { code, enhanced: enhanced.or(Some(Enhanced(class, 7, 1))), lines })
}

#[cfg(test)]
mod tests {
    use mxfleet_base::share::{Party, Pool, Resource};

    use super::*;

    /// The result of these packets at the end of a message. The last one follows all others.
    async fn result(packets: &[&[u8]], times: usize) -> String {
        let mut wire = Vec::new();
        for packet in packets.repeat(times).into_iter().chain([&b"c"[..]]) {
            packet::write(&mut wire, packet[0], &packet[1..]);
        }
        let body = BodyBuilder::new(
            Pool::new(Resource::FilterMemory, 1 << 20).portion(Party::RoleMail),
            400_000,
        );
        let mut ending = Modifications { changes: Changes::default(), body };
        match read(&mut &wire[..], Some(&mut ending), false).await {
            Ok(_) | Err(Stop::Accept) => "accepted".to_owned(),
            Err(Stop::Refuse(reply)) => reply.to_string(),
            Err(Stop::Error(error)) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn everything_that_a_milter_repeats_has_a_limit() {
        let long = [b"hX\0", &[b'x'; 60_000][..], b"\0"].concat();
        for (packet, times, expected) in [
            (&b"p"[..], 1001, "it does not end"),
            (b"b\r", 1001, "it does not end"),
            (b"qwhy\0", 1001, "it does not end"),
            (&[b'b'; 300_000], 2, "552 5.3.4"),
            (b"hX\0y\0", 1001, "more than 1000 changes"),
            (b"+<a@b.test>\0", 1001, "more than 1000 changes"),
            (&long, 9, "fields of over"),
            (&[b'b'; 300_000], 1, "accepted"),
            (&vec![b'h'; 600_000], 1, "a packet of 599999 bytes"),
        ] {
            let found = result(&[packet], times).await;
            assert!(found.contains(expected), "{expected}: {found}");
        }
        assert_eq!(result(&[b"p", b"bx", b"hX\0y\0"], 1000).await, "accepted");
    }

    #[tokio::test]
    async fn a_verdict_becomes_a_reply() {
        for (packet, expected) in [
            (&b"t"[..], "451 4.7.1"),
            (b"d", "550 5.7.1"),
            (b"qheld\0", "550 5.7.1"),
            (b"y550 5.7.0 100%% spam\0", "550 5.7.0 100% spam"),
            (b"y421-4.7.0 a\r\n421 4.7.0 b\0", "451 4.7.0 a b"),
            (b"y554 4.1.1 no\0", "554 5.7.1 no"),
            (b"y250 ok\0", "its answer is invalid"),
            (b"hX", "its answer is invalid"),
            (b"m\0\0", "its answer is invalid"),
            (b"?", "its answer is invalid"),
        ] {
            let found = result(&[packet], 1).await;
            assert!(found.starts_with(expected), "{expected}: {found}");
        }
    }
}
