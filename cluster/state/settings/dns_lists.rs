//! The value of `filter.dns_lists`, in the syntax of Postfix's `postscreen_dnsbl_sites`.

use std::fmt;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use crate::text::is_host_name;

/// The placeholder that is displayed instead of a subscriber key.
pub(super) const REDACTED: &str = "***";
/// The length from which a label of a zone is taken for a subscriber key. The longest usual words,
/// such as `combined`, `hostkarma` and `blackholes`, are shorter.
const KEY_BYTES_MIN: usize = 11;
/// The length from which a label with digits is taken for a subscriber key. Usual labels such as
/// `dnsbl-1` are shorter.
const KEY_WITH_DIGITS_BYTES_MIN: usize = 8;
/// The second-level labels below which countries register domains, as in `example.co.uk`.
const SECOND_LEVEL_LABELS: [&str; 5] = ["ac", "co", "com", "net", "org"];

/// A DNS blocklist or allowlist of clients (RFC 5782), with the answers that count as a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsList {
    /// The zone in which addresses are looked up.
    pub zone: Zone,
    /// For each octet of a DNS answer, the values that count as a listing; `None` if every answer
    /// counts.
    answers: Option<Vec<Vec<RangeInclusive<u8>>>>,
    /// The amount that a listing adds to the client's total score. Allowlists have a negative
    /// weight.
    pub weight: i32,
}

/// The zone of a DNS list. Paid lists embed the subscriber's key in the zone, so it must not be
/// displayed.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Zone(String);

impl DnsList {
    /// Returns whether this DNS answer counts as a listing of the client.
    pub fn matches_answer(&self, answer: Ipv4Addr) -> bool {
        let mut bytes = self.answers.iter().flatten().zip(answer.octets());
        bytes.all(|(allowed, byte)| allowed.iter().any(|range| range.contains(&byte)))
    }
}

impl Zone {
    /// Returns the full zone name, including any subscriber key. Use it only for DNS queries.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns the domain of the list's provider, such as `spamhaus.net`, which never contains a
    /// subscriber key.
    pub fn provider(&self) -> &str {
        provider(&self.0)
    }

    /// Redacts a text from the DNS list, because some lists repeat their zone in it: the zone
    /// becomes the provider's domain, and subscriber keys become `***`.
    pub fn redact(&self, text: &str) -> String {
        let mut text = text.to_owned();
        let secrets = subscriber_keys(&self.0).map(|key| (key, REDACTED));
        for (secret, instead) in [(self.expose(), self.provider())].into_iter().chain(secrets) {
            let places = text.to_ascii_lowercase();
            for (at, _) in places.rmatch_indices(secret) {
                text.replace_range(at..at + secret.len(), instead);
            }
        }
        text
    }
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.provider())
    }
}

pub(super) fn parse_dns_lists(text: &str) -> Option<Vec<DnsList>> {
    text.split([',', ' ']).filter(|entry| !entry.is_empty()).map(parse_list).collect()
}

fn parse_list(entry: &str) -> Option<DnsList> {
    // In the short form `zone=-2`, the value has no dots, so it is a weight and not an answer.
    let short = entry.split_once('=').filter(|(_, weight)| !weight.contains('.'));
    let (site, weight) = entry.split_once('*').or(short).unwrap_or((entry, "1"));
    let weight = weight.parse().ok().filter(|weight| (-100..=100).contains(weight))?;
    let (zone, answers) = match site.split_once('=') {
        Some((zone, pattern)) => (zone, Some(parse_answers(pattern)?)),
        None => (site, None),
    };
    is_host_name(zone).then(|| DnsList { zone: Zone(zone.to_ascii_lowercase()), answers, weight })
}

/// Parses an answer pattern such as `127.0.[0..255].[2;4..7]`. Only answers in 127.0.0.0/8 are
/// listings (RFC 5782 section 2.1).
fn parse_answers(pattern: &str) -> Option<Vec<Vec<RangeInclusive<u8>>>> {
    let range = |text: &str| {
        let (low, high) = text.split_once('~').unwrap_or((text, text));
        Some(low.parse().ok()?..=high.parse().ok()?).filter(|range| !range.is_empty())
    };
    let byte = |text: &str| match text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        Some(ranges) => ranges.split(';').map(range).collect(),
        None => text.parse().ok().map(|byte| vec![RangeInclusive::new(byte, byte)]),
    };
    let bytes: Vec<Vec<_>> =
        pattern.replace("..", "~").split('.').map(byte).collect::<Option<_>>()?;
    (bytes.len() == 4 && bytes[0].iter().any(|range| range.contains(&127))).then_some(bytes)
}

fn provider(zone: &str) -> &str {
    let mut labels = zone.rsplit('.');
    let is_country = labels.next().is_some_and(|top| top.len() == 2);
    let is_registry =
        is_country && labels.next().is_some_and(|label| SECOND_LEVEL_LABELS.contains(&label));
    let dot = zone.rmatch_indices('.').nth(if is_registry { 2 } else { 1 });
    dot.map_or(zone, |(at, _)| &zone[at + 1..])
}

/// Returns the labels of a zone that look like subscriber keys.
fn subscriber_keys(zone: &str) -> impl Iterator<Item = &str> {
    zone[..zone.len() - provider(zone).len()].split('.').filter(|label| {
        let has_digits = label.bytes().any(|byte| byte.is_ascii_digit());
        label.len() >= if has_digits { KEY_WITH_DIGITS_BYTES_MIN } else { KEY_BYTES_MIN }
    })
}

/// Returns a value of `filter.dns_lists` with its subscriber keys redacted. The value need not be
/// valid.
pub(super) fn redact_keys(text: &str) -> String {
    let entries = text.split_inclusive([',', ' ']).map(|entry| {
        let zone = entry.split(['=', '*', ',', ' ']).next().unwrap_or_default();
        subscriber_keys(zone.trim_end_matches('.'))
            .fold(entry.to_owned(), |entry, key| entry.replace(key, REDACTED))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_the_syntax_of_postfix() {
        let lists = "a.test, B.test=127.0.0.2 c.test=127.0.[0..255].[1;3..5]*-2,d.test*3,e.test=-4";
        let lists = parse_dns_lists(lists).unwrap();
        assert!(lists.iter().map(|list| list.weight).eq([1, 1, -2, 3, -4]));
        assert_eq!(lists[1].zone.expose(), "b.test");
        let counting = |list: &DnsList| -> Vec<u8> {
            (1..=6).filter(|last| list.matches_answer(Ipv4Addr::new(127, 0, 0, *last))).collect()
        };
        assert_eq!(counting(&lists[0]), [1, 2, 3, 4, 5, 6]);
        assert_eq!(counting(&lists[1]), [2]);
        assert_eq!(counting(&lists[2]), [1, 3, 4, 5]);
        for invalid in [
            "a.test=",
            "a.test*",
            "a.test*101",
            "a.test=127.0.0",
            "a.test=127.0.0.256",
            "a.test=127.0.0.[5..2]",
            "a.test=127.0.0.2..5",
            "a.test=10.0.0.1",
            "***.a.test",
        ] {
            assert_eq!(parse_dns_lists(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn keys_are_hidden() {
        let text = "k7q2m9x4c1.zen.dq.spamhaus.net=127.0.0.[2..11]*2, b.barracudacentral.org,\
                    bl.ABCDEFGHIJKL.example.co.uk";
        assert_eq!(
            redact_keys(text),
            "***.zen.dq.spamhaus.net=127.0.0.[2..11]*2, b.barracudacentral.org,bl.***.example.co.uk"
        );
        let lists = parse_dns_lists(text).unwrap();
        let providers = lists.iter().map(|list| list.zone.provider());
        assert!(providers.eq(["spamhaus.net", "barracudacentral.org", "example.co.uk"]));
        assert_eq!(
            lists[0].zone.redact("Listed in K7Q2M9X4C1.zen.dq.spamhaus.net, see /?k7q2m9x4c1"),
            "Listed in spamhaus.net, see /?***"
        );
        assert!(!format!("{lists:?}").contains("k7q2"));
    }
}
