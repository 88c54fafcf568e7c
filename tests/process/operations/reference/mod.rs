//! Generates `ops/docs/reference` from the program, and checks that the files are up to date.

mod alerts;
mod commands;
mod configuration;
mod examples;
mod metrics;
mod settings;

use std::path::{Path, PathBuf};

const REGENERATE: &str = "GOLDEN=1 tests/run operations::reference";

fn root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Compare a page with its file. If `GOLDEN` is set, the file is written first.
fn assert_current(name: &str, source: &str, page: &str) {
    let path = format!("ops/docs/reference/{name}.md");
    let page = format!("<!-- Generated from {source} by: {REGENERATE} -->\n\n{page}");
    if std::env::var_os("GOLDEN").is_some() {
        std::fs::write(root(&path), &page).unwrap();
    }
    assert!(read(&path) == page, "{path} is out of date; run: {REGENERATE}");
}

/// The lines of a source file inside the call of a macro, without indentation.
fn macro_lines(path: &str, name: &str) -> Vec<String> {
    let (text, start) = (read(path), format!("{name}! {{"));
    let lines = text.lines().skip_while(|line| *line != start).skip(1);
    lines.take_while(|line| *line != "}").map(|line| line.trim().to_owned()).collect()
}

fn heading(level: usize, title: &str) -> String {
    format!("\n{} {title}\n", "#".repeat(level))
}

/// The first lines of a table.
fn columns(titles: &[&str]) -> String {
    format!("\n{}{}", row(titles), row(&vec!["---"; titles.len()]))
}

fn row(cells: &[&str]) -> String {
    let cell = |text: &&str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let cells: Vec<String> = cells.iter().map(|text| cell(text).replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Plain text as Markdown. Only `code` keeps its meaning, and sample addresses become no links.
fn prose(text: &str) -> String {
    // A single backtick is a character, not the start of code.
    if text.matches('`').count() == 1 {
        return prose(&text.replace('`', "&#96;"));
    }
    let word = |word: &str| {
        let name = word.trim_end_matches([',', '.', ';', ':']);
        if name.contains("://") || name.contains('@') {
            return format!("`{name}`{}", &word[name.len()..]);
        }
        word.replace('*', "\\*").replace('<', "&lt;")
    };
    let part = |(number, part): (usize, &str)| match number % 2 {
        0 => part.split(' ').map(word).collect::<Vec<_>>().join(" "),
        _ => format!("`{part}`"),
    };
    text.split('`').enumerate().map(part).collect()
}

/// Text with a capital letter and a period.
fn sentence(text: &str) -> String {
    let (first, rest) = text.split_at(1);
    prose(&format!("{}{}.", first.to_uppercase(), rest.trim_end_matches('.')))
}
