//! The commands that change the certificates of MX names.

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{Certificate, NextCertificate, check};
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, State};

/// How many TTLs a key must be in DNS before its certificate is used.
const TTLS_BEFORE_USE: u32 = 2;

/// A command that changes the certificates of MX names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateCommand {
    /// Adds a certificate, or replaces the certificate with the same ID.
    Put(Certificate),
    /// Removes the waiting certificate with an ID, or else the certificate in use.
    Remove {
        /// The [`Certificate::id`] of the certificate to remove.
        name: String,
    },
    /// Records why the ACME server issued no certificate for an MX name.
    Fault {
        /// The MX name for which a certificate was requested.
        name: String,
        /// The reason for the failure, or `None` if the problem is solved.
        text: Option<String>,
    },
    /// Records whether the key of a waiting certificate is in the TLSA records of all its names.
    KeyInDns {
        /// The certificate's ID.
        name: String,
        key_hash: [u8; 32],
        /// Whether the TLSA records of all names have the key.
        is_in_dns: bool,
    },
    /// Records that DNS no longer has TLSA records for these MX names.
    KeysOutOfDns { names: Vec<String> },
    /// Puts a waiting certificate into use.
    Activate {
        /// The [`Certificate::id`] of the waiting certificate.
        name: String,
        key_hash: [u8; 32],
    },
}

impl TableCommand for CertificateCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let at = state.applied_index;
        state.all_or_nothing(|state| match self {
            Self::Put(certificate) => put(state, at, certificate),
            Self::Remove { name } => remove(state, at, name),
            Self::Fault { name, text } => record_fault(state, name, text.as_deref()),
            Self::KeyInDns { name, key_hash, is_in_dns } => {
                set_key_in_dns(state, name, key_hash, *is_in_dns)
            }
            Self::KeysOutOfDns { names } => set_keys_out_of_dns(state, names),
            Self::Activate { name, key_hash } => activate(state, at, name, key_hash),
        })
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Put(certificate) => format!("name cert add for {}", certificate.names.join(",")),
            Self::Remove { name } => format!("name cert remove {name}"),
            Self::Activate { name, .. } => format!("next certificate of {name} activated"),
            Self::Fault { .. } | Self::KeyInDns { .. } | Self::KeysOutOfDns { .. } => return None,
        })
    }
}

fn put(state: &mut State, at: u64, new: &Certificate) -> CommandResult {
    let now = state.clock;
    check(new, now)?;
    state.certificates().check_replacement(&new.id(), Some(new), now)?;
    if state.certificates().must_wait(new, now) {
        state.certificates.put_waiting(new)?;
    } else {
        state.certificates.put(at, new)?;
    }
    Ok(1)
}

/// Removes the waiting certificate with the ID `name`, or the certificate in use if none is
/// waiting.
fn remove(state: &mut State, at: u64, name: &str) -> CommandResult {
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

fn record_fault(state: &mut State, name: &str, text: Option<&str>) -> CommandResult {
    let names = &state.names;
    let is_in_use = |name: &str| names.get(name).is_some_and(|row| !row.is_removed());
    if !is_in_use(name) {
        return Err(CommandError::not_found(format!("there is no MX name {name}")));
    }
    state.certificates.retain_faults(is_in_use);
    Ok(state.certificates.record_fault(name, text, state.clock))
}

fn set_key_in_dns(
    state: &mut State,
    name: &str,
    key_hash: &[u8; 32],
    is_in_dns: bool,
) -> CommandResult {
    let next = require_waiting(state, name, key_hash)?;
    let starts_at = is_in_dns.then(|| {
        let expired_at = state.certificates().tlsa_expired_at(&next.certificate, TTLS_BEFORE_USE);
        next.starts_at.unwrap_or_else(|| expired_at.unwrap_or(state.clock))
    });
    let changed = next.starts_at != starts_at;
    state.certificates.set_usable_from(name, starts_at);
    Ok(changed.into())
}

fn set_keys_out_of_dns(state: &mut State, names: &[String]) -> CommandResult {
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

fn activate(state: &mut State, at: u64, name: &str, key_hash: &[u8; 32]) -> CommandResult {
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

/// Keeps the key of a replaced or removed certificate in DNS for one more TTL, because a host that
/// lags behind may still use it.
fn keep_former_key(state: &mut State, name: &str) {
    let Some(old) = state.certificates.get(name) else { return };
    let Some(until) = state.certificates().tlsa_expired_at(old, 1) else { return };
    let (names, key_hash) = (old.names.clone(), old.key_hash);
    let key = super::FormerKey { names, key_hash, until };
    state.certificates.add_former_key(key, state.clock);
}

/// Returns an `Activate` command for each waiting certificate that can be used now.
pub(crate) fn due(state: &State, now: UnixTime) -> impl Iterator<Item = CertificateCommand> {
    let view = state.certificates();
    let is_due = move |next: &&NextCertificate| view.why_waiting(next, now).is_none();
    view.waiting().filter(is_due).map(|NextCertificate { certificate, .. }| {
        CertificateCommand::Activate { name: certificate.id(), key_hash: certificate.key_hash }
    })
}
