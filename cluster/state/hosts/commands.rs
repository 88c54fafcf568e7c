//! Commands that configure, drain, resume and retire hosts.

use std::net::IpAddr;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::drain::{move_names, resume};
use super::{Drain, Host, HostState, Hosts, MovedName};
use crate::names::MxName;
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, HostId, State};

const ZONE_BYTES_MAX: usize = 64;

/// A command that changes a host's addresses, zone or service state, or records a report about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostCommand {
    /// Sets the addresses at which SMTP clients reach a host.
    Set {
        /// The name of the host.
        name: String,
        /// The complete list of the host's addresses, which replaces the old list.
        addresses: Vec<IpAddr>,
    },
    /// Sets the addresses that a host delivers mail from, if they differ from its inbound
    /// addresses.
    SetOutbound {
        /// The name of the host.
        name: String,
        /// All outbound addresses of the host; empty if it delivers from its inbound addresses.
        addresses: Vec<IpAddr>,
    },
    /// Sets the failure zone of a host.
    SetZone {
        /// The name of the host.
        name: String,
        /// The name of the failure zone; `None` if the host shares a zone with no other host.
        zone: Option<String>,
    },
    /// Records the EHLO name and source addresses that a host has detected for its outbound
    /// connections.
    ReportOutbound {
        id: HostId,
        /// The name that the host sends in EHLO.
        hostname: String,
        /// The public addresses that the host connects from.
        addresses: Vec<IpAddr>,
    },
    /// Takes a host out of service: its MX names move to other hosts, then its queue is
    /// transferred.
    Drain {
        /// The name of the host to drain.
        name: String,
        /// When the drain should be complete.
        deadline: Option<UnixTime>,
        /// Each MX name of the drained host, paired with the name of its new host.
        moves: Vec<(String, String)>,
    },
    /// Puts a host back in service, with the MX names that it had.
    Resume {
        /// The name of the host to resume.
        name: String,
    },
    /// Records the number of messages in the queue of a draining or retired host.
    QueueRemaining {
        id: HostId,
        /// The number of messages left in the host's queue.
        messages: u64,
        /// The last Raft log index that the host had applied when it counted its queue.
        applied: u64,
    },
    /// Retires a host, so that it accepts no mail and can be shut down.
    Retire {
        /// The name of the host to retire.
        name: String,
        /// Whether to retire the host even if it has MX names and mail. It then counts as lost, so
        /// other hosts deliver their copies of its mail.
        force: bool,
        /// Each MX name of the retired host, paired with the name of its new host. Only used with
        /// `force`.
        moves: Vec<(String, String)>,
    },
    /// The leader records whether a host can accept mail.
    ReportHealth {
        id: HostId,
        /// Whether the host runs but cannot accept mail.
        is_failing: bool,
    },
    /// The leader has notified customers of new delivery addresses.
    Announced {
        /// The time of the announcement.
        at: UnixTime,
        /// The ID of the last customer notified so far; `None` once all customers are notified.
        until: Option<String>,
    },
}

impl TableCommand for HostCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        match self {
            Self::Set { name, addresses } => set_addresses(state, name, addresses),
            Self::SetOutbound { name, addresses } => state.hosts.set_outbound(name, addresses),
            Self::SetZone { name, zone } => state.hosts.set_zone(name, zone.as_deref()),
            Self::ReportOutbound { id, hostname, addresses } => {
                state.hosts.report_outbound(*id, hostname, addresses)
            }
            Self::ReportHealth { id, is_failing } => {
                state.hosts.edit(*id, |host| host.is_failing = *is_failing)
            }
            Self::Announced { at, until } => {
                state.hosts.advance_announcement(*at, until.as_deref())
            }
            Self::Drain { name, deadline, moves } => drain(state, name, *deadline, moves),
            Self::Resume { name } => resume(state, name),
            Self::QueueRemaining { id, messages, applied } => {
                state.hosts.record_queue_size(*id, *messages, *applied)
            }
            Self::Retire { name, force: false, .. } => retire(state, name),
            Self::Retire { name, force: true, moves } => retire_by_force(state, name, moves),
        }
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Set { name, addresses } => {
                let addresses = addresses.iter().map(|address| format!(" --address {address}"));
                format!("host set {name}{}", addresses.collect::<String>())
            }
            Self::SetOutbound { name, addresses } => {
                let addresses = addresses.iter().map(|address| format!(" --outbound {address}"));
                format!("host set {name}{}", addresses.collect::<String>())
            }
            Self::SetZone { name, zone } => {
                format!("host set {name} --zone {}", zone.as_deref().unwrap_or("\"\""))
            }
            Self::Drain { name, .. } => format!("host drain {name}"),
            Self::Resume { name } => format!("host resume {name}"),
            Self::Retire { name, force: true, .. } => format!("host retire {name} --force"),
            Self::Retire { name, force: false, .. } => format!("host retire {name}"),
            Self::QueueRemaining { .. }
            | Self::ReportOutbound { .. }
            | Self::ReportHealth { .. }
            | Self::Announced { .. } => return None,
        })
    }
}

fn set_addresses(state: &mut State, name: &str, addresses: &[IpAddr]) -> CommandResult {
    let id = state.hosts.require(name)?.id;
    state.hosts.check_addresses(id, addresses)?;
    let now = state.clock;
    let points_here =
        |row: &MxName| [row.desired_host(), row.desired_host_at(now)].contains(&Some(id));
    if addresses.is_empty() && state.names.iter().any(points_here) {
        return Err(CommandError::conflict(format!(
            "MX names point to {name}, so it needs an address"
        )));
    }
    state.hosts.edit(id, |host| host.addresses = addresses.to_vec())
}

fn drain(
    state: &mut State,
    name: &str,
    deadline: Option<UnixTime>,
    moves: &[(String, String)],
) -> CommandResult {
    if deadline.is_some_and(|deadline| deadline <= state.clock) {
        return Err(CommandError::invalid("the deadline is in the past"));
    }
    let host = state.hosts.require(name)?;
    let id = host.id;
    match host.state {
        HostState::InService => {}
        HostState::Draining(_) => return state.hosts.set_deadline(id, name, deadline),
        HostState::Retired { .. } => {
            return Err(CommandError::conflict(format!("host {name} is retired")));
        }
    }
    require_other_in_service(&state.hosts, id, name)?;
    let moved = move_names(state, id, name, moves)?;
    let drain = Drain {
        since: state.clock,
        since_index: state.applied_index,
        deadline,
        moved,
        mail_first: None,
        mail_left: None,
    };
    state.hosts.edit(id, |host| host.state = HostState::Draining(drain))
}

/// Retires a host whose drain is complete.
fn retire(state: &mut State, name: &str) -> CommandResult {
    let host = state.hosts.require(name)?;
    let id = host.id;
    let HostState::Draining(drain) = &host.state else {
        return Err(CommandError::conflict(format!(
            "host {name} is not drained; `mxfleet host drain {name}` first, or use --force if the \
             host is lost"
        )));
    };
    if let Some(used) = state.names().leading_to(id, state.clock).next() {
        return Err(CommandError::conflict(format!(
            "mail may still arrive at {name} by {}; wait, or use --force",
            used.name
        )));
    }
    match drain.mail_left {
        Some(0) => {}
        Some(left) => {
            return Err(CommandError::conflict(format!(
                "host {name} still has {left} messages; wait, or use --force: then other hosts \
                 deliver those that they have copies of"
            )));
        }
        None => {
            return Err(CommandError::conflict(format!(
                "host {name} has not counted its queue yet; wait, or use --force"
            )));
        }
    }
    if let Some(what) = state.trace_log().pending_handover(id) {
        return Err(CommandError::conflict(format!(
            "host {name} has not handed over its trace, and waits for {what}; wait, or use \
             --force: then records may be lost"
        )));
    }
    let moved = drain.moved.clone();
    set_retired(state, id, moved, true)
}

fn retire_by_force(state: &mut State, name: &str, moves: &[(String, String)]) -> CommandResult {
    let host = state.hosts.require(name)?;
    let id = host.id;
    let mut moved = match &host.state {
        HostState::InService => Vec::new(),
        HostState::Draining(drain) => drain.moved.clone(),
        HostState::Retired { .. } => {
            return Err(CommandError::conflict(format!("host {name} is retired already")));
        }
    };
    require_other_in_service(&state.hosts, id, name)?;
    moved.extend(move_names(state, id, name, moves)?);
    state.declare_lost(id);
    set_retired(state, id, moved, false)
}

fn set_retired(state: &mut State, id: HostId, moved: Vec<MovedName>, empty: bool) -> CommandResult {
    let (at, since_index) = (state.clock, state.applied_index);
    let retired = HostState::Retired { at, moved, empty, since_index };
    state.complete_scheduled_drain(id);
    state.hosts.edit(id, |host| host.state = retired)
}

impl Hosts {
    fn set_zone(&mut self, name: &str, zone: Option<&str>) -> CommandResult {
        let id = self.require(name)?.id;
        let is_valid = |zone: &str| {
            (1..=ZONE_BYTES_MAX).contains(&zone.len()) && zone.bytes().all(|b| b.is_ascii_graphic())
        };
        if zone.is_some_and(|zone| !is_valid(zone)) {
            return Err(CommandError::invalid(
                "a zone has 1 to 64 ASCII characters without spaces",
            ));
        }
        self.edit(id, |host| host.zone = zone.map(str::to_owned))
    }

    /// Changes the deadline of a host's ongoing drain.
    fn set_deadline(
        &mut self,
        id: HostId,
        name: &str,
        deadline: Option<UnixTime>,
    ) -> CommandResult {
        if deadline.is_none() {
            return Err(CommandError::conflict(format!(
                "host {name} is being drained already; --watch shows the progress, --deadline \
                 changes the deadline"
            )));
        }
        self.edit(id, |host| {
            if let HostState::Draining(drain) = &mut host.state {
                drain.deadline = deadline;
            }
        })
    }

    /// Records the size of a host's queue. A report may arrive after the host resumed and accepted
    /// mail again, so it is ignored unless the host had applied its current drain or retirement
    /// when it counted.
    fn record_queue_size(&mut self, id: HostId, messages: u64, applied: u64) -> CommandResult {
        let mut changed = 0;
        self.edit(id, |host| match &mut host.state {
            HostState::Draining(drain) if applied >= drain.since_index => {
                drain.mail_first = drain.mail_first.max(Some(messages));
                drain.mail_left = Some(messages);
                changed = 1;
            }
            // A retired host may still queue a message of its own.
            HostState::Retired { empty, since_index, .. } if applied >= *since_index => {
                *empty = messages == 0;
                changed = 1;
            }
            HostState::InService | HostState::Draining(_) | HostState::Retired { .. } => {}
        })?;
        Ok(changed)
    }
}

/// Checks that a host other than `id` is in service, so that the fleet still accepts mail without
/// `id`.
pub(crate) fn require_other_in_service(
    hosts: &Hosts,
    id: HostId,
    name: &str,
) -> Result<(), CommandError> {
    if hosts.iter().any(|host| host.id != id && host.is_in_service()) {
        return Ok(());
    }
    Err(CommandError::conflict(format!(
        "no other host is in service: without {name} the fleet would accept no mail"
    )))
}

/// Returns the commands that retire draining hosts whose queues are empty.
pub(crate) fn due(state: &State) -> impl Iterator<Item = HostCommand> {
    let is_drained =
        |host: &&Host| matches!(&host.state, HostState::Draining(d) if d.mail_left == Some(0));
    state.hosts.iter().filter(is_drained).map(|host| {
        let (name, moves) = (host.name.clone(), Vec::new());
        HostCommand::Retire { name, force: false, moves }
    })
}
