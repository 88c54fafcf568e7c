//! The checks of the fuzz target for the answers of filters and the changes of a header. Header and
//! answer are inflated, so that work that grows with their product is too slow for
//! `tests/fuzz/run`.

use mxfleet_base::smtp::dots::{Framing, TextScanner};
use mxfleet_inbound::filter::fuzzing::{Filtered, filter};

const OWN: &str = "Authentication-Results: relay.test;\r\n\tspf=none\r\n";
const RECEIVED: &str = "Received: by us\r\n";
const FIELDS: &str = "A: 1\r\nReceived: 2\r\n\t3\r\n..B : 4\r\nAuthentication-Results: 5\r\n";

/// The first byte selects the inflation. The rest is the JSON of Rspamd, or a milter's packets.
/// Whatever a filter answers, the customer gets the header that the next filter sees, with our
/// fields, and nothing ends the header or the text early.
pub fn answer(data: &[u8]) {
    let Some((size, answer)) = data.split_first() else { return };
    let times = 2500 >> (size % 16);
    let stored = format!("{RECEIVED}{}", FIELDS.repeat(times));
    let answer = match answer.starts_with(b"{") {
        true => answer.to_vec(),
        false => [&answer.repeat(1 + times / 4)[..], b"\0\0\0\x01c"].concat(),
    };
    let Some(Filtered { seen, delivered, body }) = filter(OWN, stored.into(), &answer) else {
        return;
    };
    assert!(seen == delivered, "the customer gets another header");
    let has = |part: &str| seen.windows(part.len()).any(|found| found == part.as_bytes());
    assert!(seen.starts_with(OWN.as_bytes()) && has(RECEIVED), "a field of ours is missing");
    assert!(seen.ends_with(b"\r\n") && !has("\r\n\r\n"), "the header ends early");
    let text = [&seen[..], b"\r\n", &body.unwrap_or_default(), b".\r\n"].concat();
    let scan = TextScanner::new(Framing::Data).scan(&text);
    assert!(scan.end && scan.consumed == text.len(), "the text ends elsewhere");
    assert!(scan.text == &text[..text.len() - 3], "the text has a bare line end");
}
