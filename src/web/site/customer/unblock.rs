//! The form that removes a recipient from the blacklist.

use axum::extract::Request;
use axum::http::StatusCode;
use mxfleet_admin::blacklist::BlacklistCall;
use mxfleet_admin::call::Call;
use mxfleet_admin::protocol::{Changed, ErrorKind};
use mxfleet_admin::queue::{Conditions, FromHosts, QueueCall};
use mxfleet_delivery::kept::KeptSummary;
use mxfleet_state::domains::address_of_key;
use serde::Deserialize;

use super::visit::{CustomerRequest, describe};
use crate::components::Flash;
use crate::components::percent_encode;
use crate::shared::{PageResult, Visit as _};

#[derive(Deserialize)]
struct UnblockForm {
    address: String,
}

/// The query parameter that names the domain page on which "Unblock" was pressed, so that the
/// browser can return there.
#[derive(Default, Deserialize)]
struct ReturnToQuery {
    domain: String,
}

/// Handles `POST /customer/SECRET/unblock`: removes a recipient from the blacklist. If mail is kept
/// for the recipient, the next page offers to deliver that mail.
pub(super) async fn unblock(visit: CustomerRequest, request: Request) -> PageResult {
    let UnblockForm { address } = visit.parse_form(request).await?;
    let (login, to) = (&visit.login, address_of_key(&address).into_owned());
    let remove = Call::Blacklist(BlacklistCall::Remove { address: to.clone() });
    let changed = visit.try_call::<Changed>(remove).await.map_err(|error| match error.kind {
        ErrorKind::NotFound => {
            visit.error_page(StatusCode::NOT_FOUND, "This recipient is not in one of your domains.")
        }
        _ => visit.failed_call(&error, &describe(&error, true)),
    })?;
    let its_mail = QueueCall::Kept(Conditions { to: Some(to.clone()), ..Conditions::kept() });
    let kept = visit.try_call::<FromHosts<KeptSummary>>(visit.queue_call(its_mail)).await;
    let back = match login.domain(&visit.query::<ReturnToQuery>().domain) {
        _ if kept.is_ok_and(|kept| kept.result.messages > 0) => {
            format!("{}/mail/failures?to={}", login.path, percent_encode(&to))
        }
        Some(domain) => login.domain_path(&domain.name),
        None => format!("{}/blacklist", login.path),
    };
    let done = format!("{to} is not blacklisted, and can receive mail again.");
    Ok(visit
        .confirm_change(&back, Flash::of(&changed, &done, &format!("{to} is not blacklisted."))))
}
