//! Derives the public status of the service from the replicated state. This module does no I/O.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use mxfleet_admin::backend::{CopyStatus, Member, MemberState};
use mxfleet_admin::hosts::HostStatus;
use mxfleet_admin::pages::PublicView;
use mxfleet_service::health::{Check, FleetHealth, HostHealth, Problem, Severity};
use mxfleet_state::availability::Downtime;
use mxfleet_state::names::NameStatus;
use mxfleet_state::notices::{Notice, NoticeKind, NoticeStatus};
use mxfleet_state::settings;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use serde::Serialize;

use super::uptime::Uptime;
use crate::components::Level;
use crate::components::time_format::{ago, format_time};

/// The status is shown as outdated if no quorum has confirmed the state for this long.
pub(super) const STALE_AFTER: Duration = Duration::from_mins(1);
/// The maximum number of notices of one kind on a page. The remaining notices are in the history.
pub(super) const NOTICES_SHOWN_MAX: usize = 50;
/// How long a resolved notice or an ended outage stays on the home page.
const RECENT_PERIOD: Duration = days(14);
const RECENT_MAX: usize = 10;

/// What a node knows about the fleet at a point in time.
pub(super) struct Snapshot {
    /// The replicated state as this node last applied it.
    pub(super) state: PublicView,
    /// All members of the fleet.
    pub(super) members: Vec<Member>,
    /// The health of the hosts that answer.
    pub(super) health: FleetHealth,
    /// The number of messages without a copy on each host, and the takeovers.
    pub(super) copies: CopyStatus,
    /// The name of the node that took the snapshot.
    pub(super) from: String,
    /// The time since a quorum last confirmed the state, or `None` if no quorum has done so since
    /// the node started.
    pub(super) agreed_ago: Option<Duration>,
    /// The time of the snapshot.
    pub(super) now: UnixTime,
}

/// The public status of the service, from which the status page, the feed and the badge are
/// rendered.
pub(super) struct StatusBoard {
    pub(super) snapshot: Snapshot,
    pub(super) title: String,
    pub(super) level: Level,
    /// A one-sentence summary of the service's status.
    pub(super) sentence: String,
    /// Whether customers' mail may be delayed.
    pub(super) is_mail_affected: bool,
    /// The recorded availability of the whole service.
    pub(super) uptime: Uptime,
    pub(super) servers: Vec<Server>,
}

/// A host of the fleet, as the public status page shows it.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) level: Level,
    /// The host's condition in a few words, such as "Accepts mail".
    pub(super) condition: &'static str,
    /// Whether the other hosts cannot reach this host.
    #[serde(skip)]
    is_down: bool,
    /// The severity of the problem if the host answers, but accepts or delivers no mail.
    #[serde(skip)]
    fault: Option<Severity>,
    /// The number of the host's queued messages that have no copy on another host.
    pub(super) messages_without_copy: u64,
    /// The MX names that point to the host.
    pub(super) names: Vec<Name>,
    /// The recorded availability of the host.
    #[serde(rename = "availability")]
    pub(super) uptime: Uptime,
}

/// An entry in the public history: a notice or an outage.
#[derive(Clone, Copy)]
pub(super) enum Event<'a> {
    Notice(&'a Notice),
    /// The fleet recorded this outage automatically.
    Outage(&'a Downtime),
}

impl Event<'_> {
    /// Returns the time at which the notice was opened or the outage began.
    pub(super) fn at(self) -> UnixTime {
        match self {
            Self::Notice(notice) => notice.opened_at,
            Self::Outage(outage) => outage.starts_at,
        }
    }
}

impl Snapshot {
    /// Returns the time up to which the state is known to be complete. Later changes may be
    /// missing.
    fn confirmed_at(&self) -> UnixTime {
        let confirmed_at = self.agreed_ago.map(|ago| self.now - ago);
        confirmed_at.unwrap_or_else(|| self.state.changed_at().min(self.now))
    }
}

/// An MX name, as the status page lists it under its host.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Name {
    pub(super) name: String,
    /// A remark about the name, such as "will be removed soon".
    pub(super) remark: Option<String>,
}

impl StatusBoard {
    pub(super) fn new(snapshot: Snapshot) -> Self {
        let servers: Vec<Server> =
            snapshot.members.iter().filter_map(|member| server(&snapshot, member)).collect();
        let title = snapshot.state.settings().get(settings::site::TITLE).to_owned();
        let uptime =
            Uptime::from_state(&snapshot.state, None, snapshot.confirmed_at(), snapshot.now);
        let (level, sentence, is_mail_affected) = (Level::Good, String::new(), false);
        let mut board =
            Self { snapshot, title, level, sentence, is_mail_affected, uptime, servers };
        (board.level, board.sentence) = board.overall();
        board.is_mail_affected = board.may_delay_mail();
        board
    }

    /// Returns the headline of the status page, which states whether the visitor's mail is
    /// affected.
    pub(super) fn headline(&self) -> &'static str {
        match (self.is_mail_affected, self.level) {
            (true, _) => "Your mail may be delayed",
            (false, Level::Good) => "Mail is flowing normally",
            (false, Level::Planned | Level::Reduced | Level::Issue) => "Your mail is not affected",
        }
    }

    /// Returns whether any customer's mail may be delayed. Senders try all MX names of a domain, so
    /// one working server is enough for that domain.
    fn may_delay_mail(&self) -> bool {
        let Snapshot { state, members, health, now, .. } = &self.snapshot;
        let accepts = |one: &Member| {
            one.state == MemberState::Up
                && !health.get(&one.name).is_some_and(HostHealth::is_failing)
        };
        let is_up = |id| members.iter().any(|one| one.id == id && accepts(one));
        let names = state
            .names()
            .iter()
            .filter(|row| row.desired_host().is_some_and(|id| row.is_missing || !is_up(id)));
        let silent: BTreeSet<&str> = names.map(|row| row.name.as_str()).collect();
        // Planned work on the whole service counts as a delay, because such work is announced only
        // if it has an effect.
        self.open_disruptions().any(|notice| !notice.is_planned() || notice.component.is_none())
            || self.staleness_note().is_some()
            || self.servers.iter().any(|server| server.fault == Some(Severity::Paused))
            || state.names().orphaned(*now).next().is_some()
            || members.iter().any(|one| one.state == MemberState::Unknown)
            || !state.hosts().iter().any(|host| host.is_in_service() && is_up(host.id))
            || (!silent.is_empty() && state.names().is_cut_off(&silent))
    }

    /// Returns all notices and outages, newest first.
    pub(super) fn events(&self) -> Vec<Event<'_>> {
        let state = &self.snapshot.state;
        let outages = state.availability().outages().map(Event::Outage);
        let mut events: Vec<_> = state.notices().iter().map(Event::Notice).chain(outages).collect();
        events.sort_by_key(|event| Reverse(event.at()));
        events
    }

    /// Returns up to `RECENT_MAX` outages that are ongoing or ended recently.
    pub(super) fn recent_outages(&self) -> impl Iterator<Item = &Downtime> {
        let since = self.snapshot.now - RECENT_PERIOD;
        let all = self.snapshot.state.availability().outages();
        all.filter(move |row| row.ends_at.is_none_or(|at| at >= since)).take(RECENT_MAX)
    }

    /// Returns the ongoing and recent outages together with the recently resolved notices, newest
    /// first.
    pub(super) fn recent_events(&self) -> Vec<Event<'_>> {
        let outages = self.recent_outages().map(Event::Outage);
        let mut events: Vec<_> =
            self.recently_resolved().map(Event::Notice).chain(outages).collect();
        events.sort_by_key(|event| Reverse(event.at()));
        events
    }

    /// Returns a phrase such as "last updated 5 minutes ago" if the state is outdated, and `None`
    /// if it is current.
    pub(super) fn staleness_note(&self) -> Option<String> {
        match self.snapshot.agreed_ago {
            Some(age) if age < STALE_AFTER => None,
            Some(age) => Some(format!("last updated {}", ago(age))),
            None => Some("last updated before this server was started".to_owned()),
        }
    }

    /// Returns the open notices about issues and about work in progress.
    pub(super) fn open_disruptions(&self) -> impl Iterator<Item = &Notice> {
        self.open_of(NoticeKind::Disruption)
    }

    /// Returns the open informational notices, which have no effect on mail.
    pub(super) fn information(&self) -> impl Iterator<Item = &Notice> {
        self.open_of(NoticeKind::Information)
    }

    fn open_of(&self, kind: NoticeKind) -> impl Iterator<Item = &Notice> {
        self.with_status(NoticeStatus::Open)
            .filter(move |notice| notice.kind == kind)
            .take(NOTICES_SHOWN_MAX)
    }

    /// Returns the notices about planned work, soonest first.
    pub(super) fn planned(&self) -> Vec<&Notice> {
        let mut planned: Vec<_> = self.with_status(NoticeStatus::Planned).collect();
        planned.sort_by_key(|notice| (notice.starts_at, notice.id));
        planned.truncate(NOTICES_SHOWN_MAX);
        planned
    }

    /// Returns up to `RECENT_MAX` notices that were resolved recently.
    pub(super) fn recently_resolved(&self) -> impl Iterator<Item = &Notice> {
        let since = self.snapshot.now - RECENT_PERIOD;
        let resolved = self.with_status(NoticeStatus::Resolved);
        resolved.filter(move |notice| ended_at(notice) >= since).take(RECENT_MAX)
    }

    pub(super) fn status(&self, notice: &Notice) -> NoticeStatus {
        match notice.status(self.snapshot.now) {
            // An open migration notice counts as planned, because a migration is announced weeks
            // ahead and changes nothing until its date.
            NoticeStatus::Open if notice.kind == NoticeKind::Migration => NoticeStatus::Planned,
            status => status,
        }
    }

    fn with_status(&self, status: NoticeStatus) -> impl Iterator<Item = &Notice> {
        self.snapshot.state.notices().iter().filter(move |notice| self.status(notice) == status)
    }

    fn overall(&self) -> (Level, String) {
        let mut open = self.open_disruptions();
        if let Some(issue) = open.find(|notice| !notice.is_planned()) {
            return (Level::Issue, issue.title.clone());
        }
        if self.staleness_note().is_some() {
            return (Level::Reduced, "This server cannot reach most other servers".to_owned());
        }
        let mut orphans = self.snapshot.state.names().orphaned(self.snapshot.now);
        if let Some(row) = orphans.next() {
            return (
                Level::Reduced,
                format!("{} points to a server that no longer exists", row.name),
            );
        }
        if let Some(row) = self.snapshot.state.names().iter().find(|row| row.is_missing) {
            return (Level::Reduced, format!("{} is missing in DNS", row.name));
        }
        if let Some(fault) = self.fault_summary() {
            return fault;
        }
        let down: Vec<&str> = self.server_names_where(|server| server.is_down).collect();
        match down[..] {
            [] => {}
            [one] => return (Level::Reduced, format!("{one} is not responding")),
            _ => return (Level::Reduced, format!("{} servers are not responding", down.len())),
        }
        if self.server_names_where(|server| server.level == Level::Reduced).next().is_some() {
            let why = "The state of some servers is unknown";
            return (Level::Reduced, why.to_owned());
        }
        if let Some(outage) = self.open_disruptions().next() {
            return (Level::Planned, outage.title.clone());
        }
        match self.server_names_where(|server| server.level == Level::Planned).next() {
            Some(one) if self.servers.len() == 1 => {
                (Level::Planned, format!("{one} is being taken out of service"))
            }
            Some(one) => (
                Level::Planned,
                format!("{one} is being taken out of service; the others accept mail"),
            ),
            None => (Level::Good, "All servers accept mail".to_owned()),
        }
    }

    /// Returns the level and the summary sentence if some servers answer, but accept or deliver no
    /// mail.
    fn fault_summary(&self) -> Option<(Level, String)> {
        let worst = self.servers.iter().filter_map(|server| server.fault).min()?;
        let verb = if worst == Severity::Failing { "accept" } else { "deliver" };
        // Servers that are down are counted too, because they neither accept nor deliver mail.
        let names: Vec<&str> =
            self.server_names_where(|one| one.fault == Some(worst) || one.is_down).collect();
        Some(match names[..] {
            _ if names.len() == self.servers.len() => {
                (Level::Issue, format!("No server can {verb} mail"))
            }
            [one] => (Level::Reduced, format!("{one} cannot {verb} mail")),
            _ => (Level::Reduced, format!("{} servers cannot {verb} mail", names.len())),
        })
    }

    fn server_names_where(&self, is_one: impl Fn(&Server) -> bool) -> impl Iterator<Item = &str> {
        self.servers.iter().filter(move |server| is_one(server)).map(|server| server.name.as_str())
    }
}

/// Returns the title of an outage, and a sentence about its effect on mail.
pub(super) fn describe(outage: &Downtime) -> (&'static str, &'static str) {
    match outage.ends_at {
        None => (
            "The service is interrupted",
            "No server accepts mail. Senders keep it, and try again.",
        ),
        Some(_) => (
            "The service was interrupted",
            "Too many servers were down or cut off. Mail may have been delayed.",
        ),
    }
}

/// Returns the time at which a resolved notice ended.
pub(super) fn ended_at(notice: &Notice) -> UnixTime {
    notice.resolved_at.or(notice.ends_at).unwrap_or(notice.opened_at)
}

/// Returns the public status of the host `member`, or `None` if the host is retired.
fn server(snapshot: &Snapshot, member: &Member) -> Option<Server> {
    let host = snapshot.state.hosts().get(member.id)?;
    let names: Vec<Name> = snapshot
        .state
        .names()
        .iter()
        .filter(|row| row.desired_host() == Some(host.id))
        .filter(|row| !matches!(row.status(), NameStatus::Planned | NameStatus::Removed))
        .map(|row| Name { name: row.name.clone(), remark: remark(snapshot, row) })
        .collect();
    let health = snapshot.health.get(&host.name).filter(|health| !health.is_relaying());
    let problem = health.and_then(|health| health.problems.first());
    let (is_down, fault) = (member.state == MemberState::Down, problem.map(|one| one.severity));
    let status = HostStatus::of(snapshot.state.service_state(host), member.state, fault);
    let (level, condition) = match status {
        HostStatus::Retired => return None,
        HostStatus::Unhealthy(_) => (Level::Reduced, condition(problem?)),
        // A host that drains can be lost, too.
        HostStatus::Lost | HostStatus::Down => match snapshot.state.is_lost(host) {
            true => (Level::Reduced, "Not responding; others deliver its mail"),
            false => (Level::Reduced, "Not responding"),
        },
        HostStatus::Unknown => (Level::Reduced, "Unknown"),
        HostStatus::Draining => (Level::Planned, "Being taken out of service"),
        HostStatus::InService => (Level::Good, "Accepts mail"),
    };
    let messages_without_copy = snapshot.copies.without_copy.get(&host.id).copied().unwrap_or(0);
    let name = host.name.clone();
    let uptime =
        Uptime::from_state(&snapshot.state, Some(host), snapshot.confirmed_at(), snapshot.now);
    let mut server =
        Server { name, level, condition, is_down, fault, messages_without_copy, names, uptime };
    let about = |notice: &&Notice| {
        notice.status(snapshot.now) == NoticeStatus::Open
            && notice.kind == NoticeKind::Disruption
            && notice.component.as_deref().is_some_and(|component| server.has_component(component))
    };
    let (mut planned, mut issue) = (false, false);
    for notice in snapshot.state.notices().iter().filter(about) {
        *if notice.is_planned() { &mut planned } else { &mut issue } = true;
    }
    if issue {
        (server.level, server.condition) = (Level::Issue, "Has an issue");
    } else if planned {
        // A host under planned work does not count as down, because the notice has announced that
        // it may be.
        (server.level, server.condition, server.is_down) = (Level::Planned, "Planned work", false);
        server.fault = fault.filter(|fault| *fault == Severity::Paused);
    }
    Some(server)
}

/// Describes for the public why a server relays no mail.
fn condition(problem: &Problem) -> &'static str {
    match problem.check {
        _ if problem.severity == Severity::Paused => "Accepts mail; delivery is paused",
        Check::Port => "Cannot accept mail: not reachable",
        Check::Disk | Check::Copies => "Cannot accept mail: storage problem",
        Check::Filter => "Cannot accept mail: filter problem",
        Check::Resolver => "Cannot accept mail: DNS problem",
        Check::Cluster => "On standby",
        Check::Delivery
        | Check::Configuration
        | Check::Network
        | Check::Tls
        | Check::Clock
        | Check::Address
        | Check::Route
        | Check::Notification
        | Check::Name
        | Check::Token => "Cannot accept mail",
    }
}

impl Server {
    /// Returns whether `component`, the affected part that a notice names, is this host or one of
    /// its MX names.
    fn has_component(&self, component: &str) -> bool {
        let names = self.names.iter().map(|name| name.name.as_str());
        names.chain([self.name.as_str()]).any(|name| name.eq_ignore_ascii_case(component))
    }
}

fn remark(snapshot: &Snapshot, row: &mxfleet_state::names::MxName) -> Option<String> {
    use mxfleet_state::names::NameStage;
    match (row.stage, row.status()) {
        (NameStage::Retiring { at }, _) if at <= snapshot.now => {
            Some("will be removed soon".to_owned())
        }
        (NameStage::Retiring { at }, _) => Some(format!("works until {}", format_time(at))),
        (_, NameStatus::Redirected) => {
            let home = snapshot.state.hosts().get(row.home).map(|host| host.name.as_str());
            Some(format!("usually on {}", home.unwrap_or("another server")))
        }
        _ => None,
    }
}
