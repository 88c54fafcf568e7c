//! Forms that change something: what is saved, what was typed, and what is wrong with that.
//!
//! A form also submits the values that it was opened with. So only what the operator changed is
//! sent, and a change that somebody else made in the meantime is noticed.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::protocol::ApiError;
use mxfleet_admin::time;
use mxfleet_cluster::UnixTime;

use super::done::without_commands;
use super::session::Session;
use super::{Failure, page};
use crate::components::when::rfc3339;
use crate::components::{Field, Level, alert, heading};

/// The fields that a browser has submitted.
pub(super) type Typed = BTreeMap<String, String>;

/// Fail unless the operator's role allows a call, before its page is shown.
pub(super) fn require(session: &Session, call: &Call) -> Result<(), Failure> {
    let refuse = || Failure::new(session, &ApiError::forbidden("Your role does not allow this."));
    if session.may(call) { Ok(()) } else { Err(refuse()) }
}

/// The value of a `datetime-local` field for a time.
pub(super) fn minute(at: UnixTime) -> String {
    rfc3339(at).chars().take("2010-05-31T12:00".len()).collect()
}

#[derive(Debug)]
struct Entry {
    saved: String,
    value: String,
    error: Option<String>,
}

/// The state of a form. Its fields have the names that they have in the admin call.
#[derive(Debug)]
pub(super) struct Form {
    entries: BTreeMap<&'static str, Entry>,
    /// Why it was refused, if it was, and the status of that page.
    refusal: Option<(String, StatusCode)>,
}

/// What surrounds the fields of a form.
pub(super) struct Frame<'a> {
    /// The way to its page: path and label. "Cancel" leads to the last one.
    pub(super) trail: &'a [(&'a str, &'a str)],
    pub(super) title: &'a str,
    pub(super) action: &'a str,
    /// Without any, the page only explains why.
    pub(super) buttons: Markup,
}

/// Browsers send line breaks as CRLF.
fn normal(text: &str) -> String {
    text.trim().replace("\r\n", "\n")
}

impl Form {
    /// A form with these fields, and the values that they have now.
    pub(super) fn new(saved: impl IntoIterator<Item = (&'static str, String)>) -> Self {
        let entry = |saved: String| Entry { value: saved.clone(), saved, error: None };
        let entries = saved.into_iter().map(|(name, saved)| (name, entry(normal(&saved))));
        Self { entries: entries.collect(), refusal: None }
    }

    /// A form whose fields are empty.
    pub(super) fn blank(names: &[&'static str]) -> Self {
        Self::new(names.iter().map(|name| (*name, String::new())))
    }

    /// A form without fields whose call has failed.
    pub(super) fn refused(error: &ApiError) -> Self {
        let mut form = Self::blank(&[]);
        form.refuse(error);
        form
    }

    /// With the operator's changes. It is refused if the saved values have changed as well.
    pub(super) fn filled(mut self, typed: &Typed) -> Self {
        let mut is_outdated = false;
        for (name, entry) in &mut self.entries {
            let Some(value) = typed.get(*name).map(|text| normal(text)) else { continue };
            let was = typed.get(&format!("was-{name}")).map(|text| normal(text));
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
        self
    }

    pub(super) fn value(&self, name: &str) -> &str {
        self.entries.get(name).map_or("", |entry| &entry.value)
    }

    /// The value, unless it is empty.
    pub(super) fn given(&self, name: &str) -> Option<String> {
        Some(self.value(name).to_owned()).filter(|value| !value.is_empty())
    }

    /// The value, if it is not the saved one.
    pub(super) fn changed(&self, name: &str) -> Option<&str> {
        let entry = self.entries.get(name).filter(|entry| entry.value != entry.saved);
        entry.map(|entry| entry.value.as_str())
    }

    /// The new value of a field for a time in UTC. An invalid one is marked.
    pub(super) fn time(&mut self, name: &str) -> Option<UnixTime> {
        let text = self.changed(name).filter(|text| !text.is_empty())?;
        let parsed = time::parse(text).or_else(|_| time::parse(&format!("{text}Z")));
        parsed.map_err(|why| self.mark(name, &why)).ok()
    }

    /// Mark those of these fields that are empty.
    pub(super) fn demand(&mut self, names: &[&str]) {
        for name in names {
            if self.value(name).is_empty() {
                self.mark(name, "Fill in this field.");
            }
        }
    }

    /// Refuse the value of a field. The first reason stays.
    pub(super) fn mark(&mut self, name: &str, why: &str) {
        let why = without_commands(why);
        let text = match self.entries.get_mut(name) {
            Some(entry) => {
                entry.error.get_or_insert(why);
                "Nothing was saved. Correct the marked fields.".to_owned()
            }
            None => why,
        };
        self.refusal.get_or_insert((text, StatusCode::UNPROCESSABLE_ENTITY));
    }

    /// Show the error of a call: beside the fields that it names, or else above the form.
    pub(super) fn refuse(&mut self, error: &ApiError) {
        for (name, why) in &error.fields {
            self.mark(name, why);
        }
        let text = self.refusal.take().filter(|_| !error.fields.is_empty()).map(|(text, _)| text);
        let text = text.unwrap_or_else(|| without_commands(&error.error));
        self.refusal = Some((text, error.kind.status()));
    }

    /// Whether nothing was refused so far.
    pub(super) fn is_valid(&self) -> bool {
        self.refusal.is_none()
    }

    pub(super) fn field<'a>(&'a self, name: &'a str, label: &'a str) -> Field<'a> {
        let error = self.entries.get(name).and_then(|entry| entry.error.as_deref());
        Field::new(name, label, self.value(name)).error(error)
    }

    /// The hidden fields with the saved values, for a form that changes a row.
    pub(super) fn saved(&self) -> Markup {
        html! {
            @for (name, entry) in &self.entries {
                input type="hidden" name={ "was-" (name) } value=(entry.saved);
            }
        }
    }

    /// Why it was refused, if it was.
    pub(super) fn alert(&self) -> Markup {
        html! {
            @if let Some((text, _)) = &self.refusal { (alert(Level::Issue, &html! { (text) })) }
        }
    }

    /// The status of a page with this form.
    pub(super) fn status(&self) -> StatusCode {
        self.refusal.as_ref().map_or(StatusCode::OK, |(_, status)| *status)
    }

    /// A page that has only this form.
    pub(super) fn page(&self, session: &Session, frame: &Frame<'_>, fields: &Markup) -> Response {
        let Frame { trail, title, action, buttons } = frame;
        let path = |step: Option<&(&str, &str)>| step.map_or("/", |step| step.0).to_owned();
        let content = html! {
            (heading(trail, title, &html! {}))
            (self.alert())
            form .card action=(action) method="post" {
                (fields)
                div .actions { (buttons) a .button .quiet href=(path(trail.last())) { "Cancel" } }
            }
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
        Form::new([("route", saved[0].into()), ("tls", saved[1].into())]).filled(&typed.into())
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
