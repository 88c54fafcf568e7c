//! Normalizes the header when a message arrives, so that our checks, the filters and the customer's
//! server all find the same fields, and the same end.
//!
//! As in Postfix, the first line that is not a field begins the body and gets an empty line before
//! it, blanks before the colon of a field are removed, and a `From ` line of a Unix mailbox becomes
//! a field. Fields that could be mistaken for ours are removed. All else stays byte for byte.
//!
//! The normalizer does no I/O. Input and output are dot-stuffed, and the result does not depend on
//! how the text is split.

use mxfleet_base::config::Limits;

use super::forged::{Claim, OwnFields};

/// The maximum length of a field name: its colon must fall within the longest line that RFC 5322
/// section 2.1.1 allows.
const NAME_BYTES_MAX: usize = 998;
/// The longest Authentication-Results field that is examined. Longer ones are removed.
const RESULTS_BYTES_MAX: usize = 16 * 1024;
/// The prefix that turns the leading `From ` line of a Unix mailbox into a header field.
const MAILBOX_FIELD: &[u8] = b"X-Mailbox-Line: ";

/// Normalizes the header of one message while it streams in.
#[derive(Debug)]
pub struct Normalizer {
    /// Identifies the forged fields to remove; `None` keeps all fields.
    own: Option<OwnFields>,
    place: ParserState,
    /// The start of the current line, buffered until it is clear whether the line is a field.
    line: Vec<u8>,
    /// What happens to the current field; `None` if the next line cannot continue one.
    field: Option<FieldAction>,
    /// How much of `header_bytes_max` the sender may still use.
    bytes_left: usize,
    fields_left: usize,
    is_first_line: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParserState {
    LineStart,
    /// The parser is just past the leading dot of a dot-stuffed line (RFC 5321 section 4.5.2).
    Dot,
    /// The parser is in what may be the name of a field.
    Name,
    /// The parser is in the blanks after a field name of this length.
    Blanks(usize),
    /// The parser is in a field's value, up to the end of the line.
    Value,
    Body,
    /// The header has exceeded its size or field limit, and further input is dropped.
    TooLarge,
}

#[derive(Debug)]
enum FieldAction {
    Kept,
    Removed,
    /// The field is buffered until it is complete and can be checked for forgery. `value` is the
    /// offset of its value in `text`.
    Examined {
        text: Vec<u8>,
        value: usize,
    },
}

impl Normalizer {
    /// Creates a normalizer for a new message. Without `own`, no field is removed.
    pub fn new(own: Option<OwnFields>, limits: &Limits) -> Self {
        Self {
            own,
            place: ParserState::LineStart,
            line: Vec::new(),
            field: None,
            bytes_left: limits.header_bytes_max,
            fields_left: limits.header_fields_max,
            is_first_line: true,
        }
    }

    /// Processes the next piece of the text. Appends normalized header bytes to `out`, and returns
    /// the rest of the piece, which follows them unchanged.
    pub fn feed<'a>(&mut self, piece: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
        let mut rest = piece;
        while let Some(&byte) = rest.first() {
            let taken = match self.place {
                ParserState::Body => break,
                ParserState::TooLarge => return &[],
                ParserState::LineStart | ParserState::Dot => self.begin_line(byte, out),
                ParserState::Name => self.read_name(rest, out),
                ParserState::Blanks(name) => self.after_name(name, byte, out),
                ParserState::Value => self.read_value(rest, out),
            };
            rest = &rest[taken..];
            match self.bytes_left.checked_sub(taken) {
                Some(left) => self.bytes_left = left,
                None => self.place = ParserState::TooLarge,
            }
        }
        rest
    }

    /// Ends the text, and appends any buffered bytes to `out`.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        match self.place {
            ParserState::Body | ParserState::TooLarge => {}
            ParserState::LineStart | ParserState::Value if !self.is_first_line => {
                self.end_field(out)
            }
            ParserState::LineStart
            | ParserState::Value
            | ParserState::Dot
            | ParserState::Name
            | ParserState::Blanks(_) => {
                self.begin_body(out);
            }
        }
    }

    /// Returns whether the header exceeds `header_bytes_max` or `header_fields_max`.
    pub(crate) fn is_too_large(&self) -> bool {
        self.place == ParserState::TooLarge
    }

    /// Classifies a line by its first byte. Returns the number of bytes consumed, as all state
    /// handlers do.
    fn begin_line(&mut self, byte: u8, out: &mut Vec<u8>) -> usize {
        match (byte, self.place) {
            // The next server removes a leading dot, so the byte after the dot classifies the line.
            (b'.', ParserState::LineStart) => {
                self.place = ParserState::Dot;
                return 1;
            }
            (b' ' | b'\t', _) if self.field.is_some() => self.place = ParserState::Value,
            (b'\r', _) => {
                self.end_field(out);
                self.place = ParserState::Body;
            }
            _ => {
                self.end_field(out);
                self.line.extend((byte == b'.').then_some(b'.'));
                self.place = ParserState::Name;
            }
        }
        0
    }

    fn read_name(&mut self, text: &[u8], out: &mut Vec<u8>) -> usize {
        let room = &text[..text.len().min(NAME_BYTES_MAX - self.line.len())];
        let taken = room.iter().take_while(|b| b.is_ascii_graphic() && **b != b':').count();
        self.line.extend_from_slice(&text[..taken]);
        match self.line.len() {
            0 => self.begin_body(out),
            name if taken < text.len() => self.place = ParserState::Blanks(name),
            _ => {}
        }
        taken
    }

    fn after_name(&mut self, name: usize, byte: u8, out: &mut Vec<u8>) -> usize {
        match byte {
            _ if self.line.len() >= NAME_BYTES_MAX => self.begin_body(out),
            // RFC 5322 section 4.5 allows blanks before the colon, but many programs do not.
            b' ' | b'\t' => {
                self.line.push(byte);
                return 1;
            }
            b':' => {
                self.line.truncate(name);
                self.begin_field(out);
            }
            _ if self.is_first_line && is_mailbox_line(&self.line) => {
                self.line.splice(..0, MAILBOX_FIELD.iter().copied());
                out.append(&mut self.line);
                (self.place, self.is_first_line) = (ParserState::Value, false);
            }
            _ => self.begin_body(out),
        }
        0
    }

    fn read_value(&mut self, text: &[u8], out: &mut Vec<u8>) -> usize {
        let end = memchr::memchr(b'\n', text);
        let part = &text[..end.map_or(text.len(), |end| end + 1)];
        match &mut self.field {
            None | Some(FieldAction::Kept) => out.extend_from_slice(part),
            Some(FieldAction::Removed) => {}
            Some(FieldAction::Examined { text, .. })
                if text.len() + part.len() > RESULTS_BYTES_MAX =>
            {
                self.field = Some(FieldAction::Removed);
            }
            Some(FieldAction::Examined { text, .. }) => text.extend_from_slice(part),
        }
        if end.is_some() {
            self.place = ParserState::LineStart;
        }
        part.len()
    }

    /// Decides whether to keep, remove or examine the field whose name is in `self.line`. The colon
    /// comes next.
    fn begin_field(&mut self, out: &mut Vec<u8>) {
        let Some(left) = self.fields_left.checked_sub(1) else {
            self.place = ParserState::TooLarge;
            return;
        };
        (self.fields_left, self.place, self.is_first_line) = (left, ParserState::Value, false);
        self.field =
            Some(match self.own.as_ref().map_or(Claim::None, |own| own.claim(&self.line)) {
                Claim::None => {
                    out.extend_from_slice(&self.line);
                    FieldAction::Kept
                }
                Claim::Ours => FieldAction::Removed,
                Claim::InValue => {
                    FieldAction::Examined { text: self.line.clone(), value: self.line.len() + 1 }
                }
            });
        self.line.clear();
    }

    fn end_field(&mut self, out: &mut Vec<u8>) {
        if let Some(FieldAction::Examined { text, value }) = self.field.take()
            && let Some(own) = &self.own
            && !own.may_have_written(text.get(value..).unwrap_or_default())
        {
            out.extend_from_slice(&text);
        }
    }

    /// Ends the header with an empty line, because the current line is not a field.
    fn begin_body(&mut self, out: &mut Vec<u8>) {
        self.end_field(out);
        out.extend_from_slice(b"\r\n");
        out.append(&mut self.line);
        self.place = ParserState::Body;
    }
}

/// Returns whether `line` begins like the `From ` separator of a Unix mailbox, possibly quoted with
/// `>`.
fn is_mailbox_line(line: &[u8]) -> bool {
    let quotes = line.iter().take_while(|byte| **byte == b'>').count();
    line[quotes..].starts_with(b"From ")
}

#[cfg(test)]
mod tests;
