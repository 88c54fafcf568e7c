//! Random faults in a real fleet under load: `tests/e2e/chaos` injects them and checks the guarantees.

use std::path::Path;
use std::process::Command;

use mxfleet_base::system::random::random_u64;

/// Run it, and fail if it has not reached its goals or if a guarantee was violated.
fn run(options: &[&str]) {
    let folder = tempfile::tempdir().unwrap().keep();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e");
    // For a run that hangs.
    println!("tests/e2e chaos {}; the logs are in {}", options.join(" "), folder.display());
    let run = Command::new("python3")
        .arg(source)
        .arg("chaos")
        .args(options)
        .arg("--dir")
        .arg(folder.join("fleet"))
        .env("MXFLEET", env!("CARGO_BIN_EXE_mxfleet"))
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&run.stdout);
    let errors = String::from_utf8_lossy(&run.stderr);
    // CI may keep only the end of the output, and none of the files.
    let log = std::fs::read_to_string(folder.join("fleet/chaos.log")).unwrap_or_default();
    assert!(run.status.success(), "{errors}{report}{log}");
    assert!(report.contains(" messages acknowledged\n"), "nothing was tested:\n{report}");
    std::fs::remove_dir_all(folder).unwrap();
}

#[test]
fn no_guarantee_is_violated_in_a_minute_of_random_faults() {
    run(&["--seed", "7", "--minutes", "1"]);
}

/// Each run has a new seed. A failure prints it.
#[test]
fn no_guarantee_is_violated_in_five_minutes_of_new_faults() {
    run(&["--seed", &random_u64().to_string(), "--minutes", "5", "--rate", "30"]);
}
