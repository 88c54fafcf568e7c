//! The console pages for domains: the list, each domain's details, and the forms that change them.

mod change;
mod dns;
mod list;
mod maintenance;
mod options;
mod probe;
mod show;

use axum::Router;
use axum::routing::{get, post};
use mxfleet_admin::domain_name;
use mxfleet_admin::protocol::ApiError;
use mxfleet_state::State;
use mxfleet_state::domains::Domain;

pub(super) use self::change::{ROUTE_HINT, add_call, retry_first_domain};
pub(super) use self::list::{DomainListRow, search, table};
use super::session::Session;
use super::{Console, ErrorPage};
use crate::components::{domain_search, url};
use crate::shared::Visit as _;

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/domains", get(list::show))
        .route("/add-domain", get(change::show_add_form).post(change::add))
        .route("/domains/{name}", get(show::show))
        .route("/domains/{name}/deliver", post(show::deliver).get(show::redirect_to_domain))
        .route("/domains/{name}/dns", get(dns::show))
        .route("/domains/{name}/test", get(probe::show))
        .route("/domains/{name}/edit", get(change::show_edit_form).post(change::save))
        .route("/domains/{name}/maintenance", get(maintenance::show_form).post(maintenance::save))
        .route("/domains/{name}/remove", get(change::confirm_removal).post(change::remove))
}

/// Returns the domain with the `name` from the URL path, in any spelling, or an error page if there
/// is none.
fn find_domain<'a>(
    session: &Session,
    state: &'a State,
    name: &str,
) -> Result<&'a Domain, ErrorPage> {
    let row = domain_name(name).ok().and_then(|name| state.domains().get(&name));
    let missing = || ApiError::not_found(format!("There is no domain {name}."));
    row.ok_or_else(|| session.failed_read(&missing()))
}

/// Returns the URL of the search for mail to the domain `name`.
pub(super) fn mail_path(name: &str) -> String {
    url("/mail", &[("to", &domain_search(name))])
}
