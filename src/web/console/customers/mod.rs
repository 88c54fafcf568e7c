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

use super::session::Session;
use super::{Console, Failure};

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/customers", get(list::show))
        .route("/add-customer", get(change::blank).post(change::add))
        .route("/customers/{id}", get(show::show))
        .route("/customers/{id}/edit", get(change::open).post(change::save))
        .route("/customers/{id}/link", post(show::link).get(show::back))
        .route("/customers/{id}/{step}", get(status::confirm).post(status::take))
}

/// Returns the customer with the `id` from the URL path, or an error page if there is none.
async fn named(session: &Session, id: &str) -> Result<CustomerRow, Failure> {
    let row = session.try_call(Call::Customer(CustomerCall::Show { id: id.to_owned() })).await;
    row.map_err(|error| match error.kind {
        ErrorKind::NotFound => {
            Failure::new(session, &ApiError::not_found(format!("There is no customer {id}.")))
        }
        _ => Failure::new(session, &error),
    })
}

/// Returns the customer's name, or its ID if the name is empty.
fn title(customer: &CustomerRow) -> &str {
    if customer.name.trim().is_empty() { &customer.id } else { &customer.name }
}
