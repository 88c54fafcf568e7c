//! Finds the options of a domain that can have no effect. This module does no I/O.

use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::{Domain, DomainOptions, Extension};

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

fn conflict(options: &DomainOptions) -> Option<&'static str> {
    let skips_tls = [Extension::StartTls, Extension::Ehlo].map(|one| options.without.contains(one));
    let needs_tls = options.tls != TlsPolicy::Opportunistic || options.client_certificate;
    if skips_tls.contains(&true) && needs_tls && !options.implicit_tls {
        return Some("`tls` and `client_certificate` need STARTTLS, which `without` turns off");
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
}
