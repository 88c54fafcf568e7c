//! Records which hosts are lost (no other host can reach them), so that other hosts deliver their
//! queued mail.
//!
//! Each loss has an epoch, which a returning host must know before it delivers its queued mail
//! again. A removed host can return only as a new host, possibly with its old disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::hosts::Presence;
use crate::table::{Table, TableCommand, save_fields};
use crate::{CommandError, CommandResult, HostId, State};

/// The table of lost hosts, whose mail other hosts deliver from their copies.
#[derive(Debug, Clone, Default)]
pub struct Losses {
    /// The epoch of each lost host: the log index of the command that declared it lost.
    rows: Arc<BTreeMap<HostId, u64>>,
    /// Maps a removed host to the new host that has its disk. The new host always has the higher
    /// ID.
    successors: Arc<BTreeMap<HostId, HostId>>,
}

impl Table for Losses {
    save_fields!(rows, successors);
}

impl Losses {
    /// Returns the epoch of a host's loss, which is the log index of the command that declared it,
    /// or `None` if the host is not lost.
    pub fn epoch(&self, host: HostId) -> Option<u64> {
        self.rows.get(&host).copied()
    }

    /// Returns the host that now has the disk of `host`, which may be `host` itself.
    pub fn successor(&self, mut host: HostId) -> HostId {
        while let Some(next) = self.successors.get(&host) {
            host = *next;
        }
        host
    }

    /// Returns the lost hosts, including removed ones, each with the epoch of its loss.
    pub fn iter(&self) -> impl Iterator<Item = (HostId, u64)> {
        self.rows.iter().map(|(host, epoch)| (*host, *epoch))
    }
}

impl State {
    /// Returns the lost hosts, whose queues other hosts have taken over.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Returns the epoch of the loss of `host`, even after its removal, until its disk has
    /// returned. Hosts that were lost together with the quorum have epoch 0.
    pub fn loss_epoch(&self, host: HostId) -> Option<u64> {
        let has_returned = self.losses.successors.contains_key(&host);
        let is_lost = self.hosts.presence(host) == Presence::RemovedLost && !has_returned;
        self.losses.epoch(host).or(is_lost.then_some(0))
    }

    /// Declares host `id` lost, so that other hosts deliver its mail. Returns `false` if it was
    /// lost already.
    pub(super) fn declare_lost(&mut self, id: HostId) -> bool {
        let (epoch, hosts) = (self.applied_index, &self.hosts);
        let rows = Arc::make_mut(&mut self.losses.rows);
        rows.retain(|host, _| hosts.presence(*host) != Presence::RemovedEmpty);
        let is_new = !rows.contains_key(&id);
        rows.entry(id).or_insert(epoch);
        is_new
    }
}

/// A command that records the loss or return of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossCommand {
    /// Declares a host lost because no other host can reach it. Hosts with copies of its messages
    /// deliver them.
    Declare {
        /// The name of the lost host.
        name: String,
    },
    /// A lost host is back. It has learned which of its messages other hosts took over, and
    /// delivers the rest.
    Return {
        /// The name of the returning host.
        name: String,
        /// The epoch of the loss that ends. The command is ignored if the host was lost again
        /// since.
        epoch: u64,
    },
    /// A new host has the disk of a removed host, and has learned which of its messages other hosts
    /// took over.
    Succeed {
        /// The name of the new host.
        name: String,
        /// The ID of the removed host.
        removed: HostId,
    },
}

impl TableCommand for LossCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        match self {
            Self::Declare { name } => {
                let id = state.hosts.require(name)?.id;
                if !state.hosts.iter().any(|host| host.id != id && host.is_in_service()) {
                    return Err(CommandError::conflict(format!(
                        "no other host is in service to deliver the mail of {name}"
                    )));
                }
                Ok(u64::from(state.declare_lost(id)))
            }
            Self::Return { name, epoch } => {
                let id = state.hosts.require(name)?.id;
                if state.losses.epoch(id) != Some(*epoch) {
                    return Ok(0); // the command was repeated, or the host was lost again
                }
                Arc::make_mut(&mut state.losses.rows).remove(&id);
                Ok(1)
            }
            Self::Succeed { name, removed } => {
                let id = state.hosts.require(name)?.id;
                let is_lost = state.hosts.presence(*removed) == Presence::RemovedLost;
                if !is_lost || *removed >= id {
                    return Err(CommandError::conflict(format!(
                        "host {removed} was not removed with mail in its queue before {name} joined"
                    )));
                }
                Arc::make_mut(&mut state.losses.rows).remove(removed);
                let successors = Arc::make_mut(&mut state.losses.successors);
                Ok(u64::from(*successors.entry(*removed).or_insert(id) == id))
            }
        }
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Declare { name } => format!("declare host {name} lost"),
            Self::Return { name, .. } => format!("declare host {name} returned"),
            Self::Succeed { name, removed } => {
                format!("let host {name} deliver the queue of removed host {removed}")
            }
        })
    }
}
