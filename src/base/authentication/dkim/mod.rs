//! Verifies the DKIM signatures of a message (RFC 6376), in time that is linear in its length.
//!
//! mail-auth parses signatures and keys, makes the canonical forms and does the cryptography.
//! Third-party signatures (RFC 6541) and reports (RFC 6651) are not supported.

mod body;
mod signature;

use std::cmp::Reverse;
use std::collections::HashMap;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::header::fields;
use crate::resolver::Dns;
use crate::smtp::authentication::{Finding, Signature, covers};
use crate::system::clock::wall_time;
use body::BodyHash;
use signature::{Claim, Index, Key, NAME};

/// Signatures from the top among which those to verify are chosen.
const CANDIDATES_MAX: usize = 100;

/// The signatures of a message whose body arrives.
#[derive(Debug)]
pub(super) struct Signed {
    /// Empty if no signature needs it.
    header: Vec<u8>,
    /// For each signature, what is left to verify, or its result.
    claims: Vec<Result<Claim, Signature>>,
    hashes: Vec<BodyHash>,
    /// By the name of their record.
    keys: HashMap<String, Result<Key, Finding>>,
}

impl Signed {
    /// If there are more than `signatures_max`, those that can confirm the author's domain come
    /// first, and then those of the sender's domain.
    pub(super) fn new(header: Vec<u8>, [author, sender]: [&str; 2], signatures_max: usize) -> Self {
        let found = fields(&header).filter(|field| field.is(NAME)).take(CANDIDATES_MAX);
        let parse = |(place, value)| Claim::parse(value, place, wall_time().secs());
        let mut claims: Vec<_> = found.map(|field| field.value).enumerate().map(parse).collect();
        claims.sort_by_cached_key(|claim| {
            let domain = claim.as_ref().map_or("", |claim| claim.domain.as_str());
            let labels = domain.rsplit('.').zip(author.rsplit('.'));
            let is_related = labels.take_while(|(one, other)| one == other).count() > 1;
            Reverse((covers(domain, author), covers(domain, sender), is_related, claim.is_ok()))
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

    /// A message whose header is too long to be examined.
    pub(super) fn unreadable() -> Self {
        let unknown = Signature { result: Finding::Neutral, domain: String::new() };
        Self {
            header: Vec::new(),
            claims: vec![Err(unknown)],
            hashes: Vec::new(),
            keys: HashMap::new(),
        }
    }

    /// Add the next piece of the body.
    pub(super) fn see(&mut self, text: &[u8]) {
        self.hashes.iter_mut().for_each(|hash| hash.write(text));
    }

    /// Look up the keys. A key that is not found by `until` concerns only its own signature.
    ///
    /// The keys are looked up at the same time if `spare` has a permit for each further one, and
    /// otherwise in turn. So the sockets are limited, and no message waits for another.
    pub(super) async fn look_up(&mut self, dns: &Dns, until: Instant, spare: &Semaphore) {
        let mut lookups = Vec::new();
        for Claim { key_name: name, .. } in self.claims.iter().flatten() {
            lookups.push(async move { (name.clone(), key(dns, name, until).await) });
        }
        let further = u32::try_from(lookups.len().saturating_sub(1)).unwrap_or(u32::MAX);
        if let Ok(_permits) = spare.try_acquire_many(further) {
            self.keys.extend(join_all(lookups).await);
        } else {
            for lookup in lookups {
                self.keys.extend([lookup.await]);
            }
        }
    }

    /// The results if each key has this record, for the fuzz targets.
    pub(super) fn verify_with(mut self, record: &str) -> Vec<Signature> {
        let key = || Key::among(&[record.to_owned()]).ok_or(Finding::PermError);
        self.keys = self.claims.iter().flatten().map(|it| (it.key_name.clone(), key())).collect();
        self.verify()
    }

    /// Signatures of another body fail whatever their key is.
    fn compare_body(&mut self) {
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

    /// The result of each signature, after the body is complete and the keys were looked up.
    pub(super) fn verify(mut self) -> Vec<Signature> {
        self.compare_body();
        let index = Index::of(&self.header);
        let verify = |claim: Claim| {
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

/// The key at this name, or the result of its signature (section 6.1.2).
async fn key(dns: &Dns, name: &str, until: Instant) -> Result<Key, Finding> {
    match timeout_at(until, dns.texts(name)).await {
        Ok(Ok(records)) => Key::among(&records).ok_or(Finding::PermError),
        Ok(Err(_)) | Err(_) => Err(Finding::TempError),
    }
}
