//! Finds an SMTP reply, and the command that it answers, in the text of a notification.

use mxfleet_base::smtp::{Enhanced, Stage};

/// Finds an SMTP reply in `prose`, and returns the text from its code to the end. The code must be
/// at the start of a line, or after a colon, a quote or the like. Some servers write only the
/// enhanced code.
pub(super) fn find(prose: &str) -> Option<&str> {
    let starts = prose.char_indices().filter(|(_, c)| matches!(c, '4' | '5'));
    starts.map(|(at, _)| (&prose[..at], &prose[at..])).find_map(|(before, reply)| {
        let last = before.trim_end_matches([' ', '\t']).chars().next_back();
        let begins = last.is_none_or(|c| "\n:'\"#(<[".contains(c))
            && !before.ends_with(|c: char| c.is_alphanumeric());
        (begins && starts_with_code(reply)).then_some(reply)
    })
}

fn starts_with_code(reply: &str) -> bool {
    if let [_, b'0'..=b'9', b'0'..=b'9', after, ..] = reply.as_bytes() {
        return matches!(after, b' ' | b'-' | b':' | b'\n' | b'\t');
    }
    // An enhanced code has at most 9 bytes. Only a short prefix is copied, because this check runs
    // at many positions of a long text.
    let end = reply.char_indices().nth(10).map_or(reply.len(), |(end, _)| end);
    Enhanced::parse_prefix(&reply[..end].replace('\n', " ")).is_some()
}

/// Turns a text into a reply for the classifier, with exactly one reply code at the start. A text
/// without a code gets 550 and the DSN's `status`, because the DSN reports a failure.
pub(super) fn with_code(words: &str, status: Option<Enhanced>) -> String {
    let words = words.trim().trim_matches(['\'', '"', '#']).trim();
    if let Some(reply) = find(words)
        && (reply.len() == words.len() || introduces_reply(&words[..words.len() - reply.len()]))
    {
        return normalize_code(reply);
    }
    match status {
        Some(status) => format!("550 {status} {words}"),
        None => format!("550 {words}"),
    }
}

/// Inserts the DSN's `status` into a reply that has no enhanced code.
pub(super) fn with_status(reply: &str, status: Option<Enhanced>) -> String {
    match (status, reply.split_at_checked(4)) {
        (Some(status), Some((code, text))) if Enhanced::parse_prefix(text).is_none() => {
            format!("{code}{status} {text}")
        }
        _ => reply.to_owned(),
    }
}

/// Returns whether `prefix` ends with a word that introduces a quoted reply, as in
/// `host mx.example replied: 550 ...`.
fn introduces_reply(prefix: &str) -> bool {
    let prefix = prefix.trim_end();
    ["said:", "was:", "replied:", "returned", "reason:", "response:"]
        .iter()
        .any(|end| prefix.trim_end_matches([':', '\'', '"']).ends_with(end.trim_end_matches(':')))
}

/// Normalizes the start of a reply: removes punctuation and repetitions after the code, as in
/// `550: x`, `550 - x`, `550 550 x` and `550 #5.1.1 x`. A lone enhanced code gets a reply code of
/// its class.
fn normalize_code(reply: &str) -> String {
    if let Some((Enhanced(class, ..), _)) = Enhanced::parse_prefix(reply) {
        return format!("{class}50 {reply}");
    }
    let (code, mut rest) = reply.split_at_checked(3).unwrap_or((reply, ""));
    loop {
        let trimmed = rest.trim_start_matches([' ', ':', '-', '#', '\t']);
        match trimmed.strip_prefix(code) {
            Some(after) if after.starts_with([' ', '-']) => rest = after,
            _ => return format!("{code} {trimmed}"),
        }
    }
}

/// Returns the enhanced status code of the reply that `words` contains.
pub(super) fn status(words: &str) -> Option<Enhanced> {
    let tidied = normalize_code(find(words)?);
    Enhanced::parse_prefix(tidied.get(4..)?).map(|(status, _)| status)
}

/// The lowercase phrases with which bounces name the SMTP command that was rejected.
const STAGE_PHRASES: [(&str, Stage); 44] = [
    ("in reply to helo", Stage::Helo),
    ("in reply to ehlo", Stage::Helo),
    ("in reply to mail from", Stage::Mail),
    ("in reply to rcpt to", Stage::Rcpt),
    ("in reply to data", Stage::Data),
    ("in reply to end of data", Stage::FinalDot),
    ("while receiving the initial server greeting", Stage::Banner),
    ("after initial connection", Stage::Banner),
    ("after helo", Stage::Helo),
    ("after ehlo", Stage::Helo),
    ("after mail from", Stage::Mail),
    ("after pipelined mail from", Stage::Mail),
    ("after rcpt to", Stage::Rcpt),
    ("after pipelined rcpt to", Stage::Rcpt),
    ("after data", Stage::Data),
    ("after pipelined data", Stage::Data),
    ("after end of data", Stage::FinalDot),
    ("did not like our mail from", Stage::Mail),
    ("did not like our rcpt to", Stage::Rcpt),
    ("did not like our data", Stage::Data),
    ("does not like recipient", Stage::Rcpt),
    ("does not like sender", Stage::Mail),
    ("failed on data command", Stage::Data),
    ("failed after i sent the message", Stage::FinalDot),
    ("after rcpt", Stage::Rcpt),
    ("in response to mail from", Stage::Mail),
    ("in response to rcpt to", Stage::Rcpt),
    ("in response to data", Stage::Data),
    ("in response to end of data", Stage::FinalDot),
    ("following mail command", Stage::Mail),
    ("following rcpt command", Stage::Rcpt),
    ("following data command", Stage::Data),
    ("sent: mail from", Stage::Mail),
    ("sent: rcpt to", Stage::Rcpt),
    ("sent: data", Stage::Data),
    ("for mail from command", Stage::Mail),
    ("for rcpt to command", Stage::Rcpt),
    ("for data command", Stage::Data),
    ("for text command", Stage::FinalDot),
    ("for end of data command", Stage::FinalDot),
    ("[mail_from]", Stage::Mail),
    ("[rcpt_to]", Stage::Rcpt),
    ("[data]", Stage::Data),
    ("[final_data]", Stage::FinalDot),
];

/// Returns the SMTP stage at which the delivery failed, if the text of the bounce names it.
pub(super) fn stage(prose: &str) -> Option<Stage> {
    let prose: Vec<&str> = prose.split_whitespace().collect();
    let prose = prose.join(" ").to_ascii_lowercase();
    // Gmail numbers the states of its SMTP client; 17 and 18 belong to the transfer of the message
    // text.
    if prose.contains("(state 17)") || prose.contains("(state 18)") {
        return Some(Stage::FinalDot);
    }
    STAGE_PHRASES.iter().find(|(phrase, _)| prose.contains(phrase)).map(|(_, stage)| *stage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_found_after_typical_introductions() {
        assert_eq!(find("host mx.test[192.0.2.1] said: 550 no"), Some("550 no"));
        assert_eq!(find("returned '550 5.1.1 no'"), Some("550 5.1.1 no'"));
        assert_eq!(find("x\n<<< 551 no"), Some("551 no"));
        assert_eq!(find("all 550 of them"), None);
        assert_eq!(find("mx.550 no"), None);
        assert_eq!(find("550"), None);
        assert_eq!(find("host: mx\n5.1.1 no"), Some("5.1.1 no"));
    }

    #[test]
    fn a_reply_has_one_code() {
        let status = Some(Enhanced(5, 1, 1));
        assert_eq!(with_code("550: 5.1.1 no", None), "550 5.1.1 no");
        assert_eq!(with_code("550 - no", None), "550 no");
        assert_eq!(with_code("'550 550 5.1.1 no'", None), "550 5.1.1 no");
        assert_eq!(with_code("#550 5.1.1 no ##", None), "550 5.1.1 no");
        assert_eq!(with_code("host x said: 550-5.1.1 no", status), "550 5.1.1 no");
        assert_eq!(with_code("unknown user: \"x\"", status), "550 5.1.1 unknown user: \"x");
        assert_eq!(with_code("5.7.1 no", status), "550 5.7.1 no");
        assert_eq!(with_code("4.7.1 no", status), "450 4.7.1 no");
        assert_eq!(with_code("", None), "550 ");
    }

    #[test]
    fn a_missing_enhanced_code_is_taken_from_the_status() {
        let status = Some(Enhanced(5, 1, 1));
        assert_eq!(with_status("550 no", status), "550 5.1.1 no");
        assert_eq!(with_status("550 5.7.1 no", status), "550 5.7.1 no");
        assert_eq!(with_status("550 no", None), "550 no");
        assert_eq!(with_status("", status), "");
    }

    #[test]
    fn the_command_is_recognized() {
        assert_eq!(stage("x (in reply to\n    RCPT TO command)"), Some(Stage::Rcpt));
        assert_eq!(stage("after end of data: host x"), Some(Stage::FinalDot));
        assert_eq!(stage("192.0.2.25 does not like recipient."), Some(Stage::Rcpt));
        assert_eq!(stage("(state 18)."), Some(Stage::FinalDot));
        assert_eq!(stage("nothing"), None);
    }
}
