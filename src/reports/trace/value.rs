//! Converts addresses and status codes to and from the forms that trace databases store.

use std::borrow::Cow;
use std::net::IpAddr;

use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::smtp::{Cause, DsnKind, Enhanced, FailureKind, Stage};
use mxfleet_base::telemetry::delivery_log::{DuplicateCause, Encryption};
use mxfleet_state::OwnerId;

/// The placeholder for an erased address. Databases add the row ID, as in `(erased 42)`.
pub(super) const ERASED: &str = "(erased)";

/// Returns `stored`, but with a database-specific `(erased 42)` replaced by `(erased)`.
pub fn portable_address(stored: &str) -> &str {
    if stored.starts_with("(erased ") { ERASED } else { stored }
}

/// Decodes an `owner` column, in which NULL and 0 mean that there is no owner.
pub(super) fn decode_owner(number: Option<u64>) -> Option<OwnerId> {
    OwnerId::new(number?)
}

/// Encodes an IP address as 4 or 16 bytes.
pub(super) fn encode_ip(ip: IpAddr) -> Vec<u8> {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// Strips the angle brackets and whitespace around a Message-ID, as [`MESSAGE_ID_SQL`] does in SQL.
pub(super) fn message_id(field: &str) -> &str {
    field.trim_matches([' ', '<', '>', '\t', '\n', '\r'])
}

/// The SQL expression for a stored Message-ID without surrounding angle brackets and whitespace.
pub(super) const MESSAGE_ID_SQL: &str = "trim(m.message_id, ' <>' || char(9, 10, 13))";

/// Returns the hash by which a Message-ID is indexed, to keep the index small. Hashes can collide.
pub(super) fn message_id_hash(field: &str) -> i64 {
    i64::from(crc32fast::hash(message_id(field).as_bytes()))
}

/// Decodes an IP address from 4 or 16 bytes.
pub(super) fn decode_ip(bytes: Option<Vec<u8>>) -> Option<IpAddr> {
    let bytes = bytes?;
    let v4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok()
}

/// Normalizes an address, or a part of one, for the trace: lowercase, with the domain in A-labels
/// as in the table of domains.
pub fn stored_address(text: &str) -> Cow<'_, str> {
    match text.rsplit_once('@') {
        Some((local, domain)) if !text.is_ascii() => {
            Cow::Owned(format!("{}@{}", lower_case(local), stored_domain(domain)))
        }
        _ => lower_case(text),
    }
}

/// Normalizes a domain, or a part of one, for the trace: lowercase, and in A-labels if possible.
pub(super) fn stored_domain(text: &str) -> Cow<'_, str> {
    match domain_to_ascii(text) {
        Ok(domain) if !text.is_ascii() => Cow::Owned(domain.into()),
        _ => lower_case(text),
    }
}

fn lower_case(text: &str) -> Cow<'_, str> {
    match text.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
        // `str::to_lowercase` gives a final Greek sigma another form, which would break substring
        // search.
        true => Cow::Owned(text.chars().flat_map(char::to_lowercase).collect()),
        false => Cow::Borrowed(text),
    }
}

/// Returns whether `text` is a complete address, not a part such as `jane@acm`. The empty text
/// counts, as the null reverse-path.
pub(super) fn is_complete_address(text: &str) -> bool {
    let parts = text.rsplit_once('@');
    text.is_empty()
        || parts.is_some_and(|(local, domain)| !local.is_empty() && domain.contains('.'))
}

/// Splits a From field into its display name and its address, either of which may be missing.
pub(super) fn split_from_field(field: &str) -> (Option<&str>, Option<&str>) {
    let (name, address) = match field.rsplit_once('<') {
        Some((name, rest)) => (name, rest.split_once('>').map_or(rest, |(address, _)| address)),
        None => ("", field),
    };
    let (name, address) = (name.trim().trim_matches('"'), address.trim());
    let is_address = address.contains('@') && !address.contains(char::is_whitespace);
    ((!name.is_empty()).then_some(name), is_address.then_some(address))
}

const DSN_KINDS: [DsnKind; 3] = [DsnKind::Failed, DsnKind::Delayed, DsnKind::Relayed];

/// Encodes a kind of DSN for the column `notification.kind`.
pub(super) fn dsn_code(kind: DsnKind) -> i64 {
    kind as i64
}

/// Decodes the column `notification.kind`. An unknown code counts as a failure.
pub(super) fn dsn_kind(code: i64) -> DsnKind {
    let index = usize::try_from(code).ok();
    index.and_then(|index| DSN_KINDS.get(index)).copied().unwrap_or(DsnKind::Failed)
}

/// Packs a result for the column `dsn`. The last seven digits are the status code: 5.1.1
/// is 5001001. The four digits before them are the stage (from 1) and the cause of a failure.
pub(super) fn result_code(status: Enhanced, failure: Option<FailureKind>) -> i64 {
    let Enhanced(class, subject, detail) = status;
    let kind = failure.map_or(0, |kind| (kind.stage as i64 + 1) * 100 + kind.cause as i64);
    kind * 10_000_000 + i64::from(class) * 1_000_000 + i64::from(subject) * 1000 + i64::from(detail)
}

/// The place value of the duplicate cause in the column `dsn`. It is the highest digit, so that
/// SQL's `max` finds a possible duplicate.
const DUPLICATE_MULTIPLIER: i64 = 100_000_000_000;

/// Returns the value to add to a [`result_code`] to mark a possible duplicate.
pub(super) fn duplicate_code(cause: Option<DuplicateCause>) -> i64 {
    cause.map_or(0, |cause| cause as i64 * DUPLICATE_MULTIPLIER)
}

/// Extracts the cause of a possible duplicate from the column `dsn`.
pub(super) fn duplicate_of(code: Option<i64>) -> Option<DuplicateCause> {
    DuplicateCause::from_repr(usize::try_from(code? / DUPLICATE_MULTIPLIER).ok()?)
}

/// Extracts the stage and cause of a failure from a [`result_code`].
pub(super) fn failure_of(code: i64) -> Option<FailureKind> {
    let kind = code % DUPLICATE_MULTIPLIER / 10_000_000;
    let stage = Stage::from_number(u8::try_from(kind / 100 - 1).ok()?)?;
    Some(FailureKind { stage, cause: Cause::from_number(u8::try_from(kind % 100).ok()?)? })
}

/// The word for a connection without TLS in a stored server.
const NO_TLS: &str = "none";

/// Packs a server with the TLS version and the verified name of its connection, none of which has a
/// space. They rarely change, so together they take one row of the table `word`.
pub(super) fn encode_server(relay: &str, encryption: Option<&Encryption>) -> String {
    let tls = encryption.map(|it| it.tls.as_deref().unwrap_or(NO_TLS));
    let words = [Some(relay), tls, encryption.and_then(|it| it.verified_as.as_deref())];
    Vec::from_iter(words.into_iter().flatten()).join(" ")
}

/// Unpacks a server. Records from before cluster version 19 have no encryption.
pub(super) fn decode_server(stored: Option<&str>) -> (Option<String>, Option<Encryption>) {
    let mut words = stored.iter().flat_map(|text| text.split(' ')).map(str::to_owned);
    let (relay, tls, verified_as) = (words.next(), words.next(), words.next());
    (relay, tls.map(|tls| Encryption { tls: (tls != NO_TLS).then_some(tls), verified_as }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_author_has_an_address_and_perhaps_a_name() {
        for (field, name, address) in [
            ("carol@partner.test", None, Some("carol@partner.test")),
            ("<carol@partner.test>", None, Some("carol@partner.test")),
            (
                "\"Smith, Carol\" <carol@partner.test>",
                Some("Smith, Carol"),
                Some("carol@partner.test"),
            ),
            ("Carol <carol@partner.test", Some("Carol"), Some("carol@partner.test")),
            ("undisclosed", None, None),
            ("", None, None),
        ] {
            assert_eq!(split_from_field(field), (name, address), "{field}");
        }
    }

    #[test]
    fn each_address_is_stored_in_one_form() {
        for (text, stored) in [
            ("Office@Acme.test", "office@acme.test"),
            ("office@GR\u{dc}\u{df}E.test", "office@xn--gre-6ka8l.test"),
            ("office@XN--gre-6ka8l.test", "office@xn--gre-6ka8l.test"),
            ("J\u{dc}rgen@", "j\u{fc}rgen@"),
            ("J\u{dc}rgen", "j\u{fc}rgen"),
            ("@gr\u{fc}\u{df}e.test", "@xn--gre-6ka8l.test"),
            ("", ""),
        ] {
            assert_eq!(stored_address(text), stored);
        }
        assert_eq!(stored_domain("gr\u{fc}\u{df}e"), "xn--gre-6ka8l");
        assert_eq!(stored_domain("Acme.test"), "acme.test");
    }

    #[test]
    fn kinds_of_dsns_have_stable_numbers() {
        for (code, kind) in DSN_KINDS.into_iter().enumerate() {
            assert_eq!((dsn_code(kind), dsn_kind(code as i64)), (code as i64, kind));
        }
    }
}
