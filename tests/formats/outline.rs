//! A type as a tree of lines, and the ways in which it may grow.

/// A type, a variant or a field. The line of one that has named fields ends with `{}`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outline {
    pub(super) line: String,
    pub(super) parts: Vec<Outline>,
}

const INDENT: &str = "  ";
/// What a new field needs after its type.
const OMITTED: &str = "skip_serializing_if=\"Added::is_omitted\"";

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
    pub(super) fn growth_fault(&self, new: &Self, released: u16) -> Option<String> {
        let line = &self.line;
        if *line != new.line {
            return Some(format!("`{line}` has become `{}`", new.line));
        }
        let mut kept = self.parts.iter().zip(&new.parts);
        if let Some(fault) = kept.find_map(|(old, new)| old.growth_fault(new, released)) {
            return Some(format!("in `{line}`: {fault}"));
        }
        let Some(added) = new.parts.get(self.parts.len()..) else {
            return Some(format!("`{line}` has lost `{}`", self.parts[new.parts.len()].line));
        };
        let next = released + 1;
        let fault = |part: &Self| {
            let (is_gated, remedy) = if line.starts_with("enum ") {
                let is_gate = |field: &Self| field.version_of("Since<") >= Some(next);
                (part.parts.iter().any(is_gate), format!("a field of the type Since<{next}>"))
            } else {
                let is_gated = part.version_of("Added<") >= Some(next);
                let fits = line.ends_with("{}") && part.line.contains(OMITTED);
                (is_gated && fits, format!("a name, the type Added<{next}, _> and {OMITTED}"))
            };
            (!is_gated).then(|| format!("in `{line}`: the new `{}` needs {remedy}", part.line))
        };
        added.iter().find_map(fault)
    }

    /// The version of a field whose type begins with `opening`.
    fn version_of(&self, opening: &str) -> Option<u16> {
        let (_, of_type) = self.line.split_once(": ")?;
        of_type.strip_prefix(opening)?.split([',', '>']).next()?.parse().ok()
    }
}
