//! Parses one DKIM signature and verifies it against its key (RFC 6376 section 6.1).

use std::collections::HashMap;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{
    ED25519, ParsedPublicKey, RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
};
use data_encoding::BASE64_NOPAD;
use mail_auth::crypto::Algorithm;
use mail_auth::dkim::Canonicalization;

use crate::authentication::author::to_ascii;
use crate::authentication::header::{Field, fields};
use crate::authentication::tags::Tags;
use crate::smtp::authentication::{Finding, Signature};

/// The name of the header field that carries a DKIM signature.
pub(super) const FIELD_NAME: &str = "DKIM-Signature";

/// A well-formed DKIM signature that has not yet been verified against the message and the key.
#[derive(Debug)]
pub(super) struct UnverifiedSignature {
    /// The signing domain (`d=`), as an A-label.
    pub(super) domain: String,
    pub(super) key_name: String,
    pub(super) body_form: Canonicalization,
    pub(super) body_hash: Vec<u8>,
    /// The index of this signature among the `DKIM-Signature` fields, counted from the top.
    place: usize,
    /// Whether the identity tag `i=` names a subdomain of the signing domain.
    is_for_subdomain: bool,
    header_form: Canonicalization,
    algorithm: Algorithm,
    bytes: Vec<u8>,
}

/// A DKIM public key whose record allows its use for email.
#[derive(Debug)]
pub(super) struct Key {
    algorithm: Algorithm,
    public: ParsedPublicKey,
    allows_subdomains: bool,
}

/// The fields of a header, by lowercase name. Without this index, a long `h=` and many fields would
/// take quadratic time.
pub(super) struct HeaderIndex<'a>(HashMap<Vec<u8>, Vec<Field<'a>>>);

impl UnverifiedSignature {
    /// Parses the value of a `DKIM-Signature` field (RFC 6376 section 6.1.1). `Err` is the final
    /// result of a signature that is malformed, unusable or expired. `now` is in seconds since the
    /// Unix epoch.
    pub(super) fn parse(value: &[u8], place: usize, now: u64) -> Result<Self, Signature> {
        let malformed = || Signature { result: Finding::Neutral, domain: String::new() };
        let tags = Tags::parse_unique(value).ok_or_else(malformed)?;
        // Signatures that use SHA-1 are not accepted (RFC 8301 section 3.1).
        if tags.has("a", "rsa-sha1") {
            let domain = tags.value("d").and_then(|name| to_ascii(str::from_utf8(name).ok()?));
            return Err(Signature {
                result: Finding::PermError,
                domain: domain.ok_or_else(malformed)?,
            });
        }
        // The library refuses more than 256 signed fields, which are valid, so we read `h=` ourselves.
        let others = tags.text_with("h", "from");
        let found = mail_auth::dkim::Signature::parse(&others).map_err(|_| malformed())?;
        let domain = to_ascii(&found.d).ok_or_else(malformed)?;
        let agent = match found.i.rsplit_once('@') {
            None if found.i.is_empty() => Some(domain.clone()),
            parts => parts.and_then(|(_, agent)| to_ascii(agent)),
        };
        let labels = agent.as_ref().and_then(|agent| agent.strip_suffix(&domain));
        let labels = labels.filter(|labels| labels.is_empty() || labels.ends_with('.'));
        let is_usable = found.v == 1 && tags.has("h", "from");
        let Some(labels) = labels.filter(|_| is_usable) else {
            return Err(Signature { result: Finding::PermError, domain });
        };
        let has_expired = found.x != 0 && found.x <= now.max(found.t);
        if has_expired {
            return Err(Signature { result: Finding::Neutral, domain });
        }
        Ok(Self {
            key_name: format!("{}._domainkey.{domain}", found.s),
            domain,
            body_form: found.cb,
            body_hash: found.bh,
            place,
            is_for_subdomain: !labels.is_empty(),
            header_form: found.ch,
            algorithm: found.a,
            bytes: found.b,
        })
    }

    /// Returns whether this signature of the header fields verifies with `key` (RFC 6376 section
    /// 6.1.3).
    pub(super) fn is_signed_by(&self, key: &Key, index: &HeaderIndex<'_>) -> bool {
        let Some(own) = index.named(FIELD_NAME.as_bytes()).get(self.place) else { return false };
        let Some(tags) = Tags::parse(own.value) else { return false };
        // A name that is repeated in `h=` selects the next such field from the bottom (RFC 6376
        // section 5.4.2).
        let mut unused = HashMap::new();
        let signed = tags.items("h").filter_map(|name| {
            let (name, all) = index.0.get_key_value(&name.to_ascii_lowercase())?;
            let left = unused.entry(name).or_insert_with(|| all.iter().rev());
            left.find(|field| !std::ptr::eq(*field, own)).map(|field| (field.name, field.value))
        });
        let unsigned = without_signature(own.value);
        let mut input = Vec::new();
        for (name, value) in signed.chain([(own.name, &unsigned[..])]) {
            canonicalize_field(self.header_form, name, value, &mut input);
        }
        // The signature's own field is signed without its line end (RFC 6376 section 3.7).
        let input = input.strip_suffix(b"\r\n").unwrap_or(&input);
        (key.allows_subdomains || !self.is_for_subdomain)
            && key.algorithm == self.algorithm
            && key.verifies(input, &self.bytes)
    }
}

/// Appends a header field in its canonical form (RFC 6376 sections 3.4.1 and 3.4.2).
fn canonicalize_field(form: Canonicalization, name: &[u8], value: &[u8], input: &mut Vec<u8>) {
    match form {
        Canonicalization::Simple => input.extend([name, b":", value].concat()),
        Canonicalization::Relaxed => {
            let words = value.split(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'));
            let value = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' ');
            let name = name.trim_ascii_end().to_ascii_lowercase();
            input.extend([&name[..], b":", &value, b"\r\n"].concat());
        }
    }
}

/// Returns the value of a `DKIM-Signature` field as it was signed: with an empty `b=`, and without
/// the final CRLF (RFC 6376 section 3.7).
fn without_signature(value: &[u8]) -> Vec<u8> {
    let mut unsigned = Vec::with_capacity(value.len());
    for tag in value.strip_suffix(b"\r\n").unwrap_or(value).split(|byte| *byte == b';') {
        let equals = tag.iter().position(|byte| *byte == b'=');
        let equals = equals.filter(|equals| tag[..*equals].trim_ascii() == b"b");
        unsigned.extend_from_slice(equals.map_or(tag, |equals| &tag[..=equals]));
        unsigned.push(b';');
    }
    unsigned.pop();
    unsigned
}

impl Key {
    /// Returns the first usable key in these TXT records (RFC 6376 section 3.6.1).
    pub(super) fn from_records(records: &[String]) -> Option<Self> {
        records.iter().find_map(|record| Self::parse(record))
    }

    fn parse(record: &str) -> Option<Self> {
        let tags = Tags::parse_unique(record.as_bytes())?;
        let allows = |name, word| tags.value(name).is_none() || tags.has(name, word);
        let is_for_email = allows("s", "email") || allows("s", "*");
        if !(allows("v", "DKIM1") && allows("h", "sha256") && is_for_email) {
            return None;
        }
        // The padding is optional, and white space may stand anywhere (RFC 6376 section 2.10).
        let mut encoded = tags.value("p")?.to_vec();
        encoded.retain(|byte| !byte.is_ascii_whitespace() && *byte != b'=');
        let bytes = BASE64_NOPAD.decode(&encoded).ok()?;
        let (algorithm, public) = if allows("k", "rsa") {
            // Verifiers must accept keys from 1024 bits on (RFC 8301 section 3.2).
            let sizes = &RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY;
            (Algorithm::RsaSha256, ParsedPublicKey::new(sizes, bytes))
        } else if tags.has("k", "ed25519") {
            (Algorithm::Ed25519Sha256, ParsedPublicKey::new(&ED25519, bytes))
        } else {
            return None;
        };
        Some(Self { algorithm, public: public.ok()?, allows_subdomains: !tags.has("t", "s") })
    }

    fn verifies(&self, input: &[u8], signature: &[u8]) -> bool {
        // Ed25519 signs the hash of the input (RFC 8463 section 3).
        if self.algorithm == Algorithm::Ed25519Sha256 {
            return self.public.verify_sig(digest(&SHA256, input).as_ref(), signature).is_ok();
        }
        self.public.verify_sig(input, signature).is_ok()
    }
}

impl<'a> HeaderIndex<'a> {
    pub(super) fn of(header: &'a [u8]) -> Self {
        let mut index: HashMap<_, Vec<_>> = HashMap::new();
        for field in fields(header) {
            index.entry(field.name.trim_ascii_end().to_ascii_lowercase()).or_default().push(field);
        }
        Self(index)
    }

    fn named(&self, name: &[u8]) -> &[Field<'a>] {
        self.0.get(&name.to_ascii_lowercase()).map_or(&[], Vec::as_slice)
    }
}
