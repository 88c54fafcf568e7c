//! The commands that documents name exist. They are parsed, not run.

use std::collections::BTreeSet;

use clap::error::ErrorKind;

use super::{read, root};

/// The text may name a command without its arguments, or a group of commands.
const INCOMPLETE: [ErrorKind; 4] = [
    ErrorKind::MissingRequiredArgument,
    ErrorKind::MissingSubcommand,
    ErrorKind::DisplayHelp,
    ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
];

#[test]
fn commands_in_documents_exist() {
    let mut examples = BTreeSet::new();
    for folder in [".", "ops", "ops/docs", "ops/docs/guides", "ops/docs/design", "ops/runbooks"] {
        for entry in std::fs::read_dir(root(folder)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "md") {
                examples.extend(commands(&read(path.to_str().unwrap())));
            }
        }
    }
    assert!(examples.len() > 100, "{examples:?}");
    let mut program = mxfleet_cli::command();
    let faults = examples.iter().filter_map(|example| {
        let error = program.try_get_matches_from_mut(words(example)).err()?;
        (!INCOMPLETE.contains(&error.kind())).then(|| format!("{example}: {error}"))
    });
    let faults: String = faults.collect();
    assert!(faults.is_empty(), "{faults}");
}

/// The commands in code blocks and between backticks.
fn commands(text: &str) -> Vec<String> {
    let (text, mut code) = (text.replace("\\\n", " "), Vec::new());
    // Fenced blocks and the text around them alternate. In the text, code may span lines.
    for (number, part) in text.split("```").enumerate() {
        if number % 2 == 0 {
            code.extend(part.split('`').skip(1).step_by(2));
        }
        code.extend(part.lines().filter(|line| number % 2 == 1 || line.starts_with("    ")));
    }
    let command = |code: &str| {
        let words = code.split(['#', '>', '|', '&']).next().unwrap().split_whitespace();
        words.collect::<Vec<_>>().join(" ")
    };
    code.into_iter().map(command).filter(|command| command.starts_with("mxfleet ")).collect()
}

/// Split a command line; quotes group words.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut is_quoted = false;
    for c in line.chars() {
        match c {
            '"' | '\'' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            c => words.last_mut().unwrap().push(c),
        }
    }
    words
}
