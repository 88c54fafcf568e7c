//! Messages and exit codes of the command line, mostly for invalid input.

use std::process::{Command, Output};

fn mxfleet(args: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_mxfleet");
    let output = Command::new(program).args(args).env_remove("MXFLEET_ADMIN").output();
    output.unwrap_or_else(|error| unreachable!("{program} does not start: {error}"))
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn the_reference_configuration_is_valid() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/mxfleet.toml");
    let output = mxfleet(&["check-config", file]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
}

#[test]
fn an_invalid_configuration_is_rejected_with_all_problems_before_a_port_is_bound() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("mxfleet.toml");
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    // The port is in use, so binding it first would cause another error.
    let address = port.local_addr().unwrap();
    let text = format!("[node]\nnaem = \"mx1\"\n[smtp]\nlisten = [\"{address}\"]\nspeed = 9\n");
    std::fs::write(&file, text).unwrap();
    let output = mxfleet(&["run", "--config", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(78));
    let stderr = stderr(&output);
    for expected in [
        "line 2: there is no option node.naem; did you mean name?",
        "line 5: there is no option smtp.speed",
        "node.name is missing",
        "node.hostname is missing",
        "node.data_dir is missing",
    ] {
        assert!(stderr.contains(expected), "{expected:?} is not in:\n{stderr}");
    }
}

#[test]
fn a_missing_configuration_exits_78() {
    let output = mxfleet(&["run", "--config", "/nonexistent/mxfleet.toml"]);
    assert_eq!(output.status.code(), Some(78));
    assert!(stderr(&output).contains("cannot read /nonexistent/mxfleet.toml"));
}

#[test]
fn wrong_usage_exits_2() {
    for args in [&["frobnicate"][..], &["domain", "add"], &["queue", "summary", "--output", "xml"]]
    {
        assert_eq!(mxfleet(args).status.code(), Some(2), "{args:?}");
    }
}

#[test]
fn the_usage_does_not_depend_on_the_environment() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mxfleet"));
    let output = command.args(["domain", "add"]).env("MXFLEET_ADMIN", "/x").output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("Usage: mxfleet domain add"), "{}", stderr(&output));
    assert!(!stderr(&output).contains("--admin"), "{}", stderr(&output));
}

#[test]
fn a_command_without_a_node_explains_how_to_choose_one() {
    let output = mxfleet(&["queue", "summary"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("MXFLEET_ADMIN"));
    // An empty variable counts as unset.
    let program = env!("CARGO_BIN_EXE_mxfleet");
    let mut command = Command::new(program);
    let output = command.args(["queue", "summary"]).env("MXFLEET_ADMIN", "").output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("which node?"), "{}", stderr(&output));
    let output = mxfleet(&["--admin", "/nonexistent/admin.sock", "queue", "summary"]);
    assert_eq!(output.status.code(), Some(1));
    let stderr = stderr(&output);
    assert!(stderr.contains("no node answers at /nonexistent/admin.sock: No such"), "{stderr}");
    assert_eq!(stderr.matches("No such file").count(), 1, "the cause is not repeated: {stderr}");
}

#[test]
fn replies_and_bounces_are_classified() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("replies");
    let text = "550 5.1.1 User unknown\n{\"reply\": \"550 5.1.1 User unknown\", \"stage\": \
                \"mail\"}\n450 4.2.1 busy\n550-5.1.1 no such\\n550 5.1.1 user\n";
    std::fs::write(&file, text).unwrap();
    let output = mxfleet(&["classify", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let rows = json_lines(&output);
    let classes: Vec<_> = rows.iter().map(|row| row["class"].as_str().unwrap()).collect();
    assert_eq!(classes, ["unknown_user", "other_permanent", "temporary", "unknown_user"]);
    assert!(rows.iter().all(|row| !row["why"].as_str().unwrap().is_empty()));
    assert_eq!(mxfleet(&["classify", "--stage", "nowhere"]).status.code(), Some(2));

    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/dsn");
    let report = std::fs::read_dir(folder).unwrap().next().unwrap().unwrap().path();
    let output = mxfleet(&["classify-dsn", report.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    for row in json_lines(&output) {
        for key in ["file", "recipient", "class", "status", "why"] {
            assert!(row.get(key).is_some(), "{key} is not in {row}");
        }
    }
}

fn json_lines(output: &Output) -> Vec<serde_json::Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_default()).collect()
}
