//! What can be known about the keys of a table that cannot be listed. Pure.
//!
//! The entry `/@acme\.test$/` makes the recipients of one domain unknown, not those of all.

use std::collections::BTreeSet;

use regex_syntax::ParserBuilder;
use regex_syntax::hir::literal::{ExtractKind, Extractor};
use regex_syntax::hir::{Hir, Look};

/// The keys that a table may have.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// Keys that are worth a query: `user@domain`, `user@` in any domain, `@domain` and `domain`.
    pub(super) keys: BTreeSet<String>,
    /// Where it may have addresses that are not among `keys`.
    open: Vec<Open>,
}

#[derive(Debug)]
enum Open {
    /// In addresses that end with this text.
    Ending(String),
    /// In domains that begin with this text.
    Beginning(String),
}

impl Reach {
    /// Any key.
    pub(super) fn everything() -> Self {
        Self { keys: BTreeSet::new(), open: vec![Open::Ending(String::new())] }
    }

    /// Any address in these domains.
    pub(super) fn of_domains(domains: &[&str]) -> Self {
        let keys: BTreeSet<String> =
            domains.iter().map(|domain| format!("@{}", domain.to_lowercase())).collect();
        Self { open: keys.iter().cloned().map(Open::Ending).collect(), keys }
    }

    /// The reach of the lines of a `regexp` or `pcre` table.
    pub(super) fn of_patterns(lines: &[String]) -> Self {
        let mut reach = Self::default();
        // A condition only narrows the lines that it encloses.
        let rules =
            lines.iter().filter(|line| !line.starts_with("if") && !line.starts_with("endif"));
        for line in rules {
            match expression(line) {
                Some(expression) => reach.add(&expression),
                None => reach.open.push(Open::Ending(String::new())),
            }
        }
        reach
    }

    /// Whether it may have unknown addresses in this domain.
    pub(super) fn is_open(&self, domain: &str) -> bool {
        let end = format!("@{domain}");
        self.open.iter().any(|open| match open {
            Open::Ending(text) => end.ends_with(text) || text.ends_with(&end),
            Open::Beginning(text) => domain.starts_with(text),
        })
    }

    fn add(&mut self, expression: &Hir) {
        let properties = expression.properties();
        let has_start = properties.look_set_prefix().contains(Look::Start);
        let has_end = properties.look_set_suffix().contains(Look::End);
        let starts = literals(expression, ExtractKind::Prefix).filter(|_| has_start);
        if let Some(starts) = starts {
            if has_end && starts.iter().all(|(_, is_whole)| *is_whole) {
                return self.keys.extend(starts.into_iter().map(|(text, _)| text));
            }
            let user = |(text, _): &(String, bool)| Some(format!("{}@", text.split_once('@')?.0));
            if let Some(users) = starts.iter().map(user).collect::<Option<Vec<_>>>() {
                return self.keys.extend(users);
            }
        }
        let anything = || vec![(String::new(), false)];
        for (text, _) in literals(expression, ExtractKind::Suffix).unwrap_or_else(anything) {
            let domain = text.rsplit_once('@').map(|(_, domain)| domain.to_owned());
            self.keys.insert(format!("@{}", domain.as_deref().unwrap_or(&text)));
            self.open.push(match has_end {
                true => Open::Ending(text),
                false => Open::Beginning(domain.unwrap_or_default()),
            });
        }
    }
}

/// The expression of a line such as `/^jane@/ OK`. `None` if it is negated, has flags, or has a
/// syntax that differs between the libraries.
fn expression(line: &str) -> Option<Hir> {
    let mut chars = line.chars();
    let delimiter = chars.next().filter(|c| *c != '!')?;
    let rest = chars.as_str();
    let mut is_escaped = false;
    let (pattern, after) = rest.split_once(|c| {
        let is_end = c == delimiter && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })?;
    let flags = after.split(char::is_whitespace).next().unwrap_or_default();
    let parser = || ParserBuilder::new().unicode(false).utf8(false).build();
    flags.chars().all(|flag| flag == 'i').then(|| parser().parse(pattern).ok())?
}

/// The texts with one of which each match begins or ends, and whether each is the whole match.
fn literals(expression: &Hir, kind: ExtractKind) -> Option<Vec<(String, bool)>> {
    let found = Extractor::new().kind(kind).extract(expression);
    let texts = found.literals()?.iter().map(|literal| {
        (String::from_utf8_lossy(literal.as_bytes()).to_lowercase(), literal.is_exact())
    });
    Some(texts.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_leaves_only_the_domains_open_that_it_can_match() {
        let domains = ["acme.test", "shop.acme.test", "beta.test", "acme.test.example"];
        for (line, open, keys) in [
            (r"/^sales-.*@acme\.test$/ OK", "1000", "@acme.test"),
            (r"/@(ACME|beta)\.test$/ OK", "1010", "@acme.test @beta.test"),
            (r"/@.+\.acme\.test$/ OK", "0100", "@.acme.test"),
            (r"/@acme\.test/ OK", "1001", "@acme.test"),
            (r"/^(abuse|noc)@/ OK", "0000", "abuse@ noc@"),
            (r"|^jane@acme\.test$| OK", "0000", "jane@acme.test"),
            (r"/^owner-/ OK", "1111", "@owner-"),
            (r"!/@acme\.test$/ OK", "1111", ""),
            (r"/^(?!x).*@acme\.test$/ OK", "1111", ""),
        ] {
            let reach = Reach::of_patterns(&[line.to_owned()]);
            let found = domains.map(|domain| if reach.is_open(domain) { "1" } else { "0" });
            assert_eq!(found.concat(), open, "{line}");
            assert_eq!(Vec::from_iter(reach.keys).join(" "), keys, "{line}");
        }
    }
}
