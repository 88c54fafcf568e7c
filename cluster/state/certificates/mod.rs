//! Certificates of MX names. Every node has all of them with their sealed keys, so that any host
//! can present a name's certificate as soon as the name points to it.

mod commands;
mod keys;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use commands::CertificateCommand;
pub(super) use commands::due;
pub use keys::CertificatesView;
pub(super) use keys::tlsa_setting_changed;
use mxfleet_util::UnixTime;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};

use crate::table::{Table, save_fields};
use crate::text::is_host_name;
use crate::{CommandError, Fault};

const CERTIFICATES_MAX: usize = 1000;
const NAMES_MAX: usize = 100;
const CHAIN_BYTES_MAX: usize = 64 << 10;
const KEY_BYTES_MAX: usize = 16 << 10;
/// The object identifier `rsaEncryption` in DER (RFC 8017 appendix A.1).
const RSA_OID: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";

/// A TLS certificate for MX names, with its encrypted private key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The lowercase hostnames for which the certificate is valid, with `*.` for a wildcard.
    pub names: Vec<String>,
    /// The certificate chain in PEM, leaf first.
    pub chain_pem: String,
    /// The private key in PEM, encrypted by `Cluster::seal` with the first name as
    /// associated data.
    pub sealed_key: Vec<u8>,
    /// The SHA-256 hash of the public key, as in a TLSA record (RFC 7671 section 5.1).
    pub key_hash: [u8; 32],
    /// When the leaf certificate expires.
    pub ends_at: UnixTime,
}

impl Certificate {
    /// Returns the certificate's ID: its first name, with a suffix if its key is RSA. A name can
    /// thus have an RSA certificate for old senders besides a faster certificate.
    pub fn id(&self) -> String {
        Self::id_of(self.names.first().map_or("", String::as_str), self.is_rsa())
    }

    /// Returns the ID of a certificate with the first name `name` and this type of key.
    pub fn id_of(name: &str, is_rsa: bool) -> String {
        if is_rsa { format!("{name} (RSA)") } else { name.to_owned() }
    }

    /// Returns whether the certificate has an RSA key.
    pub fn is_rsa(&self) -> bool {
        let Ok(der) = CertificateDer::from_pem_slice(self.chain_pem.as_bytes()) else {
            return false;
        };
        webpki::EndEntityCert::try_from(&der).is_ok_and(|leaf| {
            // The algorithm's OID is near the start, after the headers of two DER sequences.
            leaf.subject_public_key_info()
                .windows(RSA_OID.len())
                .take(8)
                .any(|bytes| bytes == RSA_OID)
        })
    }

    /// Returns the associated data with which the private key is sealed, which is the first name.
    pub fn seal_context(&self) -> &[u8] {
        self.names.first().map_or(&[], |name| name.as_bytes())
    }

    /// Returns whether the certificate is valid for `name`, directly or by a wildcard.
    pub fn covers(&self, name: &str) -> bool {
        names_cover(&self.names, name)
    }
}

fn names_cover(names: &[String], name: &str) -> bool {
    let parent = name.split_once('.').map_or("", |(_, parent)| parent);
    let matches = |pattern: &String| {
        pattern == name || pattern.strip_prefix("*.").is_some_and(|domain| domain == parent)
    };
    names.iter().any(matches)
}

/// A certificate that waits to be used until senders know its key from TLSA records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextCertificate {
    pub certificate: Certificate,
    /// When all senders know the certificate's key, or `None` until all authoritative name servers
    /// have it.
    pub starts_at: Option<UnixTime>,
}

/// The key of a certificate that was replaced or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerKey {
    names: Vec<String>,
    key_hash: [u8; 32],
    /// The time until which the key stays in the TLSA records.
    until: UnixTime,
}

/// The certificates in use, those that wait, and former keys.
#[derive(Debug, Clone, Default)]
pub(super) struct Certificates {
    /// The certificates in use, by [`Certificate::id`].
    rows: Arc<BTreeMap<String, Arc<Certificate>>>,
    /// The log index of the last change of a certificate in use.
    version: u64,
    /// The reason why the ACME server issued no certificate, for each MX name where that happened.
    faults: Arc<BTreeMap<String, Fault>>,
    /// The certificates that wait for their keys to reach TLSA records, by [`Certificate::id`].
    waiting: Arc<BTreeMap<String, Arc<NextCertificate>>>,
    former_keys: Arc<Vec<FormerKey>>,
}

impl Table for Certificates {
    save_fields!(rows, version, faults, waiting, former_keys);
}

impl Certificates {
    /// Returns the certificates in use, in order of their IDs.
    fn iter(&self) -> impl Iterator<Item = &Certificate> {
        self.rows.values().map(Arc::as_ref)
    }

    fn get(&self, name: &str) -> Option<&Certificate> {
        self.rows.get(name).map(Arc::as_ref)
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    fn waiting(&self) -> impl Iterator<Item = &NextCertificate> {
        self.waiting.values().map(Arc::as_ref)
    }

    fn waiting_for(&self, name: &str) -> Option<&NextCertificate> {
        self.waiting.get(name).map(Arc::as_ref)
    }

    fn former_keys(&self) -> impl Iterator<Item = &FormerKey> {
        self.former_keys.iter()
    }

    fn fault(&self, name: &str) -> Option<&Fault> {
        self.faults.get(name)
    }

    /// Calls `visit` with the associated data and the sealed bytes of each private key.
    pub(super) fn visit_secrets(&mut self, visit: &mut dyn FnMut(&[u8], &mut Vec<u8>)) {
        let mut visit_one = |certificate: &mut Certificate| {
            let about = certificate.seal_context().to_vec();
            visit(&about, &mut certificate.sealed_key);
        };
        for row in Arc::make_mut(&mut self.rows).values_mut() {
            visit_one(Arc::make_mut(row));
        }
        for next in Arc::make_mut(&mut self.waiting).values_mut() {
            visit_one(&mut Arc::make_mut(next).certificate);
        }
    }

    /// Puts a certificate into use, replacing any active or waiting certificate with the same ID.
    fn put(&mut self, at: u64, new: &Certificate) -> Result<(), CommandError> {
        let name = self.check_room(new)?;
        self.remove_waiting(&name);
        Arc::make_mut(&mut self.rows).insert(name, Arc::new(new.clone()));
        Arc::make_mut(&mut self.faults).retain(|name, _| !new.covers(name));
        self.version = at;
        Ok(())
    }

    /// Stores a certificate as waiting, until senders know its key from TLSA records.
    fn put_waiting(&mut self, new: &Certificate) -> Result<(), CommandError> {
        let name = self.check_room(new)?;
        let has_same_key = |next: &&NextCertificate| {
            let old = &next.certificate;
            (old.key_hash, &old.names) == (new.key_hash, &new.names)
        };
        let starts_at =
            self.waiting_for(&name).filter(has_same_key).and_then(|next| next.starts_at);
        let next = NextCertificate { certificate: new.clone(), starts_at };
        Arc::make_mut(&mut self.waiting).insert(name, Arc::new(next));
        Arc::make_mut(&mut self.faults).retain(|name, _| !new.covers(name));
        Ok(())
    }

    /// Checks that the table has room for the certificate `new`, and returns its ID.
    fn check_room(&self, new: &Certificate) -> Result<String, CommandError> {
        let name = new.id();
        let is_replaced = self.rows.contains_key(&name) || self.waiting.contains_key(&name);
        if !is_replaced && self.rows.len() + self.waiting.len() >= CERTIFICATES_MAX {
            return Err(CommandError::conflict("the fleet has 1000 certificates"));
        }
        Ok(name)
    }

    fn remove(&mut self, at: u64, name: &str) -> Result<(), CommandError> {
        if Arc::make_mut(&mut self.rows).remove(name).is_none() {
            let name = name.escape_debug();
            return Err(CommandError::not_found(format!("there is no certificate for {name}")));
        }
        self.version = at;
        Ok(())
    }

    /// Removes the waiting certificate with the ID `name`, and returns whether there was one.
    fn remove_waiting(&mut self, name: &str) -> bool {
        self.waiting.contains_key(name) && Arc::make_mut(&mut self.waiting).remove(name).is_some()
    }

    /// Sets the time from which senders know the key of a waiting certificate.
    fn set_usable_from(&mut self, name: &str, starts_at: Option<UnixTime>) {
        if let Some(next) = Arc::make_mut(&mut self.waiting).get_mut(name) {
            Arc::make_mut(next).starts_at = starts_at;
        }
    }

    /// Clears the start times of all waiting certificates, so that their keys must be confirmed in
    /// DNS again.
    fn reset_usable_from(&mut self) {
        for next in Arc::make_mut(&mut self.waiting).values_mut() {
            Arc::make_mut(next).starts_at = None;
        }
    }

    fn add_former_key(&mut self, key: FormerKey, now: UnixTime) {
        let keys = Arc::make_mut(&mut self.former_keys);
        keys.retain(|key| key.until > now);
        if keys.len() >= CERTIFICATES_MAX {
            keys.remove(0);
        }
        keys.push(key);
    }

    /// Records why the MX name `name` got no certificate, or clears the fault if `text` is `None`.
    /// Returns the number of changes.
    fn record_fault(&mut self, name: &str, text: Option<&str>, now: UnixTime) -> u64 {
        let mut fault = self.faults.get(name).cloned();
        if !Fault::record(&mut fault, text, now) {
            return 0;
        }
        let faults = Arc::make_mut(&mut self.faults);
        match fault {
            Some(fault) => faults.insert(name.to_owned(), fault),
            None => faults.remove(name),
        };
        1
    }

    /// Deletes the ACME faults of MX names that were removed.
    fn retain_faults(&mut self, is_in_use: impl Fn(&str) -> bool) {
        if !self.faults.keys().all(|name| is_in_use(name)) {
            Arc::make_mut(&mut self.faults).retain(|name, _| is_in_use(name));
        }
    }
}

/// Checks the names, size and expiry of a certificate, and returns its first name.
fn check(certificate: &Certificate, now: UnixTime) -> Result<&str, CommandError> {
    let names = &certificate.names;
    let is_valid = |name: &String| {
        let host = name.strip_prefix("*.").unwrap_or(name);
        is_host_name(host) && !host.bytes().any(|b| b.is_ascii_uppercase())
    };
    let first = names.first().filter(|_| names.len() <= NAMES_MAX && names.iter().all(is_valid));
    let Some(first) = first else {
        return Err(CommandError::invalid("a certificate must have 1 to 100 lowercase host names"));
    };
    if certificate.chain_pem.len() > CHAIN_BYTES_MAX || certificate.sealed_key.len() > KEY_BYTES_MAX
    {
        return Err(CommandError::invalid("a chain has at most 64 KiB, a key 16 KiB"));
    }
    if certificate.ends_at <= now {
        return Err(CommandError::invalid(format!("the certificate for {first} has expired")));
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use mxfleet_util::testing::at_ms;

    use super::*;

    fn certificate(names: &[&str], ends_at: UnixTime) -> Certificate {
        Certificate {
            names: names.iter().map(ToString::to_string).collect(),
            chain_pem: "chain".to_owned(),
            sealed_key: vec![1],
            key_hash: [names.len().try_into().unwrap(); 32],
            ends_at,
        }
    }

    #[test]
    fn a_new_certificate_replaces_the_one_of_the_same_name() {
        let mut table = Certificates::default();
        table.put(3, &certificate(&["mx-a.relay.test", "*.mx.relay.test"], at_ms(10))).unwrap();
        table.put(4, &certificate(&["mx-a.relay.test"], at_ms(20))).unwrap();
        let rows: Vec<&Certificate> = table.iter().collect();
        assert_eq!((rows.len(), rows[0].ends_at.ms(), table.version()), (1, 20, 4));
        table.remove(5, "mx-a.relay.test").unwrap();
        table.remove(6, "mx-a.relay.test").unwrap_err();
    }

    #[test]
    fn a_waiting_certificate_keeps_its_date_until_its_key_changes() {
        let mut table = Certificates::default();
        table.put(3, &certificate(&["mx-a.relay.test"], at_ms(10))).unwrap();
        let next = certificate(&["mx-a.relay.test", "b.test"], at_ms(20));
        table.put_waiting(&next).unwrap();
        table.set_usable_from("mx-a.relay.test", Some(at_ms(7)));
        table.put_waiting(&Certificate { ends_at: at_ms(30), ..next.clone() }).unwrap();
        let waits = table.waiting_for("mx-a.relay.test").unwrap();
        assert_eq!(
            (waits.starts_at.map(UnixTime::ms), waits.certificate.ends_at.ms(), table.version()),
            (Some(7), 30, 3)
        );
        table.put_waiting(&Certificate { key_hash: [9; 32], ..next }).unwrap();
        assert_eq!(table.waiting_for("mx-a.relay.test").unwrap().starts_at, None, "another key");
        table.put(4, &certificate(&["mx-a.relay.test"], at_ms(40))).unwrap();
        assert_eq!(table.waiting().count(), 0);
    }

    #[test]
    fn former_keys_expire() {
        let mut table = Certificates::default();
        let key = |until| FormerKey { names: Vec::new(), key_hash: [1; 32], until };
        table.add_former_key(key(at_ms(10)), at_ms(5));
        table.add_former_key(key(at_ms(20)), at_ms(9));
        table.add_former_key(key(at_ms(30)), at_ms(10));
        assert_eq!(table.former_keys().map(|key| key.until.ms()).collect::<Vec<_>>(), [20, 30]);
    }

    #[test]
    fn a_fault_is_recorded_until_the_name_has_a_certificate() {
        let mut table = Certificates::default();
        let name = "mx-a.relay.test";
        assert_eq!(table.record_fault(name, Some("no such directory"), at_ms(5)), 1);
        assert_eq!(table.record_fault(name, Some("no such directory"), at_ms(6)), 0);
        assert_eq!(table.record_fault(name, Some("too many"), at_ms(7)), 1);
        let known = Fault { text: "too many".to_owned(), since: at_ms(5) };
        assert_eq!((table.fault(name), table.version()), (Some(&known), 0));
        table.put(5, &certificate(&["*.relay.test"], at_ms(10))).unwrap();
        assert_eq!(table.fault(name), None);
    }

    #[test]
    fn certificates_without_valid_names_or_time_are_refused() {
        for (names, ends_at) in
            [(&[][..], 10), (&["MX.test"], 10), (&["a b"], 10), (&["*"], 10), (&["mx.test"], 5)]
        {
            assert!(check(&certificate(names, at_ms(ends_at)), at_ms(5)).is_err(), "{names:?}");
        }
        assert_eq!(check(&certificate(&["*.mx.test"], at_ms(10)), at_ms(5)), Ok("*.mx.test"));
    }
}
