//! The state of the console's edit forms: the saved values, the submitted values, and validation
//! errors.
//!
//! A form also submits the values that it was opened with. That lets the console apply only what
//! the operator changed, and detect a change that someone else made in the meantime.

use std::collections::BTreeMap;
use std::fmt::Debug;

use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::time;
use mxfleet_base::system::clock::wall_time;
use mxfleet_util::UnixTime;

use super::session::Session;
use super::{ErrorPage, page};
use crate::components::prose::{sentence, strip_cli_advice};
use crate::components::time_format::rfc3339;
use crate::components::{Field, Level, alert, heading, hidden_fields, post_form, prose};
use crate::shared::Visit as _;

/// The form fields that a browser has submitted, by name.
pub(super) type SubmittedFields = BTreeMap<String, String>;

/// Returns an error page unless the operator's role allows `call`. Handlers check this before they
/// show the form for the call.
pub(super) fn require_permission(session: &Session, call: &Call) -> Result<(), ErrorPage> {
    let refuse = || session.failed_read(&ApiError::forbidden("Your role does not allow this."));
    if session.caller.may_call(call) { Ok(()) } else { Err(refuse()) }
}

/// Formats `at` as the value of a `datetime-local` input, such as `2010-05-31T12:00`.
pub(super) fn datetime_local(at: UnixTime) -> String {
    rfc3339(at).chars().take("2010-05-31T12:00".len()).collect()
}

#[derive(Debug)]
struct FieldState {
    saved: String,
    value: String,
    error: Option<String>,
}

/// The values and validation errors of a form. Its fields have the same names as in the admin call
/// that it makes.
#[derive(Debug)]
pub(super) struct Form {
    entries: BTreeMap<String, FieldState>,
    /// A description of the state that the form's page has shown, if the form depends on it.
    situation: Option<String>,
    /// Whether the operator has seen the consequences of the values, and has confirmed them.
    is_confirmed: bool,
    /// The error message and HTTP status to respond with, if the form was refused.
    refusal: Option<(String, StatusCode)>,
}

/// The parts of a form's page other than the fields: breadcrumbs, title, target URL and buttons.
pub(super) struct FormLayout<'a> {
    /// The breadcrumbs, as pairs of path and label. The "Cancel" link leads to the last entry.
    pub(super) trail: &'a [(&'a str, &'a str)],
    pub(super) title: &'a str,
    pub(super) action: &'a str,
    /// The submit buttons. A page that only explains why the action is impossible has none.
    pub(super) buttons: Markup,
}

/// Trims `text`, and converts the CRLF line breaks that browsers send into LF.
fn normalize_input(text: &str) -> String {
    text.trim().replace("\r\n", "\n")
}

impl Form {
    /// Creates a form from the names of its fields and their currently saved values.
    pub(super) fn new(saved: impl IntoIterator<Item = (impl Into<String>, String)>) -> Self {
        let entry = |saved: String| FieldState { value: saved.clone(), saved, error: None };
        let entries =
            saved.into_iter().map(|(name, saved)| (name.into(), entry(normalize_input(&saved))));
        Self { entries: entries.collect(), situation: None, is_confirmed: false, refusal: None }
    }

    /// Creates a form in which the fields `names` are all empty.
    pub(super) fn blank(names: &[&'static str]) -> Self {
        Self::new(names.iter().map(|name| (*name, String::new())))
    }

    /// Creates a form without fields that shows the `error` of a failed call.
    pub(super) fn refused(error: &ApiError) -> Self {
        let mut form = Self::blank(&[]);
        form.refuse(error);
        form
    }

    /// Makes the form depend on a `situation`. It is refused if that changes before it is sent.
    pub(super) fn about(self, situation: &impl Debug) -> Self {
        let checksum = crc32fast::hash(format!("{situation:?}").as_bytes());
        Self { situation: Some(checksum.to_string()), ..self }
    }

    /// Applies the submitted values to the form. The form is refused if someone else has saved
    /// different values since it was opened.
    pub(super) fn with_submitted(mut self, typed: &SubmittedFields) -> Self {
        let mut is_outdated = false;
        for (name, entry) in &mut self.entries {
            let Some(value) = typed.get(name).map(|text| normalize_input(text)) else { continue };
            let was = typed.get(&format!("was-{name}")).map(|text| normalize_input(text));
            let was = was.unwrap_or_else(|| entry.saved.clone());
            if was != entry.saved && value != entry.saved {
                let now = if entry.saved.is_empty() { "empty" } else { &entry.saved };
                entry.error = Some(format!("Changed in the meantime. It is now: {now}"));
                is_outdated = true;
            }
            if value != was {
                entry.value = value;
            }
        }
        if is_outdated {
            let text = "Somebody else has changed this in the meantime, so nothing was saved. \
                        Check the marked fields, and save again.";
            self.refusal = Some((text.to_owned(), StatusCode::CONFLICT));
        }
        self.is_confirmed = typed.contains_key("confirmed");
        if typed.get("situation").is_some_and(|seen| Some(seen) != self.situation.as_ref()) {
            let text = "This has changed since you opened the page, so nothing was done. Please \
                        check it again.";
            self.refusal = Some((text.to_owned(), StatusCode::CONFLICT));
        }
        self
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    pub(super) fn value(&self, name: &str) -> &str {
        self.entries.get(name).map_or("", |entry| &entry.value)
    }

    /// Returns the value of the field `name`, or `None` if it is empty.
    pub(super) fn non_empty(&self, name: &str) -> Option<String> {
        Some(self.value(name).to_owned()).filter(|value| !value.is_empty())
    }

    /// Returns the value of the field `name` if it differs from the saved value.
    pub(super) fn changed(&self, name: &str) -> Option<&str> {
        let entry = self.entries.get(name).filter(|entry| entry.value != entry.saved);
        entry.map(|entry| entry.value.as_str())
    }

    /// Parses the field `name` as a time in UTC, if the field was changed. An invalid time is
    /// recorded as an error of the field.
    pub(super) fn changed_time(&mut self, name: &str) -> Option<UnixTime> {
        self.changed(name)?;
        self.time(name)
    }

    /// Parses the field `name` as a time in UTC that is still to come, unless it is empty.
    pub(super) fn future_time(&mut self, name: &str) -> Option<UnixTime> {
        let at = self.time(name)?;
        if at <= wall_time() {
            self.add_error(name, "This time is in the past");
        }
        Some(at)
    }

    fn time(&mut self, name: &str) -> Option<UnixTime> {
        let text = &self.non_empty(name)?;
        let parsed = time::parse(text).or_else(|_| time::parse(&format!("{text}Z")));
        parsed.map_err(|_| self.add_error(name, "Enter a date and time within two years.")).ok()
    }

    /// Records an error for each of the fields `names` that is empty.
    pub(super) fn require_fields(&mut self, names: &[&str]) {
        for name in names {
            if self.value(name).is_empty() {
                self.add_error(name, "Fill in this field.");
            }
        }
    }

    /// Records `why` as the error of the field `name`, and refuses the form. An earlier error of
    /// the field is kept.
    pub(super) fn add_error(&mut self, name: &str, why: &str) {
        let why = sentence(&strip_cli_advice(why));
        let text = match self.entries.get_mut(name) {
            Some(entry) => {
                entry.error.get_or_insert(why);
                "Nothing was saved. Correct the marked fields.".to_owned()
            }
            None => why,
        };
        self.refusal.get_or_insert((text, StatusCode::UNPROCESSABLE_ENTITY));
    }

    /// Records the `error` of an admin call, to be shown beside the fields that it names, or else
    /// above the form.
    pub(super) fn refuse(&mut self, error: &ApiError) {
        for (name, why) in &error.fields {
            self.add_error(name, why);
        }
        let text = self.refusal.take().filter(|_| !error.fields.is_empty()).map(|(text, _)| text);
        let text = text.unwrap_or_else(|| sentence(&strip_cli_advice(&error.error)));
        self.refusal = Some((text, error.kind.status()));
    }

    /// Returns whether the form has no errors so far.
    pub(super) fn is_valid(&self) -> bool {
        self.refusal.is_none()
    }

    pub(super) fn field<'a>(&'a self, name: &'a str, label: &'a str) -> Field<'a> {
        let error = self.entries.get(name).and_then(|entry| entry.error.as_deref());
        Field::new(name, label, self.value(name)).error(error)
    }

    /// Renders the saved values as hidden inputs, so that a concurrent change can be detected when
    /// the form is submitted.
    pub(super) fn hidden_saved_values(&self) -> Markup {
        html! {
            @for (name, entry) in &self.entries {
                input type="hidden" name={ "was-" (name) } value=(entry.saved);
            }
        }
    }

    /// Renders the reason why the form was refused, or nothing if the form is valid.
    pub(super) fn alert(&self) -> Markup {
        html! {
            @if let Some((text, _)) = &self.refusal { (alert(Level::Issue, &prose(text))) }
        }
    }

    /// Returns the HTTP status for a page with this form: 200, or the status of the form's error.
    pub(super) fn status(&self) -> StatusCode {
        self.refusal.as_ref().map_or(StatusCode::OK, |(_, status)| *status)
    }

    /// Builds the page that shows the `consequences` of the form's values, and sends them again.
    pub(super) fn review(
        &self,
        session: &Session,
        frame: &FormLayout<'_>,
        consequences: &Markup,
    ) -> Response {
        let values = self.entries.iter().map(|(name, entry)| (&**name, &*entry.value));
        let values = Vec::from_iter(values.chain([("confirmed", "yes")]));
        self.page(session, frame, &html! { (consequences) (hidden_fields(&values)) })
    }

    /// Builds the response for a page that contains only this form.
    pub(super) fn page(
        &self,
        session: &Session,
        frame: &FormLayout<'_>,
        fields: &Markup,
    ) -> Response {
        let FormLayout { trail, title, action, buttons } = frame;
        let path = |step: Option<&(&str, &str)>| step.map_or("/", |step| step.0).to_owned();
        let content = html! {
            (heading(trail, title, &html! {}))
            (self.alert())
            (post_form(Some("card"), action, &html! {
                (fields)
                @if let Some(situation) = &self.situation { (hidden_fields(&[("situation", situation)])) }
                div .actions { (buttons) a .button .quiet href=(path(trail.last())) { "Cancel" } }
            }))
        };
        let mut response = page(session, title, &path(trail.first()), &content);
        *response.status_mut() = self.status();
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A form that was opened with the route `a` and the policy `x`, and has these saved now.
    fn submit(saved: [&str; 2], typed: [&str; 2]) -> Form {
        let fields = [("was-route", "a"), ("was-tls", "x"), ("route", typed[0]), ("tls", typed[1])];
        let typed = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Form::new([("route", saved[0].into()), ("tls", saved[1].into())])
            .with_submitted(&typed.into())
    }

    #[test]
    fn only_changed_fields_are_sent() {
        let form = submit(["a", "x"], [" b ", "x"]);
        assert!(form.is_valid());
        assert_eq!((form.changed("route"), form.changed("tls")), (Some("b"), None));
    }

    #[test]
    fn a_change_by_somebody_else_is_shown_and_kept() {
        let form = submit(["a", "y"], ["b", "x"]);
        assert_eq!(form.status(), StatusCode::CONFLICT);
        assert_eq!((form.value("route"), form.value("tls")), ("b", "y"));
    }

    #[test]
    fn a_form_that_is_submitted_twice_changes_nothing() {
        let form = submit(["b", "x"], ["b", "x"]);
        assert!(form.is_valid() && form.changed("route").is_none());
    }
}
