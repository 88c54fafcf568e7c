//! Decides when failover moves MX names away from a host, and when they return. The code does no
//! I/O and reads no clock.

use std::collections::BTreeSet;
use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;

use super::{Failover, FailoverCommand, Health};
use crate::hosts::Host;
use crate::names::MxName;
use crate::plan::Fleet;
use crate::settings::mx;
use crate::{HostId, State};

/// The longest time for which an unstable host must be healthy before its MX names return.
const PROBATION_MAX: Duration = days(1);

/// What failover does next with an MX name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverWait {
    /// The MX name points to a lost host, and leaves it at the time `at` if another host can take
    /// the name.
    Leaves { host: HostId, at: UnixTime },
    /// The MX name has left `host`, and waits for it to become healthy.
    Recovery { host: HostId },
    /// The MX name returns to `host` at the time `at`.
    Returns { host: HostId, at: UnixTime },
}

/// A view of the replicated state that computes the next steps in the failover of MX names.
#[derive(Debug, Clone, Copy)]
pub struct FailoversView<'a> {
    pub(crate) state: &'a State,
}

impl FailoversView<'_> {
    /// Returns the failover commands that are due at `now`. `up` holds the hosts that answer the
    /// leader.
    pub fn due_commands(self, up: &BTreeSet<HostId>, now: UnixTime) -> Vec<FailoverCommand> {
        let (mut observed, mut moving) = (Vec::new(), None);
        for host in self.state.hosts.iter() {
            let health = self.health(host, up);
            let row = self.state.failovers.rows.get(&host.id);
            match row.filter(|row| row.is_in_progress()) {
                Some(row) if row.health == health => {
                    // Only the MX names of one host move at a time, because each plan depends on
                    // the result of the last.
                    moving = moving.or_else(|| self.due_move(host, row, up, now));
                }
                None if health != Health::Lost => {}
                Some(_) | None => {
                    observed.push(FailoverCommand::Observe { host: host.name.clone(), health });
                }
            }
        }
        observed.into_iter().chain(moving).collect()
    }

    /// Returns what failover does next with an MX name, or `None` if nothing is planned.
    pub fn next_step(self, name: &MxName, now: UnixTime) -> Option<FailoverWait> {
        let (after, rows) = (self.failover_delay()?, &self.state.failovers.rows);
        let host = name.desired_host_at(now)?;
        if let Some(row) = rows.get(&host).filter(|row| row.health == Health::Lost) {
            return Some(FailoverWait::Leaves { host, at: leaves_at(row, after) });
        }
        let left = rows.iter().filter(|(id, row)| {
            row.names.contains(&name.name)
                && self.state.hosts.get(**id).is_some_and(Host::is_in_service)
        });
        let (&host, row) = left.max_by_key(|(id, _)| **id == name.home)?;
        Some(match row.health {
            Health::Healthy => FailoverWait::Returns { host, at: returns_at(row, after) },
            Health::Lost | Health::Unready => FailoverWait::Recovery { host },
        })
    }

    /// Returns the setting `mx.failover_after`. Returns `None` if failover is off, or if only an
    /// operator can confirm a change of DNS.
    fn failover_delay(self) -> Option<Duration> {
        let settings = &self.state.settings;
        let is_manual =
            settings.get(mx::DNS_SERVERS).is_empty() && settings.get(mx::DNS_PRIMARY).is_none();
        settings.get(mx::FAILOVER_AFTER).filter(|_| !is_manual)
    }

    fn health(self, host: &Host, up: &BTreeSet<HostId>) -> Health {
        let serves = self.state.hosts.require_mx_target(&host.name).is_ok();
        match self.state.is_lost_or_failing(host.id) {
            true => Health::Lost,
            false if serves && up.contains(&host.id) => Health::Healthy,
            false => Health::Unready,
        }
    }

    /// Returns the command that moves MX names from or to `host`, if one is due.
    fn due_move(
        self,
        host: &Host,
        row: &Failover,
        up: &BTreeSet<HostId>,
        now: UnixTime,
    ) -> Option<FailoverCommand> {
        let after = self.failover_delay()?;
        match row.health {
            Health::Lost if leaves_at(row, after) <= now => self.plan_failover(host, up, now),
            Health::Healthy if returns_at(row, after) <= now => {
                Some(FailoverCommand::Return { host: host.name.clone() })
            }
            Health::Lost | Health::Unready | Health::Healthy => None,
        }
    }

    fn plan_failover(
        self,
        host: &Host,
        up: &BTreeSet<HostId>,
        now: UnixTime,
    ) -> Option<FailoverCommand> {
        // Planning is skipped if no MX name points to the host: the planner reads all customers,
        // and a host may be lost for days.
        self.state.names.iter().find(|name| name.desired_host_at(now) == Some(host.id))?;
        let is_healthy = |host: &Host| self.health(host, up) == Health::Healthy;
        let plan = Fleet::to_fail_over(self.state, is_healthy, now).fail_over(&host.name)?;
        let moves: Vec<_> = plan.moves.into_iter().map(|step| (step.name, step.to)).collect();
        (!moves.is_empty()).then(|| FailoverCommand::Leave { host: host.name.clone(), moves })
    }
}

fn leaves_at(row: &Failover, after: Duration) -> UnixTime {
    row.since + after
}

/// Returns when MX names move back to a healthy host: after twice `mx.failover_after`. The wait
/// doubles whenever the host is lost again soon after a return, so that names do not follow a host
/// that keeps failing.
fn returns_at(row: &Failover, after: Duration) -> UnixTime {
    let probation = after.saturating_mul(2_u32.saturating_pow(row.returns.saturating_add(1)));
    row.since + probation.min(PROBATION_MAX)
}

impl State {
    /// Returns the failovers, which move MX names away from lost hosts.
    pub fn failovers(&self) -> FailoversView<'_> {
        FailoversView { state: self }
    }
}
