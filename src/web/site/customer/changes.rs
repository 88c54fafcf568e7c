//! The handlers for the forms that `options.rs` renders. A refused form is shown again with its
//! error.

use axum::extract::Request;
use axum::http::StatusCode;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use mxfleet_admin::Answer;
use mxfleet_admin::call::Call;
use mxfleet_admin::customers::{CustomerArgs, CustomerCall, CustomerValues};
use mxfleet_admin::domains::{DomainArgs, DomainCall};
use mxfleet_admin::own::Own;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::protocol::{Changed, ErrorKind};
use mxfleet_admin::queue::{FromHosts, QueueCall, QueueChanged, Selection};
use mxfleet_base::smtp::pasted_address;
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_state::senders::sender_pattern;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::HOUR;

use super::options::{self, FormInput};
use super::visit::{CustomerRequest, describe};
use crate::components::Flash;
use crate::shared::{ErrorPage, PageResult, Visit as _, results};

/// An options form that a customer has submitted, with the request that carried it.
pub(super) struct SubmittedForm {
    pub(super) visit: CustomerRequest,
    pub(super) typed: FormInput,
}

impl SubmittedForm {
    pub(super) async fn read(visit: CustomerRequest, request: Request) -> Result<Self, ErrorPage> {
        let typed = visit.parse_form(request).await?;
        Ok(Self { visit, typed })
    }

    /// Returns the names of the domains that the form changes. The call checks that they belong to the customer.
    fn domains(&self) -> Result<Vec<String>, ErrorPage> {
        match self.typed.domain.as_deref() {
            None => Err(self.visit.error_page(StatusCode::BAD_REQUEST, "Please fill in the form.")),
            Some("") => {
                Ok(self.visit.login.non_alias_domains().map(|row| row.name.clone()).collect())
            }
            Some(domain) => Ok(vec![domain.to_owned()]),
        }
    }

    fn domain(&self) -> Option<&mxfleet_state::domains::Domain> {
        self.visit.login.domain(self.typed.domain.as_deref()?)
    }

    /// Shows the form's page again, with the error `why` beside `field`.
    pub(super) async fn refuse(
        &self,
        status: StatusCode,
        field: &'static str,
        why: &str,
    ) -> PageResult {
        let typed = FormInput { error: Some((field, why.to_owned())), ..self.typed.clone() };
        let mut response =
            options::show_with_form(&self.visit, self.domain().cloned(), typed).await?;
        *response.status_mut() = status;
        Ok(response)
    }

    async fn invalid(&self, field: &'static str, why: &str) -> PageResult {
        self.refuse(StatusCode::UNPROCESSABLE_ENTITY, field, why).await
    }

    /// Returns the response for the result of a change: the confirmation `done`, or the form with
    /// the error beside `field`.
    async fn finish(
        &self,
        changed: Answer<Changed>,
        field: &'static str,
        done: &str,
    ) -> PageResult {
        let error = match changed {
            Ok(changed) => {
                let back = self.visit.login.options_path(self.domain().map_or("", |it| &it.name));
                return Ok(self.visit.confirm_change(&back, Flash::saved(&changed, done)));
            }
            Err(error) => error,
        };
        let status = match error.kind {
            // A suspended customer's pages have no forms that could be shown again.
            _ if self.visit.login.identity.is_suspended() => {
                return Err(self.visit.failed_change(&error));
            }
            // The form's page exists, so a domain that does not is a conflict like any other.
            ErrorKind::NotFound | ErrorKind::Conflict | ErrorKind::Invalid => StatusCode::CONFLICT,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Unauthorized | ErrorKind::Forbidden | ErrorKind::TooManyRequests => {
                return Err(self.visit.failed_change(&error));
            }
        };
        Ok(error.with_retry_after(self.refuse(status, field, &describe(&error, true)).await?))
    }

    async fn set_domains(&self, names: Vec<String>, values: DomainArgs) -> Answer<Changed> {
        self.visit.caller.ask(PageCall::SetDomains { names, values: Box::new(values) }).await
    }
}

/// Handles `POST /customer/SECRET/deliver`: retries all queued mail of the customer now.
pub(super) async fn deliver(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let retry = form.visit.queue_call(QueueCall::Retry(Selection::default()));
    let done = form.visit.try_call::<FromHosts<QueueChanged>>(retry).await;
    let (done, login) =
        (done.map_err(|error| form.visit.failed_change(&error))?, &form.visit.login);
    let back = form.domain().map_or_else(|| login.path.clone(), |row| login.domain_path(&row.name));
    Ok(form.visit.confirm_change(&back, results::retried(&done)))
}

/// Handles `POST /customer/SECRET/maintenance`: announces maintenance, or ends it if the duration
/// is 0.
pub(super) async fn maintenance(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let Some(starts_at) = parse_start_time(&form.typed.starts) else {
        return form.invalid("starts", "Please enter the start as date and time.").await;
    };
    let Ok(hours) = form.typed.hours.parse::<u32>() else {
        return form.invalid("hours", "Please choose a duration.").await;
    };
    let mut names = form.domains()?.into_iter();
    let Some(name) = names.next() else {
        return form.invalid("hours", "You have no domains yet.").await;
    };
    let call = DomainCall::Maintenance {
        name,
        more: names.collect(),
        starts_at: Some(starts_at),
        ends_at: Some(starts_at + HOUR.saturating_mul(hours)),
        over: hours == 0,
    };
    let changed = form.visit.try_call(Call::Domain(call)).await;
    let done =
        if hours == 0 { "The maintenance is over." } else { "The maintenance is announced." };
    form.finish(changed, "starts", done).await
}

/// Handles `POST /customer/SECRET/lifetime`: sets the queue lifetime of one domain or of all.
pub(super) async fn set_queue_lifetime(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let Ok(days) = form.typed.days.parse::<u64>() else {
        return form.invalid("days", "Please choose a number of days.").await;
    };
    let mut args = DomainArgs::default();
    args.values.queue_lifetime = Own::given(format!("{days}d"));
    let changed = form.set_domains(form.domains()?, args).await;
    form.finish(changed, "days", "The queue lifetime is saved.").await
}

/// Handles `POST /customer/SECRET/senders`: adds or removes a rule that allows or blocks a sender.
pub(super) async fn set_sender_rule(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let (sender, mut names) = (pasted_address(&form.typed.sender), form.domains()?);
    let mut args = DomainArgs::default();
    let list = match form.typed.rule.as_str() {
        "allow" | "block" if sender_pattern(sender).is_err() => {
            let why = "Please enter an email address, a domain or an IP address.";
            return form.invalid("sender", why).await;
        }
        "allow" => &mut args.senders.allow_senders,
        "block" => &mut args.senders.block_senders,
        "forget" => {
            // The button that removes a rule sends its pattern as it is stored, which only the
            // domains with that rule understand.
            let login = &form.visit.login;
            names
                .retain(|name| login.domain(name).is_none_or(|it| it.senders.contains_key(sender)));
            &mut args.senders.forget_senders
        }
        _ => return form.invalid("rule", "Please choose a rule.").await,
    };
    list.push(sender.to_owned());
    let changed = form.set_domains(names, args).await;
    form.finish(changed, "sender", "The rules for senders are saved.").await
}

/// Handles `POST /customer/SECRET/report`: sets how often the customer gets a report.
pub(super) async fn set_report(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let Ok(report) = serde_json::from_value(form.typed.report.as_str().into()) else {
        return form.invalid("report", "Please choose how often you want a report.").await;
    };
    let values = CustomerValues { report: Some(report), ..CustomerValues::default() };
    let args = CustomerArgs {
        id: form.visit.login.customer().id.clone(),
        values,
        ..CustomerArgs::default()
    };
    let changed = form.visit.try_call(Call::Customer(CustomerCall::Set(args))).await;
    form.finish(changed, "report", "Your choice is saved.").await
}

/// Handles `POST /customer/SECRET/mailboxes`: moves mailboxes between the routes of a domain.
pub(super) async fn move_mailboxes(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let typed = form.typed.mailboxes.split(['\n', ',', ';']).map(pasted_address);
    let mailboxes = Vec::from_iter(typed.filter(|it| !it.is_empty()).map(str::to_owned));
    if mailboxes.is_empty() {
        return form.invalid("mailboxes", "Please enter at least one mailbox.").await;
    }
    let to_second = match form.typed.route.as_str() {
        "first" => false,
        "second" => true,
        _ => return form.invalid("route", "Please choose a route.").await,
    };
    let domain = form.typed.domain.as_deref().unwrap_or_default();
    let call = Call::Domain(DomainCall::move_mailboxes(domain, mailboxes, to_second));
    let changed = form.visit.try_call(call).await;
    form.finish(changed, "mailboxes", "The mailboxes have moved.").await
}

/// Parses the start of a maintenance window as a time in UTC. An empty text means now.
fn parse_start_time(text: &str) -> Option<UnixTime> {
    if text.is_empty() {
        return Some(wall_time());
    }
    let at = text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::UTC).ok()?;
    clock::unix_time(at.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_read_as_browsers_send_it() {
        assert_eq!(parse_start_time("1970-01-02T00:01"), Some(UnixTime::from_secs(86_460)));
        assert!(parse_start_time("").is_some_and(|at| at > UnixTime::from_ms(1_700_000_000_000)));
        assert_eq!(parse_start_time("soon"), None);
    }
}
