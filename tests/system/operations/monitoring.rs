//! Alert rules, dashboards and runbooks are consistent with the program and with each other.

use serde_json::Value;

use crate::support::fixtures::monitoring::{alerts, dashboards, files, ops, read};
use crate::support::process::output;
use crate::support::scratch;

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
