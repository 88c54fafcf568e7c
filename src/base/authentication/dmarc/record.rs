//! Parses DMARC records (RFC 9989 sections 4.7 and 4.8). Pure.

use crate::authentication::tags::Tags;
use crate::smtp::authentication::DmarcPolicy;

/// A valid record. Its policies are one level lower if the domain is testing them: with `t=y`, or
/// with a `pct` below 100, the older form (RFC 7489 section 6.6.4). No message is chosen at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::authentication) struct Record {
    /// The policy for the domain itself.
    pub(super) own: DmarcPolicy,
    /// For subdomains that exist.
    pub(super) existing: DmarcPolicy,
    /// For subdomains that do not.
    pub(super) missing: DmarcPolicy,
    pub(super) is_spf_strict: bool,
    pub(super) is_dkim_strict: bool,
    /// `psd`: whether the domain is one under which the public registers others.
    pub(super) is_public_suffix: Option<bool>,
}

/// The record among these texts. Several records are the same as none.
pub(in crate::authentication) fn parse(texts: &[String]) -> Option<Record> {
    let mut records = texts.iter().filter(|text| is_dmarc(text));
    let (Some(text), None) = (records.next(), records.next()) else { return None };
    let tags = Tags::parse(text.as_bytes())?;
    // With an invalid policy, a record counts only if it requests reports (section 4.10.1).
    let has_reports = tags.value("rua").is_some_and(|uris| uris.contains(&b':'));
    let [own, existing, missing] =
        policies(&tags).or(has_reports.then_some([DmarcPolicy::None; 3]))?;
    Some(Record {
        own,
        existing,
        missing,
        is_spf_strict: tags.has("aspf", "s"),
        is_dkim_strict: tags.has("adkim", "s"),
        is_public_suffix: (tags.has("psd", "y") || tags.has("psd", "n"))
            .then(|| tags.has("psd", "y")),
    })
}

/// The version comes first, and its value is in capitals.
fn is_dmarc(text: &str) -> bool {
    let first = text.split(';').next().and_then(|tag| tag.split_once('='));
    first.is_some_and(|(name, value)| matches!(name.trim(), "v" | "V") && value.trim() == "DMARC1")
}

/// `p`, `sp` and `np`, each of which is the default of the next.
fn policies(tags: &Tags<'_>) -> Option<[DmarcPolicy; 3]> {
    let percent = tags.value("pct").and_then(|value| str::from_utf8(value).ok()?.parse().ok());
    let is_test = tags.has("t", "y") || percent.is_some_and(|percent: u32| percent < 100);
    let policy = |name, default| {
        let Some(value) = tags.value(name) else { return default };
        match (&value.to_ascii_lowercase()[..], is_test) {
            (b"none", _) | (b"quarantine", true) => Some(DmarcPolicy::None),
            (b"quarantine", false) | (b"reject", true) => Some(DmarcPolicy::Quarantine),
            (b"reject", false) => Some(DmarcPolicy::Reject),
            _ => None,
        }
    };
    let own = policy("p", None)?;
    let existing = policy("sp", Some(own))?;
    Some([own, existing, policy("np", Some(existing))?])
}
