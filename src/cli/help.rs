//! The list of commands in `mxfleet --help`, grouped by task. clap has headings only for options.

use std::fmt::Write as _;

use clap::Command;

/// The headings of `mxfleet --help`, each with its commands. The most frequently used come first.
pub const COMMAND_GROUPS: [(&str, &[&str]); 6] = [
    ("Watch the fleet", &["doctor", "stats", "health"]),
    ("Help with mail", &["trace", "queue", "explain", "blacklist", "probe", "sender", "forget"]),
    ("Serve customers", &["customer", "domain", "notification", "notice"]),
    ("Manage hosts and MX names", &["host", "cluster", "name", "migration", "survey"]),
    ("Configure", &["settings", "operator", "export", "apply"]),
    ("Install", &["dev", "check-config", "run", "import", "compare", "completions"]),
];

/// Returns `program` with a help text that lists its commands by task.
pub(super) fn with_grouped_help(program: Command) -> Command {
    let (title, literal) = (program.get_styles().get_header(), program.get_styles().get_literal());
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (task, names) in COMMAND_GROUPS {
        let _ = writeln!(text, "\n{title}{task}:{title:#}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {literal}{:14}{literal:#}{about}", command.get_name());
        }
    }
    let _ = write!(text, "\n{title}Options:{title:#}\n{{options}}{{after-help}}");
    program.help_template(text).after_help("`mxfleet help COMMAND` explains a command.")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_help_lists_each_command_once_in_a_line_of_80_columns() {
        let mut program = crate::command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let starts: Vec<_> = visible.map(|command| format!("  {} ", command.get_name())).collect();
        let help = program.render_help().to_string();
        for start in starts {
            let lines: Vec<_> = help.lines().filter(|line| line.starts_with(&start)).collect();
            assert!(matches!(lines[..], [line] if line.len() <= 80), "{start}: {lines:?}");
        }
    }
}
