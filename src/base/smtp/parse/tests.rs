//! Replies as servers send them.

use super::*;
use proptest::prelude::*;

fn parser() -> ReplyParser {
    ReplyParser::new(8192, 128)
}

fn parse(bytes: &[u8]) -> Result<Option<Reply>, ReplyParseError> {
    parser().push(bytes).map(|(_, reply)| reply)
}

#[test]
fn a_reply_has_its_code_its_enhanced_code_and_its_text() {
    let reply = parse(b"550 5.1.1 <a@b.test>: no\r\n").unwrap().unwrap();
    assert_eq!(reply, Reply::new(550, Enhanced(5, 1, 1), "<a@b.test>: no"));
    assert_eq!(parse(b"250\r\n").unwrap().unwrap(), Reply::plain(250, ""));
    assert_eq!(parse(b"354 go\n").unwrap().unwrap(), Reply::plain(354, "go"));
}

#[test]
fn the_lines_of_a_reply_are_kept_without_the_codes() {
    let reply = parse(b"550-5.1.1 one\r\n550-5.1.1\r\n550 5.7.1 two\r\n").unwrap().unwrap();
    assert_eq!(reply.enhanced, Some(Enhanced(5, 1, 1)));
    assert_eq!(reply.lines, ["one", "", "5.7.1 two"]);
}

#[test]
fn the_last_line_decides_when_the_codes_differ() {
    assert_eq!(parse(b"250-almost\r\n451 not quite\r\n").unwrap().unwrap().code, 451);
}

#[test]
fn replies_in_one_segment_are_parsed_one_by_one() {
    let bytes = b"250 a\r\n550 b\r\n354 c";
    let mut parser = parser();
    let (taken, first) = parser.push(bytes).unwrap();
    assert_eq!((taken, first.unwrap().code), (7, 250));
    let (more, second) = parser.push(&bytes[taken..]).unwrap();
    assert_eq!((more, second.unwrap().code), (7, 550));
    assert_eq!(parser.push(&bytes[taken + more..]), Ok((5, None)));
    assert!(parser.has_partial_reply());
}

#[test]
fn the_code_counts_whatever_follows_it() {
    for (line, text) in [
        ("250OK id=1", "OK id=1"),
        ("250\tok", "ok"),
        ("250_x", "_x"),
        ("250:ok", ":ok"),
        (" 250 ok", "ok"),
        ("250", ""),
        ("250 ok\r", "ok"),
        ("250 gr\u{fc}n", "gr\u{fc}n"),
    ] {
        let reply = parse(format!("{line}\r\n").as_bytes()).unwrap();
        assert_eq!(reply, Some(Reply::plain(250, text)), "{line:?}");
    }
}

#[test]
fn lines_without_a_code_are_not_replies() {
    for line in ["hello", "", "25", "2500 x", "150 x", "650 x", "\x16\x03\x01"] {
        assert_eq!(parse(format!("{line}\r\n").as_bytes()), Ok(None), "{line:?}");
        let reply = parse(format!("{line}\r\n250 ok\r\n").as_bytes()).unwrap();
        assert_eq!(reply, Some(Reply::plain(250, "ok")), "{line:?}");
    }
    let reply = parse(b"250-a\r\nb\r\n250 c\r\n").unwrap().unwrap();
    assert_eq!(reply.lines, ["a", "b", "c"]);
}

#[test]
fn the_beginning_of_a_long_reply_is_stored() {
    let reply = parse(format!("250 {}\r\n", "x".repeat(20_000)).as_bytes()).unwrap().unwrap();
    assert_eq!((reply.code, reply.text().len()), (250, 8188));
    let reply = parse(format!("{}550 no\r\n", "250-x\r\n".repeat(500)).as_bytes());
    let reply = reply.unwrap().unwrap();
    assert_eq!((reply.code, reply.lines.len()), (550, 128));
    assert_eq!(parse("250-x\r\n".repeat(200_000).as_bytes()), Err(ReplyParseError::TooLong));
    assert_eq!(parser().push(&vec![b'x'; 2_000_000]), Err(ReplyParseError::TooLong));
}

#[test]
fn an_interrupted_reply_counts_if_its_code_is_known() {
    let interrupted = |bytes: &[u8]| {
        let mut parser = parser();
        assert_eq!(parser.push(bytes).unwrap().1, None);
        parser.take_partial_reply().map(|reply| (reply.code, reply.text()))
    };
    assert_eq!(interrupted(b"250-taken\r\n"), Some((250, "taken".to_owned())));
    assert_eq!(interrupted(b"250 taken"), Some((250, "taken".to_owned())));
    assert_eq!(interrupted(b"250-taken\r\n550"), Some((550, "taken ".to_owned())));
    assert_eq!(interrupted(b"25"), None);
    assert_eq!(interrupted(b"hello\r\n"), None);
}

#[test]
fn complete_lines_can_be_dropped() {
    for (bytes, is_midway) in [("Welcome!\r\n", false), ("250-x\r\n", false), ("Wel", true)] {
        let mut parser = parser();
        assert_eq!(parser.push(bytes.as_bytes()).unwrap().1, None);
        parser.discard_partial_reply();
        assert_eq!(parser.has_partial_reply(), is_midway, "{bytes:?}");
    }
}

#[test]
fn some_texts_are_clear_without_a_code() {
    let code = |text| reply_without_code(text).map(|reply| reply.code);
    assert_eq!(code("2.0.0 queued as 1"), Some(250));
    assert_eq!(code("5.7.1 rejected"), Some(550));
    assert_eq!(code("Ok: queued as 1"), Some(250));
    for unclear in ["", "okay?", "queued", "SSH-2.0-OpenSSH_9.2"] {
        assert_eq!(code(unclear), None, "{unclear:?}");
    }
}

#[test]
fn hostile_text_is_made_printable() {
    let reply = parse(b"550 5.1.1 a\0b\x1b[31m\rc\xff\td\r\n").unwrap().unwrap();
    assert_eq!(reply.lines, ["a?b?[31m?c\u{fffd} d"]);
}

/// The replies in input that arrives in these pieces, and the final error.
fn run(pieces: &[&[u8]]) -> (Vec<Reply>, Option<ReplyParseError>) {
    let mut parser = ReplyParser::new(64, 4);
    let mut replies = Vec::new();
    for piece in pieces {
        let mut rest = *piece;
        while !rest.is_empty() {
            match parser.push(rest) {
                Ok((taken, reply)) => {
                    replies.extend(reply);
                    rest = &rest[taken..];
                }
                Err(garbage) => return (replies, Some(garbage)),
            }
        }
    }
    (replies, None)
}

proptest! {
    #[test]
    fn replies_do_not_depend_on_the_pieces(
        bytes in proptest::collection::vec(
            prop_oneof![
                Just(b"250 ok\r\n".to_vec()), Just(b"550-5.1.1 a\r\n".to_vec()),
                Just(b"\r\n".to_vec()), Just(b"4".to_vec()), Just(b"451 ".to_vec()),
                proptest::collection::vec(any::<u8>(), 0..40),
            ],
            0..6,
        ),
        cuts in proptest::collection::vec(any::<prop::sample::Index>(), 0..6),
    ) {
        let bytes = bytes.concat();
        let mut at: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
        at.extend([0, bytes.len()]);
        at.sort_unstable();
        let pieces: Vec<&[u8]> = at.windows(2).map(|w| &bytes[w[0]..w[1]]).collect();
        let single: Vec<&[u8]> = bytes.chunks(1).collect();
        let whole = run(&[&bytes]);
        prop_assert_eq!(&run(&pieces), &whole);
        prop_assert_eq!(&run(&single), &whole);
    }
}
