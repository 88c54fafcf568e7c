//! Changes of certificates.

use serde::{Deserialize, Serialize};

use super::{Certificate, NextCertificate, check};
use crate::clocks::UnixTime;
use crate::state::{CommandError, Outcome, State};

/// How many TTLs a key must be in DNS before its certificate is used.
const TTLS_BEFORE_USE: u32 = 2;

/// A change of certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateCommand {
    /// Add a certificate, or replace the one with the same ID.
    Put(Certificate),
    /// Remove a certificate.
    Remove {
        /// Its [`Certificate::id`].
        name: String,
    },
    /// Why the ACME server issued no certificate for an MX name.
    Fault {
        /// The MX name.
        name: String,
        /// The reason; `None` if there is no problem any more.
        text: Option<String>,
    },
    /// Whether the key of a waiting certificate is in all TLSA records of its names.
    KeyInDns {
        /// The certificate's ID.
        name: String,
        key_hash: [u8; 32],
        /// Whether it is.
        is_in_dns: bool,
    },
    /// DNS has no TLSA records of these MX names any more.
    KeysOutOfDns { names: Vec<String> },
    /// Use a certificate that was waiting.
    Activate {
        /// Its [`Certificate::id`].
        name: String,
        key_hash: [u8; 32],
    },
}

impl CertificateCommand {
    pub(in crate::state) fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Put(certificate) => format!("name cert add for {}", certificate.names.join(",")),
            Self::Remove { name } => format!("name cert remove {name}"),
            Self::Activate { name, .. } => format!("next certificate of {name} activated"),
            Self::Fault { .. } | Self::KeyInDns { .. } | Self::KeysOutOfDns { .. } => return None,
        })
    }

    pub(in crate::state) fn apply(&self, state: &mut State, at: u64) -> Outcome {
        match self {
            Self::Put(certificate) => put(state, at, certificate),
            Self::Remove { name } => remove(state, at, name),
            Self::Fault { name, text } => record_fault(state, name, text.as_deref()),
            Self::KeyInDns { name, key_hash, is_in_dns } => {
                set_key_in_dns(state, name, key_hash, *is_in_dns)
            }
            Self::KeysOutOfDns { names } => set_keys_out_of_dns(state, names),
            Self::Activate { name, key_hash } => activate(state, at, name, key_hash),
        }
    }
}

fn put(state: &mut State, at: u64, new: &Certificate) -> Outcome {
    let now = state.clock;
    check(new, now)?;
    state.certificates().check_replacement(&new.id(), Some(new), now)?;
    if state.certificates().must_wait(new, now) {
        state.certificates.wait(new)?;
    } else {
        state.certificates.put(at, new)?;
    }
    Ok(1)
}

/// Removes the waiting certificate first, then the one in use.
fn remove(state: &mut State, at: u64, name: &str) -> Outcome {
    if state.certificates.remove_waiting(name) {
        return Ok(1);
    }
    if state.certificates.get(name).is_some() {
        state.certificates().check_replacement(name, None, state.clock)?;
        keep_former_key(state, name);
    }
    state.certificates.remove(at, name)?;
    Ok(1)
}

fn record_fault(state: &mut State, name: &str, text: Option<&str>) -> Outcome {
    let names = &state.names;
    let is_in_use = |name: &str| names.get(name).is_some_and(|row| !row.is_removed());
    if !is_in_use(name) {
        return Err(CommandError::not_found(format!("there is no MX name {name}")));
    }
    state.certificates.retain_faults(is_in_use);
    Ok(state.certificates.record_fault(name, text, state.clock))
}

fn set_key_in_dns(state: &mut State, name: &str, key_hash: &[u8; 32], is_in_dns: bool) -> Outcome {
    let next = require_waiting(state, name, key_hash)?;
    let starts_at = is_in_dns.then(|| {
        let expired_at = state.certificates().tlsa_expired_at(&next.certificate, TTLS_BEFORE_USE);
        next.starts_at.unwrap_or_else(|| expired_at.unwrap_or(state.clock))
    });
    let changed = next.starts_at != starts_at;
    state.certificates.set_usable_from(name, starts_at);
    Ok(changed.into())
}

fn set_keys_out_of_dns(state: &mut State, names: &[String]) -> Outcome {
    if state.certificates().publishes_tlsa() {
        return Err(CommandError::conflict("the fleet publishes TLSA records again"));
    }
    let (mut changed, now) = (0, state.clock);
    for name in names {
        let Some(row) = state.names.get_mut(name) else { continue };
        if row.tlsa_until == UnixTime::MAX {
            row.tlsa_until = row.tlsa_expired_at(now, 1);
            changed += 1;
        }
    }
    Ok(changed)
}

fn activate(state: &mut State, at: u64, name: &str, key_hash: &[u8; 32]) -> Outcome {
    let next = require_waiting(state, name, key_hash)?.clone();
    if let Some(error) = state.certificates().why_waiting(&next, state.clock) {
        return Err(error);
    }
    keep_former_key(state, name);
    state.certificates.put(at, &next.certificate)?;
    Ok(1)
}

fn require_waiting<'a>(
    state: &'a State,
    name: &str,
    key_hash: &[u8; 32],
) -> Result<&'a NextCertificate, CommandError> {
    let next = state.certificates.waiting_for(name);
    next.filter(|next| next.certificate.key_hash == *key_hash).ok_or_else(|| {
        CommandError::conflict(format!("no such certificate of {} is waiting", name.escape_debug()))
    })
}

/// Keep the key of a certificate in DNS for one more TTL: a host that lags behind may still use it.
fn keep_former_key(state: &mut State, name: &str) {
    let Some(old) = state.certificates.get(name) else { return };
    let Some(until) = state.certificates().tlsa_expired_at(old, 1) else { return };
    let (names, key_hash) = (old.names.clone(), old.key_hash);
    let key = super::FormerKey { names, key_hash, until };
    state.certificates.add_former_key(key, state.clock);
}

/// Waiting certificates that can be used now.
pub(in crate::state) fn due(
    state: &State,
    now: UnixTime,
) -> impl Iterator<Item = CertificateCommand> {
    let view = state.certificates();
    let is_due = move |next: &&NextCertificate| view.why_waiting(next, now).is_none();
    view.waiting().filter(is_due).map(|NextCertificate { certificate, .. }| {
        CertificateCommand::Activate { name: certificate.id(), key_hash: certificate.key_hash }
    })
}
