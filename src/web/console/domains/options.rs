//! Converts the options of a domain to and from form fields, and renders them as text. This module
//! does no I/O.

use maud::{Markup, html};
use mxfleet_admin::domains::{DEFAULTS, DomainValues};
use mxfleet_admin::protocol::ApiError;
use serde_json::{Map, Value};

use super::super::forms::Form;
use crate::components::pluralize;

/// A domain option that can be edited in the console's form.
struct FormOption {
    /// The name of the option's field in [`DomainValues`].
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    /// The entries of the drop-down list, as pairs of value and label. An option without choices
    /// gets a text input.
    choices: &'static [(&'static str, &'static str)],
}

/// The common domain options, which the form offers. Other options can be set only from the command
/// line or the API.
const FORM_OPTIONS: &[FormOption] = &[
    FormOption {
        name: "tls",
        label: "TLS",
        hint: "From us to its server.",
        choices: &[
            ("opportunistic", "opportunistic"),
            ("encrypt", "encrypt (any certificate)"),
            ("require", "require (valid certificate)"),
        ],
    },
    FormOption {
        name: "require_tls",
        label: "Require TLS",
        hint: "From senders to us.",
        choices: &[("off", "off"), ("on", "on")],
    },
    FormOption {
        name: "filter",
        label: "Spam filter",
        hint: "What happens to spam.",
        choices: &[("", "default"), ("reject", "reject"), ("tag", "tag"), ("off", "off")],
    },
    FormOption {
        name: "verify",
        label: "Verify recipients",
        hint: "A callout asks its server first.",
        choices: &[("off", "off"), ("callout", "callout")],
    },
    FormOption {
        name: "blacklist",
        label: "Blacklist",
        hint: "For recipients that its server rejects.",
        choices: &[("on", "on"), ("off", "off")],
    },
    FormOption {
        name: "mta_sts",
        label: "MTA-STS",
        hint: "We host its policy. Needs DNS records.",
        choices: &[("off", "off"), ("testing", "testing"), ("enforce", "enforce")],
    },
    FormOption {
        name: "queue_lifetime",
        label: "Queue lifetime",
        hint: "Longer than the default, such as 14d.",
        choices: &[],
    },
    FormOption {
        name: "second_route",
        label: "Second route",
        hint: "For mailboxes that have moved.",
        choices: &[],
    },
    FormOption {
        name: "second_tls",
        label: "TLS on the second route",
        hint: "By default as on the first.",
        choices: &[
            ("", "default"),
            ("opportunistic", "opportunistic"),
            ("encrypt", "encrypt (any certificate)"),
            ("require", "require (valid certificate)"),
        ],
    },
];

/// The fields of the domain form that are not domain options.
const NON_OPTION_FIELDS: [&str; 3] = ["customer", "route", "alias_of"];

fn field_names() -> impl Iterator<Item = &'static str> {
    NON_OPTION_FIELDS.into_iter().chain(FORM_OPTIONS.iter().map(|option| option.name))
}

/// Returns `values` as a JSON object, keyed by the names that the API and the command line use.
fn to_json(values: &DomainValues) -> Value {
    serde_json::json!(values)
}

fn text(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null | Value::Object(_)) => String::new(),
        Some(Value::Bool(is_on)) => if *is_on { "on" } else { "off" }.to_owned(),
        Some(Value::Number(number)) => number.to_string(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(senders)) => pluralize(senders.len() as u64, "sender"),
    }
}

/// Returns the name and initial text of each form field for a domain with these `values`.
pub(super) fn form_values(values: &DomainValues) -> Vec<(&'static str, String)> {
    let values = to_json(values);
    field_names().map(|name| (name, text(values.get(name)))).collect()
}

/// Returns the domain values that were changed in `form`. An emptied field restores the default.
pub(super) fn changed(form: &Form) -> Result<DomainValues, ApiError> {
    let defaults = to_json(&DEFAULTS);
    let value = |name: &str, text: &str| match text {
        "" => Value::Null,
        "on" | "off" if defaults.get(name).is_some_and(Value::is_boolean) => (text == "on").into(),
        _ => text.into(),
    };
    let fields =
        field_names().filter_map(|name| Some((name.to_owned(), value(name, form.changed(name)?))));
    let read = serde_json::from_value(fields.collect::<Map<_, _>>().into());
    read.map_err(|error| ApiError::invalid(error.to_string()))
}

/// Renders the form fields for the common domain options.
pub(super) fn fields(form: &Form) -> Markup {
    let field = |option: &FormOption| {
        let field = form.field(option.name, option.label).hint(option.hint);
        let (value, mut choices) = (form.value(option.name), option.choices.to_vec());
        if choices.is_empty() {
            return field.input();
        }
        // Add the current value to the choices if it is not offered, such as a TLS policy with
        // pinned names. Saving the form would otherwise lose it.
        if choices.iter().all(|(offered, _)| *offered != value) {
            choices.push((value, value));
        }
        field.select(&choices)
    };
    html! { div .fields { @for option in FORM_OPTIONS { (field(option)) } } }
}

/// Returns labels and values to display for the common options, and for any other options that
/// differ from their defaults.
pub(super) fn properties(values: &DomainValues) -> Vec<(&'static str, Markup)> {
    let (all, own) = (to_json(values), to_json(&values.unlike(&DEFAULTS)));
    // The second route is shown beside the first.
    let common = FORM_OPTIONS.iter().filter(|it| !it.name.starts_with("second_")).map(|option| {
        let value = text(all.get(option.name));
        (option.label, html! { @if value.is_empty() { "default" } @else { (value) } })
    });
    let is_other =
        |name: &&&str| own.get(**name).is_some() && field_names().all(|one| one != **name);
    let others = html! {
        @for name in DomainValues::FIELDS.iter().filter(is_other) {
            div { code { (name) } ": " (text(own.get(*name))) }
        }
    };
    common.chain([("Other options", others)]).collect()
}
