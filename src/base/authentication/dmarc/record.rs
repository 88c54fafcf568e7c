//! Parses DMARC records (RFC 9989 sections 4.7 and 4.8).

use crate::authentication::tags::Tags;
use crate::smtp::authentication::DmarcPolicy;

/// A valid DMARC record. Its policies are one level less strict if the domain is testing them: with
/// `t=y`, or with the older form, a `pct` below 100 (RFC 7489 section 6.6.4). Messages are never
/// sampled at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::authentication) struct DmarcRecord {
    /// The policy for the domain itself (`p`).
    pub(super) own: DmarcPolicy,
    /// The policy for subdomains that exist (`sp`).
    pub(super) existing: DmarcPolicy,
    /// The policy for subdomains that do not exist (`np`).
    pub(super) missing: DmarcPolicy,
    pub(super) is_spf_strict: bool,
    pub(super) is_dkim_strict: bool,
    /// Whether the domain is a public suffix, under which others register domains. `None` if the
    /// `psd` tag does not state it.
    pub(super) is_public_suffix: Option<bool>,
}

/// Parses the DMARC record among a name's TXT records. Several DMARC records count as none.
pub(in crate::authentication) fn parse(texts: &[String]) -> Option<DmarcRecord> {
    let mut records = texts.iter().filter(|text| is_dmarc(text));
    let (Some(text), None) = (records.next(), records.next()) else { return None };
    let tags = Tags::parse(text.as_bytes())?;
    // A record with an invalid policy counts only if it requests reports (RFC 9989 section 4.10.1).
    let has_reports = tags.value("rua").is_some_and(|uris| uris.contains(&b':'));
    let [own, existing, missing] =
        policies(&tags).or(has_reports.then_some([DmarcPolicy::None; 3]))?;
    Some(DmarcRecord {
        own,
        existing,
        missing,
        is_spf_strict: tags.has("aspf", "s"),
        is_dkim_strict: tags.has("adkim", "s"),
        is_public_suffix: (tags.has("psd", "y") || tags.has("psd", "n"))
            .then(|| tags.has("psd", "y")),
    })
}

/// Returns whether a TXT record begins with the tag `v=DMARC1`, whose value is case-sensitive.
fn is_dmarc(text: &str) -> bool {
    let first = text.split(';').next().and_then(|tag| tag.split_once('='));
    first.is_some_and(|(name, value)| matches!(name.trim(), "v" | "V") && value.trim() == "DMARC1")
}

/// Returns the policies in the tags `p`, `sp` and `np`. Each is the default for the next.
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
