//! xtext, the encoding of ORCPT and ENVID (RFC 3461 section 4).

use std::fmt::Write as _;

/// Decodes xtext. Like Postfix, this accepts characters that should have been encoded, and
/// lowercase hex digits. Returns `None` if the result contains anything but printable ASCII.
pub fn decode(text: &str) -> Option<String> {
    let mut decoded = String::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let encoded = match rest {
            [b'+', high, low, after @ ..] => {
                hex(*high).zip(hex(*low)).map(|(high, low)| (16 * high + low, after))
            }
            _ => None,
        };
        let (byte, after) = encoded.unwrap_or((*first, tail));
        if !(b' '..=b'~').contains(&byte) {
            return None;
        }
        decoded.push(char::from(byte));
        rest = after;
    }
    Some(decoded)
}

/// Encodes printable ASCII text as xtext.
pub fn encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_ascii_graphic() && c != '+' && c != '=' {
            encoded.push(c);
        } else {
            let _ = write!(encoded, "+{:02X}", u32::from(c)); // cannot fail
        }
    }
    encoded
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xtext_must_decode_to_printable_ascii() {
        for (text, plain, again) in [
            ("a+2Bb+3Dc", "a+b=c", "a+2Bb+3Dc"),
            ("a+2bb=c", "a+b=c", "a+2Bb+3Dc"),
            ("a+tag+", "a+tag+", "a+2Btag+2B"),
            ("a+20b", "a b", "a+20b"),
        ] {
            assert_eq!(decode(text).as_deref(), Some(plain));
            assert_eq!(encode(plain), again);
        }
        for bad in ["a+0D+0A", "a+0d", "a+7F", "a+C3+A4", "ä", "a\n"] {
            assert_eq!(decode(bad), None, "{bad}");
        }
    }
}
