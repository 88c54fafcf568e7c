//! The values of a domain as fields of a form and as text. Pure.

use maud::{Markup, html};
use mxfleet_admin::domains::{DEFAULTS, DomainValues};
use mxfleet_admin::protocol::ApiError;
use serde_json::{Map, Value};

use super::super::forms::Form;
use crate::components::counted;

/// An option that the form has.
struct Offered {
    /// Its field in [`DomainValues`].
    name: &'static str,
    label: &'static str,
    hint: &'static str,
    /// Value and label. Without any, the value is typed.
    choices: &'static [(&'static str, &'static str)],
}

/// The common options. The others need the command line or the API.
const OFFERED: &[Offered] = &[
    Offered {
        name: "tls",
        label: "TLS",
        hint: "From us to its server.",
        choices: &[
            ("opportunistic", "opportunistic"),
            ("encrypt", "encrypt (any certificate)"),
            ("require", "require (valid certificate)"),
        ],
    },
    Offered {
        name: "filter",
        label: "Spam filter",
        hint: "What happens to spam.",
        choices: &[("", "default"), ("reject", "reject"), ("tag", "tag"), ("off", "off")],
    },
    Offered {
        name: "verify",
        label: "Verify recipients",
        hint: "A callout asks its server first.",
        choices: &[("off", "off"), ("callout", "callout")],
    },
    Offered {
        name: "blacklist",
        label: "Blacklist",
        hint: "For recipients that its server rejects.",
        choices: &[("on", "on"), ("off", "off")],
    },
    Offered {
        name: "mta_sts",
        label: "MTA-STS",
        hint: "We host its policy. Needs DNS records.",
        choices: &[("off", "off"), ("testing", "testing"), ("enforce", "enforce")],
    },
    Offered {
        name: "queue_lifetime",
        label: "Queue lifetime",
        hint: "Longer than the default, such as 14d.",
        choices: &[],
    },
];

/// The fields of the form that are no options.
const PLACES: [&str; 3] = ["customer", "route", "alias_of"];

fn names() -> impl Iterator<Item = &'static str> {
    PLACES.into_iter().chain(OFFERED.iter().map(|option| option.name))
}

/// The values by the names that the API and the command line use.
fn by_name(values: &DomainValues) -> Value {
    serde_json::json!(values)
}

fn text(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null | Value::Object(_)) => String::new(),
        Some(Value::Bool(is_on)) => if *is_on { "on" } else { "off" }.to_owned(),
        Some(Value::Number(number)) => number.to_string(),
        Some(Value::String(text)) => text.clone(),
        Some(Value::Array(senders)) => counted(senders.len() as u64, "sender"),
    }
}

/// The fields of the form for a domain with these values.
pub(super) fn saved(values: &DomainValues) -> Vec<(&'static str, String)> {
    let values = by_name(values);
    names().map(|name| (name, text(values.get(name)))).collect()
}

/// The values that were changed in a form. An empty field restores the default.
pub(super) fn changed(form: &Form) -> Result<DomainValues, ApiError> {
    let defaults = by_name(&DEFAULTS);
    let value = |name: &str, text: &str| match text {
        "" => Value::Null,
        "on" | "off" if defaults.get(name).is_some_and(Value::is_boolean) => (text == "on").into(),
        _ => text.into(),
    };
    let fields =
        names().filter_map(|name| Some((name.to_owned(), value(name, form.changed(name)?))));
    let read = serde_json::from_value(fields.collect::<Map<_, _>>().into());
    read.map_err(|error| ApiError::invalid(error.to_string()))
}

/// The fields for the options.
pub(super) fn fields(form: &Form) -> Markup {
    let field = |option: &Offered| {
        let field = form.field(option.name, option.label).hint(option.hint);
        let (value, mut choices) = (form.value(option.name), option.choices.to_vec());
        if choices.is_empty() {
            return field.input();
        }
        // Such as pinned names, which would be lost otherwise.
        if choices.iter().all(|(offered, _)| *offered != value) {
            choices.push((value, value));
        }
        field.select(&choices)
    };
    html! { div .fields { @for option in OFFERED { (field(option)) } } }
}

/// Labels and values: the common options, and the others that differ from their defaults.
pub(super) fn properties(values: &DomainValues) -> Vec<(&'static str, Markup)> {
    let (all, own) = (by_name(values), by_name(&values.unlike(&DEFAULTS)));
    let common = OFFERED.iter().map(|option| {
        let value = text(all.get(option.name));
        (option.label, html! { @if value.is_empty() { "default" } @else { (value) } })
    });
    let is_other = |name: &&&str| own.get(**name).is_some() && names().all(|one| one != **name);
    let others = html! {
        @for name in DomainValues::FIELDS.iter().filter(is_other) {
            div { code { (name) } ": " (text(own.get(*name))) }
        }
    };
    common.chain([("Other options", others)]).collect()
}
