//! Lists the problems that need an operator's attention now, worst first. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_admin::doctor;
use mxfleet_admin::hosts::HostRow;
use mxfleet_state::names::MxStatus;
use mxfleet_state::notices::{Notice, NoticeStatus};

use super::problem::{AttentionRow, FleetSignals, ResponsibleParty};
use super::{causes, hosts, migration};
use crate::components::prose::sentence;
use crate::components::{Level, name_list, percent_encode, pluralize, readable};

/// The maximum number of domains under a dictionary attack that get a row of their own. The
/// remaining domains share one row.
const ATTACKED_DOMAINS_MAX: usize = 8;

impl FleetSignals<'_> {
    pub(super) fn problems(&self) -> Vec<AttentionRow> {
        let mut all: Vec<AttentionRow> = self.quorum_problem().into_iter().collect();
        all.extend(hosts_by_cause(self.hosts));
        all.extend(self.overload());
        all.extend(self.attacks());
        all.extend(causes::problems(self));
        all.extend(self.wrong_records());
        all.extend(self.maintenance());
        all.extend(self.mail_problems());
        all.extend(self.open_notices());
        all.extend(self.overdue_migration());
        let found = doctor::fleet_problems(self.state, self.names, self.now.time());
        all.extend(found.into_iter().map(AttentionRow::from));
        if self.shows_tokens {
            all.extend(self.expiring_tokens());
        }
        all.sort_by_key(|problem| problem.level != Level::Issue);
        all
    }

    fn quorum_problem(&self) -> Option<AttentionRow> {
        let detail = "It accepts mail, but queued mail may wait for spool.isolation_wait. Changes \
                      are impossible, and this page may be outdated.";
        let title = "This host cannot reach a quorum".to_owned();
        (!self.is_current).then(|| AttentionRow::new(Level::Issue, title, "/hosts", detail))
    }

    fn overload(&self) -> Option<AttentionRow> {
        let is_shedding =
            |row: &&HostRow| row.health.as_ref().is_some_and(|it| it.is_shedding_load);
        let names: Vec<&str> =
            self.hosts.iter().filter(is_shedding).map(|row| &*row.name).collect();
        let title = match names.as_slice() {
            [] => return None,
            [name] => format!("Host {name} sheds load"),
            names => format!("Hosts {} shed load", names.join(", ")),
        };
        let detail = "More clients arrive than can be served. Known senders come first; the others \
                      may get 421 and try again later.";
        Some(AttentionRow::new(Level::Reduced, title, "/hosts", detail))
    }

    fn attacks(&self) -> Vec<AttentionRow> {
        let healths = self.hosts.iter().filter_map(|row| row.health.as_ref());
        let domains: BTreeSet<&str> =
            healths.flat_map(|it| &it.attacked_domains).map(String::as_str).collect();
        let detail = "Many unknown recipients get 450, because its server rejects most of them. \
                      Mailboxes that have received mail are not affected, and a recipient list \
                      would protect new ones.";
        let problem = |domain: &&str| {
            let href = format!("/domains/{}", percent_encode(domain));
            AttentionRow::new(
                Level::Reduced,
                format!("{}: dictionary attack", readable(domain)),
                &href,
                detail,
            )
        };
        let rest: Vec<&str> = domains.iter().skip(ATTACKED_DOMAINS_MAX).copied().collect();
        let title = "More domains are under a dictionary attack".to_owned();
        let rest = (!rest.is_empty())
            .then(|| AttentionRow::new(Level::Reduced, title, "/domains", &rest.join(", ")));
        let all = domains.iter().take(ATTACKED_DOMAINS_MAX).map(problem).chain(rest);
        all.map(|problem| AttentionRow { side: ResponsibleParty::Senders, ..problem }).collect()
    }

    fn wrong_records(&self) -> impl Iterator<Item = AttentionRow> {
        let dead = ("without a working MX record", "Senders return all mail to", "dead-mx");
        let wrong =
            ("whose MX records need a change", "Their pages show what to publish:", "wrong-mx");
        let kinds =
            [(MxStatus::Dead, Level::Issue, dead), (MxStatus::Wrong, Level::Reduced, wrong)];
        kinds.into_iter().filter_map(|(status, level, (what, why, filter))| {
            let domains = self.state.names().domains_with(status);
            let title = format!("{} {what}", pluralize(domains.len() as u64, "domain"));
            let detail = format!("{why} {}.", name_list(&domains));
            let row =
                AttentionRow::new(level, title, &format!("/domains?status={filter}"), &detail);
            (!domains.is_empty()).then_some(AttentionRow { side: ResponsibleParty::Unknown, ..row })
        })
    }

    fn maintenance(&self) -> Option<AttentionRow> {
        let domains = self.state.incidents().in_maintenance(self.now);
        let waiting = domains.iter().map(|it| self.queues.domains.messages(it.domain())).sum();
        let title = "Mail waits for the end of maintenance".to_owned();
        let detail = format!("{} queued.", pluralize(waiting, "message"));
        let row = AttentionRow::new(Level::Planned, title, "/domains?status=maintenance", &detail);
        (waiting > 0).then_some(AttentionRow { side: ResponsibleParty::Customer, ..row })
    }

    fn overdue_migration(&self) -> Option<AttentionRow> {
        let late = self.state.migrations().overdue_customers(self.now.time()) as u64;
        let title = "The migration has passed its date".to_owned();
        let detail = format!("The old MX names stay for {}.", pluralize(late, "customer"));
        let row = AttentionRow::new(Level::Reduced, title, migration::PATH, &detail);
        (late > 0).then_some(AttentionRow { side: ResponsibleParty::Customer, ..row })
    }

    /// Returns a problem for each open, unplanned notice, because the status page keeps warning
    /// customers until someone resolves the notice.
    fn open_notices(&self) -> impl Iterator<Item = AttentionRow> {
        let is_open = |row: &&Notice| row.status(self.now.time()) == NoticeStatus::Open;
        self.state.notices().iter().filter(is_open).filter(|row| !row.is_planned()).map(|row| {
            let (title, href) = (format!("Notice: {}", row.title), format!("/notices/{}", row.id));
            AttentionRow::new(Level::Issue, title, &href, "It is open on the status page.")
        })
    }

    /// Returns only the tokens that are in use, because most people never use theirs.
    fn expiring_tokens(&self) -> impl Iterator<Item = AttentionRow> {
        let now = self.now.time();
        let used = self.state.operators().expiring_tokens(now).filter(|token| token.is_used);
        used.map(move |token| AttentionRow {
            href: format!("/audit?find={}", percent_encode(token.name)),
            ..doctor::token_problem(&token, now).into()
        })
    }

    fn mail_problems(&self) -> impl Iterator<Item = AttentionRow> {
        let frozen = self.state.blacklist().frozen(self.now.time()).count() as u64;
        let total = &self.queues.total;
        let lost = "Such mail would be lost with its host.";
        let held = "Such mail is not delivered until an operator releases it.";
        let unlisted = "No more of their recipients are blacklisted.";
        let kinds = [
            (
                total.whole.unwrap_or_default().without_copy,
                "message",
                " without a copy",
                "/queue",
                lost,
                ResponsibleParty::Ours,
            ),
            (total.held, "held message", "", "/queue", held, ResponsibleParty::Ours),
            (frozen, "frozen domain", "", "/blacklist", unlisted, ResponsibleParty::Customer),
        ];
        let kinds = kinds.into_iter().filter(|(count, ..)| *count > 0);
        kinds.map(|(count, noun, more, href, why, side)| AttentionRow {
            side,
            ..AttentionRow::new(Level::Reduced, pluralize(count, noun) + more, href, why)
        })
    }
}

/// Returns the problems of the hosts. Hosts that are unhealthy for the same cause share one row.
fn hosts_by_cause(rows: &[HostRow]) -> Vec<AttentionRow> {
    let (mut causes, mut all) = (BTreeMap::<_, (_, Vec<&str>)>::new(), Vec::new());
    for row in rows {
        let (level, words) = hosts::overall_status(row);
        let problem = row.health.as_ref().and_then(|health| health.problems.first());
        match problem.filter(|_| level != Level::Planned) {
            Some(one) => {
                causes.entry((words, &one.cause)).or_insert((level, vec![])).1.push(&row.name)
            }
            None => all.extend(host_problem(row)),
        }
    }
    all.extend(causes.into_iter().map(|((words, cause), (level, names))| {
        let title = match names.as_slice() {
            [name] => format!("Host {name} is {words}"),
            names => format!("Hosts {} are {words}", names.join(", ")),
        };
        // Link to the first host of the group, because the page of any of these hosts shows the
        // remedy.
        let href = format!("/hosts/{}", percent_encode(names[0]));
        AttentionRow::new(level, title, &href, &format!("The cause: {cause}."))
    }));
    all
}

/// Returns a problem if the host does not answer, or if its drain is late.
fn host_problem(row: &HostRow) -> Option<AttentionRow> {
    let href = format!("/hosts/{}", percent_encode(&row.name));
    let (level, words) = hosts::overall_status(row);
    if level == Level::Issue {
        let detail = match row.names.as_slice() {
            [] => "No MX name points to it.".to_owned(),
            names => format!("These MX names point to it: {}.", names.join(", ")),
        };
        return Some(AttentionRow::new(
            level,
            format!("Host {} is {words}", row.name),
            &href,
            &detail,
        ));
    }
    if let Some(why) = row.scheduled_drain.as_ref().and_then(|drain| drain.waits_for.as_ref()) {
        let title = format!("The drain of {} cannot begin", row.name);
        return Some(AttentionRow::new(Level::Reduced, title, &href, &sentence(why)));
    }
    let drain = row.drain.as_ref().filter(|drain| drain.late)?;
    let title = format!("The drain of {} has missed its deadline", row.name);
    Some(AttentionRow::new(Level::Reduced, title, &href, &hosts::drain_status(drain)))
}
