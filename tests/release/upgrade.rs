//! Upgrades between real programs under load (`tests/e2e/chaos/upgrade.py`).

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::node::PROGRAM;

/// A program that `tests/upgrade/build` has built.
fn built(name: &str) -> PathBuf {
    Path::new(PROGRAM).ancestors().nth(2).unwrap().join("upgrade").join(name)
}

/// Whether the upgrade succeeds, and its report. `without_gate` names a version gate that
/// `tests/upgrade/next.patch` then leaves out.
fn upgrade(from: &Path, to: &Path, options: &[&str], without_gate: &str) -> (bool, String) {
    let folder = tempfile::tempdir().unwrap().keep();
    let run = Command::new("python3")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e"))
        .arg("chaos")
        .args(options)
        .args(["--rate", "15", "--upgrade-to"])
        .arg(to)
        .arg("--dir")
        .arg(folder.join("fleet"))
        .env("MXFLEET", from)
        .env("WITHOUT_GATE", without_gate)
        .output()
        .unwrap();
    if run.status.success() == without_gate.is_empty() {
        std::fs::remove_dir_all(folder).unwrap();
    }
    (run.status.success(), String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned())
}

/// Upgrades a fleet, returns, upgrades it again and finalizes. Returns the report.
fn assert_nothing_is_lost(from: &Path, to: &Path, options: &[&str]) -> String {
    let (is_good, report) = upgrade(from, to, options, "");
    println!("{report}");
    assert!(is_good);
    for count in [" recipients reached\n", " 10 steps of the upgrade with equal digests\n"] {
        assert!(report.contains(count), "no \"{count}\"");
    }
    report
}

#[test]
fn the_previous_release_is_upgraded_without_a_duplicate_and_keeps_failed_mail() {
    let report = assert_nothing_is_lost(&built("previous"), Path::new(PROGRAM), &[]);
    assert!(!report.contains(" duplicates: "));
    assert!(!report.contains(" 0 kept messages delivered\n"));
}

#[test]
fn the_previous_release_and_this_program_deliver_each_others_copies() {
    assert_nothing_is_lost(&built("previous"), Path::new(PROGRAM), &["--lose-spools"]);
}

#[test]
fn an_upgrade_that_adds_to_every_format_loses_nothing() {
    assert_nothing_is_lost(Path::new(PROGRAM), &built("next"), &["--next", "--lose-spools"]);
}

#[test]
fn the_upgrade_fails_without_the_gate_of_a_setting_or_a_field() {
    for gate in ["setting", "field"] {
        let (is_good, report) = upgrade(Path::new(PROGRAM), &built("next"), &["--next"], gate);
        assert!(!is_good && report.contains("VIOLATED: states differ"), "{gate}:\n{report}");
    }
}
