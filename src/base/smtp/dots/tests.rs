//! What is stored does not depend on how the text arrives, and has no end of DATA in it.

use proptest::prelude::*;

use super::Framing::{Chunks, Data};
use super::*;

#[derive(Debug, PartialEq, Eq)]
struct Read {
    text: Vec<u8>,
    /// What follows the final dot, if there is one.
    behind: Option<Vec<u8>>,
    bytes: u64,
}

/// Scan `input` in pieces that end at `cuts`.
fn read(framing: Framing, input: &[u8], cuts: &[usize]) -> Read {
    let (mut scanner, mut text, mut at) = (TextScanner::new(framing), Vec::new(), 0);
    for piece in pieces(input, cuts) {
        let scan = scanner.scan(piece);
        text.extend_from_slice(&scan.text);
        at += scan.consumed;
        if scan.end {
            return Read { text, behind: Some(input[at..].to_vec()), bytes: scanner.bytes() };
        }
    }
    if framing == Chunks {
        text.extend_from_slice(scanner.finish());
    }
    Read { text, behind: None, bytes: scanner.bytes() }
}

fn pieces<'a>(input: &'a [u8], cuts: &[usize]) -> Vec<&'a [u8]> {
    let mut ends: Vec<usize> = cuts.iter().map(|cut| cut % (input.len() + 1)).collect();
    ends.push(input.len());
    ends.sort_unstable();
    let mut from = 0;
    ends.iter().map(|&end| &input[std::mem::replace(&mut from, end)..end]).collect()
}

/// Bytes that matter, in any order.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(b"\r\n.a\0".to_vec()), 0..40)
}

fn cuts() -> impl Strategy<Value = Vec<usize>> {
    prop::collection::vec(0..1000_usize, 0..10)
}

#[test]
fn a_regular_text_is_not_copied() {
    let scan = TextScanner::new(Data).scan(b"a\r\n..b\r\n.\r\nQUIT\r\n");
    assert!(matches!(
        scan,
        Scan { text: Cow::Borrowed(b"a\r\n..b\r\n"), consumed: 11, end: true, .. }
    ));
}

#[test]
fn line_ends_are_normalized_and_a_false_end_is_text() {
    for (sent, stored) in [
        ("a\nb\n\nc", "a\r\nb\r\n\r\nc"),
        ("10%\r50%\r\r100%", "10% 50%  100%"),
        ("a\r\r\nb\0c", "a\r\nb c"),
        ("a\n..b", "a\r\n..b"),
        ("a\n.\nb", "a\r\n..\r\nb"),
        ("a\n.\r\nb", "a\r\n..\r\nb"),
        ("a\r\n.\nb", "a\r\n..\r\nb"),
        ("a\r\n.\r\r\nb", "a\r\n..\r\nb"),
        ("a\r\n.\0\r\nb", "a\r\n.. \r\nb"),
        ("a\r.\rb", "a . b"),
    ] {
        let text = read(Data, format!("{sent}\r\n.\r\n").as_bytes(), &[]).text;
        assert_eq!(String::from_utf8(text).unwrap(), format!("{stored}\r\n"), "{sent:?}");
    }
}

#[test]
fn a_text_may_be_empty() {
    let empty = Read { text: Vec::new(), behind: Some(Vec::new()), bytes: 0 };
    assert_eq!(read(Data, b".\r\n", &[1, 2]), empty);
    assert_eq!(read(Chunks, b"", &[]).text, b"");
}

#[test]
fn the_size_has_added_crs_and_no_stuffed_dots() {
    assert_eq!(read(Data, b"..\r\n.a\na.b\r\n.\r\n", &[]).bytes, 11);
    assert_eq!(read(Chunks, b".\r\na\na.b\r\n", &[]).bytes, 11);
}

#[test]
fn chunks_are_stuffed_and_ended() {
    assert_eq!(read(Chunks, b".\r\n.a\n.\n..b", &[]).text, b"..\r\n..a\r\n..\r\n...b\r\n");
    assert_eq!(read(Chunks, b"a\r", &[]).text, b"a\r\n");
}

#[test]
fn a_long_run_of_crs_is_not_withheld() {
    assert_eq!(TextScanner::new(Data).scan(&[b'\r'; 108]).text.len(), 100);
}

proptest! {
    #[test]
    fn the_result_does_not_depend_on_the_pieces(input in bytes(), cuts in cuts()) {
        for framing in [Data, Chunks] {
            prop_assert_eq!(read(framing, &input, &cuts), read(framing, &input, &[]));
        }
    }

    #[test]
    fn no_server_can_find_an_end_in_a_stored_text(input in bytes()) {
        for framing in [Data, Chunks] {
            let text = read(framing, &[&input[..], b"\r\n.\r\n"].concat(), &[]).text;
            for line in text.split_inclusive(|byte| *byte == b'\n') {
                let line = line.strip_suffix(b"\r\n").unwrap();
                prop_assert!(!line.contains(&b'\r') && !line.contains(&0));
                prop_assert_ne!(line.trim_ascii_end(), b".");
            }
        }
    }

    #[test]
    fn unstuffing_restores_the_text(
        input in "(\\.|a|\r\n){0,30}",
        size in 1..9_usize,
    ) {
        let text = read(Chunks, input.as_bytes(), &[]).text;
        let (mut unstuffer, mut restored) = (Unstuffer::default(), Vec::new());
        for mut piece in text.chunks(size) {
            while let Some(part) = unstuffer.next(&mut piece) {
                restored.extend_from_slice(part);
            }
        }
        let end = if input.is_empty() || input.ends_with("\r\n") { "" } else { "\r\n" };
        prop_assert_eq!(String::from_utf8(restored).unwrap(), input + end);
    }

    #[test]
    fn the_first_end_is_the_first_crlf_dot_crlf(input in bytes()) {
        let framed = [b"\r\n", &input[..]].concat();
        let found = framed.windows(5).position(|window| window == b"\r\n.\r\n");
        prop_assert_eq!(read(Data, &input, &[]).behind, found.map(|at| input[at + 3..].to_vec()));
    }
}
