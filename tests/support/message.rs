//! Numbered messages. The sender address contains the number, and the text follows from the number
//! and the size, so a receiver can verify a message without a copy.

use super::Rng;

/// The sender address of a message with this number.
pub fn sender(number: u64) -> String {
    format!("n{number}@load.test")
}

/// The number in a sender address, with or without angle brackets.
pub fn number(sender: &str) -> Option<u64> {
    sender.trim_matches(['<', '>']).strip_prefix('n')?.strip_suffix("@load.test")?.parse().ok()
}

/// The text of a message of about `bytes`, with CRLF line ends and without dot-stuffing.
///
/// Texts of at least 512 bytes have a header; shorter ones begin with the empty line. The body has
/// content that relays often damage: leading dots, empty lines, trailing spaces, lines of maximum
/// length, 8-bit bytes, and lines that begin with `From `.
pub fn text(number: u64, bytes: usize) -> Vec<u8> {
    let mut rng = Rng::new(number + 1);
    let mut text = Vec::with_capacity(bytes + 1200);
    if bytes >= 512 {
        text.extend_from_slice(
            format!(
                "From: =?utf-8?q?Load?= <{}>\r\nTo: user@acme.test\r\nSubject: number {number}\r\n \
                 folded\r\n\tand folded again\r\nMessage-ID: <{number}.{bytes}@load.test>\r\n\
                 Date: Tue, 24 Nov 2026 12:00:00 +0000\r\nX-Empty:\r\nMIME-Version: 1.0\r\n\
                 Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n",
                sender(number)
            )
            .as_bytes(),
        );
    }
    text.extend_from_slice(b"\r\n");
    let end = text.len() + bytes;
    while text.len() < end {
        let room = end - text.len();
        line(&mut text, room, &mut rng);
    }
    text
}

fn line(text: &mut Vec<u8>, room: usize, rng: &mut Rng) {
    let start = text.len();
    match rng.below(12) {
        0 => text.extend_from_slice(b"."),
        1 => text.extend_from_slice(b".."),
        2 => {}
        3 => text.extend_from_slice(b"From the start of a line"),
        4 => text.extend_from_slice(b"trailing white space \t "),
        5 => fill(text, 998, rng, |byte| b' ' + byte % 95),
        6 => fill(text, 1 + rng.clone().below(300), rng, |byte| byte | 0x80),
        7 => text.extend_from_slice("Grüße, 你好, привет".as_bytes()),
        _ => fill(text, 1 + rng.clone().below(76), rng, |byte| b' ' + byte % 95),
    }
    text.truncate(text.len().min(start + room));
    text.extend_from_slice(b"\r\n");
}

fn fill(text: &mut Vec<u8>, count: usize, rng: &mut Rng, shape: impl Fn(u8) -> u8) {
    let end = text.len() + count;
    while text.len() < end {
        for byte in rng.roll().to_le_bytes() {
            text.push(shape(byte));
        }
    }
    text.truncate(end);
}

/// The text below the fields that the relay adds: `Received`, and above it the results of filters
/// and of the sender's authentication.
pub fn below_trace(mut text: &[u8]) -> &[u8] {
    while text.starts_with(b"Authentication-Results: ") || text.starts_with(b"X-Spam-") {
        text = without_first_field(text);
    }
    assert!(text.starts_with(b"Received: "), "no trace header: {:?}", start(text));
    without_first_field(text)
}

/// The text without its first header field.
pub fn without_first_field(text: &[u8]) -> &[u8] {
    let mut at = 0;
    loop {
        at += memchr::memchr(b'\n', &text[at..]).map_or(text.len() - at, |end| end + 1);
        if !matches!(text.get(at), Some(b' ' | b'\t')) {
            return &text[at..];
        }
    }
}

/// The beginning of a text in printable form.
pub fn start(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(400)]).into_owned()
}

/// The text with LF line ends, as in a mailbox.
pub fn as_stored(text: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|&byte| byte == b'\n') {
        match line.strip_suffix(b"\r\n") {
            Some(line) => {
                stored.extend_from_slice(line);
                stored.push(b'\n');
            }
            None => stored.extend_from_slice(line),
        }
    }
    stored
}

/// Assert that two texts are equal. The message shows only the first difference.
pub fn assert_same(what: &str, got: &[u8], expected: &[u8]) {
    if got == expected {
        return;
    }
    let at = got.iter().zip(expected).take_while(|(a, b)| a == b).count();
    let around = |text: &[u8]| {
        let from = at.saturating_sub(40).min(text.len());
        String::from_utf8_lossy(&text[from..text.len().min(at + 40)]).into_owned()
    };
    panic!(
        "{what}: differs at byte {at} ({} bytes for {}):\n got {:?}\n not {:?}",
        got.len(),
        expected.len(),
        around(got),
        around(expected)
    );
}
