//! Finds the options of a domain that can have no effect. This module does no I/O.

use mxfleet_state::domains::{Domain, DomainOptions, Extension};
use mxfleet_state::settings::{self, FilterMode};
use mxfleet_state::{State, TlsPolicy};

use super::DomainValues;
use crate::Answer;
use crate::protocol::ApiError;
use crate::steps::{FieldError, WHOLE_ROW};

/// Returns the error for a change from `old` to `new` that sets an option in vain. What was so
/// before does not block other changes.
pub(super) fn check(old: Option<&Domain>, new: &Domain) -> Option<FieldError> {
    let why = match new.alias_of() {
        Some(target) => {
            let before = old.map(|old| old.options.non_default()).unwrap_or_default();
            let mut options = new.options.non_default();
            options.retain(|name, text| name != "mta_sts" && before.get(name) != Some(text));
            let had = |pattern, rule| old.is_some_and(|old| old.senders.get(pattern) == Some(rule));
            let has_new_rule = new.senders.iter().any(|(pattern, rule)| !had(pattern, rule));
            let name =
                options.into_keys().next().or(has_new_rule.then(|| "a sender rule".into()))?;
            format!(
                "{name} has no effect on an alias, which follows its target; set it for {target}"
            )
        }
        None => {
            let is_new = |why: &_| old.and_then(|old| conflict(&old.options)) != Some(*why);
            conflict(&new.options).filter(is_new)?.to_owned()
        }
    };
    Some(FieldError::new(WHOLE_ROW, ApiError::invalid(why)))
}

/// Fails if a command changes an option that another option or a setting overrides. A file for
/// `apply` may have such an option, because an export keeps it for the time when it counts again.
pub(super) fn check_given(state: &State, old: Option<&Domain>, given: &DomainValues) -> Answer<()> {
    // So may a whole row, which is a copy of what another domain has.
    if given.options().count() == DomainOptions::NAMES.len() {
        return Ok(());
    }
    let before = old.map(|old| old.options.clone()).unwrap_or_default();
    let mut options = before.clone();
    // Planning has checked the second route, which may be written with an international name.
    for (name, text) in given.options().filter(|(name, _)| *name != "second_route") {
        options.set(name, &text)?;
    }
    let (changed, own) = (options.unlike(&before), options.non_default());
    for name in changed.keys().filter(|name| own.contains_key(*name)) {
        if let Some(when) = overridden(state, &options, name) {
            return Err(ApiError::invalid(format!("{name} has no effect {when}")).for_field(name));
        }
    }
    Ok(())
}

/// Returns the condition that keeps the option `name` from having an effect, if one holds.
fn overridden(state: &State, options: &DomainOptions, name: &str) -> Option<&'static str> {
    let fleet = state.settings();
    let (is_overridden, when) = match name {
        "tag_score" | "reject_score" => (
            options.filter.unwrap_or(fleet.get(settings::filter::MODE)) == FilterMode::Off,
            "while the domain's filter is off",
        ),
        "blacklist_threshold" | "blacklist_window" | "blacklist_hold" => {
            (!options.blacklist, "while the domain's blacklist is off")
        }
        "queue_lifetime" => (
            options.queue_lifetime? < fleet.get(settings::queue::LIFETIME),
            "below the setting queue.lifetime",
        ),
        "message_size_max" => (
            options.message_size_max?.0 > fleet.get(settings::smtp::MESSAGE_SIZE_MAX),
            "above the setting smtp.message_size_max",
        ),
        _ => return None,
    };
    is_overridden.then_some(when)
}

fn conflict(options: &DomainOptions) -> Option<&'static str> {
    let skips_tls = [Extension::StartTls, Extension::Ehlo].map(|one| options.without.contains(one));
    let needs_tls = options.tls != TlsPolicy::Opportunistic || options.client_certificate;
    if skips_tls.contains(&true) && needs_tls && !options.implicit_tls {
        return Some("`tls` and `client_certificate` need STARTTLS, which `without` turns off");
    }
    if options.second_tls.is_some() && options.second_route.is_none() {
        return Some("second_tls has no effect without second_route");
    }
    let (tag, reject) = options.tag_score.zip(options.reject_score)?;
    (tag.tenths() > reject.tenths()).then_some("tag_score has no effect above reject_score")
}

#[cfg(test)]
mod tests {
    use mxfleet_state::Route;
    use mxfleet_state::senders::SenderRule;

    use super::*;

    #[test]
    fn an_option_is_refused_when_it_is_set_in_vain() {
        let alias = Route::Alias("acme.test".to_owned());
        for (route, options, is_refused) in [
            (&alias, &[("filter", "tag")][..], true),
            (&alias, &[("mta_sts", "testing")], false),
            (&Route::Mx, &[("tls", "require"), ("without", "starttls")], true),
            (&Route::Mx, &[("tls", "require"), ("without", "dsn")], false),
            (&Route::Mx, &[("tag_score", "9"), ("reject_score", "8")], true),
            (&Route::Mx, &[("tag_score", "8"), ("reject_score", "8")], false),
        ] {
            let mut domain = Domain::new("other.test", "acme", route.clone());
            options.iter().for_each(|(name, text)| domain.options.set(name, text).unwrap());
            assert_eq!(check(None, &domain).is_some(), is_refused, "{options:?}");
            assert!(check(Some(&domain), &domain).is_none(), "{options:?}");
        }
        let mut domain = Domain::new("other.test", "acme", alias);
        domain.senders.insert("spam.test".to_owned(), SenderRule::Block);
        assert!(check(None, &domain).is_some());
    }

    #[test]
    fn an_option_that_is_overridden_cannot_be_given_but_may_stay() {
        let mut old = Domain::new("acme.test", "acme", Route::Mx);
        old.options.set("tag_score", "5").unwrap();
        for (given, is_refused) in [
            (r#"{"filter": "off"}"#, false),
            (r#"{"filter": "off", "tag_score": "6"}"#, true),
            (r#"{"blacklist": false, "blacklist_hold": "1d"}"#, true),
            (r#"{"queue_lifetime": "1d"}"#, true),
            (r#"{"queue_lifetime": "14d"}"#, false),
            (r#"{"queue_lifetime": "0s"}"#, false),
            (r#"{"message_size_max": "900MiB"}"#, true),
        ] {
            let values = serde_json::from_str(given).unwrap();
            let checked = check_given(&State::default(), Some(&old), &values);
            assert_eq!(checked.is_err(), is_refused, "{given}");
        }
    }
}
