//! Every type that a release stores or sends grows only as CONTRIBUTING.md describes.
//!
//! The types are read from the source and compared with the outline that each release has frozen in
//! `tests/data/releases`. Golden files show that some values keep their bytes; this covers every
//! field and variant, of bincode and of JSON.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test may panic")]

mod outline;
mod source;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use outline::Outline;

const HEADING: &str = "cluster version ";

static CURRENT: LazyLock<Vec<Outline>> = LazyLock::new(source::formats);

fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/releases")
}

/// What is wrong with `current`, given the types of a release with that cluster version.
fn faults(released: &[Outline], current: &[Outline], version: u16) -> Vec<String> {
    let fault = |old: &Outline| {
        // Types may move, and several may have one name.
        let namesakes = current.iter().filter(|new| new.name() == old.name());
        let shared = |new: &&Outline| new.parts.iter().filter(|part| old.has(part)).count();
        match namesakes.clone().max_by_key(shared) {
            _ if namesakes.clone().any(|new| old.growth_fault(new, version).is_none()) => None,
            Some(new) => old.growth_fault(new, version),
            None => Some(format!("`{}` is gone", old.line)),
        }
    };
    released.iter().filter_map(fault).collect()
}

#[test]
fn released_formats_grow_only_behind_a_cluster_version() {
    if let Some(folder) = std::env::var_os("FREEZE") {
        let text = format!("{HEADING}{}\n", mxfleet_util::CLUSTER_VERSION);
        let text = CURRENT.iter().fold(text, |text, outline| text + &outline.render(0));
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

#[test]
fn the_formats_of_every_store_and_call_are_found() {
    let names: Vec<&str> = CURRENT.iter().map(Outline::name).collect();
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
        faults(&Outline::parse(&text), &source::outlines(source), 6)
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
    for wrong in ["}, Z", "}, Z(Since<6>)", "}, Z(Option<Since<7>>)", ", z: u8 }"] {
        assert_eq!(with_variants(&format!("X, Y {{ y: u8 {wrong}")).len(), 1, "{wrong}");
    }
    assert_eq!(with_variants("Z(Since<7>), X, Y { y: u8 }").len(), 1);
    assert_eq!(check("struct A { a: u8, b: B }"), ["`enum B` is gone"]);
}

#[test]
fn a_new_table_is_accepted_only_at_the_end_and_with_a_version() {
    let outlines =
        |lines: &str| source::outlines(&format!("tables! {{ struct S {{}} enum C {{}} {lines} }}"));
    let check = |lines: &str| faults(&outlines("1 a: A, A(X);"), &outlines(lines), 6).len();
    assert_eq!(check("1 a: A, A(X); 2 b since 7: B, B(Y);"), 0);
    assert_eq!(check("1 a: A, A(X); 2 b: B, B(Y);"), 2);
    assert_eq!(check("1 a: A, A(X); 2 b since 6: B;"), 1);
    assert_eq!(check("2 b since 7: B; 1 a: A, A(X);"), 1);
    assert_eq!(check("3 a: A, A(X);"), 1);
}
