//! The packets of the milter protocol, version 6: a length, a command letter and a payload.
//!
//! Source: `mfdef.h` and the documentation of libmilter.

use std::net::{IpAddr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::filter::edit::FIELD_BYTES_MAX;
use crate::filter::error::FilterError;

/// The largest packet payload that libmilter accepts.
pub(super) const DATA_BYTES_MAX: usize = 65_535;
const VERSION: u32 = 6;
/// The `SMFIF_*` flags that are offered: a milter may make every kind of change, and choose its own
/// macros.
const ACTIONS: u32 = 0x1ff;
/// The protocol flags that are offered: events that a milter can omit (`SMFIP_NO*`) or leave
/// unanswered (`SMFIP_NR_*`), `SMFIP_SKIP` and `SMFIP_HDR_LEADSPC`.
const PROTOCOL_FLAGS: u32 = 0x1f_f7ff;
/// `SMFIP_HDR_LEADSPC`: header values keep their leading spaces.
const LEADING_SPACE: u32 = 0x10_0000;
/// The number of milter events that have macros.
const MACRO_STAGES: usize = 7;

/// An event that is sent to a milter, with its command letter and negotiation flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MilterEvent {
    pub(super) command: u8,
    /// The negotiation flag by which a milter declines this event. With the flag `unanswered`, it
    /// takes the event but sends no answer.
    unwanted: u32,
    unanswered: u32,
    /// The event's number in the negotiation of macros (`SMFIM_*`), or `None` if it has no macros.
    pub(super) stage: Option<usize>,
}

const fn event(command: u8, unwanted: u32, unanswered: u32, stage: Option<usize>) -> MilterEvent {
    MilterEvent { command, unwanted, unanswered, stage }
}

pub(super) const CONNECT: MilterEvent = event(b'C', 0x1, 0x1000, Some(0));
pub(super) const HELO: MilterEvent = event(b'H', 0x2, 0x2000, Some(1));
pub(super) const MAIL: MilterEvent = event(b'M', 0x4, 0x4000, Some(2));
pub(super) const RCPT: MilterEvent = event(b'R', 0x8, 0x8000, Some(3));
pub(super) const DATA: MilterEvent = event(b'T', 0x200, 0x1_0000, Some(4));
pub(super) const HEADER: MilterEvent = event(b'L', 0x20, 0x80, None);
pub(super) const HEADER_END: MilterEvent = event(b'N', 0x40, 0x4_0000, Some(6));
pub(super) const BODY: MilterEvent = event(b'B', 0x10, 0x8_0000, None);
pub(super) const MESSAGE_END: MilterEvent = event(b'E', 0, 0, Some(5));

/// The protocol options that this host and a milter have agreed on.
#[derive(Debug, Default)]
pub(super) struct Negotiated {
    version: u32,
    steps: u32,
    /// For each stage, the macros that the filter wants instead of the default ones.
    pub(super) macros: [Option<String>; MACRO_STAGES],
}

impl Negotiated {
    /// Returns the payload of the negotiation packet that opens a milter connection.
    pub(super) fn offer() -> Vec<u8> {
        [VERSION, ACTIONS, PROTOCOL_FLAGS].map(u32::to_be_bytes).concat()
    }

    /// Parses the milter's answer to the negotiation packet.
    pub(super) fn parse(command: u8, data: &[u8]) -> Result<Self, FilterError> {
        let mut rest = data;
        let numbers = (take_u32(&mut rest), take_u32(&mut rest), take_u32(&mut rest));
        let (b'O', (Some(version @ 2..=VERSION), Some(_), Some(steps))) = (command, numbers) else {
            return Err(FilterError::invalid("it is no milter of version 2 to 6"));
        };
        let mut negotiated = Self { version, steps, ..Self::default() };
        while let (Some(stage), Some(names)) = (take_u32(&mut rest), take_string(&mut rest)) {
            if let Some(macros) = negotiated.macros.get_mut(stage as usize) {
                *macros = Some(String::from_utf8_lossy(names).into_owned());
            }
        }
        Ok(negotiated)
    }

    /// Returns whether the milter's protocol version has this event.
    pub(super) fn knows(&self, step: MilterEvent) -> bool {
        step != DATA || self.version >= 4
    }

    /// Returns whether the milter wants to receive this event.
    pub(super) fn wants(&self, step: MilterEvent) -> bool {
        self.steps & step.unwanted == 0
    }

    /// Returns whether the milter sends an answer to this event.
    pub(super) fn answers(&self, step: MilterEvent) -> bool {
        self.steps & step.unanswered == 0
    }

    /// Returns whether header values keep their leading spaces, in both directions.
    pub(super) fn keeps_spaces(&self) -> bool {
        self.steps & LEADING_SPACE != 0
    }
}

/// Appends a packet to `out`. `data` is far below 4 GiB, because commands and headers have limits.
pub(super) fn write(out: &mut Vec<u8>, command: u8, data: &[u8]) {
    out.extend_from_slice(&u32::try_from(data.len() + 1).unwrap_or(u32::MAX).to_be_bytes());
    out.push(command);
    out.extend_from_slice(data);
}

/// Reads the beginning of a packet, and returns its command letter and the size of its payload.
pub(super) async fn read_head(
    from: &mut (impl AsyncRead + Unpin),
) -> Result<(u8, usize), FilterError> {
    let length = (from.read_u32().await? as usize).checked_sub(1);
    let length = length.ok_or_else(|| FilterError::invalid("a packet of 0 bytes"))?;
    Ok((from.read_u8().await?, length))
}

/// Reads `length` bytes of a payload. Only a new body can be longer than a header field.
pub(super) async fn read_data(
    from: &mut (impl AsyncRead + Unpin),
    length: usize,
) -> Result<Vec<u8>, FilterError> {
    if length > FIELD_BYTES_MAX {
        return Err(FilterError::invalid(format!("a packet of {length} bytes")));
    }
    let mut data = vec![0; length];
    from.read_exact(&mut data).await?;
    Ok(data)
}

/// Takes a big-endian 32-bit number from the front of `data`.
pub(super) fn take_u32(data: &mut &[u8]) -> Option<u32> {
    let (number, rest) = data.split_first_chunk()?;
    *data = rest;
    Some(u32::from_be_bytes(*number))
}

/// Takes a NUL-terminated string from the front of `data`.
pub(super) fn take_string<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (string, rest) = data.split_at(memchr::memchr(0, data)?);
    *data = &rest[1..];
    Some(string)
}

/// Encodes `texts` as consecutive NUL-terminated strings.
pub(super) fn encode_strings(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<u8> {
    let mut data = Vec::new();
    for text in texts {
        data.extend(text.as_ref().bytes().filter(|b| *b != 0));
        data.push(0);
    }
    data
}

/// Encodes the payload of the `CONNECT` packet. A client without a name in DNS is named by its
/// address in brackets.
pub(super) fn encode_connect(client: SocketAddr, name: Option<&str>) -> Vec<u8> {
    let ip = client.ip().to_canonical();
    let mut data = encode_strings([name.unwrap_or(&format!("[{ip}]"))]);
    data.push(if ip.is_ipv4() { b'4' } else { b'6' });
    data.extend_from_slice(&client.port().to_be_bytes());
    data.extend(encode_strings([address_literal(ip)]));
    data
}

/// Formats `ip` as in an SMTP address literal, without the brackets (RFC 5321 section 4.1.3).
pub(super) fn address_literal(ip: IpAddr) -> String {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("IPv6:{ip}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_described_by_its_address() {
        let found = encode_connect("192.0.2.9:25".parse().unwrap(), None);
        assert_eq!(found, b"[192.0.2.9]\x004\0\x19192.0.2.9\0");
        let found = encode_connect("[::1]:25".parse().unwrap(), Some("a.test"));
        assert_eq!(found, b"a.test\x006\0\x19IPv6:::1\0");
    }
}
