//! What needs attention now, the worst first. Pure.

use std::collections::BTreeSet;

use maud::{Markup, html};
use mxfleet_admin::hosts::HostRow;
use mxfleet_admin::names::NameRow;
use mxfleet_cluster::{AgreedTime, Notice, NoticeStatus, State, Upgrade};

use super::hosts;
use super::queues::{Queued, Queues};
use crate::components::health::{Health, Healths};
use crate::components::{Level, counted, mark, query_value, time};

/// Domains with problems that are listed, those with the most mail. The queue has all.
const DOMAINS_MAX: usize = 8;

/// What this host knows about the fleet.
pub(super) struct FleetSignals<'a> {
    pub(super) state: &'a State,
    pub(super) now: AgreedTime,
    /// Whether a quorum has confirmed the state lately.
    pub(super) is_current: bool,
    /// Whether the reader may see the operators.
    pub(super) shows_tokens: bool,
    pub(super) hosts: &'a [HostRow],
    pub(super) names: &'a [NameRow],
    pub(super) queues: &'a Queues,
}

pub(super) struct Problem {
    level: Level,
    title: String,
    /// The page with the details.
    href: String,
    detail: Markup,
}

impl Problem {
    fn new(level: Level, title: String, href: &str, detail: &str) -> Self {
        Self { level, title, href: href.to_owned(), detail: html! { (detail) } }
    }

    pub(super) fn render(&self) -> Markup {
        html! {
            li {
                (mark(self.level))
                div {
                    p { a href=(self.href) { strong { (self.title) } } }
                    p .aside { (self.detail) }
                }
            }
        }
    }
}

impl FleetSignals<'_> {
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut all: Vec<Problem> = self.quorum().into_iter().collect();
        all.extend(self.hosts.iter().filter_map(host));
        all.extend(self.overload());
        all.extend(self.attacks());
        all.extend(self.domains());
        all.extend(self.names.iter().flat_map(name));
        all.extend(self.mail());
        all.extend(self.notices());
        all.extend(self.upgrade());
        if self.shows_tokens {
            all.extend(self.tokens());
        }
        all.sort_by_key(|problem| problem.level != Level::Issue);
        all
    }

    fn quorum(&self) -> Option<Problem> {
        let detail = "It accepts mail, but queued mail may wait for spool.isolation_wait. Changes \
                      are impossible, and this page may be outdated.";
        let title = "This host cannot reach a quorum".to_owned();
        (!self.is_current).then(|| Problem::new(Level::Issue, title, "/hosts", detail))
    }

    fn overload(&self) -> Option<Problem> {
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
        Some(Problem::new(Level::Reduced, title, "/hosts", detail))
    }

    fn attacks(&self) -> Vec<Problem> {
        let healths = self.hosts.iter().filter_map(|row| row.health.as_ref());
        let domains: BTreeSet<&str> =
            healths.flat_map(|it| &it.attacked_domains).map(String::as_str).collect();
        let detail = "Many unknown recipients get 450, because its server rejects most of them. \
                      Mailboxes that have received mail are not affected, and a recipient list \
                      would protect new ones.";
        let problem = |domain: &&str| {
            let href = format!("/domains/{}", query_value(domain));
            Problem::new(Level::Reduced, format!("{domain}: dictionary attack"), &href, detail)
        };
        let rest: Vec<&str> = domains.iter().skip(DOMAINS_MAX).copied().collect();
        let title = "More domains are under a dictionary attack".to_owned();
        let rest = (!rest.is_empty())
            .then(|| Problem::new(Level::Reduced, title, "/domains", &rest.join(", ")));
        domains.iter().take(DOMAINS_MAX).map(problem).chain(rest).collect()
    }

    fn upgrade(&self) -> Option<Problem> {
        let detail = match Upgrade::of(self.state.hosts())?.waits_for.as_slice() {
            [] => html! { "New features wait for " code { "mxfleet cluster finalize" } "." },
            hosts => html! { "These hosts have the previous version: " (hosts.join(", ")) "." },
        };
        let (title, href) = ("An upgrade is unfinished".to_owned(), "/hosts".to_owned());
        Some(Problem { level: Level::Reduced, title, href, detail })
    }

    /// The status page warns customers for as long as somebody forgets to resolve one.
    fn notices(&self) -> impl Iterator<Item = Problem> {
        let is_open = |row: &&Notice| row.status(self.now.time()) == NoticeStatus::Open;
        self.state.notices().iter().filter(is_open).filter(|row| !row.is_planned()).map(|row| {
            let (title, href) = (format!("Notice: {}", row.title), format!("/notices/{}", row.id));
            Problem::new(Level::Reduced, title, &href, "It is open on the status page.")
        })
    }

    fn domains(&self) -> Vec<Problem> {
        let healths = Healths::new(self.state, self.now, self.queues.deferred());
        let failing = self.state.incidents().open(self.now).into_iter().map(|one| one.domain);
        let mut names: Vec<&str> = failing.chain(self.queues.deferred()).collect();
        names.sort_unstable();
        names.dedup();
        let rows = names.into_iter().filter_map(|name| self.state.domains().get(name));
        let mut rows: Vec<_> = rows.map(|domain| (healths.of(domain), domain)).collect();
        rows.retain(|(health, _)| *health <= Health::Deferred);
        rows.sort_by_cached_key(|(health, domain)| {
            (*health == Health::Deferred, std::cmp::Reverse(self.queues.messages(&domain.name)))
        });
        let more = rows.split_off(rows.len().min(DOMAINS_MAX));
        let problem = |(health, domain): (Health, &mxfleet_cluster::Domain)| {
            let (incident, queued) = (healths.incident(domain), self.queues.rows.get(&domain.name));
            let last_reply = queued.and_then(|Queued { reply, .. }| reply.as_deref());
            let detail = html! {
                (counted(self.queues.messages(&domain.name), "message")) " queued for customer "
                a href={ "/customers/" (query_value(&domain.customer)) } { (domain.customer) }
                @if let Some(incident) = incident { " since " (time(incident.since)) }
                @if let Some(reply) = incident.map(|one| one.reply).or(last_reply) { ": " (reply) }
            };
            let title = format!("{}: {}", domain.name, health.words());
            let href = format!("/domains/{}", query_value(&domain.name));
            Problem { level: health.level(), title, href, detail }
        };
        let rest = more.first().map(|(health, _)| {
            let title = format!("{} with problems", counted(more.len() as u64, "more domain"));
            Problem::new(health.level(), title, "/domains?sort=status", "")
        });
        rows.into_iter().map(problem).chain(rest).collect()
    }

    /// Tokens that a program still uses, and that expire soon or have expired.
    fn tokens(&self) -> impl Iterator<Item = Problem> {
        let now = self.now.time();
        self.state.operators().expiring_tokens(now).filter_map(move |token| {
            let (name, ends_at) = (token.name, token.ends_at);
            let verb = if ends_at > now { "expires" } else { "expired" };
            token.is_used.then(|| Problem {
                level: Level::Reduced,
                title: format!("The token of {name} is in use, and needs to be replaced"),
                href: format!("/audit?find={}", query_value(name)),
                detail: html! {
                    "It " (verb) " on " (time(ends_at)) ". Run "
                    code { "mxfleet operator token " (name) } "."
                },
            })
        })
    }

    fn mail(&self) -> impl Iterator<Item = Problem> {
        let frozen = self.state.blacklist().frozen(self.now.time()).count() as u64;
        let total = &self.queues.total;
        let lost = "Such mail would be lost with its host.";
        let held = "Such mail is not delivered until an operator releases it.";
        let unlisted = "No more of their recipients are blacklisted.";
        let kinds = [
            (total.without_copy, "message", " without a copy", "/queue", lost),
            (total.held, "held message", "", "/queue", held),
            (frozen, "frozen domain", "", "/blacklist", unlisted),
        ];
        kinds.into_iter().filter(|(count, ..)| *count > 0).map(|(count, noun, more, href, why)| {
            Problem::new(Level::Reduced, counted(count, noun) + more, href, why)
        })
    }
}

fn host(row: &HostRow) -> Option<Problem> {
    let href = format!("/hosts/{}", query_value(&row.name));
    let (level, words) = hosts::condition(row);
    let problem = row.health.as_ref().and_then(|health| health.problems.first());
    if let Some(problem) = problem.filter(|_| level != Level::Planned) {
        let detail = format!("The cause: {}.", problem.cause);
        return Some(Problem::new(level, format!("Host {} is {words}", row.name), &href, &detail));
    }
    if level == Level::Issue {
        let detail = match row.names.as_slice() {
            [] => "No MX name points to it.".to_owned(),
            names => format!("These MX names point to it: {}.", names.join(", ")),
        };
        return Some(Problem::new(level, format!("Host {} is {words}", row.name), &href, &detail));
    }
    let drain = row.drain.as_ref().filter(|drain| drain.late)?;
    let title = format!("The drain of {} has missed its deadline", row.name);
    Some(Problem::new(Level::Reduced, title, &href, &format!("It waits for {}.", drain.waits_for)))
}

fn name(row: &NameRow) -> impl Iterator<Item = Problem> {
    let faults =
        [("DNS is out of sync", &row.dns_fault), ("no new certificate", &row.certificate_fault)];
    faults.into_iter().filter_map(|(what, fault)| {
        let title = format!("{}: {what}", row.name);
        Some(Problem::new(Level::Reduced, title, "/hosts", fault.as_ref()?))
    })
}
