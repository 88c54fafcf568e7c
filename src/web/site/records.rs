//! The MX records that a customer's domain needs, and those that it has.

use axum::extract::{Extension, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::domain_name;
use mxfleet_admin::http::Visitor;
use mxfleet_base::system::clock::{moment, wall_time};
use mxfleet_cluster::{NameStage, Route, State as Tables, UnixTime};
use mxfleet_service::mx::advice::{Advice, Adviser, MxRecord, Obstacle, from_scratch, look_up};
use mxfleet_service::probe::LimitExceeded;
use serde::Deserialize;

use super::layout::{Page, domain_form};
use super::{OUTDATED, Shared, page, refusal};
use crate::components::{Level, alert, mark};

/// Records of a domain that are shown.
const RECORDS_MAX: usize = 30;
const BACKUP: &str = "We are the backup MX of this domain. Keep the records of your own mail \
    servers: we deliver to those with a lower preference number than ours.";
const NOT_SERVED: &str = "This domain does not belong to a customer of this service.";

/// The fields of the tools' forms.
#[derive(Deserialize)]
pub(super) struct Asked {
    pub(super) domain: Option<String>,
    pub(super) code: Option<String>,
}

pub(super) type AskedQuery = Result<Query<Asked>, axum::extract::rejection::QueryRejection>;

/// `GET /help/mx`
pub(super) async fn answer(
    State(shared): State<Shared>,
    Extension(Visitor(visitor)): Extension<Visitor>,
    asked: AskedQuery,
) -> Response {
    let pages = shared.pages.last();
    let typed = typed(&asked);
    let written = domain_name(typed.trim()).ok();
    let domain = match asked_domain(&shared, asked) {
        Ok(Asked { domain: Some(domain), .. }) => domain,
        Ok(Asked { domain: None, .. }) => {
            return page(StatusCode::OK, render(&pages.board.title, &introduction("", None)));
        }
        Err((status, why)) => {
            return page(status, render(&pages.board.title, &introduction(&typed, Some(why))));
        }
    };
    if let Err(busy) = shared.probes.local().limiter.use_once(visitor, std::time::Instant::now()) {
        return wait(&shared, busy);
    }
    let tables = shared.cluster.view();
    let Some(row) = tables.domains().get(&domain) else {
        return refusal(&shared, StatusCode::NOT_FOUND, NOT_SERVED);
    };
    // A subdomain of a wildcard may have records of its own.
    let domain = written.unwrap_or(domain);
    let adviser = Adviser::public(&tables);
    let prober = shared.probes.local();
    let advice =
        adviser.advise(row, &look_up(prober.dns(), prober.router(), &tables, &domain).await);
    let (names, is_backup) = (adviser.names_of(&row.customer), row.route == Route::Mx);
    let content = html! {
        (introduction(&domain, None))
        @match adviser.wait(row, &advice, wall_time()) {
            Some(why) => (alert(Level::Planned, &html! { (why) })),
            None => (comparison(&domain, &advice, &names, is_backup, |name| ends(&tables, name))),
        }
    };
    page(StatusCode::OK, render(&pages.board.title, &content))
}

/// The response to too many requests (RFC 6585).
pub(super) fn wait(shared: &Shared, busy: LimitExceeded) -> Response {
    refusal(shared, StatusCode::TOO_MANY_REQUESTS, &busy.to_string())
}

/// What was typed into the form.
pub(super) fn typed(asked: &AskedQuery) -> String {
    asked.as_ref().ok().and_then(|asked| asked.domain.clone()).unwrap_or_default()
}

/// The normalized domain and the code of a form; no domain if the form is empty. An `Err` has the
/// error message.
pub(super) fn asked_domain(
    shared: &Shared,
    asked: AskedQuery,
) -> Result<Asked, (StatusCode, &'static str)> {
    let no_domain = |status| (status, "This is not a valid domain name.");
    let Query(Asked { domain, code }) = asked.map_err(|_| no_domain(StatusCode::BAD_REQUEST))?;
    let Some(written) = domain.filter(|written| !written.trim().is_empty()) else {
        return Ok(Asked { domain: None, code });
    };
    let domain =
        domain_name(written.trim()).map_err(|_| no_domain(StatusCode::UNPROCESSABLE_ENTITY))?;
    // Domains of customers are not secret: their MX records are public.
    let Some(domain) = shared.cluster.view().row_of(&domain).map(|row| row.name.clone()) else {
        if !shared.cluster.is_current() {
            return Err((StatusCode::SERVICE_UNAVAILABLE, OUTDATED));
        }
        return Err((StatusCode::NOT_FOUND, NOT_SERVED));
    };
    Ok(Asked { domain: Some(domain), code })
}

/// When an MX name will be removed, if that is announced.
fn ends(tables: &Tables, name: &str) -> Option<UnixTime> {
    match tables.names().get(name)?.stage {
        NameStage::Retiring { at } => Some(at),
        NameStage::Planned | NameStage::Active | NameStage::Removed { .. } => None,
    }
}

fn render(service: &str, content: &Markup) -> Markup {
    Page { service, title: "Adding MX records", place: "/help/mx" }.around(content)
}

/// An explanation of MX records, and the form.
fn introduction(domain: &str, error: Option<&str>) -> Markup {
    html! {
        h1 { "Adding MX records" }
        p {
            "MX records specify which servers receive the mail for a domain. If we are your \
             only MX, all records point to our servers, which deliver the mail to yours. If we \
             are your backup MX, your own records stay and ours follow them. Change the records \
             at your DNS provider. Also "
            a href=(super::delivery::PAGE) { "let your mail server accept our mail" } "."
        }
        (domain_form("/help/mx", "Show the records", domain, error))
    }
}

fn comparison(
    domain: &str,
    advice: &Advice,
    names: &[String],
    is_backup: bool,
    ends: impl Fn(&str) -> Option<UnixTime>,
) -> Markup {
    html! {
        section .card aria-labelledby="wanted" {
            h2 #wanted { "MX records that " (domain) " needs" }
            @match &advice.wanted {
                Err(Obstacle::NoOwnServer(why)) => p { (mark(Level::Issue)) " " (why) },
                Ok(wanted) if advice.is_correct() => {
                    p { (mark(Level::Good)) " Its MX records are correct:" }
                    (lines(domain, wanted))
                }
                _ if names.is_empty() => {
                    p { "No MX names are assigned to you yet. Please contact us." }
                }
                Ok(wanted) => (instructions(domain, wanted, is_backup)),
                Err(_) => {
                    p { "If its records lead to us already, keep them. Otherwise add these:" }
                    (lines(domain, &from_scratch(names, is_backup)))
                    @if is_backup { p { (BACKUP) } }
                }
            }
        }
        section .card aria-labelledby="now" {
            h2 #now { "MX records that it has now" }
            @match &advice.wanted {
                Ok(_) if advice.now.is_empty() => p { (mark(Level::Issue)) " No MX records." },
                Ok(wanted) => (present(wanted, advice, is_backup, ends)),
                Err(why) => {
                    @if !matches!(why, Obstacle::NoOwnServer(_)) {
                        p { (mark(Level::Reduced)) " They could not be checked: " (why) }
                    }
                    ul .findings {
                        @for (preference, name) in advice.now.iter().take(RECORDS_MAX) {
                            li { code { (preference) " " (name) } }
                        }
                    }
                }
            }
        }
    }
}

fn lines(domain: &str, records: &[MxRecord]) -> Markup {
    html! { pre tabindex="0" aria-label="Records" { code { (zone_file(domain, records)) } } }
}

fn instructions(domain: &str, wanted: &[MxRecord], is_backup: bool) -> Markup {
    html! {
        @if is_backup { p { (BACKUP) } }
        p { "Your zone file needs these lines:" }
        (lines(domain, wanted))
        p .aside {
            "If your DNS provider has a form, enter the preference (also called priority) and the \
             name."
            @if !is_backup { " Remove all other MX records; otherwise mail is sent there, too." }
        }
    }
}

fn present(
    wanted: &[MxRecord],
    Advice { now, others, .. }: &Advice,
    is_backup: bool,
    ends: impl Fn(&str) -> Option<UnixTime>,
) -> Markup {
    let is_wanted = |name: &str| wanted.iter().any(|(_, ours)| ours == name);
    let missing = wanted.iter().filter(|(_, name)| !now.iter().any(|(_, there)| there == name));
    html! {
        ul .findings {
            @for record in now.iter().take(RECORDS_MAX) {
                @let (preference, name) = record;
                li {
                    @if is_wanted(name) && is_backup && !wanted.contains(record) {
                        (mark(Level::Issue)) code { (preference) " " (name) }
                        span { "needs a higher number than your own server" }
                    } @else if is_wanted(name) {
                        (mark(Level::Good)) code { (preference) " " (name) }
                        @if !is_backup && others.contains(name) {
                            span { "another server: mail that is sent there does not pass us" }
                        }
                    } @else {
                        (mark(Level::Reduced)) code { (preference) " " (name) }
                        @match ends(name) {
                            Some(ends_at) => span {
                                "works until " (moment(ends_at)) "; use the records above instead"
                            },
                            None if name.is_empty() => span { ". is a null MX: it refuses mail" },
                            None => span { "is not one of your MX names" },
                        }
                    }
                }
            }
            @for (_, name) in missing {
                li { (mark(Level::Issue)) code { (name) } span { "is missing" } }
            }
        }
        p .aside { "After a change, this page shows the old records until their TTL has expired." }
    }
}

fn zone_file(domain: &str, records: &[(u16, String)]) -> String {
    let line = |(preference, name): &(u16, String)| format!("{domain}. IN MX {preference} {name}.");
    records.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(records: &[(u16, &str)]) -> Vec<(u16, String)> {
        records.iter().map(|&(preference, name)| (preference, name.to_owned())).collect()
    }

    #[test]
    fn records_can_be_copied_into_a_zone_file() {
        let wanted = records(&[(10, "mx-a.relay.example"), (20, "mx-b.relay.example")]);
        assert_eq!(
            zone_file("acme.test", &wanted),
            "acme.test. IN MX 10 mx-a.relay.example.\nacme.test. IN MX 20 mx-b.relay.example."
        );
    }

    #[test]
    fn missing_and_foreign_records_are_marked() {
        let wanted = records(&[(10, "mx-a.relay.example"), (20, "mx-b.relay.example")]);
        let now = [(5, "mx-a.relay.example"), (10, "mail.acme.test"), (20, "mx-o.relay.example")];
        let ends = |name: &str| {
            (name == "mx-o.relay.example").then_some(UnixTime::from_secs(1_275_264_000))
        };
        let (now, others) = (records(&now), Vec::new());
        let advice = Advice { now, others, has_leaving: true, wanted: Ok(wanted.clone()) };
        let page = present(&wanted, &advice, false, ends).into_string();
        let has_row = |name: &str, words: &str| {
            page.split("<li>").any(|line| line.contains(name) && line.contains(words))
        };
        assert!(has_row("5 mx-a.relay.example", "mark good"), "{page}");
        assert!(has_row("10 mail.acme.test", "not one of your MX names"), "{page}");
        assert!(has_row("20 mx-o.relay.example", "works until 2010-05-31"), "{page}");
        assert!(has_row("mx-b.relay.example", "is missing"), "{page}");
    }
}
