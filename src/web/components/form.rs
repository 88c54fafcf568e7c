//! Renders the fields of HTML forms, and parses submitted forms.

use std::time::Duration;

use axum::extract::{Form, FromRequest as _, Request};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use http_body_util::Limited;
use maud::{Markup, html};
use serde::de::DeserializeOwned;

use super::prose::prose;

/// The maximum size of a form that anyone can submit.
const FORM_BYTES_MAX: usize = 4096;
/// The maximum size of an operator's form. The longest notice or list of contacts fits, even when
/// URL-encoded.
pub(super) const LONG_FORM_BYTES_MAX: usize = 64 * 1024;
/// The time limit for receiving the body of a form.
pub(super) const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// The header in which browsers report whether a request comes from another site.
const FETCH_SITE: &str = "sec-fetch-site";

/// The HTTP status and the message for a form that could not be read.
pub(crate) type FormRejection = (StatusCode, &'static str);

/// Parses a submitted form of at most `FORM_BYTES_MAX`. Forms from other sites are rejected.
pub(crate) async fn read_form<T: DeserializeOwned>(request: Request) -> Result<T, FormRejection> {
    read(request, FORM_BYTES_MAX).await
}

/// Parses a form from a logged-in operator, which may be as large as `LONG_FORM_BYTES_MAX`.
pub(crate) async fn read_long_form<T: DeserializeOwned>(
    request: Request,
) -> Result<T, FormRejection> {
    read(request, LONG_FORM_BYTES_MAX).await
}

async fn read<T: DeserializeOwned>(request: Request, bytes_max: usize) -> Result<T, FormRejection> {
    if is_cross_site(request.headers()) {
        return Err((StatusCode::FORBIDDEN, "This form was submitted from another site."));
    }
    let request = request.map(|body| axum::body::Body::new(Limited::new(body, bytes_max)));
    let Form(fields) =
        Form::<T>::from_request(request, &()).await.map_err(|it| match it.status() {
            StatusCode::PAYLOAD_TOO_LARGE => {
                (StatusCode::PAYLOAD_TOO_LARGE, "The form is too long.")
            }
            StatusCode::UNSUPPORTED_MEDIA_TYPE => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "The encoding of the form is not supported.")
            }
            _ => (StatusCode::BAD_REQUEST, "Please fill in the form."),
        })?;
    Ok(fields)
}

fn is_cross_site(headers: &HeaderMap) -> bool {
    headers.get(FETCH_SITE).is_some_and(|site| site.as_bytes() == b"cross-site")
}

/// A form field to render, with its current value and any validation error.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Field<'a> {
    name: &'a str,
    label: &'a str,
    value: &'a str,
    hint: Option<&'a str>,
    error: Option<&'a str>,
}

impl<'a> Field<'a> {
    /// Creates a field. `name` is also the HTML `id`, so it must be unique on the page.
    pub(crate) fn new(name: &'a str, label: &'a str, value: &'a str) -> Self {
        Self { name, label, value, ..Self::default() }
    }

    /// Adds an explanation that is shown below the field.
    pub(crate) fn hint(self, hint: &'a str) -> Self {
        Self { hint: Some(hint), ..self }
    }

    /// Sets the validation error to show with the field, if there is one.
    pub(crate) fn error(self, error: Option<&'a str>) -> Self {
        Self { error, ..self }
    }

    /// Renders the field as a single-line text input.
    pub(crate) fn input(self) -> Markup {
        self.input_of_type("text")
    }

    /// Renders the field as an `<input>` whose `type` is `kind`, such as `datetime-local`.
    pub(crate) fn input_of_type(self, kind: &str) -> Markup {
        self.wrap_control(&html! {
            input id=(self.name) name=(self.name) type=(kind) value=(self.value)
                aria-invalid=[self.aria_invalid()] aria-describedby=[self.notes_id()]
                autocapitalize="off" spellcheck="false";
        })
    }

    /// Renders the field as a multiline text area.
    pub(crate) fn textarea(self) -> Markup {
        self.wrap_control(&html! {
            textarea id=(self.name) name=(self.name) rows="4" aria-invalid=[self.aria_invalid()]
                aria-describedby=[self.notes_id()] { (self.value) }
        })
    }

    /// Renders the field as a check box, whose value is `yes` if it is checked.
    pub(crate) fn checkbox(self) -> Markup {
        html! {
            label .check {
                input type="checkbox" name=(self.name) value="yes" checked[!self.value.is_empty()];
                (self.label)
                @if let Some(hint) = self.hint { span .hint { (hint) } }
            }
        }
    }

    /// Renders the field as a drop-down list. Each option is a pair of value and label.
    pub(crate) fn select(self, options: &[(&str, &str)]) -> Markup {
        self.wrap_control(&html! {
            select id=(self.name) name=(self.name) aria-invalid=[self.aria_invalid()]
                aria-describedby=[self.notes_id()] {
                @for (value, label) in options {
                    option value=(value) selected[*value == self.value] { (label) }
                }
            }
        })
    }

    fn aria_invalid(self) -> Option<&'static str> {
        self.error.map(|_| "true")
    }

    fn notes_id(self) -> Option<String> {
        self.error.or(self.hint).map(|_| format!("{}-notes", self.name))
    }

    fn wrap_control(self, control: &Markup) -> Markup {
        html! {
            div .control {
                label for=(self.name) { (self.label) }
                (control)
                @if let Some(id) = self.notes_id() {
                    div id=(id) {
                        @if let Some(error) = self.error { p .error role="alert" { (prose(error)) } }
                        @if let Some(hint) = self.hint { p .hint { (hint) } }
                    }
                }
            }
        }
    }
}

/// Returns the words for an error that the framework has answered, or `None` for any other
/// response. Such errors have no page, and their texts are meant for programmers.
pub(crate) fn framework_error(response: &Response) -> Option<&'static str> {
    let status = response.status();
    let is_page = response.headers().get(header::CONTENT_TYPE).is_some_and(|it| it == super::HTML);
    if is_page || !(status.is_client_error() || status.is_server_error()) {
        return None;
    }
    Some(match status {
        StatusCode::PAYLOAD_TOO_LARGE => "The form is too long.",
        StatusCode::REQUEST_TIMEOUT => "The form took too long to arrive.",
        StatusCode::FORBIDDEN => "This form was sent from another site.",
        StatusCode::METHOD_NOT_ALLOWED => "This page cannot be opened this way.",
        _ if status.is_server_error() => "Something went wrong on our side.",
        _ => "The address of this page is not valid.",
    })
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[derive(Debug, serde::Deserialize)]
    struct LinkForm {
        of: String,
    }

    fn request(kind: &str, body: impl Into<Body>) -> Request {
        Request::post("/customer").header("content-type", kind).body(body.into()).unwrap()
    }

    #[tokio::test]
    async fn a_form_has_a_maximum_size() {
        const FORM_TYPE: &str = "application/x-www-form-urlencoded";
        let good = read_form::<LinkForm>(request(FORM_TYPE, "of=a%40b.test&more=x")).await.unwrap();
        assert_eq!(good.of, "a@b.test");
        let status =
            |request| async { read_form::<LinkForm>(request).await.map(|_| ()).unwrap_err().0 };
        let long = format!("of={}", "x".repeat(FORM_BYTES_MAX));
        for (kind, body, expected) in [
            (FORM_TYPE, long.as_str(), StatusCode::PAYLOAD_TOO_LARGE),
            ("application/json", "{}", StatusCode::UNSUPPORTED_MEDIA_TYPE),
            (FORM_TYPE, "with=nothing", StatusCode::BAD_REQUEST),
        ] {
            assert_eq!(status(request(kind, body.to_owned())).await, expected, "{kind} {body}");
        }
        let mut foreign = request(FORM_TYPE, "of=acme.test");
        foreign.headers_mut().insert(FETCH_SITE, "cross-site".parse().unwrap());
        assert_eq!(status(foreign).await, StatusCode::FORBIDDEN);
    }
}
