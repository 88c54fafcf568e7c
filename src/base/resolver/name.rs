//! Converts DNS names to and from text. A name may contain any byte (RFC 2181 section 11), so only
//! empty and overlong labels are rejected.

use hickory_proto::ProtoError;
use hickory_proto::rr::Name;

/// The length of the longest DNS name with every byte escaped. Longer input is rejected, because
/// IDNA conversion takes quadratic time.
const TEXT_BYTES_MAX: usize = 4 * Name::MAX_LENGTH;

/// Parses a DNS name, with or without a final dot. Backslashes escape as in RFC 1035 section 5.1,
/// and non-ASCII labels become A-labels.
pub(crate) fn parse(text: &str) -> Result<Name, ProtoError> {
    let text = text.strip_suffix('.').filter(|rest| !rest.ends_with('\\')).unwrap_or(text);
    if text.len() > TEXT_BYTES_MAX {
        return Err("the name is too long".into());
    }
    let mut name = Name::root();
    if text.is_empty() {
        return Ok(name);
    }
    let mut label = Vec::new();
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'.' => name = name.append_label(to_a_label(std::mem::take(&mut label)).as_slice())?,
            b'\\' => label.push(unescape_byte(&mut bytes).ok_or("invalid escape sequence")?),
            _ => label.push(byte),
        }
    }
    name = name.append_label(to_a_label(label).as_slice())?;
    name.set_fqdn(true);
    Ok(name)
}

/// Decodes the escape sequence after a backslash: a literal character, or three decimal digits.
fn unescape_byte(bytes: &mut std::str::Bytes<'_>) -> Option<u8> {
    let digit = |byte: u8| byte.is_ascii_digit().then(|| u32::from(byte - b'0'));
    let first = bytes.next()?;
    let Some(hundreds) = digit(first) else { return Some(first) };
    let number = 100 * hundreds + 10 * digit(bytes.next()?)? + digit(bytes.next()?)?;
    u8::try_from(number).ok()
}

fn to_a_label(label: Vec<u8>) -> Vec<u8> {
    if label.is_ascii() {
        return label;
    }
    let text = std::str::from_utf8(&label).ok();
    let ascii = text.and_then(|text| idna::domain_to_ascii(text).ok());
    ascii.map_or(label, String::into_bytes)
}

/// Formats a name so that [`parse`] can read it: in lowercase, without a final dot, and with
/// unusual bytes escaped. The root is the empty string.
pub(crate) fn to_text(name: &Name) -> String {
    let mut text = String::new();
    name.iter().for_each(|label| push_label(&mut text, label));
    text
}

/// Appends a label, lowercased and escaped, to the text form of a DNS name.
pub(super) fn push_label(text: &mut String, label: &[u8]) {
    if !text.is_empty() {
        text.push('.');
    }
    for byte in label.iter().map(u8::to_ascii_lowercase) {
        match byte {
            b'.' | b'\\' => text.extend(['\\', char::from(byte)]),
            b'!'..=b'~' => text.push(char::from(byte)),
            _ => {
                text.push('\\');
                text.extend([byte / 100, byte / 10 % 10, byte % 10].map(|n| char::from(b'0' + n)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_may_be_in_a_name() {
        for (written, read) in [
            ("Mail_1.Acme.test", "mail_1.acme.test"),
            ("-a-.acme.test.", "-a-.acme.test"),
            ("a/b.*.acme.test", "a/b.*.acme.test"),
            (r"a\.b\032c\\.acme.test", r"a\.b\032c\\.acme.test"),
            (r"\255.acme.test", r"\255.acme.test"),
            ("bücher.test", "xn--bcher-kva.test"),
            ("", ""),
            (".", ""),
        ] {
            assert_eq!(to_text(&parse(written).unwrap()), read, "{written}");
        }
        let long = [&"a".repeat(63), "b", &"c".repeat(63), &"d".repeat(63), &"e".repeat(58)];
        assert_eq!(to_text(&parse(&long.join(".")).unwrap()), long.join("."));
    }

    #[test]
    fn empty_and_overlong_labels_are_invalid() {
        let (label, name) = ("a".repeat(64), "a.".repeat(128));
        for text in ["a..test", ".test", r"a\2", &label, &name] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
