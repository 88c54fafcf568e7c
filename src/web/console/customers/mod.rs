//! The console pages for customers: the list, each customer's details, and the forms that change
//! them.

mod change;
mod list;
mod show;
mod status;

use axum::Router;
use axum::routing::{get, post};
use mxfleet_admin::call::Call;
use mxfleet_admin::customers::{CustomerCall, CustomerRow};
use mxfleet_admin::protocol::{ApiError, ErrorKind};

pub(super) use self::list::search;
use super::session::Session;
use super::{Console, ErrorPage};
use crate::shared::Visit as _;

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/customers", get(list::show))
        .route("/add-customer", get(change::show_add_form).post(change::add))
        .route("/customers/{id}", get(show::show))
        .route("/customers/{id}/edit", get(change::show_edit_form).post(change::save))
        .route(
            "/customers/{id}/link",
            post(show::create_login_link).get(show::redirect_to_customer),
        )
        .route("/customers/{id}/{step}", get(status::confirm).post(status::change_status))
}

/// Returns the customer with the `id` from the URL path, or an error page if there is none.
async fn find_customer(session: &Session, id: &str) -> Result<CustomerRow, ErrorPage> {
    let row = session.try_call(Call::Customer(CustomerCall::Show { id: id.to_owned() })).await;
    row.map_err(|error| match error.kind {
        ErrorKind::NotFound => {
            session.failed_read(&ApiError::not_found(format!("There is no customer {id}.")))
        }
        _ => session.failed_read(&error),
    })
}

/// Returns the customer's name, or its ID if the name is empty.
fn display_name(customer: &CustomerRow) -> &str {
    if customer.name.trim().is_empty() { &customer.id } else { &customer.name }
}
