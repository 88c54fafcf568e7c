//! Normalizes the header when a message arrives, so that our checks, the filters and the customer's
//! server all find the same fields, and the same end.
//!
//! As in Postfix, the first line that is no field begins the body and gets an empty line before it,
//! blanks before the colon of a field are removed, and a `From ` line of a Unix mailbox becomes a
//! field. Fields that could be taken for ours are removed. All else stays byte for byte.
//!
//! Pure. Input and output are dot-stuffed. The result does not depend on how the text is split.

use mxfleet_base::config::Limits;

use super::forged::{Claim, OwnFields};

/// The colon of a field must be within the longest line of RFC 5322 section 2.1.1.
const NAME_BYTES_MAX: usize = 998;
/// The longest Authentication-Results field that is examined. Longer ones are removed.
const RESULTS_BYTES_MAX: usize = 16 * 1024;
/// Put before the first line of a message that was copied from a Unix mailbox.
const MAILBOX_FIELD: &[u8] = b"X-Mailbox-Line: ";

/// Normalizes one header as a stream.
#[derive(Debug)]
pub struct Normalizer {
    /// The fields to remove.
    own: Option<OwnFields>,
    place: Place,
    /// The beginning of the current line, until it is known what the line is.
    line: Vec<u8>,
    /// What happens to the current field; `None` if the next line cannot continue one.
    field: Option<FieldAction>,
    /// What the sender may still use of `header_bytes_max` and `header_fields_max`.
    bytes_left: usize,
    fields_left: usize,
    is_first_line: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    LineStart,
    /// After the dot with which SMTP lets a line begin (RFC 5321 section 4.5.2).
    Dot,
    /// In what may be the name of a field.
    Name,
    /// In blanks after a name of this length.
    Blanks(usize),
    /// In the rest of a line of a field.
    Value,
    Body,
    /// Beyond a limit.
    TooLarge,
}

#[derive(Debug)]
enum FieldAction {
    Kept,
    Removed,
    /// It is held until it is complete. Its value begins at `value`.
    Examined {
        text: Vec<u8>,
        value: usize,
    },
}

impl Normalizer {
    /// A normalizer for a text of which nothing has arrived. Without `own`, it removes no field.
    pub fn new(own: Option<OwnFields>, limits: &Limits) -> Self {
        Self {
            own,
            place: Place::LineStart,
            line: Vec::new(),
            field: None,
            bytes_left: limits.header_bytes_max,
            fields_left: limits.header_fields_max,
            is_first_line: true,
        }
    }

    /// Take the next piece of the text. What it completes of the header is appended to `out`; the
    /// returned rest of the piece follows unchanged.
    pub fn pass<'a>(&mut self, piece: &'a [u8], out: &mut Vec<u8>) -> &'a [u8] {
        let mut rest = piece;
        while let Some(&byte) = rest.first() {
            let taken = match self.place {
                Place::Body => break,
                Place::TooLarge => return &[],
                Place::LineStart | Place::Dot => self.begin_line(byte, out),
                Place::Name => self.name(rest, out),
                Place::Blanks(name) => self.after_name(name, byte, out),
                Place::Value => self.value(rest, out),
            };
            rest = &rest[taken..];
            match self.bytes_left.checked_sub(taken) {
                Some(left) => self.bytes_left = left,
                None => self.place = Place::TooLarge,
            }
        }
        rest
    }

    /// The text has ended. What is still held is appended to `out`.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        match self.place {
            Place::Body | Place::TooLarge => {}
            Place::LineStart | Place::Value if !self.is_first_line => self.end_field(out),
            Place::LineStart | Place::Value | Place::Dot | Place::Name | Place::Blanks(_) => {
                self.begin_body(out);
            }
        }
    }

    /// Whether the header exceeds `header_bytes_max` or `header_fields_max`.
    pub(crate) fn is_too_large(&self) -> bool {
        self.place == Place::TooLarge
    }

    /// Like the next three functions, this returns the number of bytes that it has taken.
    fn begin_line(&mut self, byte: u8, out: &mut Vec<u8>) -> usize {
        match (byte, self.place) {
            // The next server removes this dot, so what follows it decides.
            (b'.', Place::LineStart) => {
                self.place = Place::Dot;
                return 1;
            }
            (b' ' | b'\t', _) if self.field.is_some() => self.place = Place::Value,
            (b'\r', _) => {
                self.end_field(out);
                self.place = Place::Body;
            }
            _ => {
                self.end_field(out);
                self.line.extend((byte == b'.').then_some(b'.'));
                self.place = Place::Name;
            }
        }
        0
    }

    fn name(&mut self, text: &[u8], out: &mut Vec<u8>) -> usize {
        let room = &text[..text.len().min(NAME_BYTES_MAX - self.line.len())];
        let taken = room.iter().take_while(|b| b.is_ascii_graphic() && **b != b':').count();
        self.line.extend_from_slice(&text[..taken]);
        match self.line.len() {
            0 => self.begin_body(out),
            name if taken < text.len() => self.place = Place::Blanks(name),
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
                (self.place, self.is_first_line) = (Place::Value, false);
            }
            _ => self.begin_body(out),
        }
        0
    }

    fn value(&mut self, text: &[u8], out: &mut Vec<u8>) -> usize {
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
            self.place = Place::LineStart;
        }
        part.len()
    }

    /// `line` is the name of a field, and its colon comes next.
    fn begin_field(&mut self, out: &mut Vec<u8>) {
        let Some(left) = self.fields_left.checked_sub(1) else {
            self.place = Place::TooLarge;
            return;
        };
        (self.fields_left, self.place, self.is_first_line) = (left, Place::Value, false);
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

    /// The current line is no field.
    fn begin_body(&mut self, out: &mut Vec<u8>) {
        self.end_field(out);
        out.extend_from_slice(b"\r\n");
        out.append(&mut self.line);
        self.place = Place::Body;
    }
}

/// Whether a line that begins with this word and these blanks separates messages in a mailbox.
fn is_mailbox_line(line: &[u8]) -> bool {
    let quotes = line.iter().take_while(|byte| **byte == b'>').count();
    line[quotes..].starts_with(b"From ")
}

#[cfg(test)]
mod tests;
