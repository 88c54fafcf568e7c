//! Alert rules, dashboards and runbooks are consistent with the program and with each other.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use mxfleet_base::telemetry::metrics::NAMES;
use serde_json::Value;

use crate::support::process::output;
use crate::support::scratch;

fn ops(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("ops").join(path)
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Files of a folder with their names, in order.
fn files(folder: &str) -> Vec<(String, PathBuf)> {
    let entries = std::fs::read_dir(ops(folder)).unwrap().map(|entry| entry.unwrap());
    let mut files: Vec<_> = entries
        .map(|entry| (entry.file_name().into_string().unwrap(), entry.path()))
        .filter(|(_, path)| path.is_file())
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{folder} is empty");
    files
}

fn alerts() -> BTreeSet<String> {
    let rules = read(&ops("prometheus/alerts.yml"));
    let names = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    names.map(str::to_owned).collect()
}

fn promtool(arguments: &[&str]) -> String {
    output("promtool", arguments)
}

#[test]
fn promtool_accepts_rules_and_configuration() {
    let path = |name: &str| ops("prometheus").join(name).display().to_string();
    promtool(&["check", "config", &path("prometheus.yml")]);
    promtool(&["check", "rules", &path("recording.yml"), &path("alerts.yml")]);
    output(
        "prometheus-blackbox-exporter",
        &["--config.check", &format!("--config.file={}", path("blackbox.yml"))],
    );
}

/// The alert rules that these tests name. A test evaluates all rules of its file at each step, so
/// with all alerts it takes three times as long.
fn rules_of(tests: &str) -> String {
    let mut is_tested = true;
    let mut keeps = |line: &&str| {
        if let Some(name) = line.trim().strip_prefix("- alert: ") {
            is_tested = tests.contains(&format!("alertname: {name}"));
        } else if line.starts_with("  - name: ") {
            is_tested = true;
        }
        is_tested
    };
    let rules = read(&ops("prometheus/alerts.yml"));
    rules.split_inclusive('\n').filter(|line| keeps(line)).collect()
}

#[test]
fn every_alert_is_tested_to_fire_and_to_be_silent() {
    let (mut tests, folder) = (String::new(), scratch());
    std::fs::create_dir(folder.path().join("tests")).unwrap();
    std::fs::copy(ops("prometheus/recording.yml"), folder.path().join("recording.yml")).unwrap();
    for (name, path) in files("prometheus/tests") {
        let text = read(&path);
        std::fs::write(folder.path().join("alerts.yml"), rules_of(&text)).unwrap();
        let copy = folder.path().join("tests").join(name);
        std::fs::write(&copy, &text).unwrap();
        promtool(&["test", "rules", copy.to_str().unwrap()]);
        tests.push_str(&text);
    }
    for alert in alerts() {
        assert!(tests.contains(&format!("- name: {alert} fires\n")), "{alert} fires in no test");
        // The watchdog alert always fires.
        let silent = tests.contains(&format!("- name: {alert} is silent"));
        assert!(silent || alert == "MxfleetWatchdog", "{alert} is silent in no test");
    }
}

#[test]
fn every_alert_has_a_severity_a_description_and_a_runbook() {
    let rules = read(&ops("prometheus/alerts.yml"));
    let alerts = alerts();
    assert!(alerts.len() > 30, "{alerts:?}");
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        for word in ["severity: ", "summary: ", "description: "] {
            assert!(rule.contains(word), "{name} has no {word}");
        }
        let link = rule.lines().find_map(|line| line.trim().strip_prefix("runbook_url: "));
        let link = link.unwrap_or_default();
        assert!(link.starts_with("https://"), "{name}: {link} is no URL");
        assert!(link.ends_with(&format!("runbooks/{name}.md")), "{name} leads to {link:?}");
    }
    for common in ["NodeDown", "Restarting", "ClockSkew", "Watchdog"] {
        assert!(!alerts.contains(common), "{common} is also an alert of other programs");
    }
    let books: BTreeSet<String> = files("runbooks")
        .into_iter()
        .map(|(name, _)| name.strip_suffix(".md").unwrap().to_owned())
        .collect();
    assert_eq!(books, alerts);
    for (name, path) in files("runbooks") {
        let book = read(&path);
        for part in [
            format!("# {}\n", name.strip_suffix(".md").unwrap()).as_str(),
            "## Check\n",
            "## Fix\n",
        ] {
            assert!(book.contains(part), "{name} has no {part}");
        }
    }
}

/// Metrics of the process library, of Prometheus and of the exporter.
const FOREIGN: &[&str] = &[
    "process_cpu_seconds_total",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
];

/// All words that look like metrics of ours or of the process.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let words = text.split(|c: char| !is_part(c));
    let ours = |word: &&str| word.starts_with("mxfleet_") || word.starts_with("process_");
    words.filter(ours).map(str::to_owned).collect()
}

fn is_known(word: &str) -> bool {
    let parts = ["_bucket", "_sum", "_count"].iter().filter_map(|end| word.strip_suffix(end));
    parts.chain([word]).any(|name| NAMES.contains(&name)) || FOREIGN.contains(&word)
}

#[test]
fn every_metric_in_rules_and_dashboards_exists() {
    let rules = read(&ops("prometheus/recording.yml")) + &read(&ops("prometheus/alerts.yml"));
    // Names of rule groups and jobs look like metrics.
    let rules: String = rules.lines().filter(|line| !line.contains("- name: ")).collect();
    let mut faults = Vec::new();
    for word in metrics_in(&rules).iter().filter(|word| !is_known(word)) {
        faults.push(format!("rules: {word}"));
    }
    let records = read(&ops("prometheus/recording.yml"));
    for (name, dashboard) in dashboards() {
        for (panel, query) in queries(&dashboard) {
            for word in metrics_in(&query).iter().filter(|word| !is_known(word)) {
                faults.push(format!("{name}: {panel}: {word}"));
            }
            for record in query.split(|c: char| !c.is_ascii_alphanumeric() && !"_:".contains(c)) {
                if record.contains(':') && !records.contains(&format!("record: {record}\n")) {
                    faults.push(format!("{name}: {panel}: no record {record}"));
                }
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

fn dashboards() -> Vec<(String, Value)> {
    let files = files("grafana/dashboards").into_iter();
    files.map(|(name, path)| (name, serde_json::from_str(&read(&path)).unwrap())).collect()
}

fn queries(dashboard: &Value) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        let title = panel["title"].as_str().unwrap();
        for target in panel["targets"].as_array().unwrap() {
            found.push((title.to_owned(), target["expr"].as_str().unwrap().to_owned()));
        }
    }
    found
}

#[test]
fn dashboards_match_their_script_and_the_conventions() {
    let before = dashboards();
    let copy = scratch();
    let script = copy.path().join("generate");
    std::fs::copy(ops("grafana/generate"), &script).unwrap();
    output("python3", &[script.to_str().unwrap()]);
    for (name, _) in &before {
        let (kept, made) = (ops("grafana/dashboards"), copy.path().join("dashboards"));
        assert_eq!(
            read(&kept.join(name)),
            read(&made.join(name)),
            "{name}: run ops/grafana/generate"
        );
    }
    let names: Vec<&str> = before.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["cluster.json", "delivery.json", "fleet.json", "inbound.json", "node.json"]);
    for (name, dashboard) in &before {
        let stem = name.strip_suffix(".json").unwrap();
        assert_eq!(dashboard["uid"], format!("mxfleet-{stem}"));
        assert_eq!((&dashboard["id"], &dashboard["schemaVersion"]), (&Value::Null, &39.into()));
        let variables = dashboard["templating"]["list"].as_array().unwrap();
        let variables: Vec<&str> = variables.iter().map(|v| v["name"].as_str().unwrap()).collect();
        assert_eq!(variables, ["datasource", "cluster", "node"]);
        for panel in dashboard["panels"].as_array().unwrap() {
            let title = &panel["title"];
            assert!(panel["description"].as_str().is_some_and(|d| d.len() > 5), "{name}: {title}");
            assert_eq!(panel["datasource"]["uid"], "${datasource}", "{name}: {title}");
            let unit = &panel["fieldConfig"]["defaults"]["unit"];
            let has_no_unit = ["table", "heatmap"].contains(&panel["type"].as_str().unwrap());
            assert!(unit.is_string() || has_no_unit, "{name}: {title} has no unit");
        }
    }
}
