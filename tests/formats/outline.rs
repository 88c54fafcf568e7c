//! A type as a tree of lines, and the ways in which it may grow.

/// A type, a variant or a field. The line of one that has named fields ends with `{}`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outline {
    pub(super) line: String,
    pub(super) parts: Vec<Outline>,
}

/// What happens to the values of a type, which decides how it may gain a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Usage {
    /// They may reach a disk, or are encoded by position.
    Stored,
    /// They ask another host for something, which must not ignore a part of the request.
    Call,
    /// They are only read by the host that has asked for them.
    Answer,
}

const INDENT: &str = "  ";
/// What a new field of a stored type needs after its type.
const OMITTED: &str = "skip_serializing_if=\"Added::is_omitted\"";
/// What a new field of a call needs after its type, up to its version.
const UNUSED: &str = "#[serde(default,skip_serializing_if=\"is_unused::<";
/// What the line of a plain variant has before its version.
pub(super) const SINCE: &str = " since ";

impl Outline {
    /// The name of a type.
    pub(super) fn name(&self) -> &str {
        self.line.split([' ', '<']).nth(1).unwrap()
    }

    pub(super) fn has(&self, part: &Self) -> bool {
        self.parts.iter().any(|own| own.line == part.line)
    }

    pub(super) fn render(&self, depth: usize) -> String {
        let line = format!("{}{}\n", INDENT.repeat(depth), self.line);
        self.parts.iter().fold(line, |text, part| text + &part.render(depth + 1))
    }

    /// The reverse of [`Self::render`].
    pub(super) fn parse(text: &str) -> Vec<Self> {
        let mut types: Vec<Self> = Vec::new();
        for mut line in text.lines() {
            let mut siblings = &mut types;
            while let Some(rest) = line.strip_prefix(INDENT) {
                (line, siblings) = (rest, &mut siblings.last_mut().unwrap().parts);
            }
            siblings.push(Self { line: line.to_owned(), parts: Vec::new() });
        }
        types
    }

    /// Why `new` is not this, with additions that need a cluster version after `released`.
    pub(super) fn growth_fault(&self, new: &Self, usage: Usage, released: u16) -> Option<String> {
        let line = &self.line;
        if *line != new.line {
            return Some(format!("`{line}` has become `{}`", new.line));
        }
        let mut kept = self.parts.iter().zip(&new.parts);
        if let Some(fault) = kept.find_map(|(old, new)| old.growth_fault(new, usage, released)) {
            return Some(format!("in `{line}`: {fault}"));
        }
        let Some(added) = new.parts.get(self.parts.len()..) else {
            return Some(format!("`{line}` has lost `{}`", self.parts[new.parts.len()].line));
        };
        added.iter().find_map(|part| {
            let remedy = match line {
                _ if line.starts_with("enum ") => part.remedy_for_variant(released + 1),
                _ if line.ends_with("{}") => part.remedy_for_field(usage, released + 1),
                _ => Some("a name".to_owned()),
            }?;
            Some(format!("in `{line}`: the new `{}` needs {remedy}", part.line))
        })
    }

    /// What this new variant lacks, if the next cluster version is `next`.
    fn remedy_for_variant(&self, next: u16) -> Option<String> {
        let is_gate = |field: &Self| field.version_after(": Since<") >= Some(next);
        let is_gated = self.version_after(SINCE) >= Some(next) || self.parts.iter().any(is_gate);
        let remedy =
            format!("#[strum(props(since = {next}))], or a field of the type Since<{next}>");
        (!is_gated).then_some(remedy)
    }

    /// What this new field lacks, if the next cluster version is `next`.
    fn remedy_for_field(&self, usage: Usage, next: u16) -> Option<String> {
        let is_added = self.version_after(": Added<") >= Some(next) && self.line.contains(OMITTED);
        if is_added || self.line.ends_with("#[serde(skip)]") {
            return None;
        }
        match usage {
            Usage::Stored => Some(format!("the type Added<{next}, _> and {OMITTED}")),
            Usage::Call if self.version_after(UNUSED) >= Some(next) => None,
            Usage::Call => Some(format!("{UNUSED}{next}, _>\")]")),
            Usage::Answer if self.line.contains("#[serde(default") => None,
            Usage::Answer => Some("#[serde(default)]".to_owned()),
        }
    }

    /// The number that follows `opening` in this line.
    fn version_after(&self, opening: &str) -> Option<u16> {
        let (_, rest) = self.line.split_once(opening)?;
        rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    }
}
