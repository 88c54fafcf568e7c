//! The reference of alerts.

use super::{assert_current, columns, heading, read, row, sentence};

const RULES: &str = "ops/prometheus/alerts.yml";

const INTRODUCTION: &str = "\
# Alerts

An alert means that a person must act, and its name leads to a runbook with the steps. `critical`
means that somebody must act now, or mail is lost or stops, so it pages the engineer on call.
`warning` can wait for working hours. An alert fires when its
condition has held for the time under \"After\". The conditions are in
[alerts.yml](../../prometheus/alerts.yml); to load them, see
[Watch the fleet](../guides/monitoring.md).
";

#[test]
fn the_page_of_alerts_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for group in read(RULES).split("- name: mxfleet_").skip(1) {
        page += &heading(2, &(group[..1].to_uppercase() + group[1..].lines().next().unwrap()));
        page += &columns(&["Alert", "Severity", "After", "Meaning"]);
        page.extend(group.split("- alert: ").skip(1).map(alert));
    }
    assert_current("alerts", RULES, &page);
}

fn alert(rule: &str) -> String {
    let between = |start, end| Some(rule.split_once(start)?.1.split_once(end)?.0);
    let summary = filled(between("summary: \"", "\"\n").unwrap());
    row(&[
        &format!("[{0}](../../runbooks/{0}.md)", rule.lines().next().unwrap()),
        between("severity: ", "}").unwrap(),
        between(" for: ", "\n").unwrap_or_default(),
        &sentence(&summary),
    ])
}

/// A template with the name of each label, in capital letters, and N for the value.
fn filled(template: &str) -> String {
    let template = template.replace("Fleet ", "fleet ");
    let template = template.replace("fleet {{ $labels.cluster }}", "the fleet");
    let part = |part: &str| match part.split_once(" }}") {
        Some((variable, rest)) => {
            variable.strip_prefix("$labels.").unwrap_or("N").to_uppercase() + rest
        }
        None => part.to_owned(),
    };
    template.split("{{ ").map(part).collect()
}
