//! People use the console and the site in Chromium, and axe-core checks every page: `tests/e2e/tour`
//! does that.

use std::path::Path;
use std::process::Command;

#[test]
fn people_get_their_work_done_and_every_page_is_accessible() {
    let folder = tempfile::tempdir().unwrap().keep();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e");
    let run = Command::new("python3")
        .arg(source)
        .arg("tour")
        .arg("--dir")
        .arg(folder.join("lab"))
        .env("MXFLEET", env!("CARGO_BIN_EXE_mxfleet"))
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&run.stdout);
    let errors = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "the logs are in {}\n{report}{errors}", folder.display());
    assert!(report.contains(" pages inspected\n"), "nothing was tested:\n{report}");
    std::fs::remove_dir_all(folder).unwrap();
}
