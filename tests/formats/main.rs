//! Every type that a release stores or sends grows only as CONTRIBUTING.md describes.
//!
//! The types are read from the source and compared with the outline that each release has frozen in
//! `tests/data/releases`. Golden files show that some values keep their bytes; this covers every
//! field and variant, of bincode and of JSON.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test may panic")]

mod outline;
mod source;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use outline::{Outline, Usage};

const HEADING: &str = "cluster version ";

static CURRENT: LazyLock<Vec<(Outline, Usage)>> = LazyLock::new(source::formats);

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/releases")
}

/// What is wrong with `current`, given the types of a release with that cluster version.
fn faults(released: &[Outline], current: &[(Outline, Usage)], version: u16) -> Vec<String> {
    let fault = |old: &Outline| {
        // Types may move, and several may have one name.
        let namesakes = current.iter().filter(|(new, _)| new.name() == old.name());
        let fault = |(new, usage): &(Outline, Usage)| old.growth_fault(new, *usage, version);
        let shared = |(new, _): &&(Outline, _)| new.parts.iter().filter(|it| old.has(it)).count();
        match namesakes.clone().max_by_key(shared) {
            _ if namesakes.clone().any(|new| fault(new).is_none()) => None,
            Some(new) => fault(new),
            None => Some(format!("`{}` is gone", old.line)),
        }
    };
    released.iter().filter_map(fault).collect()
}

/// All types in a source text, with this usage.
fn used_as(usage: Usage, source: &str) -> Vec<(Outline, Usage)> {
    source::outlines(source).into_iter().map(|outline| (outline, usage)).collect()
}

#[test]
fn released_formats_grow_only_behind_a_cluster_version() {
    if let Some(folder) = std::env::var_os("FREEZE") {
        let text = format!("{HEADING}{}\n", mxfleet_util::CLUSTER_VERSION);
        let text = CURRENT.iter().fold(text, |text, (outline, _)| text + &outline.render(0));
        std::fs::write(Path::new(&folder).join("formats.txt"), text).unwrap();
    }
    let releases: Vec<_> = releases().read_dir().unwrap().map(|one| one.unwrap().path()).collect();
    assert!(!releases.is_empty());
    for release in releases {
        let text = std::fs::read_to_string(release.join("formats.txt")).unwrap();
        let (heading, types) = text.split_once('\n').unwrap();
        let version = heading.strip_prefix(HEADING).unwrap().parse().unwrap();
        let faults = faults(&Outline::parse(types), &CURRENT, version).join("\n");
        let help = "see \"How formats grow\" in CONTRIBUTING.md";
        assert!(faults.is_empty(), "\n{}:\n{faults}\n{help}\n", release.display());
    }
}

/// Bincode finds a field by its position, and data states only its cluster version. So a type
/// cannot gain a field of a version whose data exists already.
#[test]
fn no_stored_type_gains_another_field_of_cluster_version_19() {
    fn count(outline: &Outline) -> usize {
        let is_new = [": Added<19,", ": OwnerStamp"].iter().any(|it| outline.line.contains(it));
        usize::from(is_new) + outline.parts.iter().map(count).sum::<usize>()
    }
    let stored = CURRENT.iter().filter(|(_, usage)| *usage == Usage::Stored);
    let counts = stored.map(|(outline, _)| (outline.name(), count(outline)));
    let found = BTreeMap::from_iter(counts.filter(|(_, fields)| *fields > 0));
    let expected = [
        ("DomainChange", 1),
        ("Ownership", 1),
        ("RecipientEvent", 2),
        ("RecipientObservation", 2),
        ("ServerReport", 1),
    ];
    assert_eq!(found, expected.into(), "add a variant or a table instead; see CONTRIBUTING.md");
}

#[test]
fn the_formats_of_every_store_and_call_are_found() {
    let names: Vec<&str> = CURRENT.iter().map(|(outline, _)| outline.name()).collect();
    let expected = "Command Edit Tables Domain HostId Ask Head Envelope StatusUpdate Copied Line \
                    TraceQuery QueueAnswer";
    for name in expected.split(' ') {
        assert!(names.contains(&name), "no {name}");
    }
}

#[test]
fn only_gated_additions_at_the_end_are_accepted() {
    const ADDED: &str = "#[serde(skip_serializing_if = \"Added::is_omitted\")] c: Added";
    let check = |source: &str| {
        let released = source::outlines("struct A { a: u8, b: x::B } enum B { X, Y { y: u8 } }");
        let text: String = released.iter().map(|outline| outline.render(0)).collect();
        faults(&Outline::parse(&text), &used_as(Usage::Stored, source), 6)
    };
    let with_fields = |fields: &str| {
        check(&format!("struct A {{ {fields} }} enum B {{ X, Y {{ y: u8 }} }}")).len()
    };
    assert_eq!(with_fields("a: u8, b: B"), 0);
    assert_eq!(with_fields(&format!("a: u8, b: B, {ADDED}<7, u8>")), 0);
    for wrong in ["a: u8", "b: B, a: u8", "a: u16, b: B", "a: u8, #[serde(rename = \"z\")] b: B"] {
        assert_eq!(with_fields(wrong), 1, "{wrong}");
    }
    for wrong in ["c: Option<u8>", "c: Added<7, u8>", &format!("{ADDED}<6, u8>")] {
        assert_eq!(with_fields(&format!("a: u8, b: B, {wrong}")), 1, "{wrong}");
    }
    let with_variants =
        |all: &str| check(&format!("struct A {{ a: u8, b: B }} enum B {{ {all} }}"));
    for right in ["}, Z(Since<7>)", "}, Z { z: Since<8, u8> }", &format!(", {ADDED}<7, u8> }}")] {
        assert_eq!(with_variants(&format!("X, Y {{ y: u8 {right}")), [""; 0], "{right}");
    }
    assert_eq!(with_variants("X, Y { y: u8 }, #[strum(props(since = 7))] Z"), [""; 0]);
    assert_eq!(with_variants("X, Y { y: u8 }, #[strum(props(since = 6))] Z").len(), 1);
    assert_eq!(with_variants("#[serde(alias = \"w\")] X, Y { y: u8 }"), [""; 0]);
    assert_eq!(with_variants("#[serde(alias = \"w\", rename = \"z\")] X, Y { y: u8 }").len(), 1);
    for wrong in ["}, Z", "}, Z(Since<6>)", "}, Z(Option<Since<7>>)", ", z: u8 }"] {
        assert_eq!(with_variants(&format!("X, Y {{ y: u8 {wrong}")).len(), 1, "{wrong}");
    }
    assert_eq!(with_variants("Z(Since<7>), X, Y { y: u8 }").len(), 1);
    assert_eq!(check("struct A { a: u8, b: B }"), ["`enum B` is gone"]);
}

#[test]
fn a_plain_field_is_accepted_in_an_answer_and_with_its_version_in_a_call() {
    let accepted = |attribute: &str| {
        let new = format!("struct A {{ a: u8, {attribute} b: bool }}");
        let old = source::outlines("struct A { a: u8 }");
        [Usage::Stored, Usage::Call, Usage::Answer]
            .map(|usage| faults(&old, &used_as(usage, &new), 6).is_empty())
    };
    let unused = |version| {
        accepted(&format!("#[serde(default, skip_serializing_if = \"is_unused::<{version}, _>\")]"))
    };
    assert_eq!(accepted(""), [false, false, false]);
    assert_eq!(accepted("#[serde(default)]"), [false, false, true]);
    assert_eq!([unused(6), unused(7)], [[false, false, true], [false, true, true]]);
    assert_eq!(accepted("#[serde(skip)]"), [true, true, true]);
}

#[test]
fn a_type_counts_as_stored_if_any_stored_type_contains_it() {
    for (usage, names) in [
        (Usage::Stored, "Domain Envelope RecipientState Notification Change Sent"),
        (Usage::Call, "Conditions Selection Filter Copied Heartbeat"),
        (Usage::Answer, "EntryView TraceRow Merged StatsAnswer"),
    ] {
        for name in names.split(' ') {
            let all = CURRENT.iter().filter(|(outline, _)| outline.name() == name);
            assert_eq!(all.map(|(_, usage)| *usage).max(), Some(usage), "{name}");
        }
    }
}

#[test]
fn a_new_table_is_accepted_only_at_the_end_and_with_a_version() {
    let tables = |lines: &str| format!("tables! {{ struct S {{}} enum C {{}} {lines} }}");
    let old = source::outlines(&tables("1 a: A, A(X);"));
    let check = |lines: &str| faults(&old, &used_as(Usage::Stored, &tables(lines)), 6).len();
    assert_eq!(check("1 a: A, A(X); 2 b since 7: B, B(Y);"), 0);
    assert_eq!(check("1 a: A, A(X); 2 b: B, B(Y);"), 2);
    assert_eq!(check("1 a: A, A(X); 2 b since 6: B;"), 1);
    assert_eq!(check("2 b since 7: B; 1 a: A, A(X);"), 1);
    assert_eq!(check("3 a: A, A(X);"), 1);
}
