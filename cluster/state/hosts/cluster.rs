//! Commands that change the cluster's membership, version and keys.

use std::collections::BTreeMap;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{Host, HostState, NewHost, Presence};
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, HostId, State};

/// A command that changes the cluster's membership, version or keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterCommand {
    /// Starts a new fleet with its first host.
    Bootstrap {
        host: NewHost,
        /// The secret seed of the hash tables in the replicated state.
        seed: u64,
    },
    /// Issues a token with which one host named `name` can join.
    IssueToken {
        /// The SHA-256 hash of the secret in the join token.
        hash: [u8; 32],
        /// The name of the host that may join with the token.
        name: String,
        /// When the token expires.
        expires_at: UnixTime,
    },
    /// Adds a host that has a join token. The outcome is the ID of the new host.
    Join {
        /// The SHA-256 hash of the secret in the join token.
        token: [u8; 32],
        host: NewHost,
    },
    /// Updates a host's address and version, which the host reports when it starts.
    Announce {
        id: HostId,
        /// The `address:port` at which other nodes reach the host.
        address: String,
        /// The version of mxfleet that the host runs.
        version: String,
        /// The newest cluster version that the host understands.
        protocol_version: u16,
    },
    /// Sets whether a host is preferred as a Raft voter.
    PreferVoter {
        /// The name of the host.
        name: String,
        preferred: bool,
    },
    /// Removes a host permanently. Its certificate is rejected from then on.
    Remove {
        /// The name of the host to remove.
        name: String,
        /// Whether to remove the host even if it is not retired. Other hosts then deliver their
        /// copies of its mail.
        force: bool,
    },
    /// Raises the cluster version, once all hosts understand the new version. It is never lowered.
    RaiseVersion {
        /// The new cluster version.
        to: u16,
    },
    /// Replaces the fleet's certificate authority.
    ReplaceAuthority {
        /// The new CA certificate (DER). Its private key is on the hosts' disks.
        certificate: Vec<u8>,
    },
    /// Replaces encrypted secrets with the same secrets, encrypted with another key.
    ResealSecrets {
        /// The old and new ciphertext of each secret. Secrets that changed in the meantime are
        /// skipped.
        secrets: Vec<Resealed>,
    },
    /// Removes a compromised host by force, and revokes every token, login link and session,
    /// because the attacker may have seen or created any of them.
    RemoveCompromised {
        /// The name of the compromised host.
        name: String,
    },
    /// Puts a restored fleet into service, which ends its standby.
    Activate,
}

impl TableCommand for ClusterCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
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
                state.reports.revoke_all();
                state.operators.revoke_all(now);
                Ok(removed)
            }
            Self::Activate => Ok(std::mem::take(&mut state.hosts.is_standby).into()),
            Self::RaiseVersion { to } => state.hosts.raise_version(*to),
            Self::ReplaceAuthority { certificate } => state.hosts.replace_authority(certificate),
            Self::ResealSecrets { secrets } => Ok(reseal(state, secrets)),
        }
    }

    fn summary(&self) -> Option<String> {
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
}

/// A secret that was encrypted again with another key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resealed {
    /// The old ciphertext, as the replicated state has it.
    pub before: Vec<u8>,
    /// The new ciphertext, which replaces `before`.
    pub after: Vec<u8>,
}

fn remove(state: &mut State, name: &str, force: bool) -> CommandResult {
    prepare_removal(state, name, force)?;
    let id = state.hosts.require(name)?.id;
    state.save_tenures(|host| host == id);
    let removed = state.hosts.remove(name)?;
    if state.hosts.presence(id) == Presence::RemovedLost {
        state.declare_lost(id);
    }
    Ok(removed)
}

/// Checks that a host can be removed: it is retired, or `force` is set and no MX name leads to it.
/// Then gives its MX names a new home host.
fn prepare_removal(state: &mut State, name: &str, force: bool) -> Result<(), CommandError> {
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

/// Replaces the old ciphertext of each of `secrets` with the new ciphertext. Returns how many were
/// replaced.
fn reseal(state: &mut State, secrets: &[Resealed]) -> u64 {
    let by_before: BTreeMap<&[u8], &Resealed> =
        secrets.iter().map(|secret| (secret.before.as_slice(), secret)).collect();
    let mut replaced = 0;
    state.visit_secrets(&mut |_, sealed| {
        let resealed = by_before.get(sealed.as_slice());
        // Encrypting a secret with another key keeps its length, so a replacement of another length
        // is ignored.
        if let Some(secret) = resealed.filter(|secret| secret.after.len() == sealed.len()) {
            sealed.clone_from(&secret.after);
            replaced += 1;
        }
    });
    replaced
}
