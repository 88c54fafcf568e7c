//! The checks of most fuzz targets. `tests/fuzz/run` searches for new inputs, and
//! `tests/process/fuzz_twins.rs` runs the same checks with bounded input.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::command;
use mxfleet_base::smtp::dots::{Framing, TextScanner};
use mxfleet_base::smtp::envelope::Origin;
use mxfleet_base::smtp::parse::ReplyParser;
use mxfleet_base::smtp::{Address, Envelope, Recipient};
use mxfleet_delivery::verdict::classify_dsn;
use mxfleet_inbound::session::{Framed, LineReader, Normalizer, OwnFields};
use mxfleet_reports::bounce::verp::VerpToken;
use mxfleet_spool::sim_fs::SimFs;
use mxfleet_spool::{EntryId, Message, Spool, SpoolConfig};

/// The first byte of the input is the size of the pieces in which the rest arrives.
fn pieces(data: &[u8]) -> Option<(&[u8], std::slice::Chunks<'_, u8>)> {
    let (&size, rest) = data.split_first()?;
    Some((rest, rest.chunks(usize::from(size).max(1))))
}

/// Command lines do not depend on how they arrive, and parsing them does not panic.
pub fn command(data: &[u8]) {
    let Some((whole, cut)) = pieces(data) else { return };
    let lines = lines(std::iter::once(whole));
    assert_eq!(lines, self::lines(cut), "cutting changes the lines");
    for line in lines.iter().filter_map(|(_, line)| line.strip_suffix(b"\r\n")) {
        for utf8 in [false, true] {
            let first = format!("{:?}", command::parse(line, utf8));
            assert_eq!(first, format!("{:?}", command::parse(line, utf8)));
        }
    }
}

/// The lines that the reader finds.
fn lines<'a>(input: impl Iterator<Item = &'a [u8]>) -> Vec<(Framed, Vec<u8>)> {
    let (mut reader, mut buffer, mut found) = (LineReader::default(), Vec::new(), Vec::new());
    for piece in input {
        buffer.extend_from_slice(piece);
        loop {
            match reader.next(&buffer, 64, 1024) {
                framed @ Framed::Line(bytes) => {
                    found.push((framed, buffer.drain(..bytes).collect()));
                }
                // The size of a line that is too long depends on the pieces.
                Framed::TooLong(bytes) => {
                    buffer.drain(..bytes);
                    found.push((Framed::TooLong(0), Vec::new()));
                }
                Framed::More { discard } => {
                    buffer.drain(..discard);
                    break;
                }
                end => {
                    found.push((end, Vec::new()));
                    return found;
                }
            }
        }
    }
    found
}

/// A valid address has no control characters, and its text is valid again.
pub fn address(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    for utf8 in [false, true] {
        let Ok(address) = Address::parse(text, utf8) else { continue };
        let written = address.as_str();
        assert!(!written.chars().any(char::is_control), "{written:?}");
        assert!(utf8 || written.is_ascii(), "{written:?}");
        assert_eq!(Address::parse(written, utf8).as_ref(), Ok(&address));
    }
    if let Ok(sender) = Address::parse_sender(text) {
        assert!(!sender.as_str().chars().any(char::is_control), "{sender}");
        assert_eq!(Address::parse_sender(sender.as_str()).as_ref(), Ok(&sender));
    }
}

/// Replies do not depend on how they arrive, and have a maximum size.
pub fn reply(data: &[u8]) {
    let Some((whole, cut)) = pieces(data) else { return };
    let replies = replies(std::iter::once(whole));
    assert_eq!(replies, self::replies(cut), "cutting changes the replies");
}

fn replies<'a>(input: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
    let (mut parser, mut found) = (ReplyParser::new(512, 16), Vec::new());
    for mut piece in input {
        while !piece.is_empty() {
            match parser.push(piece) {
                Ok((taken, reply)) => {
                    piece = &piece[taken..];
                    found.extend(reply.map(|reply| format!("{reply:?}")));
                }
                Err(garbage) => {
                    found.push(format!("{garbage:?}"));
                    return found;
                }
            }
        }
    }
    found
}

/// The end and the stored form of a text do not depend on how it arrives, and only CRLF.CRLF ends
/// it.
pub fn text(data: &[u8]) {
    let Some((whole, cut)) = pieces(data) else { return };
    let found = ending(std::iter::once(whole));
    assert_eq!(found, ending(cut), "cutting changes the end");
    let expected = if whole.starts_with(b".\r\n") {
        Some(3)
    } else {
        whole.windows(5).position(|five| five == b"\r\n.\r\n").map(|at| at + 5)
    };
    assert_eq!(found.0, expected);
}

/// The position of the end, if there is one, and the stored text.
fn ending<'a>(input: impl Iterator<Item = &'a [u8]>) -> (Option<usize>, Vec<u8>) {
    let (mut scanner, mut before, mut text) = (TextScanner::new(Framing::Data), 0, Vec::new());
    for piece in input {
        let scan = scanner.scan(piece);
        before += scan.consumed;
        text.extend_from_slice(&scan.text);
        if scan.end {
            return (Some(before), text);
        }
    }
    (None, text)
}

/// Any DSN to our return paths can be parsed, with the same result each time.
pub fn report(data: &[u8]) {
    let found = classify_dsn(data);
    assert!(found.len() <= 1000);
    assert_eq!(found, classify_dsn(data));
    let text = String::from_utf8_lossy(data);
    for word in text.split_whitespace() {
        assert!(VerpToken::open(&[], word).is_err(), "nobody has signed it");
    }
}

/// Removed header fields do not depend on how a header arrives.
pub fn header(data: &[u8]) {
    let Some((whole, cut)) = pieces(data) else { return };
    let found = passed(std::iter::once(whole));
    assert!(found.len() <= whole.len() + "X-Mailbox-Line: \r\n".len());
    assert_eq!(found, passed(cut), "cutting changes it");
}

/// The filtered text.
fn passed<'a>(input: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let own = OwnFields::new(Default::default(), "mx1.test", true);
    let mut header = Normalizer::new(Some(own), &Limits::default());
    let mut kept = Vec::new();
    for piece in input {
        let rest = header.feed(piece, &mut kept);
        kept.extend_from_slice(rest);
    }
    header.finish(&mut kept);
    kept
}

/// A spool with some messages: its disk, segment files and texts.
struct Base {
    disk: SimFs,
    segments: Vec<PathBuf>,
    texts: BTreeMap<EntryId, Vec<u8>>,
}

static BASE: LazyLock<Base> = LazyLock::new(|| block_on(base()));

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(work)
}

fn config() -> SpoolConfig {
    let limits = Limits {
        segment_bytes: 1 << 20,
        disk_reserve_bytes: 0,
        inline_message_bytes_max: 2048,
        fresh_message_bytes_max: 8192,
        ..Limits::default()
    };
    SpoolConfig { dir: PathBuf::from("/spool"), node_id: 1, limits: Arc::new(limits) }
}

async fn base() -> Base {
    let disk = SimFs::new();
    let (spool, _) = Spool::open(config(), Arc::new(disk.clone())).expect("an empty spool");
    let mut texts = BTreeMap::new();
    for number in 0..6 {
        let text = format!("Subject: {number}\r\n\r\n").into_bytes();
        let text = [text, vec![b'a' + number; 700 * usize::from(number)]].concat();
        let mut draft = spool.begin(0).expect("room");
        draft.push(&text).await.expect("a write");
        let queued = draft.commit(envelope()).await.expect("a commit");
        texts.insert(queued.id, text);
    }
    let disk = disk.kill();
    let is_segment = |path: &PathBuf| disk.content(path).is_some_and(|file| file.len() > 512);
    let segments = disk.names().into_iter().filter(is_segment).collect();
    Base { disk, segments, texts }
}

fn envelope() -> Envelope {
    let address = Address::parse("user@acme.test", false).expect("an address");
    Envelope {
        recipients: vec![Recipient::new(address)],
        origin: Origin {
            ip: None,
            helo: "client.test".into(),
            received_at_us: 1_780_000_000_000_000,
            ..Origin::default()
        },
        ..Envelope::default()
    }
}

/// A spool with damaged segments can be opened, and each text that it returns is unchanged. Five
/// bytes of input are one damage: the position and the new byte. The first byte can cut the file.
pub fn segment(data: &[u8]) {
    let Some((&cut, damages)) = data.split_first() else { return };
    let base = &*BASE;
    let disk = base.disk.kill();
    for path in &base.segments {
        disk.damage(path, |file| damage(file, cut, damages));
    }
    block_on(async {
        let Ok((spool, recovered)) = Spool::open(config(), Arc::new(disk)) else { return };
        let mut given_out = 0;
        for entry in recovered.flatten() {
            let Ok(Some(message)) = spool.load(entry.id) else { continue };
            if let Some(text) = whole_text(&message).await {
                assert_eq!(Some(&text), base.texts.get(&entry.id), "a text nobody put in");
                given_out += 1;
            }
        }
        let is_whole = cut <= 128 && damages.len() < 5;
        assert!(!is_whole || given_out == base.texts.len(), "nothing is damaged, all is there");
        let _ = spool.close().await;
    });
}

fn damage(file: &mut Vec<u8>, cut: u8, damages: &[u8]) {
    // Only zeros follow the records.
    let used = file.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    for &[place @ .., value] in damages.as_chunks::<5>().0.iter().take(8) {
        let at = u32::from_le_bytes(place);
        if let Some(byte) = file.get_mut(at as usize % used.max(1)) {
            *byte = value;
        }
    }
    if cut > 128 {
        file.truncate(used * usize::from(255 - cut) / 127);
    }
}

async fn whole_text(message: &Message) -> Option<Vec<u8>> {
    let (mut reader, mut text) = (message.text(), Vec::new());
    while let Some(chunk) = reader.next_chunk().await.ok()? {
        text.extend_from_slice(&chunk);
    }
    Some(text)
}
