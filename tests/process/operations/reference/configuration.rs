//! The reference of the configuration file and of its limits.

use std::collections::BTreeMap;

use mxfleet_base::config::{Limits, check};

use super::{assert_current, columns, heading, macro_lines, prose, read, row};

const SAMPLE: &str = "ops/mxfleet.toml";
const LIMITS: &str = "src/base/config/limits.rs";

const OPTIONS_INTRODUCTION: &str = "\
# Configuration file

Each host has its own file, usually `/etc/mxfleet/mxfleet.toml`. What the whole fleet shares is not
in it: see [Settings](settings.md). The section `[limits]` has [a page of its own](limits.md).

`mxfleet check-config FILE` prints all problems of a file. `systemctl reload mxfleet` applies
changes of `[[smtp.certificates]]`, `dns.servers`, `dns.command` and `log.deliveries`. Others need a
restart, and the log names them.

Options behind a `#` show their default, or an example if the comment names the default.
";

const LIMITS_INTRODUCTION: &str = "\
# Limits

Limits bound what a host spends on memory, disk space and time. They are options in the section
`[limits]` of its [configuration file](configuration.md), and a change needs a restart:

```toml
[limits]
trace_bytes_max = \"50GiB\"      # sizes in KiB, MiB or GiB
command_timeout = \"90s\"        # durations in ms, s, m, h or d
sessions_max = 10000
```

Most fleets need to change none. `mxfleet check-config FILE` reports values that are out of range.
Limits that this page does not list are internal, and may change or disappear in any release.
";

#[test]
fn the_page_of_options_is_current() {
    let sample = read(SAMPLE).replace("\n\n[", "\n\0[");
    let mut parts = vec![OPTIONS_INTRODUCTION.to_owned()];
    for section in sample.split('\0').skip(1).filter(|text| !text.starts_with("[limits]")) {
        parts.push(heading(2, section[1..].split(']').next().unwrap()));
        parts.push(format!("\n```toml\n{section}```\n"));
    }
    assert_current("configuration", SAMPLE, &parts.concat());
}

#[test]
fn the_sample_has_every_option() {
    let sample = read(SAMPLE);
    for section in options("").iter().filter(|section| *section != "limits") {
        let (_, text) = sample.split_once(&format!("\n[{section}]")).unwrap();
        let text = text.split("\n[").next().unwrap();
        for option in options(&format!("[{section}]")) {
            let forms = [format!("{option} = "), format!("[[{section}.{option}]]")];
            assert!(forms.iter().any(|form| text.contains(form)), "{section}.{option} is missing");
        }
    }
}

/// The options that the program suggests in place of an unknown one.
fn options(section: &str) -> Vec<String> {
    let problems = check(&format!("{section}\nqqqqqq = 1\n")).unwrap_err();
    let list = problems.iter().find_map(|problem| problem.text.split_once("the options are: "));
    list.unwrap().1.split(", ").map(str::to_owned).collect()
}

#[test]
fn the_page_of_limits_is_current() {
    let mut defaults = defaults();
    let (mut page, mut comment) = (LIMITS_INTRODUCTION.to_owned(), String::new());
    let lines = macro_lines(LIMITS, "limits").into_iter();
    for line in lines.take_while(|line| line != "// Internal limits.") {
        if let Some(text) = line.strip_prefix("///") {
            comment += text;
        } else if let Some(title) = line.strip_prefix("// ") {
            page += &heading(2, title.trim_end_matches('.'));
            page += &columns(&["Limit", "Default", "Meaning and reason"]);
        } else if let Some((name, _)) = line.split_once(':') {
            assert!(!comment.is_empty(), "{name} has no comment");
            let default = defaults.remove(name).unwrap();
            page += &row(&[&format!("`{name}`"), &default, &prose(&std::mem::take(&mut comment))]);
        }
    }
    assert_current("limits", LIMITS, &page);
}

/// The default of each limit, as an operator would write it.
fn defaults() -> BTreeMap<String, String> {
    let fields = format!("{:#?}", Limits::default());
    let fields = fields.lines().filter_map(|line| line.trim_matches([' ', ',']).split_once(": "));
    let written = |name: &str, value: &str| match value.strip_suffix('s').map(str::parse) {
        Some(Ok(seconds)) => in_units(seconds, &[(3600, "h"), (60, "m"), (1, "s")]),
        None if name.contains("bytes") => {
            in_units(value.parse().unwrap(), &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1024, "KiB")])
        }
        Some(Err(_)) | None => value.to_owned(),
    };
    fields.map(|(name, value)| (name.to_owned(), written(name, value))).collect()
}

fn in_units(number: u64, units: &[(u64, &str)]) -> String {
    let (size, unit) = units.iter().find(|unit| number.is_multiple_of(unit.0)).unwrap_or(&(1, ""));
    format!("{}{unit}", number / size)
}
