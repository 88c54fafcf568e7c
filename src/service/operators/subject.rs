//! Quotes the subject of a received message in the header of a generated message.

use mxfleet_base::smtp::field;

/// Maximum length of a quoted subject.
const SUBJECT_BYTES_MAX: usize = 200;

/// Returns `subject` with the prefix `before`, truncated and encoded as an ASCII field value.
pub(super) fn quote(before: &str, subject: &str) -> String {
    let text = field::sanitize(&format!("{before}{subject}"), true);
    let text = &text[..text.floor_char_boundary(SUBJECT_BYTES_MAX)];
    if text.is_ascii() { text.to_owned() } else { field::encoded_words(text) }
}

#[cfg(test)]
mod tests {
    use mail_parser::MessageParser;

    use super::*;

    #[test]
    fn a_subject_reads_back_and_ends_no_field() {
        for text in ["plain", "Störung im Postfach, bitte prüfen 🚨 — es eilt sehr", "日本語の件名"]
        {
            let message = format!("Subject: {}\r\n\r\n", quote("[trouble] ", text));
            assert!(message.is_ascii());
            let read = MessageParser::default().parse(message.as_bytes()).unwrap();
            assert_eq!(read.subject(), Some(&*format!("[trouble] {text}")));
        }
        assert_eq!(quote("", "a\r\nBcc: x@y.test\0"), "a  Bcc: x@y.test?");
        assert!(quote("", &"ü".repeat(5000)).len() < 600);
    }
}
