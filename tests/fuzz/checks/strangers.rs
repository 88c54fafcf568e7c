//! The checks of the fuzz targets for DNS records, header fields and MIME. Their input
//! is inflated to the largest size that a stranger can choose, so that work or memory that grows
//! faster than the input exceeds the limits in `tests/fuzz/run`.

use mxfleet_base::authentication::{Evidence, fuzzing};
use mxfleet_base::config::Limits;
use mxfleet_base::mime::{self, Entity};
use mxfleet_base::smtp::dots::{Framing, TextScanner};
use mxfleet_delivery::verdict::parse_dsn;
use mxfleet_service::operators::mail::Mail;

/// Separates the parts of an input.
const SEPARATOR: u8 = 0xfe;
/// The longest DNS message.
const RESPONSE_BYTES_MAX: usize = 65_535;

/// The input with every second part repeated. Its first byte selects the size, up to `bytes_max`.
fn inflated(data: &[u8], bytes_max: usize) -> Vec<u8> {
    let Some((size, data)) = data.split_first() else { return Vec::new() };
    let parts: Vec<&[u8]> = data.split(|byte| *byte == SEPARATOR).collect();
    let share = (bytes_max.saturating_sub(data.len()) >> (size % 16)) / (parts.len() / 2).max(1);
    let count = |place: usize, part: &[u8]| 1 + place % 2 * share / part.len().max(1);
    parts.iter().enumerate().flat_map(|(place, part)| part.repeat(count(place, part))).collect()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// No record expands to more than a name and one escaped value, whatever the sender is.
pub fn spf(data: &[u8]) {
    let record = format!("v=spf1 {}", text(&inflated(data, 4080)));
    for local_part in ["jane".to_owned(), "+".repeat(2048), "a.".repeat(1024)] {
        for name in fuzzing::spf_names(&record, &local_part) {
            assert!(name.len() <= 8192, "{} bytes", name.len());
        }
    }
}

/// The results are few and short, and do not depend on how a message arrives. What follows the last
/// NUL is the record of all keys.
pub fn dkim(data: &[u8]) {
    let limits = Limits::default();
    let input = inflated(data, limits.header_bytes_max);
    let end = input.iter().rposition(|byte| *byte == 0);
    let (message, key) =
        end.map_or((&input[..], &[][..]), |end| (&input[..end], &input[end + 1..]));
    let key = text(&key[..key.len().min(RESPONSE_BYTES_MAX)]);
    // The session has repaired the line ends by then.
    let message = TextScanner::new(Framing::Chunks).scan(message).text;
    let findings = |size: usize| {
        let mut evidence = Evidence::new("a.test", limits.header_bytes_max, 5);
        message.chunks(size).for_each(|piece| evidence.feed(piece));
        fuzzing::author_and_dkim_results(evidence, &key)
    };
    let (author, signatures) = findings(usize::MAX);
    assert!(signatures.len() <= 5 && signatures.iter().all(|one| one.domain.len() <= 255));
    assert_eq!((author, signatures), findings(1 + data.len() % 7), "cutting changes it");
}

/// Any text can be read as a record and as a From field, and an author is a host name.
pub fn dmarc(data: &[u8]) {
    let record = format!("v=DMARC1; {}", text(&inflated(data, RESPONSE_BYTES_MAX)));
    std::hint::black_box(fuzzing::has_dmarc_record(&[record]));
    let bytes_max = Limits::default().header_bytes_max;
    let mut evidence = Evidence::new("a.test", bytes_max, 5);
    evidence.feed(&[b"From:", &inflated(data, bytes_max - 16)[..], b"\r\n\r\n"].concat());
    let author = fuzzing::author_and_dkim_results(evidence, "").0.unwrap_or_default();
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
    assert!(author.len() <= 255 && author.bytes().all(is_plain), "{author}");
}

/// No response takes much room in the cache.
pub fn answer(data: &[u8]) {
    let bytes = mxfleet_base::resolver::fuzzing::cached_bytes(&inflated(data, RESPONSE_BYTES_MAX));
    assert!(bytes.unwrap_or_default() <= 320 * 1024, "{bytes:?}");
}

/// All readers of MIME end, with results of a bounded size.
pub fn mime(data: &[u8]) {
    let input = inflated(data, mime::BYTES_MAX);
    let message = Entity::parse(&input);
    assert!(message.addresses("From").count() <= input.len());
    assert!(message.text().plain.len() <= 4 * input.len() + 256);
    assert!(Mail::read(&input).delivered_to.len() <= input.len());
    // A node classifies only the recipient of the return path, which can be any of them.
    let entries = parse_dsn(&input);
    let count = entries.len();
    let chosen = entries.into_iter().nth(data.len() % count.max(1));
    let reply = chosen.and_then(|entry| entry.classify().reply).unwrap_or_default();
    assert!(reply.len() <= 4 * input.len() + 256);
}
