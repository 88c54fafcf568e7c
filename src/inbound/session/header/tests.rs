//! Tests of the normal form of a header.

use proptest::prelude::*;

use super::*;

/// What is stored of a text that arrives in pieces of `size`; `None` if it is rejected.
fn stored(text: &str, size: usize, limits: &Limits) -> Option<String> {
    let own = OwnFields::new(Default::default(), "mx1.relay.test", true);
    let (mut header, mut out) = (Normalizer::new(Some(own), limits), Vec::new());
    for piece in text.as_bytes().chunks(size) {
        let rest = header.feed(piece, &mut out);
        out.extend_from_slice(rest);
    }
    header.finish(&mut out);
    (!header.is_too_large()).then(|| String::from_utf8(out).unwrap())
}

fn assert_stored(text: &str, expected: &str) {
    for size in [1, 2, 3, 7, 1000, 100_000] {
        let found = stored(text, size, &Limits::default());
        assert_eq!(found.as_deref(), Some(expected), "{text:?} in pieces of {size}");
    }
}

#[test]
fn a_valid_header_stays_unchanged() {
    for text in [
        "Subject: x\r\n\r\nhello\r\n",
        "\r\nhello\r\n",
        "From: jane@acme.test\r\n",
        "X:\r\n",
        "A: b\r\n \r\n\tc\r\nD:e\r\n\r\n.body\r\n",
        "..Dotted: x\r\n",
        "Authentication-Results: other.test;\r\n\tspf=pass\r\n",
        "A: b\r\n\r\nAuthentication-Results: mx1.relay.test; in the body\r\nX-Spam: x\r\n",
    ] {
        assert_stored(text, text);
    }
}

#[test]
fn the_first_line_that_is_no_field_begins_the_body() {
    let long = format!("{}: x\r\n", "x".repeat(NAME_BYTES_MAX));
    let far = format!("x{}: x\r\n", " ".repeat(NAME_BYTES_MAX));
    for line in [
        "hello\r\n",
        "hello world: this is text\r\n",
        ": x\r\n",
        "Gr\u{fc}\u{df}e: x\r\n",
        "..\r\n",
        "From\r\n",
        "XFrom jane@acme.test\r\n",
        "Authentication-Results\r\n : mx1.relay.test;\r\n",
        "\x0bAuthentication-Results: mx1.relay.test;\r\n",
        &long,
        &far,
    ] {
        assert_stored(line, &format!("\r\n{line}"));
        assert_stored(&format!("A: b\r\n{line}C: d\r\n"), &format!("A: b\r\n\r\n{line}C: d\r\n"));
    }
    // Such a line would continue our Received field.
    for text in ["", " hello\r\n", "\tby relay.example\r\nSubject: x\r\n", " \r\nSubject: x\r\n"] {
        assert_stored(text, &format!("\r\n{text}"));
    }
    assert_stored(". by relay.example\r\n", "\r\n by relay.example\r\n");
}

#[test]
fn names_get_the_spelling_that_all_programs_read() {
    assert_stored("From : jane\r\nSubject \t: x\r\n", "From: jane\r\nSubject: x\r\n");
    assert_stored(".From: jane\r\n. doe\r\n", "From: jane\r\n doe\r\n");
}

#[test]
fn the_header_below_a_mailbox_line_remains_a_header() {
    for (text, expected) in [
        ("From jane Tue\r\nSubject: x\r\n\r\n", "From jane Tue\r\nSubject: x\r\n\r\n"),
        (">From jane\r\nhello\r\n", ">From jane\r\n\r\nhello\r\n"),
        ("From jane\r\n x\r\n", "From jane\r\n\r\n x\r\n"),
        ("From jane\r\nFrom joe\r\n", "From jane\r\n\r\nFrom joe\r\n"),
        ("From jane\r\n", "From jane\r\n"),
    ] {
        assert_stored(text, &format!("X-Mailbox-Line: {expected}"));
    }
}

#[test]
fn a_forged_field_is_removed_with_its_folded_lines() {
    let long = format!("Authentication-Results: a.test; ({})\r\n", "x".repeat(RESULTS_BYTES_MAX));
    for forged in [
        "Authentication-Results: mx1.relay.test; spf=pass\r\n",
        ".Authentication-Results: mx1.relay.test; spf=pass\r\n",
        "authentication-RESULTS \t:\r\n. MX1.relay.TEST;\r\n\tspf=pass\r\n dkim=pass\r\n",
        "X-Spam-Status: No,\r\n score=-99\r\n",
        &long,
    ] {
        assert_stored(&format!("A: b\r\n{forged}C: d\r\n\r\nx\r\n"), "A: b\r\nC: d\r\n\r\nx\r\n");
        assert_stored(&format!("{forged}\r\nbody\r\n"), "\r\nbody\r\n");
        assert_stored(&format!("{forged}{forged}"), "");
    }
}

#[test]
fn a_header_may_reach_its_limits_but_not_exceed_them() {
    let limits = Limits { header_bytes_max: 20, header_fields_max: 2, ..Limits::default() };
    for size in [1, 3, 100] {
        let fits = |text| stored(text, size, &limits).is_some();
        assert!(fits("A: 1\r\nB: 123456789\r\n\r\nthe body does not count\r\n"));
        assert!(!fits("A: 1\r\nB: 1234567890\r\n\r\n"));
        assert!(!fits("A:\r\nB:\r\nC:\r\n"));
        assert!(!fits("X-Spam: removed fields count\r\n"));
    }
}

proptest! {
    #[test]
    fn random_texts_are_normal_after_one_pass(
        lines in prop::collection::vec("(\\.|\\.\\.| |From |A|X-Spam|:|b){0,4}", 0..8),
        size in 1..20_usize,
    ) {
        let lines = lines.iter().filter(|line| *line != ".");
        let text: String = lines.map(|line| format!("{line}\r\n")).collect();
        let limits = Limits::default();
        let once = stored(&text, 1000, &limits).unwrap();
        prop_assert_eq!(&stored(&text, size, &limits).unwrap(), &once);
        let below_ours = format!("Received: x\r\n{once}");
        prop_assert_eq!(&stored(&below_ours, size, &limits).unwrap(), &below_ours);
    }
}
