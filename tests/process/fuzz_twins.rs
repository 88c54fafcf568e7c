//! Runs the bodies of the fuzz targets with bounded input: seeds that are split or mutated, and
//! generated input for each parser.

use std::panic::catch_unwind;
use std::path::Path;

use fuzz_checks::{bodies, filters, strangers};
use mxfleet_util::testing::sample_or_full;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::Union;

use crate::support::Rng;

/// A fuzz target and the amount of input that a test run has time for.
struct Target {
    name: &'static str,
    body: fn(&[u8]),
    /// Step between the tested values of the byte that controls how a seed is split.
    step: usize,
    /// Number of mutated seeds at full size.
    rounds: usize,
}

const TARGETS: [Target; 13] = [
    Target { name: "address", body: bodies::address, step: 1, rounds: 3000 },
    Target { name: "answer", body: strangers::answer, step: 17, rounds: 300 },
    Target { name: "command", body: bodies::command, step: 1, rounds: 3000 },
    Target { name: "dkim", body: strangers::dkim, step: 17, rounds: 300 },
    Target { name: "dmarc", body: strangers::dmarc, step: 17, rounds: 300 },
    Target { name: "filter", body: filters::answer, step: 17, rounds: 1000 },
    Target { name: "header", body: bodies::header, step: 1, rounds: 3000 },
    Target { name: "mime", body: strangers::mime, step: 68, rounds: 300 },
    Target { name: "reply", body: bodies::reply, step: 1, rounds: 3000 },
    Target { name: "report", body: bodies::report, step: 1, rounds: 3000 },
    Target { name: "segment", body: bodies::segment, step: 64, rounds: 40 },
    Target { name: "spf", body: strangers::spf, step: 17, rounds: 300 },
    Target { name: "text", body: bodies::text, step: 1, rounds: 3000 },
];

fn files(folder: &str) -> Vec<std::path::PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz").join(folder);
    let entries = std::fs::read_dir(folder).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// The seeds, which `tests/fuzz/run` uses too.
fn seeds(target: &Target) -> Vec<Vec<u8>> {
    let seeds = files(&format!("seeds/{}", target.name));
    seeds.iter().map(|file| std::fs::read(file).unwrap()).collect()
}

#[test]
fn every_fuzz_target_has_a_test_here() {
    let stem = |file: &std::path::PathBuf| file.file_stem().unwrap().display().to_string();
    let mut targets: Vec<String> = files("fuzz_targets").iter().map(stem).collect();
    // Targets of the cluster crate are tested in `cluster/runtime/fuzzing.rs`.
    targets.retain(|target| !target.starts_with("cluster_"));
    assert_eq!(targets, TARGETS.map(|target| target.name));
}

#[test]
fn seeds_parse_the_same_wherever_they_are_split() {
    for target in &TARGETS {
        for mut seed in seeds(target) {
            // The first byte is the size of the pieces, so every position is the end of the first
            // piece once. Other targets read it as data, or as the size to which they inflate.
            assert!(seed.len() <= 256, "{}: a seed too long for that", target.name);
            for byte in (0..=u8::MAX).step_by(target.step) {
                seed[0] = byte;
                (target.body)(&seed);
            }
        }
    }
}

#[test]
fn mutated_seeds_break_nothing() {
    let number = std::env::var("FUZZ_SEED").map_or(1, |text| text.parse().unwrap());
    println!("FUZZ_SEED={number} repeats this");
    for target in &TARGETS {
        let (seeds, mut rng) = (seeds(target), Rng::new(number));
        for _ in 0..sample_or_full(target.rounds / 10, target.rounds) {
            let data = changed(&seeds, &mut rng);
            let done = catch_unwind(|| (target.body)(&data));
            let name = target.name;
            assert!(done.is_ok(), "{name}, FUZZ_SEED={number}: \"{}\"", data.escape_ascii());
        }
    }
}

/// A seed with one to eight mutations.
fn changed(seeds: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut data = seeds[rng.below(seeds.len())].clone();
    for _ in 0..=rng.below(8) {
        let (from, to) = (rng.below(data.len() + 1), rng.below(data.len() + 1));
        let range = from.min(to)..from.max(to);
        match rng.below(6) {
            0 => _ = data.drain(range),
            1 => data.insert(from, rng.roll().to_be_bytes()[0]),
            2 => data.insert(from, b"\r\n\0.<>@\"-: 25"[rng.below(13)]),
            3 => data.truncate(from),
            // Repeat a part, or insert one of another seed.
            4 => {
                let piece = data[range].to_vec();
                data.splice(to..to, piece);
            }
            _ => {
                let other = &seeds[rng.below(seeds.len())];
                let piece = other[rng.below(other.len())..].to_vec();
                data.splice(from..from, piece);
            }
        }
        data.truncate(4096);
    }
    data
}

/// Failing input is printed, not stored: it becomes a test with a name.
fn cases(cases: u32) -> ProptestConfig {
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

/// Input of these words and noise, after one byte that controls the splitting.
fn words(words: &'static [&'static str]) -> impl Strategy<Value = Vec<u8>> {
    let mut parts: Vec<BoxedStrategy<Vec<u8>>> =
        words.iter().map(|word| Just(word.as_bytes().to_vec()).boxed()).collect();
    parts.push(vec(any::<u8>(), 0..6).boxed());
    (1..40u8, vec(Union::new(parts), 0..24)).prop_map(|(size, parts)| {
        let mut data = vec![size];
        data.extend(parts.concat());
        data
    })
}

proptest! {
    #![proptest_config(cases(600))]

    #[test]
    fn commands_parse_the_same_wherever_they_are_split(data in words(&[
        "\r\n", "\n", "\r", "\0", "EHLO a", "MAIL FROM:<", "RCPT TO:<", "a@b.test", ">", " SIZE=1",
        " BODY=8BITMIME", "BDAT 10", " LAST", "NOOP", "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
    ])) {
        bodies::command(&data);
    }

    #[test]
    fn an_accepted_address_is_accepted_again(data in words(&[
        "a", "@", ".", "b.test", "\"", "\\", "[", "]", "IPv6:::1", "127.0.0.1", "ü", "xn--", "%",
        "!", "postmaster", "<", ">", " ", "\t", "-", "ß", "\u{3002}",
    ])) {
        bodies::address(&data[1..]);
    }

    #[test]
    fn replies_parse_the_same_wherever_they_are_split(data in words(&[
        "250 ok\r\n", "550-5.1.1 a\r\n", "550 5.1.1 b\r\n", "4", "51 ", "\r\n", "\n", "\r", "220-",
        "999 x\r\n", "yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy",
    ])) {
        bodies::reply(&data);
    }

    #[test]
    fn the_end_of_data_is_the_same_wherever_a_message_is_split(data in words(&[
        "\r\n", ".", "\r\n.\r\n", "\r\n..", "\n", "\r", "\0", "body", "\r\n.\r", "\n.\r\n",
    ])) {
        bodies::text(&data);
    }

    #[test]
    fn any_bytes_are_parsed_as_a_dsn_within_bounds(data in words(&[
        "Content-Type: multipart/report; boundary=b", "\n", "\r\n", "--b", "--b--", "\n\n",
        "Content-Type: message/delivery-status\n\n", "Content-Type: message/rfc822\n\n",
        "Final-Recipient: rfc822; a@b.test", "Action: failed\n", "Status: 5.1.1\n", "<a@b.test>",
        "Diagnostic-Code: smtp; 550 5.1.1 no", "Content-Transfer-Encoding: base64\n", "rp-aaaa",
        "host x said: 550 User unknown", "X-Failed-Recipients: a@b.test\n", "Subject: x\n", "\0",
    ])) {
        bodies::report(&data[1..]);
    }

    #[test]
    fn any_bytes_are_parsed_as_an_spf_record(data in words(&[
        " ", " -all", " ~all", "a:", "mx/24", " include:", "exists:%{i}.", "%{l1r-}", "%{d2}",
        "%{ir}.%{v}", "%{h}", "%%", "%_", "%{", "}", "redirect=", "exp=", "ip4:1.2.3.4/33",
        "ip6:::1", "ptr:", "a.test",
    ])) {
        strangers::spf(&data);
    }

    #[test]
    fn headers_parse_the_same_wherever_they_are_split(data in words(&[
        "Authentication-Results:", " ", "\t", "\r\n", "\r\n ", "mx1.test", "mx2.test", ";", "(",
        ")", "\\", "\"", "From: a@a.test\r\n", "\r\n\r\n", "A", "\r\n..", "body\r\n", "=", "v=1;",
        "DKIM-Signature: v=1; a=rsa-sha256; d=a.test; s=s; c=relaxed/relaxed; h=from; bh=aaaa; \
         b=aaaa\r\n",
        "DKIM-Signature: v=1; a=ed25519-sha256; d=b.test; s=s; c=simple/simple; h=from:to; \
         bh=YWFh; b=YWFh; l=3\r\n",
    ])) {
        bodies::header(&data);
    }
}

proptest! {
    #![proptest_config(cases(80))]

    #[test]
    fn a_damaged_segment_never_returns_a_wrong_message(data in vec(any::<u8>(), 1..42)) {
        bodies::segment(&data);
    }
}

#[test]
fn an_intact_segment_returns_every_message() {
    bodies::segment(&[0]);
}
