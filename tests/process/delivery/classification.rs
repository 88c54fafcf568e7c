//! Scores the classification of labelled replies and bounces. `tests/data/SOURCES.md` lists their
//! sources.

use std::path::PathBuf;

use mxfleet_base::smtp::Stage;
use mxfleet_delivery::verdict::{Classification, RejectionClass, classify_dsn, classify_text};
use test_servers::corpus;

/// Counts of true positives, false positives and misses.
#[derive(Debug, Default)]
struct Score {
    hits: usize,
    false_positives: Vec<String>,
    missed: Vec<String>,
}

impl Score {
    fn add(&mut self, expected: &str, class: RejectionClass, what: String) {
        match (expected == "unknown_user", class == RejectionClass::UnknownUser) {
            (true, true) => self.hits += 1,
            (true, false) => self.missed.push(what),
            (false, true) => self.false_positives.push(what),
            (false, false) => {}
        }
    }

    fn check(&self, recall_min: f64) {
        let wanted = self.hits + self.missed.len();
        println!("{} of {wanted} found; missed: {:#?}", self.hits, self.missed);
        assert!(self.false_positives.is_empty(), "{:#?}", self.false_positives);
        assert!(self.hits as f64 >= recall_min * wanted as f64, "{:#?}", self.missed);
    }
}

#[test]
fn labelled_replies_give_no_false_positive_and_few_misses() {
    let mut score = Score::default();
    for row in include_str!("../../data/replies.tsv").lines().skip(1) {
        let columns: Vec<&str> = row.split('\t').collect();
        let [code, enhanced, text, expected, _source] = columns[..] else { panic!("{row}") };
        if expected == "ambiguous" {
            continue;
        }
        let raw = format!("{code} {enhanced} {}", text.replace("\\n", "\n"));
        let classification = classify_text(Stage::Rcpt, &raw);
        score.add(expected, classification.class, format!("{raw} ({})", classification.why));
    }
    score.check(0.95);
}

#[test]
fn written_replies_give_no_false_positive_and_few_misses() {
    let mut score = Score::default();
    for row in include_str!("../../data/written.tsv").lines().skip(1) {
        let (expected, reply) = row.split_once('\t').unwrap_or_else(|| panic!("{row}"));
        let classification = classify_text(Stage::Rcpt, reply);
        let why = classification.why;
        assert_eq!(
            expected == "temporary",
            classification.class == RejectionClass::Temporary,
            "{reply} ({why})"
        );
        score.add(expected, classification.class, format!("{reply} ({why})"));
    }
    score.check(0.95);
}

#[test]
fn relay_rejections_are_distinguished_from_message_rejections() {
    let mut wrong = Vec::new();
    for row in include_str!("../../data/relay.tsv").lines().skip(1) {
        let columns: Vec<&str> = row.splitn(3, '\t').collect();
        let [expected, stage, reply] = columns[..] else { panic!("{row}") };
        let classification = classify_text(stage.parse().unwrap(), reply);
        if classification.class.as_str() != expected {
            wrong.push(format!("{row} ({})", classification.why));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn found_replies_give_no_false_positive_and_few_misses() {
    let mut score = Score::default();
    for row in include_str!("../../data/found.tsv").lines().skip(1) {
        let columns: Vec<&str> = row.split('\t').collect();
        let [_batch, expected, reply, _source] = columns[..] else { panic!("{row}") };
        if expected == "ambiguous" {
            continue;
        }
        let Classification { class, why, .. } = classify_text(Stage::Rcpt, reply);
        assert_eq!(expected == "temporary", class == RejectionClass::Temporary, "{reply} ({why})");
        score.add(expected, class, format!("{reply} ({why})"));
    }
    score.check(0.95);
}

#[test]
fn labelled_notifications_give_no_false_positive_and_few_misses() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/dsn");
    let mut score = Score::default();
    for row in include_str!("../../data/dsn.tsv").lines().skip(1) {
        let columns: Vec<&str> = row.split('\t').collect();
        let [file, expected, recipient, ..] = columns[..] else { panic!("{row}") };
        if expected == "ambiguous" {
            continue;
        }
        let found = classify_dsn(&std::fs::read(folder.join(file)).unwrap());
        let ours = found.iter().find(|found| found.recipient.eq_ignore_ascii_case(recipient));
        let class = ours.map_or(RejectionClass::OtherPermanent, |found| found.class);
        score.add(expected, class, format!("{file} {recipient}: {found:?}"));
        // Recipients without a label are errors of the parser.
        let labels = include_str!("../../data/dsn.tsv").lines().filter(|row| row.starts_with(file));
        let labels: Vec<&str> = labels.collect();
        for other in found.iter().filter(|found| found.class == RejectionClass::UnknownUser) {
            let name = other.recipient.to_lowercase();
            assert!(labels.iter().any(|row| row.to_lowercase().contains(&name)), "{file} {name}");
        }
    }
    score.check(0.85);
}

#[test]
fn a_rejection_of_a_message_names_the_relay_at_no_stage() {
    let replies = corpus::rejections_of_messages().into_iter().chain(corpus::unknown_users());
    let mut wrong = Vec::new();
    for reply in replies.chain(corpus::UNEXPLAINED.map(str::to_owned)) {
        for stage in [Stage::Rcpt, Stage::FinalDot] {
            let found = classify_text(stage, &reply);
            if found.class == RejectionClass::RelayRejected {
                wrong.push(format!("{stage} {reply}: {}", found.why));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
