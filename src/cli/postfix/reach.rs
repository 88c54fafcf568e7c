//! Estimates which keys a Postfix table may have if it cannot be listed, such as a `regexp` or LDAP
//! table. This module does no I/O.
//!
//! The entry `/@acme\.test$/` makes the recipients of one domain unknown, not those of all.

use std::collections::BTreeSet;
use std::slice::from_ref;

use regex_syntax::ParserBuilder;
use regex_syntax::hir::literal::{ExtractKind, Extractor};
use regex_syntax::hir::{Class, Hir, HirKind, Look};

use super::address::split_address;
use super::step::Action;

/// The keys that may exist in a lookup table that cannot be listed.
#[derive(Debug, Default)]
pub(super) struct PossibleKeys {
    /// Keys that are worth a query: `user@domain`, `user@` in any domain, `@domain` and `domain`.
    pub(super) keys: BTreeSet<String>,
    /// The scopes in which the table may have addresses that are not among `keys`.
    open: Vec<AddressScope>,
    /// The scopes of `open` in which a pattern may match some unknown addresses and not others.
    partial: Vec<AddressScope>,
    /// Whether all entries of the table are known to reject mail, so that the table exempts nobody.
    pub(super) only_rejects: bool,
}

#[derive(Debug, Clone)]
enum AddressScope {
    /// The scope covers the addresses that end with this text.
    Ending(String),
    /// The scope covers the domains that begin with this text.
    Beginning(String),
}

impl PossibleKeys {
    /// Returns the estimate for a table that may have any key.
    pub(super) fn everything() -> Self {
        Self { open: vec![AddressScope::Ending(String::new())], ..Self::default() }
    }

    /// Returns the estimate for a table that may have any address in `domains`.
    pub(super) fn of_domains(domains: &[&str]) -> Self {
        let keys: BTreeSet<String> =
            domains.iter().map(|domain| format!("@{}", domain.to_lowercase())).collect();
        Self {
            open: keys.iter().cloned().map(AddressScope::Ending).collect(),
            keys,
            ..Self::default()
        }
    }

    /// Estimates the keys that the lines of a `regexp` or `pcre` table may match.
    pub(super) fn of_patterns(lines: &[String]) -> Self {
        let mut reach = Self { only_rejects: true, ..Self::default() };
        // An `if` line adds no keys, because it only narrows the lines that it encloses.
        let (conditions, rules): (Vec<_>, Vec<_>) =
            lines.iter().partition(|line| line.starts_with("if") || line.starts_with("endif"));
        for line in rules {
            let (before, (expression, result)) =
                (reach.open.len(), parse(line).unwrap_or_default());
            match &expression {
                Some(expression) => reach.add(expression),
                None => reach.open.push(AddressScope::Ending(String::new())),
            }
            if !conditions.is_empty() || !expression.as_ref().is_some_and(ignores_local_part) {
                reach.partial.extend_from_slice(&reach.open[before..]);
            }
            reach.only_rejects &= Action::parse(result) == Action::Reject;
        }
        reach
    }

    /// Returns whether the table may have addresses in `domain` that are not among its known keys.
    pub(super) fn may_have_unlisted(&self, domain: &str) -> bool {
        self.open.iter().any(|open| open.covers(domain))
    }

    /// Returns whether the table may match some unknown addresses in the domain of `key`, and not
    /// others.
    pub(super) fn is_partial(&self, key: &str) -> bool {
        self.partial.iter().any(|open| open.covers(split_address(key).1))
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
                true => AddressScope::Ending(text),
                false => AddressScope::Beginning(domain.unwrap_or_default()),
            });
        }
    }
}

impl AddressScope {
    fn covers(&self, domain: &str) -> bool {
        let end = format!("@{domain}");
        match self {
            Self::Ending(text) => end.ends_with(text) || text.ends_with(&end),
            Self::Beginning(text) => domain.starts_with(text),
        }
    }
}

/// Parses a line such as `/^jane@/ OK` into its expression and its result. The expression is `None`
/// if it is negated, has flags other than `i`, or has a syntax that our regex library rejects.
fn parse(line: &str) -> Option<(Option<Hir>, &str)> {
    let mut chars = line.trim_start_matches('!').chars();
    let (delimiter, mut is_escaped) = (chars.next()?, false);
    let (pattern, after) = chars.as_str().split_once(|c| {
        let is_end = c == delimiter && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })?;
    let (flags, result) = after.split_once(char::is_whitespace)?;
    let is_plain = flags.chars().all(|flag| flag == 'i') && !line.starts_with('!');
    let mut parser = ParserBuilder::new().unicode(false).utf8(false).build();
    Some((parser.parse(pattern).ok().filter(|_| is_plain), result.trim()))
}

/// Returns whether an expression matches either all unknown local parts of a domain or none. That
/// is certain if it has only wildcards such as `.+`, and literals that belong to the domain:
/// `^(.+)@.*\.acme\.test$`.
fn ignores_local_part(expression: &Hir) -> bool {
    let is_domain = |(text, is_whole): &(String, bool)| {
        let is_in_domain = text.contains('.') && !text.contains('@');
        *is_whole && (text.is_empty() || text.starts_with('@') || is_in_domain)
    };
    let is_of_domain = |run: &[Hir]| {
        let texts = literals(&Hir::concat(run.to_vec()), ExtractKind::Prefix);
        texts.is_some_and(|texts| texts.iter().all(is_domain))
    };
    match expression.kind() {
        HirKind::Concat(parts) => parts.split(is_wildcard).all(is_of_domain),
        _ => {
            is_wildcard(expression)
                || matches_any_char(expression)
                || is_of_domain(from_ref(expression))
        }
    }
}

fn is_wildcard(part: &Hir) -> bool {
    match part.kind() {
        HirKind::Capture(group) => is_wildcard(&group.sub),
        HirKind::Repetition(many) => {
            many.min <= 1 && many.max.is_none() && matches_any_char(&many.sub)
        }
        _ => false,
    }
}

/// Returns whether `part` is a character class that matches every printable character of a local
/// part.
fn matches_any_char(part: &Hir) -> bool {
    let HirKind::Class(Class::Bytes(class)) = part.kind() else { return false };
    let has = |byte| class.iter().any(|range| (range.start()..=range.end()).contains(&byte));
    (b'!'..=b'~').all(|byte| byte == b'@' || has(byte))
}

/// Returns the literal prefixes or suffixes of an expression, one of which every match has. Each
/// comes with whether it is the whole match.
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
            let reach = PossibleKeys::of_patterns(&[line.to_owned()]);
            let found =
                domains.map(|domain| if reach.may_have_unlisted(domain) { "1" } else { "0" });
            assert_eq!(found.concat(), open, "{line}");
            assert_eq!(Vec::from_iter(reach.keys).join(" "), keys, "{line}");
        }
    }

    #[test]
    fn an_answer_for_one_name_counts_only_if_the_pattern_treats_all_names_alike() {
        let is_partial = |lines: &str| {
            let lines: Vec<String> = lines.lines().map(|line| format!("{line} REJECT")).collect();
            PossibleKeys::of_patterns(&lines).is_partial("anybody@x.acme.test")
        };
        for all in [r"/@x\.acme\.test$/", r"/^(.+)@.*\.(acme|b)\.test$/", r"/acme\.test/", "/./"] {
            assert!(!is_partial(all), "{all}");
        }
        for some in [r"/^[a-z]{7,}@x\.acme\.test$/", r"/^a.*\.test$/", "/^.@/", "/y@x/", "!/b/"] {
            assert!(is_partial(some), "{some}");
        }
        assert!(is_partial("if /^a/\n/./\nendif") && !is_partial(r"/^[a-z]+@b\.test$/"));
    }
}
