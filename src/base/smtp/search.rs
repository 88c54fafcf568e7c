//! What people type or paste to find an address, and which addresses that finds. The trace, the
//! queue, kept mail and the blacklist all search this way.
//!
//! | Text | Finds |
//! | --- | --- |
//! | `jane@acme.test`, `Jane <jane@acme.test>` | That address, also with an extension |
//! | `@acme.test`, `*@acme.test` | The addresses in exactly that domain |
//! | `*.acme.test` | The addresses in its subdomains |
//! | `acme.test`, `jane.doe` | The addresses that have this name, but not `notacme.test` |
//! | `acme`, `jane*` | The addresses that contain the text |
//! | `jane@`, `jane@ac` | The same, also with an extension before the `@` |
//! | `<>` | The null sender |

use std::fmt;

use super::Address;

/// A search for addresses. Its texts are in lowercase, with domains in A-labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressSearch {
    /// Finds the null reverse-path.
    Null,
    /// Finds an address, also with an extension that begins with one of `delimiters`.
    Mailbox { local: String, domain: String, delimiters: String },
    /// Finds the addresses whose local part ends with `local`, with or without its extension, and
    /// whose domain begins with `domain`.
    Unfinished { local: String, domain: String, delimiters: String },
    /// Finds the addresses in this domain.
    Domain(String),
    /// Finds the addresses whose domain ends with this text, which begins with a dot.
    Subdomains(String),
    /// Finds the addresses that contain one of these spellings. Unicode text has two, because it
    /// may be a local part or a domain.
    Part(Vec<String>),
}

/// Returns the address in `text`, without the name, the brackets or the `mailto:` that were copied
/// with it.
pub fn pasted_address(text: &str) -> &str {
    let text = text.trim().trim_end_matches([',', ';']);
    let inner = text.strip_suffix('>').and_then(|text| text.rsplit_once('<'));
    let text = inner.map_or(text, |(_, address)| address.trim());
    text.strip_prefix("mailto:").unwrap_or(text)
}

/// Converts a domain, or whole labels of one, to A-labels. Other text stays as it is.
fn a_labels(text: &str) -> String {
    let converted = (!text.is_ascii()).then(|| idna::domain_to_ascii(text).ok()).flatten();
    converted.unwrap_or_else(|| text.to_owned())
}

impl AddressSearch {
    /// Reads `text`. `delimiters` are the characters that begin an address extension.
    pub fn new(text: &str, delimiters: &str) -> Self {
        let text = pasted_address(text).to_lowercase();
        let text = text.strip_prefix("*@").map_or_else(|| text.clone(), |rest| format!("@{rest}"));
        let whole = |domain: &str| {
            Some(a_labels(domain.trim_end_matches('.'))).filter(|domain| domain.contains('.'))
        };
        match text.rsplit_once('@') {
            None if text.is_empty() => Self::Null,
            None | Some(("", _)) if let Some((_, parent)) = text.split_once("*.") => {
                Self::Subdomains(format!(".{}", a_labels(parent.trim_end_matches('.'))))
            }
            None => {
                let text =
                    Some(text.trim_matches('*')).filter(|it| !it.is_empty()).unwrap_or(&text);
                let mut spellings = vec![text.to_owned(), whole(text).unwrap_or(a_labels(text))];
                spellings.dedup();
                Self::Part(spellings)
            }
            Some((local, domain)) => {
                let (local, delimiters) = (local.to_owned(), delimiters.to_owned());
                match (local.is_empty(), whole(domain)) {
                    (true, Some(domain)) => Self::Domain(domain),
                    (true, None) => Self::Part(vec![format!("@{}", a_labels(domain))]),
                    (false, Some(domain)) => Self::Mailbox { local, domain, delimiters },
                    (false, None) => {
                        let domain = a_labels(domain.trim_end_matches('*'));
                        Self::Unfinished { local, domain, delimiters }
                    }
                }
            }
        }
    }

    /// Returns whether the search finds `address`, which is in lowercase and has A-labels. The null
    /// reverse-path is empty.
    pub fn finds(&self, address: &str) -> bool {
        let (its_local, its_domain) = address.rsplit_once('@').unwrap_or((address, ""));
        match self {
            Self::Null => address.is_empty(),
            Self::Mailbox { local, domain, delimiters } => {
                let is_extension =
                    |rest: &str| rest.chars().take(1).all(|c| delimiters.contains(c));
                its_domain == domain && its_local.strip_prefix(local).is_some_and(is_extension)
            }
            Self::Unfinished { local, domain, delimiters } => {
                let mailbox =
                    its_local.split(|c| delimiters.contains(c)).next().unwrap_or_default();
                its_domain.starts_with(domain)
                    && (its_local.ends_with(local) || mailbox.ends_with(local))
            }
            Self::Domain(domain) => its_domain == domain,
            Self::Subdomains(end) => its_domain.ends_with(end),
            Self::Part(spellings) => spellings.iter().any(|part| has_part(address, part)),
        }
    }

    /// Returns whether the search finds an address of an envelope, or the null reverse-path.
    pub fn finds_address(&self, address: Option<&Address>) -> bool {
        self.finds(&address.map(|address| address.canonical().to_lowercase()).unwrap_or_default())
    }
}

/// A part with a dot is usually a domain, which must not match the end of another name.
fn has_part(address: &str, part: &str) -> bool {
    if !part.contains('.') || part.starts_with('.') {
        return address.contains(part);
    }
    let is_in_name = |c: char| c.is_alphanumeric() || c == '-';
    address.match_indices(part).any(|(at, _)| !address.split_at(at).0.ends_with(is_in_name))
}

/// Writes a text that [`AddressSearch::new`] reads as the same search.
impl fmt::Display for AddressSearch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => Ok(()),
            Self::Mailbox { local, domain, .. } | Self::Unfinished { local, domain, .. } => {
                write!(f, "{local}@{domain}")
            }
            Self::Domain(domain) => write!(f, "@{domain}"),
            Self::Subdomains(end) => write!(f, "*{end}"),
            Self::Part(spellings) => f.write_str(spellings.first().map_or("", String::as_str)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: [&str; 9] = [
        "jane@acme.test",
        "jane+shop@acme.test",
        "janet@acme.test",
        "jane@notacme.test",
        "jane@not-acme.test",
        "joe.doe@eu.acme.test",
        "info@xn--bckerei-5wa.test",
        "jörg@shop.test",
        "",
    ];

    fn found(text: &str) -> Vec<usize> {
        let search = AddressSearch::new(text, "+");
        assert_eq!(AddressSearch::new(&search.to_string(), "+"), search, "{text}");
        (0..ADDRESSES.len()).filter(|at| search.finds(ADDRESSES[*at])).collect()
    }

    #[test]
    fn an_address_is_found_as_people_paste_it_and_with_its_extensions() {
        for text in [
            "jane@acme.test",
            " JANE@Acme.Test. ",
            "<jane@acme.test>",
            "Doe, Jane <jane@acme.test>;",
            "\"Jane <3\" <jane@acme.test>",
            "mailto:jane@acme.test",
        ] {
            assert_eq!(found(text), [0, 1], "{text}");
        }
        assert_eq!(found("jane+shop@acme.test"), [1]);
        assert_eq!(found("<>"), [8]);
    }

    #[test]
    fn a_domain_is_not_found_at_the_end_of_another_name() {
        assert_eq!(found("acme.test"), [0, 1, 2, 5]);
        assert_eq!(found("acme.test."), [0, 1, 2, 5]);
        assert_eq!(found("@acme.test"), [0, 1, 2]);
        assert_eq!(found("*@acme.test"), [0, 1, 2]);
        assert_eq!(found("*.acme.test"), [5]);
        assert_eq!(found("*@*.acme.test"), [5]);
    }

    #[test]
    fn a_part_is_found_anywhere() {
        assert_eq!(found("acme"), [0, 1, 2, 3, 4, 5]);
        assert_eq!(found("shop"), [1, 7]);
        assert_eq!(found("jane@"), [0, 1, 3, 4]);
        assert_eq!(found("jane@*"), [0, 1, 3, 4]);
        assert_eq!(found("jane@acme"), [0, 1]);
        assert_eq!(found("shop@"), [1]);
        assert_eq!(found("jane*"), [0, 1, 2, 3, 4]);
        assert_eq!(found("joe.doe"), [5]);
    }

    #[test]
    fn unicode_is_found_in_local_parts_and_domains() {
        for text in ["Bäckerei.test", "bäckerei", "@bäckerei.test", "info@BÄCKEREI.test"] {
            assert_eq!(found(text), [6], "{text}");
        }
        assert_eq!(found("Jörg"), [7]);
    }
}
