//! Parses the response of a name server (RFC 1035 section 4.1).
//!
//! The DNS library's own parser is not used, because its work is unbounded: with compressed names
//! and short strings, an attacker can make it spend milliseconds and megabytes on one response.

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};

use super::name;

/// The maximum size of a DNS response, counted as if its names were not compressed. This is enough
/// for a thousand addresses, and three times the TXT records of the largest companies.
pub(super) const BYTES_MAX: usize = 32 * 1024;
/// The two high bits that mark a compression pointer to an earlier name (RFC 1035 section 4.1.4).
const POINTER: u8 = 0xc0;
/// The ASCII SUB character, which replaces the non-ASCII bytes of a TXT record that is not UTF-8.
/// No valid record contains it.
const SUBSTITUTE: u8 = 0x1a;

/// Why a DNS response cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ResponseParseError {
    #[error("invalid answer")]
    Invalid,
    #[error("the answer is larger than {BYTES_MAX} bytes")]
    TooLarge,
}

/// The data of a DNS record. Names are in the form that [`name::to_text`] produces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RecordData {
    /// An A or AAAA record holds this address.
    Address(IpAddr),
    /// A CNAME record points to this name.
    Alias(String),
    /// An MX record has this preference and host name.
    Exchanger(u16, String),
    /// A PTR record points to this name.
    Name(String),
    /// A TXT record holds this text, with its strings joined.
    Text(String),
    /// An SOA record sets this TTL, in seconds, for negative answers.
    Authority(u32),
    Other,
}

#[derive(Debug)]
pub(super) struct ResourceRecord {
    pub(super) owner: String,
    pub(super) kind: RecordType,
    pub(super) ttl: u32,
    pub(super) data: RecordData,
}

/// A DNS response, without its additional section.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) code: ResponseCode,
    /// Whether the server is authoritative (AA) or offers recursion (RA), and so does not only
    /// refer to other servers.
    pub(super) is_competent: bool,
    /// The name and type that were asked for. Some servers omit the question from an error
    /// response.
    pub(super) question: Option<(String, RecordType)>,
    pub(super) answers: Vec<ResourceRecord>,
    pub(super) authorities: Vec<ResourceRecord>,
}

pub(super) fn parse(message: &[u8]) -> Result<Response, ResponseParseError> {
    let mut reader = Reader { message, at: 0, room: BYTES_MAX };
    let [_, _, first, second] = reader.array()?;
    let (is_response, is_authoritative) = (first & 0x80 != 0, first & 0x04 != 0);
    let (is_recursive, code) = (second & 0x80 != 0, second & 0x0f);
    let [questions, answers, authorities, _] =
        [reader.read_u16()?, reader.read_u16()?, reader.read_u16()?, reader.read_u16()?];
    let question = match (is_response, questions) {
        (true, 0) => None,
        (true, 1) => Some((reader.name()?, reader.read_type()?)),
        _ => return Err(ResponseParseError::Invalid),
    };
    Ok(Response {
        code: ResponseCode::from_low(code),
        is_competent: is_authoritative || is_recursive,
        question,
        answers: reader.records(answers)?,
        authorities: reader.records(authorities)?,
    })
}

struct Reader<'a> {
    message: &'a [u8],
    at: usize,
    /// The number of bytes that may still be read. Bytes behind a compression pointer count each
    /// time they are read.
    room: usize,
}

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Result<&'a [u8], ResponseParseError> {
        let bytes =
            self.message.get(self.at..self.at + count).ok_or(ResponseParseError::Invalid)?;
        self.room = self.room.checked_sub(count).ok_or(ResponseParseError::TooLarge)?;
        self.at += count;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ResponseParseError> {
        self.bytes(N)?.try_into().map_err(|_| ResponseParseError::Invalid)
    }

    fn read_u16(&mut self) -> Result<u16, ResponseParseError> {
        self.array().map(u16::from_be_bytes)
    }

    /// Reads a record type, and skips the class that follows it.
    fn read_type(&mut self) -> Result<RecordType, ResponseParseError> {
        let (kind, _class) = (self.read_u16()?, self.read_u16()?);
        Ok(kind.into())
    }

    fn name(&mut self) -> Result<String, ResponseParseError> {
        let (mut text, mut bytes, mut end) = (String::new(), 1, None);
        loop {
            match self.array()? {
                [0] => break,
                [length @ 1..=63] => {
                    name::push_label(&mut text, self.bytes(length.into())?);
                    bytes += 1 + usize::from(length);
                }
                [high @ POINTER..=u8::MAX] => {
                    let [low] = self.array()?;
                    end.get_or_insert(self.at);
                    self.at = u16::from_be_bytes([high & !POINTER, low]).into();
                }
                _ => return Err(ResponseParseError::Invalid),
            }
            if bytes > Name::MAX_LENGTH {
                return Err(ResponseParseError::Invalid);
            }
        }
        self.at = end.unwrap_or(self.at);
        Ok(text)
    }

    fn records(&mut self, count: u16) -> Result<Vec<ResourceRecord>, ResponseParseError> {
        (0..count).map(|_| self.record()).collect()
    }

    fn record(&mut self) -> Result<ResourceRecord, ResponseParseError> {
        let (owner, kind) = (self.name()?, self.read_type()?);
        let (ttl, length) = (u32::from_be_bytes(self.array()?), usize::from(self.read_u16()?));
        let end = self.at + length;
        let data = match kind {
            RecordType::A => RecordData::Address(self.array::<4>()?.into()),
            RecordType::AAAA => RecordData::Address(self.array::<16>()?.into()),
            RecordType::CNAME => RecordData::Alias(self.name()?),
            RecordType::MX => RecordData::Exchanger(self.read_u16()?, self.name()?),
            RecordType::PTR => RecordData::Name(self.name()?),
            RecordType::TXT => RecordData::Text(
                join_txt_strings(self.bytes(length)?).ok_or(ResponseParseError::Invalid)?,
            ),
            RecordType::SOA => {
                let _ = (self.name()?, self.name()?, self.bytes(16)?);
                RecordData::Authority(u32::from_be_bytes(self.array()?))
            }
            _ => self.bytes(length).map(|_| RecordData::Other)?,
        };
        if self.at == end {
            Ok(ResourceRecord { owner, kind, ttl, data })
        } else {
            Err(ResponseParseError::Invalid)
        }
    }
}

/// Joins the length-prefixed strings of a TXT record into one text (RFC 7208 section 3.3).
fn join_txt_strings(mut strings: &[u8]) -> Option<String> {
    let mut text = Vec::with_capacity(strings.len());
    while let Some((length, rest)) = strings.split_first() {
        let (string, rest) = rest.split_at_checked(usize::from(*length))?;
        text.extend_from_slice(string);
        strings = rest;
    }
    if std::str::from_utf8(&text).is_err() {
        text.iter_mut().filter(|byte| !byte.is_ascii()).for_each(|byte| *byte = SUBSTITUTE);
    }
    String::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A response to a question for `name`, whose answers belong to this name.
    fn response(
        name: &[u8],
        kind: u8,
        data: &[u8],
        count: u16,
    ) -> Result<Response, ResponseParseError> {
        let length = u16::try_from(data.len()).unwrap().to_be_bytes();
        let record = [&[POINTER, 12, 0, kind, 0, 1, 0, 0, 0, 60], &length[..], data].concat();
        let head = [&[0, 0, 0x80, 0x80, 0, 1], &count.to_be_bytes()[..], &[0; 4]].concat();
        parse(&[&head, name, &[0, kind, 0, 1], &record.repeat(count.into())].concat())
    }

    #[test]
    fn compressed_names_count_with_their_whole_length() {
        let long = [&b"\x01a".repeat(120)[..], b"\0"].concat();
        assert_eq!(response(b"\x01A\0", 12, &[POINTER, 12], 1000).unwrap().answers.len(), 1000);
        assert_eq!(
            response(&long, 12, &[POINTER, 12], 1000).unwrap_err(),
            ResponseParseError::TooLarge
        );
        assert_eq!(
            response(&[POINTER, 12], 12, b"\0", 1).unwrap_err(),
            ResponseParseError::TooLarge
        );
        assert_eq!(
            response(&[1, b'a', POINTER, 12], 12, b"\0", 1).unwrap_err(),
            ResponseParseError::Invalid
        );
    }

    #[test]
    fn data_must_have_its_declared_length() {
        for (kind, data) in [(1, &b"12345"[..]), (28, b"1234"), (16, b"\x05a"), (5, b"\0\0")] {
            assert_eq!(
                response(b"\0", kind, data, 2).unwrap_err(),
                ResponseParseError::Invalid,
                "{kind}"
            );
        }
        let text = response(b"\0", 16, b"\x01a\0\x02b\xff", 1).unwrap().answers.remove(0);
        assert_eq!(text.data, RecordData::Text("ab\x1a".to_owned()));
    }
}
