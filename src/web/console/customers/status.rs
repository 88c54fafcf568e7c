//! The console pages that suspend, resume or remove a customer after a confirmation.

use axum::extract::Path;
use maud::html;
use mxfleet_admin::call::Call;
use mxfleet_admin::customers::CustomerCall;
use mxfleet_admin::protocol::{Changed, serialized_name};
use serde::{Deserialize, Serialize};

use super::super::PageResult;
use super::super::forms::{Form, FormLayout, require_permission};
use super::super::session::Session;
use super::super::snapshot::customer_path;
use super::{display_name, find_customer};
use crate::components::Flash;
use crate::shared::Visit as _;

/// The action to take on a customer, as the last segment of the URL path names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Step {
    Suspend,
    Resume,
    Remove,
}

impl Step {
    pub(super) fn call(self, id: &str) -> Call {
        let id = id.to_owned();
        Call::Customer(match self {
            Self::Suspend => CustomerCall::Suspend { id },
            Self::Resume => CustomerCall::Resume { id },
            Self::Remove => CustomerCall::Remove { id },
        })
    }

    pub(super) fn path(self, id: &str) -> String {
        format!("{}/{}", customer_path(id), serialized_name(self))
    }

    pub(super) fn verb(self) -> &'static str {
        match self {
            Self::Suspend => "Suspend",
            Self::Resume => "Resume",
            Self::Remove => "Remove",
        }
    }
}

async fn confirmation_page(session: &Session, id: &str, step: Step, form: &Form) -> PageResult {
    require_permission(session, &step.call(id))?;
    let customer = find_customer(session, id).await?;
    let has_domains = session.fleet.state.domains().of_customer(id).next().is_some();
    let is_possible = step != Step::Remove || !has_domains;
    let effect = match step {
        Step::Suspend => {
            "New mail for its domains will be rejected temporarily, so senders keep trying for \
             some days. Queued mail is still delivered."
        }
        Step::Resume => "Mail for its domains will be accepted again.",
        Step::Remove if has_domains => "It still has domains. Remove them first.",
        Step::Remove => "Its contacts, login links and API tokens are deleted.",
    };
    let frame = FormLayout {
        trail: &[("/customers", "Customers"), (&customer_path(id), id)],
        title: &format!("{} {}?", step.verb(), display_name(&customer)),
        action: &step.path(id),
        buttons: html! {
            @if is_possible {
                button .danger[step != Step::Resume] { (step.verb()) " customer" }
            }
        },
    };
    Ok(form.page(session, &frame, &html! { p { (effect) } }))
}

/// Handles `GET /customers/ID/STEP`: asks the operator to confirm suspending, resuming or removing
/// the customer.
pub(super) async fn confirm(
    session: Session,
    Path((id, step)): Path<(String, Step)>,
) -> PageResult {
    confirmation_page(&session, &id, step, &Form::blank(&[])).await
}

/// Handles `POST /customers/ID/STEP`: suspends, resumes or removes the customer.
pub(super) async fn change_status(
    session: Session,
    Path((id, step)): Path<(String, Step)>,
) -> PageResult {
    let (path, what) = match step {
        Step::Suspend => (customer_path(&id), "suspended"),
        Step::Resume => (customer_path(&id), "resumed"),
        Step::Remove => ("/customers".to_owned(), "removed"),
    };
    match session.try_call::<Changed>(step.call(&id)).await {
        Ok(changed) => {
            Ok(Flash::saved(&changed, &format!("Customer {id} was {what}.")).redirect(&path))
        }
        Err(error) => confirmation_page(&session, &id, step, &Form::refused(&error)).await,
    }
}
