//! What customers can do about an outage: announce maintenance, keep mail for longer, deliver now.

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use mxfleet_cluster::{CustomerStatus, MaintenanceWindow, WaitingChange};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::super::{Shared, refusal};
use super::{Login, busy, done, login, no_link, not_done, turn};
use crate::base::system::clock::wall_ms;
use crate::interface::web::fields;

/// The durations of maintenance, in hours.
pub(super) const HOURS: [u64; 8] = [1, 2, 4, 8, 12, 24, 48, 168];
/// The queue lifetimes, in days.
pub(super) const LIFETIMES: [u64; 3] = [10, 14, 30];
const HOUR_MS: u64 = 3_600_000;

#[derive(Deserialize)]
struct Maintenance {
    /// Empty for all.
    domain: String,
    /// As browsers send it, in UTC; empty for now.
    starts: String,
    /// 0 if the maintenance is over.
    hours: u64,
}

#[derive(Deserialize)]
struct Lifetime {
    domain: String,
    /// 0 for the fleet's setting.
    days: u64,
}

/// The link, and the fields of a form. An `Err` has the response.
pub(super) async fn open<T: DeserializeOwned>(
    shared: &Shared,
    secret: &str,
    request: Request,
) -> Result<(Login, T), Box<Response>> {
    let login = login(shared, secret).ok_or_else(|| no_link(shared))?;
    if login.customer.status == CustomerStatus::Suspended {
        let why = "Your service is suspended, so nothing can be changed.";
        return Err(refusal(shared, StatusCode::FORBIDDEN, why).into());
    }
    let fields = fields(request).await;
    Ok((login, fields.map_err(|(status, why)| refusal(shared, status, why))?))
}

/// `POST /customer/SECRET/deliver`
pub(super) async fn deliver(
    State(shared): State<Shared>,
    Path(secret): Path<String>,
    request: Request,
) -> Response {
    let login = match open::<serde::de::IgnoredAny>(&shared, &secret, request).await {
        Ok((login, _)) => login,
        Err(answer) => return *answer,
    };
    let Some(_turn) = turn(&shared.work.changes).await else { return busy(&shared) };
    shared.portal.deliver_now(&login.customer.id).await;
    done(&shared, &login, "The delivery of your waiting mail has started.")
}

/// `POST /customer/SECRET/maintenance`
pub(super) async fn maintenance(
    State(shared): State<Shared>,
    Path(secret): Path<String>,
    request: Request,
) -> Response {
    let (login, Maintenance { domain, starts, hours }) = match open(&shared, &secret, request).await
    {
        Ok(opened) => opened,
        Err(answer) => return *answer,
    };
    let Some(starts_ms) = start(&starts) else {
        let why = "Please enter the start as date and time.";
        return refusal(&shared, StatusCode::UNPROCESSABLE_ENTITY, why);
    };
    let ends_ms = starts_ms.saturating_add(hours.saturating_mul(HOUR_MS));
    let window = (hours > 0).then_some(MaintenanceWindow { starts_ms, ends_ms });
    let changed = change(&shared, &login, domain, WaitingChange::Maintenance(window)).await;
    match (changed, window) {
        (Err(answer), _) => *answer,
        (Ok(()), Some(_)) => done(&shared, &login, "The maintenance is announced."),
        (Ok(()), None) => {
            shared.portal.deliver_now(&login.customer.id).await;
            done(&shared, &login, "The maintenance is over, and your mail is being delivered.")
        }
    }
}

/// `POST /customer/SECRET/lifetime`
pub(super) async fn lifetime(
    State(shared): State<Shared>,
    Path(secret): Path<String>,
    request: Request,
) -> Response {
    let (login, Lifetime { domain, days }) = match open(&shared, &secret, request).await {
        Ok(opened) => opened,
        Err(answer) => return *answer,
    };
    let lifetime_ms = (days > 0).then(|| days.saturating_mul(24 * HOUR_MS));
    match change(&shared, &login, domain, WaitingChange::Lifetime(lifetime_ms)).await {
        Ok(()) if days > 0 => {
            done(&shared, &login, &format!("Undelivered mail is kept for {days} days."))
        }
        Ok(()) => done(&shared, &login, "Undelivered mail is kept for the usual time."),
        Err(answer) => *answer,
    }
}

/// One domain, or all of the customer if `domain` is empty.
pub(super) fn theirs(login: &Login, domain: String) -> Vec<String> {
    if !domain.is_empty() {
        return vec![domain];
    }
    let all = login.tables.domains().of_customer(&login.customer.id);
    all.filter(|domain| domain.alias_of().is_none()).map(|domain| domain.name.clone()).collect()
}

/// Change one domain, or all if `domain` is empty.
async fn change(
    shared: &Shared,
    login: &Login,
    domain: String,
    change: WaitingChange,
) -> Result<(), Box<Response>> {
    let domains = theirs(login, domain);
    let turn = turn(&shared.work.changes).await;
    let _turn = turn.ok_or_else(|| busy(shared))?;
    let links = &shared.portal.links;
    let changed = links.set_waiting(&login.secret, &login.customer, domains, change).await;
    changed.map_err(|error| not_done(shared, &error).into())
}

/// Milliseconds since 1970, UTC. An empty text means now.
fn start(text: &str) -> Option<u64> {
    if text.is_empty() {
        return Some(wall_ms());
    }
    let at = text.parse::<DateTime>().ok()?.to_zoned(TimeZone::UTC).ok()?;
    u64::try_from(at.timestamp().as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_read_as_browsers_send_it() {
        assert_eq!(start("1970-01-02T00:01"), Some(86_460_000));
        assert!(start("").is_some_and(|at_ms| at_ms > 1_700_000_000_000));
        assert_eq!(start("soon"), None);
    }
}
