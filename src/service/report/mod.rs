//! Drafts the regular report to a customer. This module does no I/O.

mod defang;

use std::ops::Range;

use mxfleet_base::smtp::Address;
use mxfleet_delivery::kept::{Digest, KeptRow, Shortlist};
use mxfleet_reports::trace::address_hash;
use mxfleet_state::customers::Customer;
use mxfleet_state::domains::{Domain, address_of_key};
use mxfleet_state::incidents::Cause;
use mxfleet_state::names::MxStatus;
use mxfleet_state::reports::{LINK_LIFETIME, RELEASE_TIME};
use mxfleet_state::{State, settings};
use mxfleet_util::duration::{DAY, SECOND};
use mxfleet_util::{AgreedTime, UnixTime};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub use crate::customers::mail::variables::Totals;
use crate::customers::mail::variables::{
    Blacklisted, KindVariables, Problem, Report, ReportedMail, Time,
};
use crate::customers::mail::{Draft, NotificationKind};
use crate::incidents::describe_problem;

/// The most problems, and the most blacklisted addresses, that a report lists.
const ROWS_MAX: usize = 10;
/// The problem of a domain that does not use us, which may be intended.
const ELSEWHERE: &str = "mx_elsewhere";

/// What the hosts know about a customer's mail in the period of a report.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    pub period: Range<UnixTime>,
    pub totals: Totals,
    pub mail: Digest,
    /// Whether the counts or the mail of a host may be missing.
    pub is_partial: bool,
}

/// A report before it is addressed to a contact.
#[derive(Debug, Clone)]
pub struct CustomerReport<'a> {
    state: &'a State,
    customer: &'a Customer,
    facts: Report,
}

impl<'a> CustomerReport<'a> {
    /// Creates the report of `customer`. `page` is the URL of its customer page, if there is a site.
    pub fn new(
        state: &'a State,
        customer: &'a Customer,
        Findings { period, totals, mail, is_partial }: &Findings,
        page: Option<&str>,
        now: AgreedTime,
    ) -> Self {
        let link = |path: &str, value: &str| {
            let value = utf8_percent_encode(value, NON_ALPHANUMERIC);
            page.map(|page| format!("{page}{path}{value}")).unwrap_or_default()
        };
        let list = |list: &Shortlist, path| {
            let rows = Vec::from_iter(list.rows().map(|row| mail_row(row, link(path, &row.id))));
            (list.count - rows.len() as u64, rows)
        };
        let (more_quarantined, quarantined) = list(&mail.quarantined, "/quarantine?message=");
        let (more_failed, failed) = list(&mail.failed, "/mail/failures?message=");
        let domains = || state.domains().of_customer(&customer.id);
        let problems =
            domains().flat_map(|row| problems(state, row, &link("/domains/", &row.name), now));
        let mut problems = Vec::from_iter(problems);
        problems.sort_by_key(|one| one.problem == ELSEWHERE);
        let (more_problems, problems) = first_rows(problems.into_iter());
        let listed = domains().flat_map(|row| newly_blacklisted(state, row, period, now.time()));
        let (more_blacklisted, blacklisted) = first_rows(listed.map(|address| Blacklisted {
            link: link("/blacklist?find=", &address),
            address: defang::address(&address),
        }));
        let facts = Report {
            frequency: state.reports(&customer.id).frequency(),
            first_day: Time(period.start.truncate(DAY)),
            last_day: Time((period.end - SECOND).truncate(DAY)),
            totals: *totals,
            is_partial: *is_partial,
            problems,
            more_problems,
            quarantined,
            more_quarantined,
            malware: mail.malware,
            failed,
            more_failed,
            blacklisted,
            more_blacklisted,
            kept_until: Time(now.time() + RELEASE_TIME),
            link: link("", ""),
            ends: Time(now.time() + LINK_LIFETIME),
            unsubscribe: String::new(),
        };
        Self { state, customer, facts }
    }

    /// Returns whether the report has anything that the customer can act on.
    pub fn has_rows(&self) -> bool {
        let Report { problems, quarantined, failed, blacklisted, .. } = &self.facts;
        problems.iter().any(|one| one.problem != ELSEWHERE)
            || quarantined.len() + failed.len() + blacklisted.len() > 0
    }

    /// Returns the left part of the Message-ID for `contact`, which is the same on every host.
    pub fn id(&self, contact: &Address) -> String {
        let day = self.facts.last_day.0.periods(DAY);
        let owner = self.state.customers().owner(&self.customer.id);
        format!("report-{day}.{owner}.{}", short_hash(contact.as_str()))
    }

    /// Drafts the report for `contact`. Without one, it is a preview.
    pub fn draft(&self, contact: Option<&Address>) -> Draft {
        let Self { state, customer, .. } = *self;
        let token = contact.and_then(|to| unsubscribe_token(state, &customer.id, to.as_str()));
        let url = |site| {
            format!("{site}/unsubscribe/{}/{}", customer.id, token.as_deref().unwrap_or("EXAMPLE"))
        };
        let unsubscribe = state.settings().get(settings::site::URL).map(url).unwrap_or_default();
        let facts = KindVariables::Report(Box::new(Report { unsubscribe, ..self.facts.clone() }));
        let id = contact.map(|to| self.id(to)).unwrap_or_default();
        Draft::new(NotificationKind::Report, id, state, customer, facts)
    }
}

/// Returns the secret with which `contact` can unsubscribe. Mail providers call its link (RFC 8058),
/// so it allows nothing else.
pub fn unsubscribe_token(state: &State, customer: &str, contact: &str) -> Option<String> {
    let contact = Address::parse(contact, true).ok()?;
    Some(short_hash(&format!("{:032x} {contact}", state.reports(customer).salt()?)))
}

fn short_hash(text: &str) -> String {
    let hash = address_hash(&text.to_lowercase()).first_chunk().copied().unwrap_or_default();
    format!("{:032x}", u128::from_be_bytes(hash))
}

/// Returns the number of rows that are left out, and the others.
fn first_rows<T>(mut all: impl Iterator<Item = T>) -> (u64, Vec<T>) {
    let first = all.by_ref().take(ROWS_MAX).collect();
    (all.count() as u64, first)
}

fn mail_row(row: &KeptRow, link: String) -> ReportedMail {
    let about = row.quarantined.as_ref();
    let author = about.map(|about| about.author.as_ref().map_or("", Address::as_str));
    ReportedMail {
        sender: defang::address(author.unwrap_or(&row.from)),
        subject: defang::text(about.map_or("", |about| &about.subject)),
        recipient: defang::address(&row.to),
        at: Time(row.failed_at),
        reason: defang::text(&row.reply),
        score: about.and_then(|about| about.score),
        link,
    }
}

fn problems(state: &State, row: &Domain, link: &str, now: AgreedTime) -> Vec<Problem> {
    let records = match state.names().mx_status(&row.name) {
        Some(MxStatus::Dead) => Some(("mx_dead", "")),
        Some(MxStatus::Wrong) => Some(("mx_wrong", "")),
        Some(MxStatus::Elsewhere) => Some((ELSEWHERE, "")),
        Some(MxStatus::Unknown | MxStatus::Correct) | None => None,
    };
    // An alias would repeat the incidents of its target, and a fault of ours needs no action.
    let incidents = state.incidents().of_routes(row, now).into_iter();
    let incidents = incidents.filter(|one| row.alias_of().is_none() && one.cause != Cause::Host);
    let all = records
        .into_iter()
        .chain(incidents.map(|it| (it.kind.as_str(), describe_problem(it.kind))));
    all.map(|(problem, details)| Problem {
        domain: row.name.clone(),
        problem,
        details,
        link: link.to_owned(),
    })
    .collect()
}

/// Returns the addresses of a domain that have received mail, and were blacklisted in `period`. The
/// search starts from the known recipients, because the blacklist has no index by domain.
fn newly_blacklisted(
    state: &State,
    row: &Domain,
    period: &Range<UnixTime>,
    now: UnixTime,
) -> Vec<String> {
    let blacklist = state.blacklist();
    let mut keys = state.recipients().known_sample(&row.name, now, usize::MAX);
    // A rejection does not count while an address is listed, so the last one has listed it.
    keys.retain(|key| {
        blacklist.is_listed(key, now)
            && blacklist.last_rejection(key).is_some_and(|at| period.contains(&at))
    });
    keys.iter().map(|key| address_of_key(key).into_owned()).collect()
}
