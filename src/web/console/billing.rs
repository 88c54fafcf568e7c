//! Shows the figures of one month for each customer or domain, and offers them as a CSV download.

use std::iter::{once, successors};

use axum::Router;
use axum::extract::Query;
use axum::routing::get;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use maud::html;
use mxfleet_admin::call::Call;
use mxfleet_admin::protocol::{ApiError, serialized_name};
use mxfleet_admin::stats::{Billing, BillingRow, Grouping, StatsCall};
use mxfleet_base::system::clock::{timestamp, wall_time};
use serde::Deserialize;

use super::links::customer_link;
use super::session::Session;
use super::{Console, ErrorPage, PageResult, page};
use crate::components::{Field, Level, Table, TableQuery, alert, csv_file, heading, readable, url};
use crate::shared::Visit as _;

pub(super) const PATH: &str = "/billing";
/// The number of months to choose from. All their days are still kept.
const MONTHS: usize = 13;
const GROUPINGS: [(&str, &str); 2] = [("customer", "Customer"), ("domain", "Domain")];

pub(super) fn router() -> Router<Console> {
    Router::new().route(PATH, get(show)).route("/billing.csv", get(download))
}

#[derive(Deserialize)]
struct Choice {
    /// The month, such as `2010-05`. The default is the present one.
    month: Option<String>,
    by: Option<Grouping>,
}

/// Returns the first days of the months to choose from, newest first.
fn months() -> impl Iterator<Item = Date> {
    let first = timestamp(wall_time()).to_zoned_datetime(TimeZone::UTC).date().first_of_month();
    successors(Some(first), |first| Some(first.yesterday().ok()?.first_of_month())).take(MONTHS)
}

fn key(month: Date) -> String {
    month.strftime("%Y-%m").to_string()
}

/// Returns the chosen month and grouping as they appear in a URL, and their figures.
async fn load(session: &Session, choice: Choice) -> Result<(String, String, Billing), ErrorPage> {
    let first = match &choice.month {
        Some(month) => format!("{month}-01").parse().ok(),
        None => months().next(),
    };
    let days = first.and_then(|first: Date| Some((first, first.last_of_month().tomorrow().ok()?)));
    let invalid = || session.failed_read(&ApiError::invalid("Choose a month such as 2010-05."));
    let ((first, end), by) = (days.ok_or_else(invalid)?, choice.by.unwrap_or(Grouping::Customer));
    let (since, until) = (Some(first.to_string()), Some(end.to_string()));
    let call = StatsCall { since, until, by: Some(by), ..StatsCall::default() };
    Ok((key(first), serialized_name(by), session.call(Call::Stats(call)).await?))
}

/// Handles `GET /billing`: shows a searchable table with the figures of a month.
async fn show(
    session: Session,
    Query(listing): Query<TableQuery>,
    Query(choice): Query<Choice>,
) -> PageResult {
    let (month, by, billing) = load(&session, choice).await?;
    let (needle, warnings) = (listing.needle(), billing.warnings());
    let is_found = |row: &&BillingRow| {
        row.domain.iter().chain([&row.customer]).any(|name| readable(name).contains(&needle))
    };
    let none = if needle.is_empty() {
        "There were no customers in this month."
    } else {
        "No row matches."
    };
    let mut table = Table::<&BillingRow>::new("Billing", none)
        .column("Domain", |row| html! { @if let Some(name) = &row.domain { (readable(name)) } })
        .sortable_by(|a, b| a.domain.cmp(&b.domain))
        .column("Customer", |row| match row.is_former {
            true => html! { (row.customer) small { "former" } },
            false => customer_link(&row.customer),
        })
        .sortable_by(|a, b| a.customer.cmp(&b.customer));
    for (at, label) in BillingRow::FIGURES.into_iter().enumerate() {
        table = table.count_column(label, move |row| row.figures()[at]);
    }
    let names = Vec::from_iter(months().map(|it| (key(it), it.strftime("%B %Y").to_string())));
    let names = Vec::from_iter(names.iter().map(|(key, name)| (&**key, &**name)));
    let filters = html! {
        (Field::new("month", "Month", &month).select(&names))
        (Field::new("by", "One row for each", &by).select(&GROUPINGS))
    };
    let chosen = [("month", &*month), ("by", &*by)];
    let file =
        html! { a .button .quiet href=(url("/billing.csv", &chosen)) { "Download all as CSV" } };
    let content = html! {
        (heading(&[("/customers", "Customers")], "Billing", &file))
        (listing.search_form(PATH, if by == "domain" { "Domain or customer" } else { "Customer" }, &filters))
        @if !warnings.is_empty() {
            (alert(Level::Reduced, &html! { "These figures are incomplete: " (warnings.join("; ")) "." }))
        }
        p .aside { (billing.period()) ". Rejected and quarantined mail is counted in recipients." }
        (table.render_page(billing.rows.iter().filter(is_found).collect(), &url(PATH, &chosen), &listing))
    };
    Ok(page(&session, "Billing", "/customers", &content))
}

/// Handles `GET /billing.csv`: returns all rows of a month. Each row says whether it is complete,
/// because a file has no other place for that.
async fn download(session: Session, Query(choice): Query<Choice>) -> PageResult {
    let (month, by, billing) = load(&session, choice).await?;
    let names = ["month", "customer", "domain", "former"].into_iter().chain(BillingRow::FIGURES);
    let header = names.chain(["complete"]).map(str::to_lowercase).collect();
    let rows = billing.rows.iter().map(|row| {
        let (domain, is_former) =
            (row.domain.clone().unwrap_or_default(), row.is_former.to_string());
        let names = [month.clone(), row.customer.clone(), domain, is_former].into_iter();
        let figures = row.figures().map(|figure| figure.to_string());
        names.chain(figures).chain([billing.is_complete.to_string()]).collect()
    });
    let file = csv_file(&format!("billing-{month}-by-{by}.csv"), once(header).chain(rows));
    file.map_err(|error| session.failed_read(&error))
}
