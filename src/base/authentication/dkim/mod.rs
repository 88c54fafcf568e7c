//! Verifies the DKIM signatures of a message (RFC 6376), in time that is linear in its length.
//!
//! The `mail-auth` crate only parses the signatures, because its verifier needs a resolver of its
//! own. Third-party signatures (RFC 6541) and reports (RFC 6651) are not supported.
//!
//! The library's verifier also takes quadratic time. The tests use signatures of dkimpy and
//! OpenDKIM, never those of this library.

mod body;
mod signature;

use std::cmp::Reverse;
use std::collections::HashMap;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::header::fields;
use crate::resolver::Dns;
use crate::share::Portion;
use crate::smtp::authentication::{Finding, Signature, signer_covers_domain};
use crate::system::clock::wall_time;
use body::BodyHash;
use signature::{FIELD_NAME, HeaderIndex, Key, UnverifiedSignature};

/// How many DKIM signatures, counted from the top of the header, are considered for verification.
const CANDIDATES_MAX: usize = 100;

/// A streaming verifier for the DKIM signatures of one message.
#[derive(Debug)]
pub(super) struct DkimVerifier {
    /// The header of the message, or nothing if no signature remains to be verified.
    header: Vec<u8>,
    /// The signatures: `Ok` if one must still be verified, `Err` if its result is already known.
    claims: Vec<Result<UnverifiedSignature, Signature>>,
    hashes: Vec<BodyHash>,
    /// The public keys, or the results of failed lookups, by the DNS name of the key record.
    keys: HashMap<String, Result<Key, Finding>>,
}

impl DkimVerifier {
    /// Creates a verifier for up to `signatures_max` signatures in `header`. Signatures that can
    /// confirm the author's domain are preferred, and then those of the sender's domain.
    pub(super) fn new(header: Vec<u8>, [author, sender]: [&str; 2], signatures_max: usize) -> Self {
        let found = fields(&header).filter(|field| field.is(FIELD_NAME)).take(CANDIDATES_MAX);
        let parse = |(place, value)| UnverifiedSignature::parse(value, place, wall_time().secs());
        let mut claims: Vec<_> = found.map(|field| field.value).enumerate().map(parse).collect();
        claims.sort_by_cached_key(|claim| {
            let domain = claim.as_ref().map_or("", |claim| claim.domain.as_str());
            let labels = domain.rsplit('.').zip(author.rsplit('.'));
            let is_related = labels.take_while(|(one, other)| one == other).count() > 1;
            Reverse((
                signer_covers_domain(domain, author),
                signer_covers_domain(domain, sender),
                is_related,
                claim.is_ok(),
            ))
        });
        claims.truncate(signatures_max);
        let mut hashes: Vec<BodyHash> = Vec::new();
        for claim in claims.iter().flatten() {
            if !hashes.iter().any(|hash| hash.form == claim.body_form) {
                hashes.push(BodyHash::new(claim.body_form));
            }
        }
        Self {
            header: if hashes.is_empty() { Vec::new() } else { header },
            claims,
            hashes,
            keys: HashMap::new(),
        }
    }

    /// Creates a verifier that reports `neutral`, for a message whose header is too long to be
    /// examined.
    pub(super) fn unreadable() -> Self {
        let unknown = Signature { result: Finding::Neutral, domain: String::new() };
        Self {
            header: Vec::new(),
            claims: vec![Err(unknown)],
            hashes: Vec::new(),
            keys: HashMap::new(),
        }
    }

    /// Adds the next piece of the body to the running hashes.
    pub(super) fn hash_body(&mut self, text: &[u8]) {
        self.hashes.iter_mut().for_each(|hash| hash.write(text));
    }

    /// Looks up the public keys in DNS. A key that is not found by `until` affects only its own
    /// signature.
    ///
    /// The keys are looked up in parallel if `spare` can grow by one for each key after the first, and
    /// sequentially otherwise. This bounds the number of sockets without making one message wait
    /// for another.
    pub(super) async fn look_up_keys(&mut self, dns: &Dns, until: Instant, mut spare: Portion) {
        let mut lookups = Vec::new();
        for UnverifiedSignature { key_name: name, .. } in self.claims.iter().flatten() {
            lookups.push(async move { (name.clone(), fetch_key(dns, name, until).await) });
        }
        if spare.grow_to(lookups.len().saturating_sub(1) as u64) {
            self.keys.extend(join_all(lookups).await);
        } else {
            for lookup in lookups {
                self.keys.extend([lookup.await]);
            }
        }
    }

    /// Verifies the signatures as if DNS had returned `record` for every key. The fuzz targets use
    /// this.
    pub(super) fn verify_with(mut self, record: &str) -> Vec<Signature> {
        let key = || Key::from_records(&[record.to_owned()]).ok_or(Finding::PermError);
        self.keys = self.claims.iter().flatten().map(|it| (it.key_name.clone(), key())).collect();
        self.verify()
    }

    /// Fails each signature whose body hash does not match the body, whatever its key is.
    fn check_body_hashes(&mut self) {
        for hash in self.hashes.drain(..) {
            let (form, hash) = (hash.form, hash.finish());
            for entry in &mut self.claims {
                if let Ok(claim) = entry
                    && claim.body_form == form
                    && claim.body_hash != hash.as_ref()
                {
                    *entry = Err(Signature { result: Finding::Fail, domain: claim.domain.clone() });
                }
            }
        }
    }

    /// Returns the result of each signature. The body must be complete, and the keys must have been
    /// looked up.
    pub(super) fn verify(mut self) -> Vec<Signature> {
        self.check_body_hashes();
        let index = HeaderIndex::of(&self.header);
        let verify = |claim: UnverifiedSignature| {
            let result = match self.keys.get(&claim.key_name).unwrap_or(&Err(Finding::TempError)) {
                Ok(key) if claim.is_signed_by(key, &index) => Finding::Pass,
                Ok(_) => Finding::Fail,
                Err(finding) => *finding,
            };
            Signature { result, domain: claim.domain }
        };
        self.claims.into_iter().map(|claim| claim.map_or_else(|known| known, verify)).collect()
    }
}

/// Fetches the DKIM key at `name` from DNS. An error is the result of the signature that needs the
/// key (RFC 6376 section 6.1.2).
async fn fetch_key(dns: &Dns, name: &str, until: Instant) -> Result<Key, Finding> {
    match timeout_at(until, dns.txt_records(name)).await {
        Ok(Ok(records)) => Key::from_records(&records).ok_or(Finding::PermError),
        Ok(Err(_)) | Err(_) => Err(Finding::TempError),
    }
}
