//! The console page with the DNS records of a domain. It is a separate page because the lookups can
//! take seconds.

use axum::extract::Path;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::domains::{DomainCall, DomainRow};
use mxfleet_admin::pages::PageCall;
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_service::mx::mta_sts::MtaStsRow;

use super::super::session::Session;
use super::super::snapshot::domain_path;
use super::super::{PageResult, page};
use super::find_domain;
use crate::components::{Level, alert, card, copyable, heading, mx_records, status};

/// Handles `GET /domains/NAME/dns`: looks up and shows the domain's MX, verification and MTA-STS
/// records.
pub(super) async fn show(session: Session, Path(name): Path<String>) -> PageResult {
    let state = &session.fleet.state;
    let domain = find_domain(&session, state, &name)?;
    let name = &domain.name;
    let records = PageCall::MxRecords { domain: name.clone(), wait_max: MxCheck::LONG_TIMEOUT };
    let (row, check) = tokio::try_join!(
        session.call::<DomainRow>(Call::Domain(DomainCall::Show { name: name.clone() })),
        session.ask(records),
    )?;
    let (observed, mx) = (row.observed, mx_records::render(state.names(), &check));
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

fn mta_sts(check: &MtaStsRow) -> Markup {
    html! {
        @for problem in &check.problems {
            (alert(Level::Reduced, &html! { (problem) }))
        }
        @for row in &check.records {
            @let level = if row.published == Some(true) { Level::Good } else { Level::Reduced };
            p { (copyable(&row.record)) " " (status(level, row.status_text())) }
        }
    }
}
