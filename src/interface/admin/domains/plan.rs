//! Plans the steps that give a domain the values that an operator wants. Pure.

use mxfleet_cluster::{
    Domain, DomainChange, DomainCommand, IncidentCommand, MtaStsCommand, RecipientsCommand,
    ReturnPathCommand, Route, SenderRule, State, WaitingChange, sender_pattern,
};

use super::super::own::{Own, own};
use super::super::protocol::ApiError;
use super::super::steps::{Fault, Plan, ROW, Step};
use super::super::{Answer, domain_name};
use super::{DomainArgs, DomainValues, no_such_domain, parse, recipients};
use crate::delivery::route::FleetIdentity;

/// A domain while it gets its values, one after the other, so that all faults are found.
struct Draft {
    domain: Domain,
    faults: Vec<Fault>,
}

/// The steps for a domain that is `old` now, or new.
pub(in super::super) fn plan(
    us: FleetIdentity<'_>,
    old: Option<&Domain>,
    args: &DomainArgs,
    now_ms: u64,
) -> Plan {
    let (state, values) = (us.fleet, &args.values);
    let mut draft = match old {
        Some(old) => Draft { domain: old.clone(), faults: Vec::new() },
        None => Draft::new(us, &args.name, values)
            .map_err(|error| vec![Fault::new(ROW, error.about("name"))])?,
    };
    draft.set("customer", &values.customer, |domain, id| {
        let id = id.ok_or_else(|| ApiError::invalid("a domain needs a customer"))?;
        domain.customer.clone_from(&state.customers().require(id)?.id);
        Ok(())
    });
    draft.set_route(us, old, values);
    draft.set_delivery(values);
    draft.set_recipient_policy(values);
    draft.set_filter(args);
    let others = draft.other_tables(state, args, now_ms);
    let Draft { domain, faults } = draft;
    if !faults.is_empty() {
        return Err(faults);
    }
    // The other values of the row are valid by now.
    let suspect = match old {
        None if domain.alias_of().is_none() || state.domains().get(&domain.name).is_some() => {
            "name"
        }
        _ if domain.alias_of() != old.and_then(Domain::alias_of) => "alias_of",
        _ => ROW,
    };
    let row = match old {
        None => Some(Step::new(ROW, DomainCommand::Add(domain))),
        Some(old) => {
            let change = DomainChange::between(old, &domain);
            Step::if_needed(state, ROW, DomainCommand::Set { name: domain.name, change })
        }
    };
    Ok(row.map(|step| step.suspecting(suspect)).into_iter().chain(others).collect())
}

impl Draft {
    fn new(us: FleetIdentity<'_>, name: &str, values: &DomainValues) -> Answer<Self> {
        let name = domain_name(name)?;
        if us.is_named(&name) {
            return Err(ApiError::invalid(format!("{name} is a name of this fleet")));
        }
        let domain = Domain::new(&name, "", Route::Mx);
        domain.check()?;
        let is_complete = own(&values.alias_of).is_some()
            || (values.customer.is_some() && own(&values.route).is_some());
        let missing =
            || ApiError::invalid("a new domain needs a customer and a route, or alias_of");
        let faults = (!is_complete).then(|| Fault::new(ROW, missing())).into_iter().collect();
        Ok(Self { domain, faults })
    }

    /// Make a change, unless the domain would be invalid.
    fn change(&mut self, field: &'static str, change: impl FnOnce(&mut Domain) -> Answer<()>) {
        let mut domain = self.domain.clone();
        match change(&mut domain).and_then(|()| Ok(domain.check()?)) {
            Ok(()) => self.domain = domain,
            Err(error) => self.faults.push(Fault::new(field, error)),
        }
    }

    /// Assign a value if it is given; `None` stands for its default.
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

    /// The same for a value that is read by itself, and has a place of its own.
    fn put<T, V>(
        &mut self,
        field: &'static str,
        value: &Option<Own<T>>,
        read: impl FnOnce(Option<&T>) -> Answer<V>,
        place: impl FnOnce(&mut Domain) -> &mut V,
    ) {
        self.set(field, value, |domain, value| read(value).map(|value| *place(domain) = value));
    }

    /// A domain has a route or is an alias. Giving one of the two ends the other.
    fn set_route(&mut self, us: FleetIdentity<'_>, old: Option<&Domain>, values: &DomainValues) {
        let was_alias = old.is_some_and(|old| old.alias_of().is_some());
        let (field, present) =
            if was_alias { ("alias_of", &values.alias_of) } else { ("route", &values.route) };
        match (own(&values.route), own(&values.alias_of)) {
            (None, None) if present.is_none() => {}
            (None, None) | (Some(_), Some(_)) => {
                let error = ApiError::invalid("a domain needs either a route or alias_of");
                self.faults.push(Fault::new(field, error));
            }
            // A route that has become a loop must not stand in the way of other changes.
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

    fn set_delivery(&mut self, values: &DomainValues) {
        let count = |count: Option<&u32>| Ok(count.copied().filter(|count| *count != 0));
        let copies = |text: Option<&String>| parse::word(text, "`off`, `prefer`, `require`");
        let is_on = |is_on: Option<&bool>| Ok(is_on == Some(&true));
        self.put("tls", &values.tls, parse::or_default, |d| &mut d.tls);
        self.put("connections_max", &values.connections_max, count, |d| &mut d.connections_max);
        self.put("copies", &values.copies, copies, |d| &mut d.copies);
        self.put("without", &values.without, parse::or_default, |d| &mut d.smtp.without);
        self.put("xclient", &values.xclient, is_on, |d| &mut d.smtp.xclient);
        self.put("proxy_protocol", &values.proxy_protocol, is_on, |d| &mut d.smtp.proxy_protocol);
        let certificate = &values.client_certificate;
        self.put("client_certificate", certificate, is_on, |d| &mut d.smtp.client_certificate);
    }

    fn set_recipient_policy(&mut self, values: &DomainValues) {
        let is_off = |is_on: Option<&bool>| Ok(is_on == Some(&false));
        let count = |count: Option<&u64>| Ok(count.copied().filter(|count| *count != 0));
        let DomainValues { blacklist_threshold, blacklist_window, blacklist_hold, .. } = values;
        self.put("blacklist", &values.blacklist, is_off, |d| &mut d.recipients.blacklist_off);
        self.put("blacklist_threshold", blacklist_threshold, count, |d| {
            &mut d.recipients.threshold
        });
        self.put("blacklist_window", blacklist_window, parse::duration, |d| {
            &mut d.recipients.window_ms
        });
        self.put("blacklist_hold", blacklist_hold, parse::duration, |d| &mut d.recipients.hold_ms);
        self.put("verify", &values.verify, parse::or_default, |d| &mut d.recipients.verify);
    }

    fn set_filter(&mut self, DomainArgs { values, senders, .. }: &DomainArgs) {
        let mode = |text: Option<&String>| parse::word(text, "`reject`, `tag`, `off`");
        let rule = |text: Option<&String>| parse::word(text, "`accept`, `defer`");
        self.put("filter", &values.filter, mode, |d| &mut d.filter.mode);
        self.put("filter_failure", &values.filter_failure, rule, |d| &mut d.filter.on_failure);
        self.put("tag_score", &values.tag_score, parse::tenths, |d| &mut d.filter.tag_score);
        self.put("reject_score", &values.reject_score, parse::tenths, |d| {
            &mut d.filter.reject_score
        });
        for (field, all, rule) in [
            ("allowed_senders", &values.allowed_senders, SenderRule::Allow),
            ("blocked_senders", &values.blocked_senders, SenderRule::Block),
        ] {
            self.set(field, all, |domain, all| {
                domain.filter.senders.retain(|_, old| *old != rule);
                set_rules(domain, all.map_or(&[], Vec::as_slice), Some(rule))
            });
        }
        for (field, some, rule) in [
            ("allowed_senders", &senders.allow_senders, Some(SenderRule::Allow)),
            ("blocked_senders", &senders.block_senders, Some(SenderRule::Block)),
            (ROW, &senders.forget_senders, None),
        ] {
            if !some.is_empty() {
                self.change(field, |domain| set_rules(domain, some, rule));
            }
        }
    }

    /// The steps for the values that are not part of the domain's row.
    fn other_tables(&mut self, state: &State, args: &DomainArgs, now_ms: u64) -> Vec<Step> {
        let (name, values) = (&self.domain.name, &args.values);
        let return_path = values.return_path.as_ref().map(|Own(text)| {
            let verp = parse::is_verp(text.as_ref())?;
            let set = ReturnPathCommand::Set { domain: name.clone(), verp };
            Ok((verp != state.return_paths().uses_verp(name))
                .then(|| Step::new("return_path", set)))
        });
        let lifetime = values.queue_lifetime.as_ref().map(|Own(text)| {
            let (ms, domains) = (parse::duration(text.as_ref())?, vec![name.clone()]);
            let set = IncidentCommand::SetWaiting { domains, change: WaitingChange::Lifetime(ms) };
            let differs = ms != state.incidents().waiting(name).lifetime_ms;
            Ok(differs.then(|| Step::new("queue_lifetime", set)))
        });
        let outage = values.outage_recipients.as_ref().map(|Own(text)| {
            let accept = parse::or_default(text.as_ref())?;
            let set = RecipientsCommand::SetOutage { domain: name.clone(), accept };
            let differs = accept != state.recipients().during_outage(name);
            Ok(differs.then(|| Step::new("outage_recipients", set)))
        });
        let mta_sts = values.mta_sts.as_ref().map(|Own(text)| {
            let mode = parse::or_default(text.as_ref())?;
            let set = MtaStsCommand::Set { domain: name.clone(), mode };
            Ok((mode != state.mta_sts().mode(name)).then(|| Step::new("mta_sts", set)))
        });
        let planned = [
            ("recipients", Some(list(state, name, args, now_ms))),
            ("outage_recipients", outage),
            ("return_path", return_path),
            ("queue_lifetime", lifetime),
            ("mta_sts", mta_sts),
        ];
        let steps = planned.into_iter().filter_map(|(field, step)| {
            step?.map_err(|error| self.faults.push(Fault::new(field, error))).ok().flatten()
        });
        steps.collect()
    }
}

fn set_rules(domain: &mut Domain, senders: &[String], rule: Option<SenderRule>) -> Answer<()> {
    for sender in senders {
        let typed = sender.trim().to_ascii_lowercase();
        // Older rules for networks are stored as they were typed.
        let pattern = match domain.filter.senders.contains_key(&typed) {
            true => typed,
            false => {
                sender_pattern(&typed).map_err(|error| ApiError::invalid(error.to_string()))?
            }
        };
        match rule {
            Some(rule) => domain.filter.senders.insert(pattern, rule),
            None => domain.filter.senders.remove(&pattern),
        };
    }
    Ok(())
}

/// The step for the recipient list.
fn list(state: &State, domain: &str, args: &DomainArgs, now_ms: u64) -> Answer<Option<Step>> {
    let old = state.recipients().list(domain);
    let (mut entries, warning) =
        match (&args.list.entries, &args.values.recipients, args.no_recipients) {
            (None, None, false) => return Ok(None),
            (Some(lines), None, false) => recipients::parse(domain, lines)?,
            (None, Some(Own(Some(entries))), false) => (recipients::exact(domain, entries)?, None),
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
    // The order of a list: addresses, then patterns.
    entries.sort_unstable_by(|a, b| (a.contains('*'), a).cmp(&(b.contains('*'), b)));
    entries.dedup();
    if old.is_some_and(|old| old.iter().eq(&entries)) {
        return Ok(None);
    }
    args.list.check(state, domain, &entries, now_ms)?;
    Ok(Some(Step::list(domain, entries, warning)))
}
