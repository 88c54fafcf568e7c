//! Changes of the cluster's membership, version and keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Host, HostState, NewHost, Presence};
use crate::clocks::UnixTime;
use crate::state::{CommandError, HostId, Outcome, State};

/// A change of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterCommand {
    /// Start a new fleet with its first host.
    Bootstrap {
        host: NewHost,
        /// A secret of the fleet that keys its hash tables.
        seed: u64,
    },
    /// Issue a token with which one host of this name can join.
    IssueToken {
        /// SHA-256 of the secret in the token.
        hash: [u8; 32],
        /// The host's name.
        name: String,
        /// When the token expires.
        expires_at: UnixTime,
    },
    /// Add a host that has a token; the outcome is its ID.
    Join {
        /// SHA-256 of the secret in the token.
        token: [u8; 32],
        host: NewHost,
    },
    /// Update a host's address and version, which it reports at its start.
    Announce {
        /// The host's ID.
        id: HostId,
        /// Where other nodes reach it.
        address: String,
        /// The version of its program.
        version: String,
        /// The newest cluster version that it understands.
        protocol_version: u16,
    },
    /// Prefer a host as a voter, or not.
    PreferVoter {
        /// The host.
        name: String,
        /// Whether it is preferred.
        preferred: bool,
    },
    /// Remove a host for good. Its certificate is rejected from then on.
    Remove {
        /// The host.
        name: String,
        /// Remove it even if it is not retired; other hosts deliver the mail that they have copies
        /// of.
        force: bool,
    },
    /// Raise the cluster version, once all hosts understand it. It is never lowered.
    RaiseVersion {
        /// The new version.
        to: u16,
    },
    /// Replace the fleet's certificate authority.
    ReplaceAuthority {
        /// The new certificate (DER). Its key is on the hosts' disks.
        certificate: Vec<u8>,
    },
    /// Replace sealed secrets with the same secrets, sealed with another key.
    ResealSecrets {
        /// The secrets. Those that changed in the meantime are skipped.
        secrets: Vec<Resealed>,
    },
    /// Remove a host by force, and revoke every token, link and session: its thief may have seen
    /// or made any of them.
    RemoveCompromised {
        /// The host.
        name: String,
    },
    /// Put a restored fleet into service.
    Activate,
}

/// A secret that was sealed again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resealed {
    /// The sealed bytes in the tables.
    pub before: Vec<u8>,
    /// The sealed bytes that replace them.
    pub after: Vec<u8>,
}

impl ClusterCommand {
    pub(in crate::state) fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Bootstrap { host, .. } => format!("cluster init {}", host.name),
            Self::IssueToken { name, .. } => format!("cluster token {name}"),
            Self::Join { host, .. } => format!("cluster join {}", host.name),
            Self::PreferVoter { name, .. } => format!("cluster prefer {name}"),
            Self::Remove { name, force: true } => format!("cluster remove {name} --force"),
            Self::Remove { name, force: false } => format!("cluster remove {name}"),
            Self::RemoveCompromised { name } => format!("cluster remove {name} --compromised"),
            Self::Activate => "cluster activate".to_owned(),
            Self::RaiseVersion { to } => format!("cluster version {to}"),
            Self::ReplaceAuthority { .. } => "cluster rotate-ca".to_owned(),
            Self::Announce { .. } | Self::ResealSecrets { .. } => return None,
        })
    }

    pub(in crate::state) fn apply(&self, state: &mut State) -> Outcome {
        let now = state.clock;
        match self {
            Self::Bootstrap { host, seed } => {
                let id = state.hosts.add_first(host, now)?;
                state.blacklist.set_seed(*seed);
                state.answers.set_seed(*seed);
                state.hosts.version = Some(host.protocol_version);
                Ok(id.into())
            }
            Self::IssueToken { hash, name, expires_at } => {
                state.hosts.issue_token(*hash, name, *expires_at, now)
            }
            Self::Join { token, host } => {
                state.hosts.check_program(&host.version, host.protocol_version)?;
                let id = state.hosts.join(token, host, now)?;
                if state.domains().iter().next().is_none() {
                    state.hosts.exempt_from_notice(id)?;
                }
                Ok(id.into())
            }
            Self::Announce { id, address, version, protocol_version } => {
                state.hosts.check_program(version, *protocol_version)?;
                state.hosts.announce(*id, address, version, *protocol_version)
            }
            Self::PreferVoter { name, preferred } => {
                let id = state.hosts.require(name)?.id;
                state.hosts.edit(id, |host| host.preferred = *preferred)
            }
            Self::Remove { name, force } => remove(state, name, *force),
            Self::RemoveCompromised { name } => {
                let removed = remove(state, name, true)?;
                state.hosts.tokens = Default::default();
                state.links.revoke_all();
                state.operators.revoke_all(now);
                Ok(removed)
            }
            Self::Activate => Ok(std::mem::take(&mut state.hosts.is_standby).into()),
            Self::RaiseVersion { to } => state.hosts.raise_version(*to),
            Self::ReplaceAuthority { certificate } => state.hosts.replace_authority(certificate),
            Self::ResealSecrets { secrets } => Ok(reseal(state, secrets)),
        }
    }
}

fn remove(state: &mut State, name: &str, force: bool) -> Outcome {
    release(state, name, force)?;
    let id = state.hosts.require(name)?.id;
    state.remember_hosts(|host| host == id);
    let removed = state.hosts.remove(name)?;
    if state.hosts.presence(id) == Presence::RemovedLost {
        state.declare_lost(id);
    }
    Ok(removed)
}

/// Check that a host can be removed: no mail arrives there, and its queue is empty or given up.
fn release(state: &mut State, name: &str, force: bool) -> Result<(), CommandError> {
    let host = state.hosts.require(name)?;
    let id = host.id;
    let is_retired = |host: &Host| matches!(host.state, HostState::Retired { .. });
    if !is_retired(host) {
        if let Some(used) = state.names().leading_to(id, state.clock).next() {
            return Err(CommandError::conflict(format!(
                "mail may still arrive at {name} by {}; `mxfleet host drain {name}` moves its \
                 names; if the host is lost, `mxfleet host retire {name} --force` does",
                used.name
            )));
        }
        if !force {
            return Err(CommandError::conflict(format!(
                "host {name} is not retired, and mail may be in its queue; `mxfleet host drain \
                 {name}` first, which retires it when its queue is empty; if the host is lost, \
                 `mxfleet host retire {name} --force` lets other hosts deliver its mail"
            )));
        }
    }
    for row in state.names.iter_mut().filter(|row| row.home == id) {
        row.home = row.desired_host().unwrap_or(id);
    }
    Ok(())
}

/// Replace secrets with the same ones, sealed with another key. Returns how many were replaced.
fn reseal(state: &mut State, secrets: &[Resealed]) -> u64 {
    let by_before: BTreeMap<&[u8], &Resealed> =
        secrets.iter().map(|secret| (secret.before.as_slice(), secret)).collect();
    let mut replaced = 0;
    state.visit_secrets(&mut |_, sealed| {
        let resealed = by_before.get(sealed.as_slice());
        // The same secret has the same length.
        if let Some(secret) = resealed.filter(|secret| secret.after.len() == sealed.len()) {
            sealed.clone_from(&secret.after);
            replaced += 1;
        }
    });
    replaced
}
