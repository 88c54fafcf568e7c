//! Parses plain-text bounces in the formats of qmail, Postfix, Exim, OpenSMTPD, DragonFly,
//! Sendmail, Exchange, IMail, Notes and Netscape, and of the large providers that use similar
//! formats.

use mxfleet_base::smtp::Stage;

use super::notification::Notification;
use super::{QuotedReply, RECIPIENTS_MAX, reply};

/// The maximum length of the text about one recipient. Texts and addresses are bounded because each
/// may be copied for many recipients. A reply line has at most 512 bytes (RFC 5321 section
/// 4.5.3.1).
const REPLY_BYTES_MAX: usize = 2048;
const ADDRESS_BYTES_MAX: usize = 512;

fn truncate_reply(words: &str) -> &str {
    &words[..words.floor_char_boundary(REPLY_BYTES_MAX)]
}

/// Extracts the SMTP replies from a plain-text bounce, using the first format that matches.
pub(super) fn quoted_replies(notification: &Notification) -> Vec<QuotedReply> {
    let forms: [fn(&Notification) -> Vec<QuotedReply>; 9] = [
        parse_qmail_style,
        parse_sendmail_transcript,
        parse_exim_style,
        parse_dragonfly_style,
        parse_lotus_notes_style,
        parse_smartermail_style,
        parse_single_recipient,
        parse_netscape_style,
        parse_imail_style,
    ];
    forms.iter().map(|form| form(notification)).find(|found| !found.is_empty()).unwrap_or_default()
}

/// Extracts the SMTP reply from `words`, the text about one recipient. If the text has no reply
/// code and `codeless` allows that for this format, the whole text is the reply.
fn quoted_reply(recipient: &str, words: &str, codeless: bool) -> Option<QuotedReply> {
    let words = truncate_reply(words);
    let found = reply::find(words);
    if found.is_none() && !codeless {
        return None;
    }
    Some(QuotedReply {
        recipient: recipient.to_owned(),
        stage: reply::stage(words).unwrap_or(Stage::Rcpt),
        reply: reply::with_code(found.unwrap_or(words), None),
    })
}

/// Parses bounces with `<address>:` followed by the reason on the same or the next lines (qmail,
/// Postfix, Yahoo, Courier), or with `address: 550 reason` (OpenSMTPD).
fn parse_qmail_style(notification: &Notification) -> Vec<QuotedReply> {
    let mut found: Vec<(String, String)> = Vec::new();
    let mut open = false;
    for line in notification.text.lines() {
        if let Some((recipient, words)) = split_address_label(line) {
            found.push((recipient.to_owned(), words.to_owned()));
            open = true;
        } else if line.trim().is_empty() {
            open = false;
        } else if let (true, Some((_, words))) = (open, found.last_mut()) {
            words.push('\n');
            words.push_str(line.trim());
        }
    }
    let permanent = is_permanent(notification);
    found
        .iter()
        .filter_map(|(recipient, words)| quoted_reply(recipient, words, permanent))
        .collect()
}

fn split_address_label(line: &str) -> Option<(&str, &str)> {
    if let Some(rest) = line.strip_prefix('<') {
        let (recipient, words) = rest.split_once(">:")?;
        return is_address(recipient).then_some((recipient, words.trim()));
    }
    let (recipient, words) = line.split_once(": ")?;
    let is_reply = reply::find(words.trim()).is_some_and(|r| r.len() == words.trim().len());
    (is_address(recipient) && is_reply).then_some((recipient, words.trim()))
}

/// Returns whether the human-readable text of a DSN describes the failure as permanent.
fn is_permanent(notification: &Notification) -> bool {
    let text = notification.text.to_ascii_lowercase();
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    has(&[
        "permanent error",
        "permanent fatal error",
        "permanent failure",
        "failed permanently",
        "unable to deliver message to the following",
        "msexch:ims",
        "was not delivered to",
    ]) && !has(&["delayed", "will be retried", "keep trying", "continue to try", "warning"])
}

/// Parses bounces that have each address on a line of its own, and the reason below it (Exim,
/// Exchange, Domino, old Gmail, MessageLabs, 1&1).
fn parse_exim_style(notification: &Notification) -> Vec<QuotedReply> {
    let lines: Vec<&str> = notification.text.lines().map(str::trim).collect();
    let permanent = is_permanent(notification);
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some(recipient) = lone_address(line) else { continue };
        let words = text_below_address(&lines[at + 1..]);
        if !is_alias(&words) {
            found.extend(quoted_reply(recipient, &words, permanent));
        }
    }
    found
}

/// Returns whether Exim reports that the failed address is not the address that the message was
/// sent to.
fn is_alias(words: &str) -> bool {
    words.contains("generated from")
}

/// Joins the lines that follow an address in a bounce, up to the end of the paragraph with the SMTP
/// reply.
fn text_below_address(lines: &[&str]) -> String {
    let mut words = String::new();
    let about_it = lines.iter().take(REASON_LINES_MAX).take_while(|l| lone_address(l).is_none());
    for line in about_it {
        let begun = !words.is_empty() && !words.ends_with(':');
        if line.is_empty() && begun && reply::find(&words).is_some() {
            break;
        }
        if !line.is_empty() {
            words.push_str(if words.is_empty() { "" } else { "\n" });
            words.push_str(line);
        }
    }
    words
}

/// The maximum number of lines below an address that are searched for the reason of its failure.
const REASON_LINES_MAX: usize = 12;

/// Returns the address in a line of the form `address`, `<address>`, `"address":`,
/// `address<mailto:address>` or `address on Thu, 29 Apr`.
fn lone_address(line: &str) -> Option<&str> {
    let line = line.trim().trim_start_matches("* ");
    let line = line.split_once(" on ").map_or(line, |(address, _)| address);
    let line = line.split_once("<mailto:").map_or(line, |(address, _)| address);
    let line = match line.strip_prefix('<') {
        Some(rest) => rest.strip_suffix('>')?,
        None => line.trim_end_matches(':').trim_matches('"'),
    };
    is_address(line).then_some(line)
}

/// Parses Sendmail's session transcript (`>>> RCPT To:<address>`, `<<< 550 reason`), or its summary
/// `550 <address>... reason` if there was no session. A summary after a session is ignored, because
/// it has less information than the reply.
fn parse_sendmail_transcript(notification: &Notification) -> Vec<QuotedReply> {
    let mut found = Vec::new();
    let mut command = "";
    let mut recipient: Option<&str> = None;
    let mut answered = false;
    for line in notification.text.lines().map(str::trim).map(truncate_reply) {
        if let Some(sent) = line.strip_prefix(">>> ") {
            command = sent;
            answered = false;
            if let Some(address) = rcpt_to(sent) {
                recipient = Some(address);
            }
        } else if let Some(address) = line.strip_prefix("Recipient: ") {
            recipient = lone_address(address);
        } else if let Some(text) = line.strip_prefix("<<< ") {
            let stage = stage_of(command);
            if let (Some(recipient), Some(stage), false) = (recipient, stage, answered) {
                let reply = reply::with_code(text, None);
                found.push(QuotedReply { recipient: recipient.to_owned(), stage, reply });
            }
            answered = true;
        } else if line.to_ascii_lowercase().contains("while talking to") {
            (command, answered) = ("", false);
        } else if let Some((recipient, reply)) = parse_sendmail_summary(line)
            && !answered
        {
            let recipient = recipient.to_owned();
            found.push(QuotedReply { recipient, stage: Stage::Rcpt, reply });
        }
    }
    found
}

/// Returns the address in a `RCPT TO:<address>` command.
fn rcpt_to(command: &str) -> Option<&str> {
    let prefix = command.get(..8).filter(|p| p.eq_ignore_ascii_case("rcpt to:"))?;
    let address = command[prefix.len()..].trim().trim_start_matches('<');
    let address = address.split(['>', ' ']).next()?;
    is_address(address).then_some(address)
}

fn stage_of(command: &str) -> Option<Stage> {
    let verb = command.split([' ', ':']).next()?.to_ascii_lowercase();
    match verb.as_str() {
        "helo" | "ehlo" => Some(Stage::Helo),
        "mail" => Some(Stage::Mail),
        "rcpt" => Some(Stage::Rcpt),
        "data" => Some(Stage::Data),
        "." => Some(Stage::FinalDot),
        _ => None,
    }
}

/// Splits a Sendmail summary, `550 <address>... reason` or `550 5.1.1 address... reason`, into the
/// address and the reply.
fn parse_sendmail_summary(line: &str) -> Option<(&str, String)> {
    let reply = reply::find(line).filter(|reply| reply.len() == line.len())?;
    let (front, words) = reply.split_once("...")?;
    let (codes, recipient) = front.rsplit_once(' ')?;
    let recipient = recipient.trim_start_matches('<').trim_end_matches('>');
    let is_code = |word: &str| word.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    (codes.split_whitespace().all(is_code) && is_address(recipient))
        .then(|| (recipient, reply::with_code(&format!("{codes} {}", words.trim_start()), None)))
}

/// Parses a bounce of the DragonFly Mail Agent, which has the address in a sentence and the reply
/// on a line of its own.
fn parse_dragonfly_style(notification: &Notification) -> Vec<QuotedReply> {
    let sentence = "error delivering your mail to <";
    let Some((_, rest)) = notification.text.split_once(sentence) else { return Vec::new() };
    let Some((recipient, words)) = rest.split_once('>') else { return Vec::new() };
    quoted_reply(recipient, words, false).into_iter().collect()
}

/// Parses a bounce of Lotus Notes, which has the reason first and the address on the next line.
fn parse_lotus_notes_style(notification: &Notification) -> Vec<QuotedReply> {
    let Some((_, rest)) = notification.text.split_once("Failure Reasons") else {
        return Vec::new();
    };
    let lines: Vec<&str> = rest.lines().map(str::trim).collect();
    let pairs = lines.windows(2).filter(|pair| is_address(pair[1]) && !is_address(pair[0]));
    pairs.filter_map(|pair| quoted_reply(pair[1], pair[0], true)).collect()
}

/// Parses bounces with `Recipient: address` or `Failed Recipient: [SMTP:address]`, and the reply in
/// the lines below (SmarterMail, MailEnable).
fn parse_smartermail_style(notification: &Notification) -> Vec<QuotedReply> {
    let lines: Vec<&str> = notification.text.lines().map(str::trim).collect();
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some((label, value)) = line.split_once(": ") else { continue };
        if !label.to_ascii_lowercase().ends_with("recipient") {
            continue;
        }
        let value = value.trim().trim_start_matches("[SMTP:").trim_end_matches(']');
        if let Some(recipient) = lone_address(value) {
            found.extend(quoted_reply(recipient, &text_below_address(&lines[at + 1..]), false));
        }
    }
    found
}

/// Parses a bounce that names exactly one recipient (in its header, a quoted command or its text)
/// and quotes a reply anywhere.
fn parse_single_recipient(notification: &Notification) -> Vec<QuotedReply> {
    if is_alias(&notification.text) {
        return Vec::new();
    }
    let quoted = notification.text.lines().filter_map(|line| {
        let at = line.to_ascii_lowercase().find("rcpt to:")?;
        rcpt_to(line.get(at..)?)
    });
    let mut recipients: Vec<&str> =
        notification.failed_recipients.iter().map(String::as_str).chain(quoted).collect();
    if recipients.is_empty() {
        recipients = addresses_in_text(notification);
    }
    recipients.sort_unstable();
    recipients.dedup();
    let ([recipient], Some(reply)) = (&recipients[..], reply::find(&notification.text)) else {
        return Vec::new();
    };
    let paragraph = reply.split("\n\n").next().unwrap_or(reply);
    let found = quoted_reply(recipient, paragraph, false);
    // The text before the reply may name the SMTP command that was rejected.
    let stage = reply::stage(&notification.text);
    found.map(|f| QuotedReply { stage: stage.unwrap_or(f.stage), ..f }).into_iter().collect()
}

/// Returns the addresses in the text, except those in From and To. Returns none if the text does
/// not seem to be about a delivery.
fn addresses_in_text(notification: &Notification) -> Vec<&str> {
    let text = notification.text.to_ascii_lowercase();
    if !["deliver", "reject", "fail", "return"].iter().any(|word| text.contains(word)) {
        return Vec::new();
    }
    let pieces = notification.text.split(|c: char| c.is_whitespace() || "<>()[]\"',;:".contains(c));
    let addresses = pieces.map(|piece| piece.trim_matches('.')).filter(|piece| is_address(piece));
    let known = |address: &&str| notification.correspondents.contains(&address.to_lowercase());
    addresses.filter(|address| !known(address)).collect()
}

/// Parses a Netscape bounce: a paragraph with the reason, followed by a paragraph with the
/// addresses.
fn parse_netscape_style(notification: &Notification) -> Vec<QuotedReply> {
    let paragraphs: Vec<&str> =
        notification.text.split("\n\n").filter(|p| !p.trim().is_empty()).collect();
    let pairs = paragraphs.windows(2).filter(|pair| pair[0].trim_end().ends_with(':'));
    let reasons = pairs.flat_map(|pair| {
        let addresses = pair[1].lines().map(|line| line.trim().trim_start_matches("SMTP "));
        addresses.map_while(lone_address).map(|address| (address, pair[0]))
    });
    reasons
        .take(RECIPIENTS_MAX)
        .filter_map(|(address, words)| quoted_reply(address, words, true))
        .collect()
}

/// Parses bounces with lines such as `Unknown user: address` (IMail and others).
fn parse_imail_style(notification: &Notification) -> Vec<QuotedReply> {
    notification
        .text
        .lines()
        .filter_map(|line| line.trim().rsplit_once(": "))
        .filter_map(|(words, address)| Some((words, lone_address(address)?)))
        .filter_map(|(words, address)| quoted_reply(address, words, true))
        .collect()
}

fn is_address(text: &str) -> bool {
    match text.rsplit_once('@') {
        Some((local, domain)) => {
            !local.is_empty()
                && text.len() <= ADDRESS_BYTES_MAX
                && domain.contains(|c: char| c.is_alphanumeric())
                && !text.contains(|c: char| c.is_whitespace() || "<>,;:()".contains(c))
        }
        None => false,
    }
}
