//! Every host of a fleet is replaced under load, while real senders enforce DANE and MTA-STS:
//! `tests/e2e/replace` does that and checks the guarantees.

use std::path::Path;
use std::process::Command;

#[test]
fn every_host_is_replaced_without_a_lost_message_or_a_policy_failure() {
    let folder = tempfile::tempdir().unwrap().keep();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e");
    let run = Command::new("python3")
        .arg(source)
        .arg("replace")
        .arg("--dir")
        .arg(folder.join("lab"))
        .env("MXFLEET", env!("CARGO_BIN_EXE_mxfleet"))
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&run.stdout);
    let errors = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "the logs are in {}\n{report}{errors}", folder.display());
    assert!(report.contains(" relayed by the fleet\n"), "nothing was tested:\n{report}");
    std::fs::remove_dir_all(folder).unwrap();
}
