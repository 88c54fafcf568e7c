//! Alert rules, dashboards and runbooks are consistent with the program and with each other.

use std::collections::BTreeSet;

use mxfleet_base::telemetry::metrics::NAMES;
use serde_json::Value;

use crate::support::fixtures::monitoring::{alerts, dashboards, files, ops, read};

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
