//! The handlers for the forms that `options.rs` renders. A refused form is shown again with its
//! error.

use axum::extract::Request;
use axum::http::StatusCode;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_service::customers::portal::PortalError;
use mxfleet_state::domains::DomainChange;
use mxfleet_state::incidents::MaintenanceWindow;
use mxfleet_state::senders::{SenderRule, sender_pattern};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::HOUR;

use super::frame::Confirmation;
use super::options::{self, FormInput};
use super::visit::{CustomerRequest, ErrorPage, PageResult};
use super::{describe_failed_change, domain};

/// An options form that a customer has submitted, with the request that carried it.
pub(super) struct SubmittedForm {
    pub(super) visit: CustomerRequest,
    pub(super) typed: FormInput,
}

impl SubmittedForm {
    pub(super) async fn read(visit: CustomerRequest, request: Request) -> Result<Self, ErrorPage> {
        visit.require_active()?;
        let typed = visit.parse_form(request).await?;
        Ok(Self { visit, typed })
    }

    /// Returns the names of the domains that the form changes. The state machine checks that they
    /// belong to the customer.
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
        let mut response = match self.domain() {
            Some(row) => domain::show_with_form(&self.visit, row.clone(), typed).await?,
            None => options::show_with_form(&self.visit, typed).await?,
        };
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
        changed: Result<(), PortalError>,
        field: &'static str,
        done: Confirmation,
    ) -> PageResult {
        if let Err(error) = changed {
            let (status, why) = describe_failed_change(&error);
            return self.refuse(status, field, &why).await;
        }
        Ok(self.visit.confirm_change(&self.redirect_path("/options"), done))
    }

    /// Returns the path of the page of the form's domain. For a form that applies to all domains,
    /// returns `of_all` below the login link.
    fn redirect_path(&self, of_all: &str) -> String {
        let login = &self.visit.login;
        let of_all = || format!("{}{of_all}", login.path());
        self.domain().map_or_else(of_all, |row| login.domain_path(&row.name))
    }

    async fn set_domains(
        &self,
        change: DomainChange,
    ) -> Result<Result<(), PortalError>, ErrorPage> {
        let (CustomerRequest { shared, login, .. }, domains) = (&self.visit, self.domains()?);
        let _turn = self.visit.change_turn().await?;
        Ok(shared.portal.links.set_domains(&login.secret, &login.customer, domains, change).await)
    }

    async fn set_maintenance(
        &self,
        window: Option<MaintenanceWindow>,
    ) -> Result<Result<(), PortalError>, ErrorPage> {
        let (CustomerRequest { shared, login, .. }, domains) = (&self.visit, self.domains()?);
        let _turn = self.visit.change_turn().await?;
        Ok(shared
            .portal
            .links
            .set_maintenance(&login.secret, &login.customer, domains, window)
            .await)
    }

    async fn deliver_now(&self) -> Result<(), ErrorPage> {
        let _turn = self.visit.change_turn().await?;
        self.visit.shared.portal.deliver_now(&self.visit.login.customer.id).await;
        Ok(())
    }
}

/// Handles `POST /customer/SECRET/deliver`: retries all queued mail of the customer now.
pub(super) async fn deliver(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    form.deliver_now().await?;
    Ok(form.visit.confirm_change(&form.redirect_path(""), Confirmation::Delivering))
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
    let ends_at = starts_at + HOUR.saturating_mul(hours);
    let window = (hours > 0).then_some(MaintenanceWindow { starts_at, ends_at });
    let changed = form.set_maintenance(window).await?;
    if changed.is_ok() && window.is_none() {
        form.deliver_now().await?;
    }
    let done = if window.is_some() { Confirmation::Announced } else { Confirmation::Resumed };
    form.finish(changed, "starts", done).await
}

/// Handles `POST /customer/SECRET/lifetime`: sets the queue lifetime of one domain or of all.
pub(super) async fn set_queue_lifetime(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let Ok(days) = form.typed.days.parse::<u64>() else {
        return form.invalid("days", "Please choose a number of days.").await;
    };
    let changed =
        form.set_domains(DomainChange::option("queue_lifetime", &format!("{days}d"))).await?;
    form.finish(changed, "days", Confirmation::Lifetime).await
}

/// Handles `POST /customer/SECRET/senders`: adds or removes a rule that allows or blocks a sender.
pub(super) async fn set_sender_rule(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let rule = match form.typed.rule.as_str() {
        "allow" => Some(SenderRule::Allow),
        "block" => Some(SenderRule::Block),
        "forget" => None,
        _ => return form.invalid("rule", "Please choose a rule.").await,
    };
    // The button that removes a rule sends its pattern as it is stored.
    let text = &form.typed.sender;
    let Ok(sender) = (if rule.is_none() { Ok(text.clone()) } else { sender_pattern(text) }) else {
        let why = "Please enter an email address, a domain or an IP address.";
        return form.invalid("sender", why).await;
    };
    let change = DomainChange { senders: vec![(sender, rule)], ..DomainChange::default() };
    let changed = form.set_domains(change).await?;
    form.finish(changed, "sender", Confirmation::Sender).await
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
