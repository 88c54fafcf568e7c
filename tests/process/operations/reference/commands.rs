//! The reference of commands.

use clap::{Arg, Command};

use super::{assert_current, columns, heading, prose, row, sentence};

const INTRODUCTION: &str = "\
# Commands

`mxfleet help COMMAND` and the manual pages have the same texts. Most commands talk to the node on
this host, so they must run as root or as the user `mxfleet`.

Results go to standard output, and messages to standard error. The exit code is 0 for success, 1 for
a failure, 2 for wrong usage, and 78 for a wrong configuration or a clone of a running host.
";

#[test]
fn the_page_of_commands_is_current() {
    let mut program = mxfleet_cli::command();
    program.build();
    let mut page = INTRODUCTION.to_owned() + &columns(&["Task", "Commands"]);
    for (task, names) in mxfleet_cli::COMMAND_GROUPS {
        let links: Vec<_> = names.iter().map(|name| format!("[{name}](#mxfleet-{name})")).collect();
        page += &row(&[task, &links.join(", ")]);
    }
    page += &heading(2, "Global options");
    page += &table(program.get_arguments().filter(|option| option.is_global_set()));
    page.extend(visible(&program).map(|command| section(command, 2)));
    assert_current("commands", "the help texts", &page);
}

fn visible(parent: &Command) -> impl Iterator<Item = &Command> {
    let commands = parent.get_subcommands();
    commands.filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// A command and those below it.
fn section(command: &Command, level: usize) -> String {
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let mut parts = vec![heading(level, command.get_bin_name().unwrap())];
    parts.extend(about.split("\n\n").map(|text| format!("\n{}\n", sentence(text))));
    if !command.has_subcommands() {
        let usage = command.clone().render_usage().to_string();
        parts.push(format!("\n```\n{}\n```\n", usage.trim_start_matches("Usage: ")));
    }
    parts.push(table(command.get_arguments().filter(|option| !option.is_global_set())));
    if let Some(more) = command.get_after_long_help().or(command.get_after_help()) {
        parts.extend(more.to_string().trim().split("\n\n").map(paragraph));
    }
    parts.extend(visible(command).map(|command| section(command, level + 1)));
    parts.concat()
}

/// Text after the options. Examples and other indented lines keep their layout.
fn paragraph(text: &str) -> String {
    if text.lines().any(|line| line.starts_with(' ')) {
        return format!("\n```\n{text}\n```\n");
    }
    format!("\n{}\n", prose(text))
}

fn table<'a>(options: impl Iterator<Item = &'a Arg>) -> String {
    let options = options.filter(|option| !option.is_hide_set() && option.get_id() != "help");
    let mut options: Vec<&Arg> = options.collect();
    options.sort_by_key(|option| (!option.is_positional(), !option.is_required_set()));
    let rows = options.iter().map(|option| row(&[&format!("`{option}`"), &meaning(option)]));
    let rows: String = rows.collect();
    if rows.is_empty() { rows } else { columns(&["Argument", "Meaning"]) + &rows }
}

fn meaning(option: &Arg) -> String {
    let help = option.get_long_help().or(option.get_help());
    let help = help.unwrap_or_else(|| panic!("{option} has no help")).to_string();
    let mut parts: Vec<String> = help.split("\n\n").map(sentence).collect();
    if option.get_action().takes_values() {
        let values = option.get_possible_values().into_iter();
        let values = values.filter(|_| !option.is_hide_possible_values_set());
        parts.extend(values.map(|value| match value.get_help() {
            Some(help) => format!("`{}`: {}", value.get_name(), sentence(&help.to_string())),
            None => format!("`{}`", value.get_name()),
        }));
        let defaults = option.get_default_values().iter().filter(|value| !value.is_empty());
        parts.extend(defaults.map(|value| format!("Default: `{}`.", value.display())));
    }
    parts.join("<br>")
}
