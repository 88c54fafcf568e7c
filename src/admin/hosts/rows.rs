//! Builds the admin API's rows for hosts and their drains.

use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_cluster::{Member, MemberState};
use mxfleet_state::hosts::{Drain, Host, HostState};
use mxfleet_state::names::MxName;
use mxfleet_state::plan::Fleet;
use mxfleet_state::schedule::ScheduledDrain;
use mxfleet_state::{HostId, State};
use mxfleet_util::UnixTime;

use super::super::Admin;
use super::super::availability::Availability;
use super::super::names::waits_for;
use super::super::time::to_rfc3339;
use super::drain::plan_with;
use super::votes::{quorum_objection, vote_waits_for};
use super::{DrainRow, DrainStep, HostRow, ScheduledDrainRow, ServiceState};

pub(super) fn rows(admin: &Admin, members: &[Member]) -> Vec<HostRow> {
    let (state, mut healths) = (&*admin.view(), admin.health.fleet_health());
    let fleet = Fleet::observed(state, wall_time());
    let load = |host: &Host| {
        let index = fleet.hosts.iter().position(|row| row.name == host.name);
        let names = fleet.names.iter().filter(|name| name.host.is_some() && name.host == index);
        names.map(|name| name.load).sum()
    };
    let row = |host: &Host| HostRow {
        health: healths.remove(&host.name),
        ..host_row(state, members, host, load(host))
    };
    state.hosts().iter().map(row).collect()
}

fn host_row(state: &State, members: &[Member], host: &Host, load: u64) -> HostRow {
    let answers = Availability::of(members).state(&host.name);
    let vote_waits_for = vote_waits_for(state, members, host);
    let now = wall_time();
    let points_here =
        |row: &&MxName| [row.observed_host, row.desired_host()].contains(&Some(host.id));
    let (names, former): (Vec<_>, Vec<_>) =
        state.names().leading_to(host.id, now).partition(points_here);
    let listed = |rows: Vec<&MxName>| rows.iter().map(|row| row.name.clone()).collect();
    let drain = match &host.state {
        HostState::Draining(drain) => {
            let is_down = answers == MemberState::Down;
            Some(drain_row(state, host, drain, is_down, vote_waits_for.as_deref()))
        }
        HostState::InService | HostState::Retired { .. } => None,
    };
    HostRow {
        name: host.name.clone(),
        id: host.id,
        state: ServiceState::of(state, host),
        answers,
        health: None,
        zone: host.zone.clone(),
        addresses: host.addresses.clone(),
        delivery_addresses: host.delivery_addresses(),
        names: listed(names),
        former_names: listed(former),
        load,
        version: host.version.clone(),
        retired: match host.state {
            HostState::Retired { at, .. } => Some(to_rfc3339(at)),
            _ => None,
        },
        retired_empty: matches!(host.state, HostState::Retired { empty: true, .. }),
        drain,
        scheduled_drain: scheduled_drain_row(state, members, host),
        vote_waits_for,
        queue: None,
        machine: None,
        takeovers: Vec::new(),
    }
}

fn scheduled_drain_row(
    state: &State,
    members: &[Member],
    host: &Host,
) -> Option<ScheduledDrainRow> {
    let ScheduledDrain { starts_at, deadline, notice } = state.scheduled_drain(host)?;
    let obstacle = || {
        let is_stuck = plan_with(state, &Availability::of(members), &host.name).is_none();
        let no_target = is_stuck.then(|| "no other host can take its MX names".to_owned());
        quorum_objection(state, members, &host.name).or(no_target)
    };
    let waits_for = (starts_at <= wall_time()).then(obstacle).flatten();
    let (at, deadline) = (to_rfc3339(starts_at), deadline.map(to_rfc3339));
    Some(ScheduledDrainRow { at, deadline, notice, waits_for })
}

fn drain_row(
    state: &State,
    host: &Host,
    drain: &Drain,
    is_down: bool,
    vote_waits_for: Option<&str>,
) -> DrainRow {
    let now = wall_time();
    let names = state.names().leading_to(host.id, now);
    let names = names.map(|row| (row, cache_expires_at(row, host.id, now)));
    // A name that still waits for its DNS update is reported first, because that wait has no known
    // end.
    let name = names.max_by_key(|(_, until)| until.unwrap_or(UnixTime::MAX));
    let (step, waits_for) = match (name, drain.mail_left) {
        (Some((name, Some(until))), _) => {
            let late = if drain.is_late(until) { ", after the deadline" } else { "" };
            let (name, host, until) = (&name.name, &host.name, format_exact_time(until));
            (
                DrainStep::Names,
                format!("{name} waits for DNS caches of {host} to expire at {until}{late}"),
            )
        }
        (Some((name, None)), _) => {
            let what = waits_for(state, name, now).unwrap_or_else(|| "its turn".to_owned());
            (DrainStep::Names, format!("{} waits for {what}", name.name))
        }
        (None, Some(0))
            if !is_down
                && vote_waits_for.is_none()
                && let Some(what) = state.trace_log().pending_handover(host.id) =>
        {
            (DrainStep::Trace, what.to_owned())
        }
        (None, Some(0)) if !is_down => {
            let what = vote_waits_for.unwrap_or("the fleet to record that its queue is empty");
            (DrainStep::Votes, what.to_owned())
        }
        (None, _) if is_down => {
            let name = &host.name;
            let what = format!(
                "{name} to answer; if it is lost, `mxfleet host retire {name} --force` lets other \
                 hosts deliver their copies of its mail"
            );
            (DrainStep::Mail, what)
        }
        (None, None) => (DrainStep::Mail, format!("{} to report the size of its queue", host.name)),
        (None, Some(left)) => {
            let plural = if left == 1 { "" } else { "s" };
            let kept = match state.hosts().since::<19, _>(()) {
                Ok(_) => "",
                Err(_) => {
                    "; failed and quarantined mail moves only after `mxfleet cluster finalize`"
                }
            };
            (DrainStep::Mail, format!("{left} message{plural} to be transferred{kept}"))
        }
    };
    DrainRow {
        step,
        waits_for,
        since: to_rfc3339(drain.since),
        deadline: drain.deadline.map(to_rfc3339),
        late: drain.is_late(now),
        mail_first: drain.mail_first,
        mail_left: drain.mail_left,
    }
}

/// Returns when the cached DNS records that point an MX name to `host` expire, if the name no
/// longer points there.
fn cache_expires_at(row: &MxName, host: HostId, now: UnixTime) -> Option<UnixTime> {
    let known = row.cached_hosts(now).find(|former| former.host == host)?;
    let leads = row.possible_hosts(now).filter(|known| *known == host).count() > 1;
    Some(known.until).filter(|until| !leads && *until < UnixTime::MAX)
}
