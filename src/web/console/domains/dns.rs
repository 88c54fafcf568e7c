//! The DNS records of a domain. Looking them up can take seconds, so that has a page of its own.

use axum::extract::Path;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::domains::{DomainCall, DomainRow};
use mxfleet_cluster::{Domain, Route, State, UnixTime};
use mxfleet_service::mx::advice::{Advice, Adviser, MxRecord, from_scratch, look_up};
use mxfleet_service::mx::mta_sts::{MtaStsRow, ask_to_wait};

use super::super::session::Session;
use super::super::standing::domain_path;
use super::super::{Shown, page};
use super::named;
use crate::components::{Level, alert, card, copyable, empty, heading, status};

fn lines(domain: &str, records: &[MxRecord]) -> Markup {
    html! {
        @for (preference, name) in records {
            p { (copyable(&format!("{domain}. IN MX {preference} {name}."))) }
        }
    }
}

/// The MX records for a domain that has none of ours yet. It needs no lookup.
pub(super) fn to_publish(state: &State, domain: &Domain, now: UnixTime) -> Markup {
    if let Some((wait, _)) = state.mta_sts().wait_of_domain(domain, now) {
        return alert(Level::Planned, &html! { (ask_to_wait(wait)) });
    }
    let names = Adviser::public(state).names_of(&domain.customer);
    let is_backup = domain.route == Route::Mx;
    html! {
        @if names.is_empty() { (empty("Its customer has no MX names yet.")) } @else {
            (lines(&domain.name, &from_scratch(&names, is_backup)))
            p .aside {
                @if is_backup { "Its own records must stay, with lower numbers than ours. " }
                "Records that lead to us already need no change."
            }
        }
    }
}

/// `GET /domains/NAME/dns`
pub(super) async fn show(session: Session, Path(name): Path<String>) -> Shown {
    let state = session.admin.cluster.view();
    let domain = named(&session, &state, &name)?;
    let (name, prober) = (&domain.name, session.admin.probes.local());
    let (row, lookup) = tokio::join!(
        session.call::<DomainRow>(Call::Domain(DomainCall::Show { name: name.clone() })),
        look_up(prober.dns(), prober.router(), &state, name),
    );
    let (observed, adviser) = (row?.observed, Adviser::public(&state));
    let advice = adviser.advise(domain, &lookup);
    let mx = match adviser.wait(domain, &advice, session.admin.now().time()) {
        Some(why) => alert(Level::Planned, &html! { (why) }),
        None => mx(name, &advice),
    };
    let (path, title) = (domain_path(name), format!("DNS records of {name}"));
    let content = html! {
        (heading(&[("/domains", "Domains"), (&path, name)], &title, &html! {}))
        (card("MX records", &mx))
        @if let Some(ownership) = &observed.ownership {
            (card("Verification", &html! {
                p { (ownership.text) }
                @if let Some(record) = ownership.missing_record() { p { (copyable(record)) } }
            }))
        }
        @if let Some(check) = &observed.mta_sts_check { (card("MTA-STS", &mta_sts(check))) }
    };
    Ok(page(&session, &title, "/domains", &content))
}

fn mx(domain: &str, advice: &Advice) -> Markup {
    html! {
        @match &advice.wanted {
            Ok(_) if advice.is_correct() => { (alert(Level::Good, &html! { "They are correct." })) }
            Ok(wanted) if wanted.is_empty() => { (empty("Its customer has no MX names yet.")) }
            Ok(wanted) => {
                (alert(Level::Reduced, &html! { "It needs exactly these records:" }))
                (lines(domain, wanted))
            }
            Err(why) => { (alert(Level::Reduced, &html! { (why) })) }
        }
        @if !advice.now.is_empty() { p { strong { "Published now" } } }
        @for (preference, name) in &advice.now {
            p { code { (domain) ". IN MX " (preference) " " (name) "." } }
        }
    }
}

fn mta_sts(check: &MtaStsRow) -> Markup {
    html! {
        @for problem in &check.problems {
            (alert(Level::Reduced, &html! { (problem) }))
        }
        @for row in &check.records {
            @let level = if row.published == Some(true) { Level::Good } else { Level::Reduced };
            p { (copyable(&row.record)) " " (status(level, row.verdict())) }
        }
    }
}
