//! Renders the Jinja templates of notifications, without I/O.
//!
//! The result is a line `Subject: ...`, an empty line, and the body. A template writes no other
//! field, and can read nothing but its variables.

use std::path::PathBuf;

use jiff::Timestamp;
use jiff::fmt::strtime;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};
use mxfleet_base::system::clock::TIME_FORMAT;
use serde::Serialize;

use super::wrap_paragraph;

/// The engine's budget for one rendering, in which an instruction or 64 bytes cost one unit. The
/// longest built-in notification needs less than a tenth. This stops a loop that is far too
/// long, and names its line.
const RENDER_FUEL_MAX: u64 = 500_000;
/// The maximum size of a rendered notification. One with the most MX records and the longest names
/// needs half of it.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The maximum length of a subject. A longer one is a mistake, such as a paragraph in its place.
const SUBJECT_BYTES_MAX: usize = 500;
/// The number of characters of a template's line that an error message quotes.
const QUOTED_CHARS_MAX: usize = 100;

/// Why a template cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", self.place())]
pub struct TemplateError {
    /// The file of the template, or `None` for a built-in one.
    pub file: Option<PathBuf>,
    /// The line of the template at which the error occurred, counted from 1, if known.
    pub line: Option<usize>,
    /// The error message, which may quote a secret variable such as a login link.
    pub reason: String,
}

impl TemplateError {
    pub(super) fn new(line: Option<usize>, reason: impl Into<String>) -> Self {
        Self { file: None, line, reason: reason.into() }
    }

    /// Returns the file and the line, such as `/etc/mxfleet/templates/incident.txt, line 4`.
    pub(super) fn place(&self) -> String {
        let file = match &self.file {
            Some(path) => path.display().to_string(),
            None => "the built-in template".to_owned(),
        };
        match self.line {
            Some(line) => format!("{file}, line {line}"),
            None => file,
        }
    }

    fn of_engine(error: &Error, template: &str) -> Self {
        let reason = match (error.kind(), error.detail()) {
            (ErrorKind::OutOfFuel, _) => "the template takes too many steps".to_owned(),
            (ErrorKind::UndefinedError, None) => "no such variable, field or entry".to_owned(),
            (kind, Some(detail)) => format!("{kind}: {detail}"),
            (kind, None) => kind.to_string(),
        };
        let quoted = error.line().and_then(|line| template.lines().nth(line.checked_sub(1)?));
        let quoted: String =
            quoted.unwrap_or_default().trim().chars().take(QUOTED_CHARS_MAX).collect();
        let place = if quoted.is_empty() { quoted } else { format!(", in `{quoted}`") };
        Self::new(error.line(), reason + &place)
    }
}

/// Renders `template` with `values`, and returns the subject and the body.
pub(super) fn fill(
    template: &str,
    values: &impl Serialize,
) -> Result<(String, String), TemplateError> {
    let values = Value::from(Serde(values));
    let text = engine().and_then(|engine| engine.render_str(template, &values));
    let text = text.map_err(|error| TemplateError::of_engine(&error, template))?;
    if text.len() > TEXT_BYTES_MAX {
        return Err(TemplateError::new(None, "the notification would be longer than 1 MiB"));
    }
    let place = template.lines().position(|line| line.contains("Subject:"));
    let in_header = |reason| Err(TemplateError::new(Some(place.unwrap_or(0) + 1), reason));
    let mut lines = text.trim().lines();
    let Some(subject) = lines.next().and_then(|line| line.strip_prefix("Subject:")) else {
        return in_header("a notification must begin with `Subject: ` and its subject");
    };
    if subject.trim().is_empty() || subject.len() > SUBJECT_BYTES_MAX {
        return in_header("the subject must have 1 to 500 bytes");
    }
    if lines.next().is_none_or(|line| !line.trim().is_empty()) {
        return in_header(
            "an empty line and the text must follow the subject; it has one line, and there are \
             no other header fields",
        );
    }
    let body: String = lines.flat_map(|line| [line, "\n"]).collect();
    if values.get_attr("link").unwrap_or_default().as_str().is_some_and(|link| !body.contains(link))
    {
        return Err(TemplateError::new(None, "the text must contain {{ link }}"));
    }
    Ok((subject.trim().to_owned(), body))
}

fn engine<'a>() -> Result<Environment<'a>, Error> {
    let mut engine = Environment::new();
    // A line with only a tag such as `{% if %}` leaves nothing in the notification.
    engine.set_syntax(SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build()?);
    engine.set_auto_escape_callback(|_| AutoEscape::None);
    engine.set_undefined_behavior(UndefinedBehavior::Strict);
    engine.set_fuel(Some(RENDER_FUEL_MAX));
    engine.add_filter("wrap", wrap);
    engine.add_filter("date", date);
    Ok(engine)
}

/// Implements the template filter `wrap`, which wraps a text into short lines.
fn wrap(text: &str) -> String {
    wrap_paragraph(text) + if text.ends_with('\n') { "\n" } else { "" }
}

/// Implements the template filter `date`, which formats a time in UTC as `strftime` does.
fn date(time: &str, format: Option<&str>) -> Result<String, Error> {
    let text =
        time.parse().and_then(|at: Timestamp| strtime::format(format.unwrap_or(TIME_FORMAT), at));
    text.map_err(|error| Error::new(ErrorKind::InvalidOperation, error.to_string()))
}
