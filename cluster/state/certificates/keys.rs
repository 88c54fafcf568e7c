//! Which certificates can be used, given the keys in TLSA records (RFC 7671 section 8.1).
//!
//! While senders may have cached TLSA records of a name, its certificate must have a key in them. A
//! certificate with a new key waits: the new key is published beside the old one, and the
//! certificate is used once all caches have it.
//!
//! **Invariant:** a name with TLSA records, in DNS or in caches, presents a key that is in all of
//! them.

use std::collections::BTreeSet;

use mxfleet_util::UnixTime;

use super::{Certificate, NextCertificate, names_cover};
use crate::names::{MxName, NameStage};
use crate::settings::{TlsaMode, mx};
use crate::{CommandError, Fault, State};

/// A read-only view of the certificates of MX names, and of their TLSA keys.
#[derive(Debug, Clone, Copy)]
pub struct CertificatesView<'a> {
    pub(crate) state: &'a State,
}

impl<'a> CertificatesView<'a> {
    /// Returns the certificates in use, in order of their first name.
    pub fn iter(self) -> impl Iterator<Item = &'a Certificate> {
        self.state.certificates.iter()
    }

    /// Returns the certificates that wait until senders know their keys, in order of their first
    /// name.
    pub fn waiting(self) -> impl Iterator<Item = &'a NextCertificate> {
        self.state.certificates.waiting()
    }

    /// Returns the log index of the last change of a certificate in use.
    pub fn version(self) -> u64 {
        self.state.certificates.version()
    }

    /// Returns why the ACME server issued no certificate for the MX name `name`.
    pub fn fault(self, name: &str) -> Option<&'a Fault> {
        self.state.certificates.fault(name)
    }

    /// Returns why a waiting certificate cannot be used at `now`, or `None` if it can.
    pub fn why_waiting(self, next: &NextCertificate, now: UnixTime) -> Option<CommandError> {
        let name = &next.certificate.id();
        let is_published = next.starts_at.is_some_and(|starts_at| starts_at <= now);
        if !is_published && self.must_wait(&next.certificate, now) {
            return Some(CommandError::conflict(format!(
                "the new key of {name} has to be in TLSA records first"
            )));
        }
        self.check_replacement(name, Some(&next.certificate), now).err()
    }

    /// Returns whether senders may have TLSA records for the certificate's names that lack its key.
    pub(super) fn must_wait(self, certificate: &Certificate, now: UnixTime) -> bool {
        let names = self.names_with_tlsa(now).filter(|row| certificate.covers(&row.name));
        let mut keys = names.map(|row| self.keys_in_use(&row.name).collect::<Vec<_>>());
        keys.any(|keys| !keys.is_empty() && !keys.contains(&certificate.key_hash))
    }

    /// Refuses to replace or remove the certificate `name` if an MX name with TLSA records would
    /// have no certificate left.
    pub(super) fn check_replacement(
        self,
        name: &str,
        new: Option<&Certificate>,
        now: UnixTime,
    ) -> Result<(), CommandError> {
        let Some(old) = self.state.certificates.get(name) else { return Ok(()) };
        let others = || self.iter().filter(|row| !std::ptr::eq(*row, old));
        let is_left_out = |row: &&MxName| {
            old.covers(&row.name) && !others().chain(new).any(|other| other.covers(&row.name))
        };
        let Some(left_out) = self.names_with_tlsa(now).find(is_left_out) else { return Ok(()) };
        let alternative = if self.publishes_tlsa() {
            "or `mxfleet settings set mx.tlsa remove` first, and wait for mx.ttl"
        } else {
            "or wait until they are out of DNS, and mx.ttl has passed"
        };
        let name = &left_out.name;
        Err(CommandError::conflict(format!(
            "{name} has TLSA records, and would have no certificate; add one for {name}, \
             {alternative}"
        )))
    }

    /// Returns when the present TLSA records of the certificate's names will have left all caches,
    /// allowing `ttls` TTLs. Returns `None` if there are no such records.
    pub(super) fn tlsa_expired_at(self, certificate: &Certificate, ttls: u32) -> Option<UnixTime> {
        let now = self.state.clock;
        let names = self.names_with_tlsa(now).filter(|row| certificate.covers(&row.name));
        names.map(|row| row.tlsa_expired_at(now, ttls)).max()
    }

    pub(crate) fn publishes_tlsa(self) -> bool {
        self.state.settings.get(mx::TLSA) == TlsaMode::Publish
    }

    fn keys_in_use(self, name: &str) -> impl Iterator<Item = [u8; 32]> {
        self.iter().filter(move |row| row.covers(name)).map(|row| row.key_hash)
    }

    /// Returns the waiting certificates that will not become usable without an operator or another
    /// change.
    pub fn stuck(self, now: UnixTime) -> impl Iterator<Item = &'a NextCertificate> {
        let is_stuck = move |next: &&NextCertificate| {
            self.why_waiting(next, now).is_some() && !self.has_start_time(next, now)
        };
        self.waiting().filter(is_stuck)
    }

    /// Returns whether a waiting certificate becomes usable at a known time.
    fn has_start_time(self, next: &NextCertificate, now: UnixTime) -> bool {
        if let Some(starts_at) = next.starts_at {
            return starts_at > now;
        }
        let names = self.names_with_tlsa(now).filter(|row| next.certificate.covers(&row.name));
        let until = names.map(|row| row.tlsa_until).max();
        !self.publishes_tlsa() && until.is_some_and(|until| until < UnixTime::MAX)
    }

    /// Returns the MX names that use ACME, but have no valid certificate or whose last request
    /// failed.
    pub fn uncertified_names(self, now: UnixTime) -> impl Iterator<Item = &'a MxName> {
        let is_managed = self.uses_acme();
        self.state.names.iter().filter(move |row| {
            let is_missing = || !self.is_certified(&row.name, now);
            is_managed && !row.is_removed() && (self.fault(&row.name).is_some() || is_missing())
        })
    }

    /// Returns the MX names for which senders may have TLSA records, from DNS or from a cache.
    pub fn names_with_tlsa(self, now: UnixTime) -> impl Iterator<Item = &'a MxName> {
        let publishes = self.publishes_tlsa();
        self.state.names.iter().filter(move |row| row.may_have_tlsa(publishes, now))
    }

    /// Returns the MX names whose TLSA records should be removed from DNS, but may still be there.
    pub fn names_with_old_tlsa(self) -> impl Iterator<Item = &'a MxName> {
        let publishes = self.publishes_tlsa();
        self.state.names.iter().filter(move |row| !publishes && row.tlsa_until == UnixTime::MAX)
    }

    /// Returns whether a new MX name stays unpublished until the ACME server has issued its first
    /// certificate.
    pub fn awaits_first_certificate(self, row: &MxName, now: UnixTime) -> bool {
        let is_new = row.stage == NameStage::Planned && row.observed_host.is_none();
        let is_coming = row.desired_host().is_some();
        let is_managed = self.uses_acme();
        is_managed && is_new && is_coming && !self.is_certified(&row.name, now)
    }

    /// Returns whether an ACME server is configured to issue certificates for all MX names.
    fn uses_acme(self) -> bool {
        self.state.settings.get(mx::ACME_DIRECTORY).is_some()
    }

    fn is_certified(self, name: &str, now: UnixTime) -> bool {
        self.iter().any(|certificate| certificate.ends_at > now && certificate.covers(name))
    }

    /// Returns the key hashes for the TLSA records of `name`, from its active, waiting and recently
    /// replaced certificates. The set is empty while the name has no certificate in use.
    pub fn tlsa_keys(self, name: &str, now: UnixTime) -> BTreeSet<[u8; 32]> {
        let mut keys: BTreeSet<[u8; 32]> = self.keys_in_use(name).collect();
        if keys.is_empty() {
            return keys;
        }
        let waiting = self.waiting().map(|next| &next.certificate);
        keys.extend(waiting.filter(|next| next.covers(name)).map(|next| next.key_hash));
        let former = self.state.certificates.former_keys();
        let former = former.filter(|key| now < key.until && names_cover(&key.names, name));
        keys.extend(former.map(|key| key.key_hash));
        keys
    }
}

/// Updates waiting certificates and MX names if `mx.tlsa` has changed. `published` is whether TLSA
/// records were published before.
pub(crate) fn tlsa_setting_changed(state: &mut State, published: bool) {
    let publishes = state.certificates().publishes_tlsa();
    if publishes == published {
        return;
    }
    state.certificates.reset_usable_from();
    if publishes {
        return;
    }
    let (view, now) = (state.certificates(), state.clock);
    let published = state.names.iter().filter(|row| row.may_have_tlsa(true, now));
    let published = published.filter(|row| view.keys_in_use(&row.name).next().is_some());
    let names: Vec<String> = published.map(|row| row.name.clone()).collect();
    for name in names {
        if let Some(row) = state.names.get_mut(&name) {
            row.tlsa_until = UnixTime::MAX;
            row.tlsa_ttl_s = row.tlsa_ttl_s.max(row.ttl_max_s());
        }
    }
}

impl State {
    /// Returns the TLS certificates of the MX names.
    pub fn certificates(&self) -> CertificatesView<'_> {
        CertificatesView { state: self }
    }
}
