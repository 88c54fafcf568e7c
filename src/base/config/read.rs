//! Reads a TOML file and collects all problems, each with its line.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use mxfleet_state::parse_size;
use toml_edit::{Document, Item, TableLike};

/// A problem in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The line number in the file, starting at 1, or 0 if the problem has no line, as for a
    /// missing option.
    pub line: usize,
    /// What is wrong and how to correct it.
    pub text: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => f.write_str(&self.text),
            line => write!(f, "line {line}: {}", self.text),
        }
    }
}

/// A parsed TOML file, with the problems that have been found while reading its values.
pub(super) struct TomlReader<'t> {
    text: &'t str,
    document: Document<&'t str>,
    problems: RefCell<Vec<Problem>>,
}

impl<'t> TomlReader<'t> {
    /// Parses `text` as TOML. Only the first syntax error is reported.
    pub(super) fn parse(text: &'t str) -> Result<Self, Problem> {
        match Document::parse(text) {
            Ok(document) => Ok(Self { text, document, problems: RefCell::default() }),
            Err(error) => {
                let line = error.span().map_or(0, |span| line_of(text, span.start));
                Err(Problem { line, text: format!("not valid TOML: {}", error.message()) })
            }
        }
    }

    /// Returns the top-level table of the file.
    pub(super) fn root(&self) -> Section<'_> {
        Section { source: self, table: Some(self.document.as_table()), path: String::new() }
    }

    pub(super) fn add_problem(&self, line: usize, text: impl Into<String>) {
        self.problems.borrow_mut().push(Problem { line, text: text.into() });
    }

    /// Returns all collected problems, ordered by line.
    pub(super) fn into_problems(self) -> Vec<Problem> {
        let mut problems = self.problems.into_inner();
        problems.sort_by_key(|problem| problem.line);
        problems
    }
}

/// Returns a hint for the unknown option `name`: the most similar of `options`, or a list of all.
pub fn suggest_option(name: &str, options: &[&str]) -> String {
    let nearest = options
        .iter()
        .map(|option| (strsim::damerau_levenshtein(option, name), option))
        .filter(|(distance, _)| *distance <= 1 + name.len() / 3)
        .min_by_key(|(distance, _)| *distance);
    match nearest {
        Some((_, option)) => format!("did you mean {option}?"),
        None => format!("the options are: {}", options.join(", ")),
    }
}

/// A table of the TOML file. A missing table behaves like an empty one.
#[derive(Clone)]
pub(super) struct Section<'s> {
    source: &'s TomlReader<'s>,
    table: Option<&'s dyn TableLike>,
    path: String,
}

impl<'s> Section<'s> {
    /// Reports every key that is not in `options`, and suggests the most similar option.
    pub(super) fn allow_only(&self, options: &[&str]) {
        let Some(table) = self.table else { return };
        for (key, item) in table.iter() {
            if options.contains(&key) {
                continue;
            }
            let hint = match key {
                // Operators look for the message size limit in this file, but it is a fleet
                // setting, and the most similar option means something else.
                "message_bytes_max" | "message_size_max" | "message_size_limit" => {
                    "use `mxfleet settings set smtp.message_size_max`".to_owned()
                }
                _ => suggest_option(key, options),
            };
            let text = format!("there is no option {}; {hint}", join(&self.path, key));
            self.source.add_problem(self.line(key, item), text);
        }
    }

    /// Returns the table `key` that is nested in this section.
    pub(super) fn section(&self, key: &str) -> Self {
        let path = join(&self.path, key);
        let item = self.table.and_then(|table| table.get(key));
        let table = item.and_then(Item::as_table_like);
        if let (Some(item), None) = (item, table) {
            self.source
                .add_problem(self.line(key, item), format!("{path} must be a section [{path}]"));
        }
        Section { source: self.source, table, path }
    }

    /// Returns the tables in the array `[[key]]`.
    pub(super) fn sections(&self, key: &str) -> Vec<Self> {
        let path = join(&self.path, key);
        let Some(item) = self.table.and_then(|table| table.get(key)) else { return Vec::new() };
        if let Some(tables) = item.as_array_of_tables() {
            let section = |table| Section {
                source: self.source,
                table: Some(table as &dyn TableLike),
                path: path.clone(),
            };
            return tables.iter().map(section).collect();
        }
        self.source.add_problem(self.line(key, item), format!("{path} must be written [[{path}]]"));
        Vec::new()
    }

    pub(super) fn has(&self, option: &str) -> bool {
        self.find(option).is_some()
    }

    /// Reads a string option and converts it with `parse`, whose error is reported as a problem.
    pub(super) fn text<T>(
        &self,
        option: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let (_, item) = self.find(option)?;
        let Some(text) = item.as_str() else {
            self.add_problem(option, "must be a string in quotes");
            return None;
        };
        parse(text).map_err(|why| self.add_problem(option, &format!("= {text:?}: {why}"))).ok()
    }

    /// Reads a string option like [`Section::text`], but reports a problem if the option is
    /// missing.
    pub(super) fn required<T>(
        &self,
        option: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        if !self.has(option) {
            self.add_problem(option, "is missing");
        }
        self.text(option, parse)
    }

    /// Reads a list of strings and converts each with `parse`. Invalid items are reported and
    /// skipped.
    pub(super) fn texts<T>(
        &self,
        option: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<Vec<T>> {
        let (_, item) = self.find(option)?;
        let texts = item.as_array().and_then(|array| {
            array.iter().map(toml_edit::Value::as_str).collect::<Option<Vec<_>>>()
        });
        let Some(texts) = texts else {
            self.add_problem(option, "must be a list of strings, for example [\"a\", \"b\"]");
            return None;
        };
        let report = |text, why| self.add_problem(option, &format!("{text:?}: {why}"));
        let parse = |text| parse(text).map_err(|why| report(text, why)).ok();
        Some(texts.into_iter().filter_map(parse).collect())
    }

    pub(super) fn flag(&self, option: &str) -> Option<bool> {
        let (_, item) = self.find(option)?;
        if item.as_bool().is_none() {
            self.add_problem(option, "must be true or false");
        }
        item.as_bool()
    }

    pub(super) fn number<T: TryFrom<u64>>(&self, option: &str) -> Option<T> {
        let (_, item) = self.find(option)?;
        if item.as_integer().is_none() {
            self.add_problem(option, "must be a whole number without quotes");
        }
        self.in_range(option, u64::try_from(item.as_integer()?).ok())
    }

    /// Reads an option that is a number of bytes, such as `1024` or `"25MiB"`.
    pub(super) fn size<T: TryFrom<u64>>(&self, option: &str) -> Option<T> {
        let (_, item) = self.find(option)?;
        if item.is_integer() {
            return self.number(option);
        }
        let parse = |text: &str| {
            parse_size(text).ok_or_else(|| "is not a size such as 64KiB or 25MiB".to_owned())
        };
        self.in_range(option, Some(self.text(option, parse)?))
    }

    /// Reads an option that is a duration, such as `"90s"`.
    pub(super) fn duration(&self, option: &str) -> Option<Duration> {
        let parse = |text: &str| {
            mxfleet_util::duration::parse_duration(text)
                .ok_or_else(|| "is not a duration such as 90s, 4h or 5d".to_owned())
        };
        self.text(option, parse)
    }

    fn in_range<T: TryFrom<u64>>(&self, option: &str, number: Option<u64>) -> Option<T> {
        let number = number.and_then(|number| T::try_from(number).ok());
        if number.is_none() {
            self.add_problem(option, "is out of range");
        }
        number
    }

    /// Reports a problem with the value of an option.
    pub(super) fn add_problem(&self, option: &str, text: &str) {
        let line = self.find(option).map_or(0, |(key, item)| self.line(key, item));
        self.source.add_problem(line, format!("{} {text}", join(&self.path, option)));
    }

    /// Returns the key and value of an option, if this section sets it.
    fn find(&self, option: &str) -> Option<(&'s str, &'s Item)> {
        self.table?.iter().find(|(key, _)| *key == option)
    }

    fn line(&self, key: &str, item: &Item) -> usize {
        let key_span = self.table.and_then(|table| table.key(key)).and_then(|key| key.span());
        key_span.or_else(|| item.span()).map_or(0, |span| line_of(self.source.text, span.start))
    }
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

fn line_of(text: &str, offset: usize) -> usize {
    1 + text.as_bytes().iter().take(offset).filter(|byte| **byte == b'\n').count()
}
