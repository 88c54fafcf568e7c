//! Plans the steps that give a domain the values that an operator wants. This module does no I/O.

use std::collections::BTreeSet;

use mxfleet_delivery::route::FleetIdentity;
use mxfleet_state::domains::{Claim, Domain, DomainChange, DomainCommand, DomainOptions};
use mxfleet_state::recipients::RecipientsCommand;
use mxfleet_state::senders::{SenderRule, pattern_to_change, sender_pattern};
use mxfleet_state::settings::Phrases;
use mxfleet_state::{Route, State};
use mxfleet_util::UnixTime;

use super::super::own::{Own, explicit_value};
use super::super::protocol::ApiError;
use super::super::steps::{FieldError, Plan, Step, WHOLE_ROW};
use super::super::{Answer, domain_name};
use super::effect;
use super::{DomainArgs, DomainValues, no_such_domain, parse, recipients, second};

/// A domain that receives its new values one at a time, so that all invalid values are reported
/// together.
struct DomainBuilder {
    domain: Domain,
    faults: Vec<FieldError>,
}

/// Plans the steps that change the domain `old` as `args` request, or that add the domain if `old`
/// is `None`.
pub(in super::super) fn plan(
    us: FleetIdentity<'_>,
    old: Option<&Domain>,
    args: &DomainArgs,
    claim: Claim,
    now: UnixTime,
) -> Plan {
    let (state, values) = (us.fleet, &args.values);
    let mut draft = match old {
        Some(old) => DomainBuilder { domain: old.clone(), faults: Vec::new() },
        None => DomainBuilder::new(us, &args.name, values)
            .map_err(|error| vec![FieldError::new(WHOLE_ROW, error.for_field("name"))])?,
    };
    draft.set("customer", &values.customer, |domain, id| {
        let id = id.ok_or_else(|| ApiError::invalid("a domain needs a customer"))?;
        let customer = &state.customers().require(id)?.id;
        if domain.customer != *customer {
            // These are the words and the second server of the former customer.
            domain.options.unknown_replies = Phrases::default();
            (domain.options.second_route, domain.options.second_tls) = (None, None);
        }
        domain.transfer(customer, claim);
        Ok(())
    });
    draft.set_route(us, old, values);
    for (name, text) in values.options() {
        draft.change(name, |domain| match name {
            "second_route" => set_second_route(us, domain, &text),
            _ => Ok(domain.options.set(name, &text)?),
        });
    }
    draft.set_senders(args);
    let DomainBuilder { domain, mut faults } = draft;
    faults.extend(effect::check(old, &domain));
    let is_new_period = old.is_none_or(|old| old.customer != domain.customer);
    let list =
        recipient_list_step(state, is_new_period, &domain, args, now).unwrap_or_else(|error| {
            faults.push(FieldError::new("recipients", error));
            None
        });
    let second_list =
        second::list_steps(state, is_new_period, &domain, args).unwrap_or_else(|error| {
            faults.push(FieldError::new(second::FIELD, error));
            Vec::new()
        });
    if !faults.is_empty() {
        return Err(faults);
    }
    // `suspect` is the field to blame if the state refuses the command. All other values have been
    // validated by now.
    let suspect = match old {
        None if domain.alias_of().is_none() || state.domains().get(&domain.name).is_some() => {
            "name"
        }
        _ if domain.alias_of() != old.and_then(Domain::alias_of) => "alias_of",
        _ => WHOLE_ROW,
    };
    let row = match old {
        None => Some(Step::new(WHOLE_ROW, DomainCommand::Add(Domain { claim, ..domain }))),
        Some(old) => {
            let change = DomainChange::between(old, &domain);
            Step::if_needed(state, WHOLE_ROW, DomainCommand::Set { name: domain.name, change })
        }
    };
    Ok(row
        .map(|step| step.with_suspect_field(suspect))
        .into_iter()
        .chain(list)
        .chain(second_list)
        .collect())
}

impl DomainBuilder {
    fn new(us: FleetIdentity<'_>, name: &str, values: &DomainValues) -> Answer<Self> {
        let name = domain_name(name)?;
        if us.is_named(&name) {
            return Err(ApiError::invalid(format!("{name} is a name of this fleet")));
        }
        let domain = Domain::new(&name, "", Route::Mx);
        domain.check()?;
        let is_complete = explicit_value(&values.alias_of).is_some()
            || (values.customer.is_some() && explicit_value(&values.route).is_some());
        let missing =
            || ApiError::invalid("a new domain needs a customer and a route, or alias_of");
        let faults =
            (!is_complete).then(|| FieldError::new(WHOLE_ROW, missing())).into_iter().collect();
        Ok(Self { domain, faults })
    }

    /// Applies `change`, or records a fault for `field` if the domain would be invalid.
    fn change(&mut self, field: &'static str, change: impl FnOnce(&mut Domain) -> Answer<()>) {
        let mut domain = self.domain.clone();
        match change(&mut domain).and_then(|()| Ok(domain.check()?)) {
            Ok(()) => self.domain = domain,
            Err(error) => self.faults.push(FieldError::new(field, error)),
        }
    }

    /// Calls `assign` if `value` is given, passing `None` to restore the default.
    fn set<T>(
        &mut self,
        field: &'static str,
        value: &Option<Own<T>>,
        assign: impl FnOnce(&mut Domain, Option<&T>) -> Answer<()>,
    ) {
        if let Some(Own(value)) = value {
            self.change(field, |domain| assign(domain, value.as_ref()));
        }
    }

    /// Sets the route or the alias target. A domain has exactly one of the two, so each replaces
    /// the other.
    fn set_route(&mut self, us: FleetIdentity<'_>, old: Option<&Domain>, values: &DomainValues) {
        let was_alias = old.is_some_and(|old| old.alias_of().is_some());
        let (field, present) =
            if was_alias { ("alias_of", &values.alias_of) } else { ("route", &values.route) };
        let is_transfer = old.is_some_and(|old| old.customer != self.domain.customer);
        match (explicit_value(&values.route), explicit_value(&values.alias_of)) {
            (None, None) if is_transfer => {
                let error = ApiError::invalid(
                    "a change of the customer must name the route or alias_of, so that the new \
                     customer's mail does not go to the former customer's server",
                );
                self.faults.push(FieldError::new(field, error));
            }
            (None, None) if present.is_none() => {}
            (None, None) | (Some(_), Some(_)) => {
                let error = ApiError::invalid("a domain needs either a route or alias_of");
                self.faults.push(FieldError::new(field, error));
            }
            // An unchanged route is not validated again, so that a route that has become a loop
            // does not block other changes.
            (Some(text), None) if old.is_some_and(|old| old.route.to_string() == *text) => {}
            (Some(text), None) => self.change("route", |domain| {
                domain.route = parse::route(us, text)?;
                Ok(())
            }),
            (None, Some(text)) => self.change("alias_of", |domain| {
                let name = domain_name(text)?;
                let target = us.fleet.domains().get(&name).ok_or_else(|| no_such_domain(&name))?;
                if domain.customer.is_empty() {
                    domain.customer.clone_from(&target.customer);
                }
                domain.route = Route::Alias(name);
                Ok(())
            }),
        }
    }

    fn set_senders(&mut self, DomainArgs { values, senders, .. }: &DomainArgs) {
        let patterns = |all, some: &[String]| -> BTreeSet<String> {
            let all: &[String] = explicit_value(all).map_or(&[], Vec::as_slice);
            all.iter().chain(some).filter_map(|text| sender_pattern(text).ok()).collect()
        };
        let allowed = patterns(&values.allowed_senders, &senders.allow_senders);
        let blocked = patterns(&values.blocked_senders, &senders.block_senders);
        if let Some(both) = allowed.intersection(&blocked).next() {
            let error = ApiError::invalid(format!("{both} cannot be both allowed and blocked"));
            self.faults.push(FieldError::new("blocked_senders", error));
        }
        for (field, all, rule) in [
            ("allowed_senders", &values.allowed_senders, SenderRule::Allow),
            ("blocked_senders", &values.blocked_senders, SenderRule::Block),
        ] {
            self.set(field, all, |domain, all| {
                domain.senders.retain(|_, old| *old != rule);
                set_rules(domain, all.map_or(&[], Vec::as_slice), Some(rule))
            });
        }
        for (field, some, rule) in [
            ("allowed_senders", &senders.allow_senders, Some(SenderRule::Allow)),
            ("blocked_senders", &senders.block_senders, Some(SenderRule::Block)),
            (WHOLE_ROW, &senders.forget_senders, None),
        ] {
            if !some.is_empty() {
                self.change(field, |domain| set_rules(domain, some, rule));
            }
        }
    }
}

/// Sets or removes the second route. As with the first, an unchanged one is not validated again.
fn set_second_route(us: FleetIdentity<'_>, domain: &mut Domain, text: &str) -> Answer<()> {
    let options = &mut domain.options;
    if text == DomainOptions::DEFAULT {
        (options.second_route, options.second_tls) = (None, None);
    } else if options.second_route.as_ref().is_none_or(|old| old.to_string() != text) {
        options.second_route = Some(parse::route(us, text)?);
    }
    Ok(())
}

fn set_rules(domain: &mut Domain, senders: &[String], rule: Option<SenderRule>) -> Answer<()> {
    for sender in senders {
        let pattern = pattern_to_change(sender, rule, &domain.senders)
            .map_err(|error| ApiError::invalid(error.to_string()))?;
        match rule {
            Some(rule) => domain.senders.insert(pattern, rule),
            None => domain.senders.remove(&pattern),
        };
    }
    Ok(())
}

/// Returns the step that replaces or removes the recipient list, or `None` if the list stays as it
/// is.
fn recipient_list_step(
    state: &State,
    is_new_period: bool,
    row: &Domain,
    args: &DomainArgs,
    now: UnixTime,
) -> Answer<Option<Step>> {
    let domain = &row.name;
    let old = state.recipients().list(domain).filter(|_| !is_new_period);
    let (mut entries, warning) =
        match (&args.list.entries, &args.values.recipients, args.no_recipients) {
            (None, None, false) => return Ok(None),
            (Some(lines), None, false) => recipients::parse(domain, lines)?,
            (None, Some(Own(Some(entries))), false) => {
                (recipients::parse_exact(domain, entries)?, None)
            }
            (None, Some(Own(None)), _) | (None, None, true) => {
                let remove = RecipientsCommand::Remove { domain: domain.to_owned() };
                return Ok(old.map(|_| Step::new("recipients", remove)));
            }
            (Some(_), _, _) | (None, Some(_), true) => {
                return Err(ApiError::invalid(
                    "set only one of `recipients`, `entries` and `no_recipients`",
                ));
            }
        };
    // The entries are sorted like a stored list, addresses before patterns, so that the two can be
    // compared.
    entries.sort_unstable_by(|a, b| (a.contains('*'), a).cmp(&(b.contains('*'), b)));
    entries.dedup();
    if old.is_some_and(|old| old.iter().eq(&entries)) {
        return Ok(None);
    }
    args.list.check((!is_new_period).then_some(state), domain, &entries, now)?;
    Ok(Some(Step::replace_recipient_list(
        "recipients",
        row,
        domain.clone(),
        entries,
        Vec::from_iter(warning),
    )))
}
