//! Upgrades between two real programs under load (`tests/e2e/chaos/upgrade.py`).

use std::path::Path;
use std::process::Command;

use crate::support::node::PROGRAM;

/// Whether the upgrade succeeds, and its report. `without_gate` names a version gate that
/// `tests/upgrade/next.patch` then leaves out.
fn upgrade(without_gate: &str) -> (bool, String) {
    let folder = tempfile::tempdir().unwrap().keep();
    let programs = Path::new(PROGRAM).ancestors().nth(2).unwrap().join("upgrade");
    let run = Command::new("python3")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e"))
        .arg("chaos")
        .args(["--rate", "15", "--upgrade-to"])
        .arg(programs.join("second"))
        .arg("--dir")
        .arg(folder.join("fleet"))
        .env("MXFLEET", programs.join("first"))
        .env("WITHOUT_GATE", without_gate)
        .output()
        .unwrap();
    if run.status.success() == without_gate.is_empty() {
        std::fs::remove_dir_all(folder).unwrap();
    }
    (run.status.success(), String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned())
}

#[test]
fn an_upgrade_a_rollback_and_a_finalized_upgrade_lose_nothing() {
    let (is_good, report) = upgrade("");
    println!("{report}");
    assert!(is_good);
    for count in [" recipients reached\n", " 10 steps of the upgrade with equal digests\n"] {
        assert!(report.contains(count), "no \"{count}\"");
    }
}

#[test]
fn the_upgrade_fails_without_the_gate_of_a_setting_or_a_field() {
    for gate in ["setting", "field"] {
        let (is_good, report) = upgrade(gate);
        assert!(!is_good && report.contains("VIOLATED: states differ"), "{gate}:\n{report}");
    }
}
