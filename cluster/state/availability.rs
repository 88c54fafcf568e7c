//! The times in which a host or the whole service accepted no mail, for the status page.
//!
//! Most downtimes are derived from the losses and the health of hosts. A period without a quorum
//! can be recorded only after its end, by the leader that ends it.
//!
//! **Invariant:** the table has every downtime since [`Availability::since`].

use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::table::{Table, TableCommand, save_whole};
use crate::{Command, CommandResult, HostId, State, settings};

/// The maximum number of downtimes that are kept: five for each day that the status page shows.
/// They take 50 KiB at most.
const DOWNTIMES_MAX: usize = 450;
/// The shortest loss of the quorum that is recorded. Anything shorter is the remainder of a loss
/// that is already known, or that ended as recording began.
const QUORUM_LOSS_MIN: Duration = Duration::from_secs(5);

/// A period in which one host or all hosts were lost or failing, or the fleet had no quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downtime {
    /// The ID of the downtime, which is never reused.
    pub id: u64,
    /// The ID and name of the host; `None` for the whole service.
    pub host: Option<(HostId, String)>,
    pub starts_at: UnixTime,
    /// When the downtime ended, or `None` while it lasts.
    pub ends_at: Option<UnixTime>,
}

/// Records a period in which the fleet had no quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumLoss {
    pub starts_at: UnixTime,
    /// When the fleet had a quorum again.
    pub ends_at: UnixTime,
}

impl TableCommand for QuorumLoss {
    fn apply(&self, state: &mut State) -> CommandResult {
        state.availability.add_quorum_loss(self.starts_at, self.ends_at)
    }
}

/// The history of the downtimes of hosts and of the whole service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Availability {
    since: Option<UnixTime>,
    last_id: u64,
    /// The downtimes, in order of their IDs.
    rows: Arc<Vec<Downtime>>,
}

impl Table for Availability {
    save_whole!();
}

impl Availability {
    /// Returns the time from which the history of downtimes is complete, or `None` if recording has
    /// not begun.
    pub fn since(&self) -> Option<UnixTime> {
        self.since
    }

    /// Returns all downtimes, the most recently recorded first.
    pub fn downtimes(&self) -> impl Iterator<Item = &Downtime> {
        self.rows.iter().rev()
    }

    /// Returns the downtimes of the whole service, the most recently recorded first. The downtime of
    /// one host is no outage, because senders try the others.
    pub fn outages(&self) -> impl Iterator<Item = &Downtime> {
        self.downtimes().filter(|row| row.host.is_none())
    }

    /// Records the part of a period without a quorum that is not known yet.
    fn add_quorum_loss(&mut self, starts_at: UnixTime, ends_at: UnixTime) -> CommandResult {
        let known = self.outages().filter_map(|row| row.ends_at);
        let starts_at = known.chain(self.since).fold(starts_at, UnixTime::max);
        if ends_at - starts_at < QUORUM_LOSS_MIN {
            return Ok(0);
        }
        self.add(None, starts_at, Some(ends_at));
        Ok(1)
    }

    fn add(
        &mut self,
        host: Option<(HostId, String)>,
        starts_at: UnixTime,
        ends_at: Option<UnixTime>,
    ) {
        self.last_id += 1;
        let rows = Arc::make_mut(&mut self.rows);
        rows.push(Downtime { id: self.last_id, host, starts_at, ends_at });
        if rows.len() > DOWNTIMES_MAX
            && let Some(oldest) = rows.iter().position(|row| row.ends_at.is_some())
        {
            self.since = self.since.max(rows.remove(oldest).ends_at);
        }
    }

    /// Opens and closes downtimes so that exactly the hosts in `out` have an open one. Each item
    /// has a host, or `None` for the whole service, and the time that it took to detect the
    /// failure.
    fn update_downtimes(
        &mut self,
        mut out: Vec<(Option<(HostId, String)>, Duration)>,
        now: UnixTime,
    ) {
        let since = *self.since.get_or_insert(now);
        for row in Arc::make_mut(&mut self.rows).iter_mut().filter(|row| row.ends_at.is_none()) {
            match out.iter().position(|(host, _)| row.host == *host) {
                Some(known) => drop(out.remove(known)),
                None => row.ends_at = Some(now.max(row.starts_at)),
            }
        }
        for (host, delay) in out {
            self.add(host, (now - delay).max(since), None);
        }
    }
}

impl State {
    /// Returns the history of the periods in which hosts were lost or failing, or the fleet had no
    /// quorum.
    pub fn availability(&self) -> &Availability {
        &self.availability
    }

    /// Returns the newest time of any applied command, at which the fleet must have had a quorum.
    pub fn changed_at(&self) -> UnixTime {
        self.clock
    }

    /// Updates the downtimes after a command that may have changed which hosts are lost or failing.
    pub(super) fn update_availability(&mut self, command: &Command) {
        use Command::{Cluster, Host, Loss, Tick};
        if !matches!(command, Cluster(_) | Host(_) | Loss(_) | Tick)
            || self.hosts.iter().next().is_none()
        {
            return;
        }
        // The downtime of a lost host is backdated by the silence after which it was declared lost.
        let silence = self.settings.get(settings::host::LOST_AFTER);
        // A host that has joined but never run has reported no hostname, and gets no downtime.
        let is_awaited = |host: &crate::hosts::Host| {
            host.outbound.hostname.is_empty() && self.is_lost_or_failing(host.id)
        };
        let hosts = self.hosts.iter().filter(|host| !host.is_retired() && !is_awaited(host));
        let (out, others): (Vec<_>, Vec<_>) =
            hosts.partition(|host| self.is_lost_or_failing(host.id));
        let delay = |id| self.losses.epoch(id).map_or(Duration::ZERO, |_| silence);
        let out = out.iter().map(|host| (Some((host.id, host.name.clone())), delay(host.id)));
        let service = others.is_empty().then_some((None, Duration::ZERO));
        let out = out.chain(service).collect();
        self.availability.update_downtimes(out, self.request_time);
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::{MILLISECOND, SECOND};
    use mxfleet_util::testing::{EPOCH, at_ms};

    use super::*;

    fn spans(table: &Availability) -> Vec<(u64, Option<u64>)> {
        table.rows.iter().map(|row| (row.starts_at.ms(), row.ends_at.map(UnixTime::ms))).collect()
    }

    #[test]
    fn a_downtime_lasts_from_the_first_silence_until_the_host_is_not_lost() {
        let (mut table, mx2) =
            (Availability::default(), || vec![(Some((2, "mx2".to_owned())), 30 * MILLISECOND)]);
        assert_eq!(table.since(), None);
        table.update_downtimes(Vec::new(), at_ms(1000));
        table.update_downtimes(mx2(), at_ms(2000));
        table.update_downtimes(mx2(), at_ms(2500));
        assert_eq!(spans(&table), [(1970, None)]);
        table.update_downtimes(Vec::new(), at_ms(3000));
        table.update_downtimes(mx2(), at_ms(4000));
        assert_eq!(spans(&table), [(1970, Some(3000)), (3970, None)]);
    }

    #[test]
    fn a_loss_of_the_quorum_is_recorded_once_and_not_before_the_record_began() {
        let mut table = Availability::default();
        table.update_downtimes(Vec::new(), at_ms(1000));
        assert_eq!(table.add_quorum_loss(at_ms(500), at_ms(20_000)), Ok(1));
        assert_eq!(table.add_quorum_loss(at_ms(1500), at_ms(21_000)), Ok(0));
        assert_eq!(spans(&table), [(1000, Some(20_000))]);
    }

    #[test]
    fn the_record_begins_after_the_downtimes_that_were_deleted() {
        let mut table = Availability::default();
        table.update_downtimes(vec![(Some((2, "mx2".to_owned())), 30 * MILLISECOND)], EPOCH);
        for start in (1..=DOWNTIMES_MAX as u64).map(|number| UnixTime::from_secs(number * 10)) {
            table.add_quorum_loss(start, start + 6 * SECOND).unwrap();
        }
        assert_eq!(
            (table.rows.len(), table.since()),
            (DOWNTIMES_MAX, Some(UnixTime::from_secs(16)))
        );
        assert_eq!(spans(&table)[..2], [(0, None), (20_000, Some(26_000))]);
    }
}
