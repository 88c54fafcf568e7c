//! Output: tables for people, JSON for programs. Results go to stdout, messages to stderr.

use std::io::{IsTerminal, Write as _};
use std::os::fd::AsFd;

use clap::ValueEnum;
use mxfleet_admin::protocol::Changed;
use mxfleet_base::smtp::is_unprintable;
use mxfleet_base::system::clock::{format_exact_time, format_time, reformat};
use serde::Serialize;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Output {
    /// For people
    #[default]
    Table,
    /// For programs
    Json,
}

impl Output {
    /// Prints `data` as JSON, or as a table with `header` and `rows`, each from `cells!`.
    ///
    /// # Errors
    ///
    /// Fails if `data` cannot be serialized or standard output cannot be written. A closed pipe is
    /// not an error.
    pub fn table(
        self,
        data: &(impl Serialize + ?Sized),
        header: &[&str],
        rows: impl IntoIterator<Item = Vec<String>>,
    ) -> anyhow::Result<()> {
        let text = match self {
            Self::Json => serde_json::to_string_pretty(data)?,
            Self::Table => table(header, Vec::from_iter(rows), terminal_width(&std::io::stdout())),
        };
        write_out(&text)
    }

    /// Prints `data` as JSON, or in table mode prints `message` to standard error.
    ///
    /// # Errors
    ///
    /// Fails only in JSON mode, if `data` cannot be serialized or standard output cannot be
    /// written. A closed pipe is not an error.
    pub fn message<T: Serialize>(self, data: &T, message: &str) -> anyhow::Result<()> {
        match self {
            Self::Json => write_json(data),
            Self::Table => {
                eprintln!("{}", sanitize(message));
                Ok(())
            }
        }
    }
}

impl Output {
    /// Prints the result of a change: `changed` as JSON, or else `message` and any warning.
    ///
    /// # Errors
    ///
    /// Fails only in JSON mode, if standard output cannot be written. The change itself has already
    /// been made.
    pub fn print_change(self, changed: &Changed, message: &str) -> anyhow::Result<()> {
        self.message(changed, message)?;
        if let (Self::Table, Some(warning)) = (self, &changed.warning) {
            eprintln!("warning: {}", sanitize(warning));
        }
        Ok(())
    }

    /// Prints the result of a change, but replaces `message` with "nothing was changed" if the
    /// change was already in effect.
    pub(super) fn print_change_or_noop(
        self,
        changed: &Changed,
        message: &str,
    ) -> anyhow::Result<()> {
        let unchanged = "nothing was changed: this is in effect already";
        self.print_change(changed, if changed.changed == 0 { unchanged } else { message })
    }
}

/// Prints one row as a table, or as a JSON object.
pub(super) fn print_one<T: Serialize>(
    row: T,
    output: Output,
    rows: impl Fn(&Vec<T>, Output) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    match output {
        Output::Table => rows(&vec![row], output),
        Output::Json => write_json(&row),
    }
}

/// Prints `data` to standard output as indented JSON.
pub(super) fn write_json(data: &impl Serialize) -> anyhow::Result<()> {
    write_out(&serde_json::to_string_pretty(data)?)
}

/// Prints a line to standard output. A reader that has gone away (`| head`) is not an error.
pub(super) fn write_out(text: &str) -> anyhow::Result<()> {
    match writeln!(std::io::stdout(), "{text}") {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Replaces terminal control characters with `?`, except for newlines.
pub(super) fn sanitize(text: &str) -> String {
    text.chars().map(|c| if is_unprintable(c) && c != '\n' { '?' } else { c }).collect()
}

/// Formats a count with its noun in the singular or plural, such as `1 customer` or `7 customers`.
pub(super) fn pluralize(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Truncates `text` to `chars_max` characters for a table cell, and marks a cut with an ellipsis.
pub(super) fn ellipsize(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats an error with its chain of causes. A cause that the text already contains is not
/// repeated.
pub(super) fn error_text(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Formats a time from an API answer for display, to the minute.
pub(super) fn display_time(time: &str) -> String {
    reformat(time, format_time)
}

/// Formats a time from an API answer for display, to the second.
pub(super) fn display_exact_time(time: &str) -> String {
    reformat(time, format_exact_time)
}

/// A line on a terminal that is overwritten as work progresses. Nothing is shown with JSON output,
/// or if standard error is not a terminal.
pub(super) struct StatusLine {
    columns: Option<u16>,
}

impl StatusLine {
    pub(super) fn new(output: Output) -> Self {
        let stderr = std::io::stderr();
        let is_shown = output == Output::Table && stderr.is_terminal();
        Self { columns: is_shown.then(|| terminal_width(&stderr).unwrap_or(80)) }
    }

    pub(super) fn show(&self, text: &str) {
        let Some(columns) = self.columns else { return };
        let text: String = sanitize(text).chars().take(usize::from(columns) - 1).collect();
        eprint!("\r\x1b[K{text}");
    }

    /// Erases the status line from the terminal.
    pub(super) fn clear(&self) {
        self.show("");
    }
}

/// Returns the width of the terminal behind `stream`, or `None` for a file or pipe.
fn terminal_width(stream: &(impl IsTerminal + AsFd)) -> Option<u16> {
    let size = stream.is_terminal().then(|| rustix::termios::tcgetwinsize(stream).ok());
    size.flatten().map(|size| size.ws_col).filter(|columns| *columns > 0)
}

/// The minimum width to which the last column of a table is wrapped. With less room, that column
/// moves below the others.
const LAST_COLUMN_MIN: usize = 30;
/// The indentation of a last column that is printed below the others.
const INDENT: usize = 4;

/// Formats a table in which only the last column is wrapped, so that IDs, names and times can be
/// copied. On a narrow terminal, that column is printed below the others, or each row becomes a
/// paragraph.
pub(super) fn table(header: &[&str], rows: Vec<Vec<String>>, columns: Option<u16>) -> String {
    let names = header.iter().map(|&name| name.to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(names).chain(rows).collect();
    let clean_row = |row: &Vec<String>| row.iter().map(|cell| sanitize(cell)).collect::<Vec<_>>();
    let rows: Vec<Vec<String>> = rows.iter().map(clean_row).collect();
    let last = header.len().saturating_sub(1);
    let longest = |at: usize, is_end: fn(char) -> bool| {
        let parts = rows.iter().filter_map(|row| row.get(at)).flat_map(|cell| cell.split(is_end));
        parts.map(|part| part.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..last).map(|at| longest(at, |_| false) + 2).collect();
    let others = widths.iter().sum::<usize>();
    let columns = columns.map_or(usize::MAX, usize::from);
    let room = columns.saturating_sub(others);
    let longest_line = longest(last, |c| c == '\n');
    let is_beside = room >= longest_line.min(LAST_COLUMN_MIN).max(longest(last, |c| c == ' '));
    if !is_beside && others > columns + 2 {
        return paragraphs(&rows, columns);
    }
    let (indent, room) =
        if is_beside { (others, room) } else { (INDENT, columns.saturating_sub(INDENT)) };
    let mut lines = Vec::new();
    for row in &rows {
        let cells = row.iter().zip(&widths);
        let cells = cells.map(|(cell, &width)| format!("{:width$}", cell.replace('\n', " ")));
        let mut text =
            row.get(last).map(|cell| wrapped(cell, room)).unwrap_or_default().into_iter();
        let first = if is_beside { text.next().unwrap_or_default() } else { String::new() };
        lines.push(cells.collect::<String>() + &first);
        lines.extend(text.map(|line| format!("{:indent$}{line}", "")));
    }
    lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
}

/// Formats a table as one paragraph per row, with a labeled line for each nonempty cell. The first
/// of `rows` holds the column names.
fn paragraphs(rows: &[Vec<String>], columns: usize) -> String {
    let Some((header, rows)) = rows.split_first() else { return String::new() };
    let indent = header.iter().map(|name| name.chars().count()).max().unwrap_or(0) + 2;
    let paragraph = |row: &Vec<String>| {
        let cells = header.iter().zip(row).filter(|(_, cell)| !cell.is_empty());
        let lines = cells.map(|(name, cell)| hanging_indent(name, indent, cell, columns));
        lines.collect::<Vec<_>>().join("\n")
    };
    rows.iter().map(paragraph).collect::<Vec<_>>().join("\n\n")
}

/// Formats `text` after a label that is padded to `indent` columns, and wraps it to the width of
/// the terminal.
pub(super) fn labeled(label: &str, indent: usize, text: &str) -> String {
    hanging_indent(
        label,
        indent,
        &sanitize(text),
        terminal_width(&std::io::stdout()).map_or(usize::MAX, usize::from),
    )
}

fn hanging_indent(label: &str, indent: usize, text: &str, columns: usize) -> String {
    let next = format!("\n{:indent$}", "");
    format!("{label:indent$}{}", wrapped(text, columns.saturating_sub(indent)).join(&next))
}

/// Wraps `text` into lines of at most `columns` characters. Longer words are not split.
fn wrapped(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for paragraph in text.lines() {
        let mut line = String::new();
        for word in paragraph.split(' ') {
            if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > columns {
                lines.push(std::mem::take(&mut line));
            } else if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
        lines.push(line);
    }
    lines
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn a_table_fits_the_terminal() {
        let rows = || vec![vec!["queue.lifetime".to_owned(), "words ".repeat(100)]];
        let fits = |text: &str, columns| text.lines().all(|line| line.chars().count() <= columns);
        assert!(fits(&table(&["SETTING", "DESCRIPTION"], rows(), Some(80)), 80));
        let piped = table(&["SETTING", "DESCRIPTION"], rows(), None);
        assert_eq!(piped.lines().count(), 2);
        assert!(!fits(&piped, 80));
    }

    #[test]
    fn a_narrow_terminal_has_the_last_column_below_the_others() {
        let row = ["acme.test", "waiting", "450 4.2.1 Mailbox busy, try again later"];
        let text =
            table(&["DOMAIN", "STATE", "REPLY"], vec![row.map(str::to_owned).to_vec()], Some(40));
        let lines = [
            "DOMAIN     STATE",
            "    REPLY",
            "acme.test  waiting",
            "    450 4.2.1 Mailbox busy, try again",
            "    later",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), lines);
    }

    #[test]
    fn ids_names_and_times_are_never_split() {
        let reply = "550 5.7.1 Service unavailable; client host blocked using our blocklist";
        let cells = ["0dcS3dZg2R001", "2026-12-17T22:06:56.875032Z", "mx-a.relay.test", reply];
        let row = || cells.map(str::to_owned).to_vec();
        let header = ["ID", "WHEN", "NAME", "REPLY"];
        let wide = table(&header, vec![row()], Some(100));
        let narrow = table(&header, vec![row(), row()], Some(50));
        for text in [&wide, &narrow] {
            for cell in &cells[..3] {
                assert!(text.contains(cell), "{cell} is split:\n{text}");
            }
        }
        assert!(wide.lines().count() > 2, "the last column is wrapped:\n{wide}");
        assert!(wide.lines().all(|line| line.chars().count() <= 100), "{wide}");
        assert_eq!(narrow.lines().filter(|line| *line == "NAME   mx-a.relay.test").count(), 2);
    }

    #[test]
    fn a_cell_is_cut_between_characters() {
        assert_eq!((ellipsize("héé", 3).as_str(), ellipsize("héé", 2).as_str()), ("héé", "hé…"));
    }

    #[test]
    fn a_cause_is_not_repeated() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot read it: {source}")]
        struct Wrapper {
            source: std::io::Error,
        }
        let wrapper = Wrapper { source: std::io::Error::other("no such file") };
        assert_eq!(error_text(&wrapper.into()), "cannot read it: no such file");
        let adds = Err::<(), _>(std::io::Error::other("no such file")).context("cannot start");
        assert_eq!(error_text(&adds.unwrap_err()), "cannot start: no such file");
    }
}
