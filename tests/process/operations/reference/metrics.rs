//! The reference of metrics.

use mxfleet_base::telemetry::metrics::NAMES;

use super::{assert_current, columns, heading, macro_lines, row, sentence};

const METRICS: &str = "src/base/telemetry/metrics.rs";

const INTRODUCTION: &str = "\
# Metrics

Each node serves these metrics for Prometheus at `/metrics` on its `[metrics]` listener, beside the
usual ones of a process. **All names begin with `mxfleet_`.** To collect them, see
[Watch the fleet](../guides/monitoring.md).
";

#[test]
fn the_page_of_metrics_is_current() {
    let (mut page, mut declaration) = (INTRODUCTION.to_owned(), String::new());
    for line in macro_lines(METRICS, "declare") {
        if let Some(title) = line.strip_prefix("// ") {
            page += &heading(2, title.trim_end_matches('.'));
            page += &columns(&["Metric and labels", "Type", "Meaning"]);
            continue;
        }
        declaration += line.trim_end_matches('\\');
        if line.ends_with("\";") {
            page += &metric(&std::mem::take(&mut declaration));
        }
    }
    for name in NAMES {
        assert!(page.contains(&name.replacen("mxfleet_", "| `", 1)), "{name} is not in {METRICS}");
    }
    assert_current("metrics", METRICS, &page);
}

/// The row for `name: kind(arguments), "help";`.
fn metric(declaration: &str) -> String {
    let (name, rest) = declaration.split_once(": ").unwrap();
    let (call, help) = rest.split_once("),").unwrap();
    let (kind, arguments) = call.split_once('(').unwrap();
    let kind = ["counter", "histogram"].into_iter().find(|known| kind.contains(known));
    let labels: Vec<&str> = arguments.split('"').skip(1).step_by(2).collect();
    let name = match labels.as_slice() {
        [] => format!("`{name}`"),
        labels => format!("`{name}`<br>by {}", labels.join(", ")),
    };
    row(&[&name, kind.unwrap_or("gauge"), &sentence(help.trim_matches([' ', '"', ';']))])
}
