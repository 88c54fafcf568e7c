//! Converts parameters and restrictions to settings of the fleet. Pure.

use std::collections::BTreeMap;

use mxfleet_base::config::Limits;
use mxfleet_cluster::settings::{self, Setting};

use super::address::UNKNOWN;
use super::config::{Config, unbraced, words};
use super::notes::{Notes, Place};
use super::restrictions::{Probe, Walk};
use super::site::Site;
use super::step::{Step, without_keys};

/// An allowlist outweighs all blocklists.
const ALLOWLIST_WEIGHT: i32 = -100;

/// Values by the name of their setting.
pub(super) type Values = BTreeMap<&'static str, String>;

struct Converter<'a> {
    config: &'a Config,
    values: Values,
    notes: &'a mut Notes,
}

pub(super) fn values(site: &Site, notes: &mut Notes) -> Values {
    let config = &site.config;
    let mut converter = Converter { config, values: Values::new(), notes };
    let delimiter = config.get("recipient_delimiter");
    converter.set(settings::recipient::DELIMITER.setting, "recipient_delimiter", delimiter);
    let lifetime = duration(config.get("maximal_queue_lifetime"));
    converter.set(settings::queue::LIFETIME.setting, "maximal_queue_lifetime", &lifetime);
    converter.size();
    converter.milters();
    let usual = site.restrictions.walk(Probe::Nobody);
    converter.restrictions(&usual);
    converter.dns_lists(&usual);
    let foreign = format!("{UNKNOWN}@{UNKNOWN}.invalid");
    let walk = site.restrictions.walk(Probe::Foreign(&foreign));
    let deferral = Step::RejectOtherDomains { is_temporary: true };
    if let Some(place) = walk.rejected_by.filter(|_| walk.reached.contains_key(&deferral)) {
        let reason = "Postfix answers 454 for domains that it does not serve; the fleet 550";
        converter.notes.insert(place.note(reason));
    }
    converter.values
}

impl Converter<'_> {
    fn set(&mut self, setting: &'static Setting, parameter: &str, value: &str) {
        match setting.check(value) {
            Ok(()) => drop(self.values.insert(setting.name, value.to_owned())),
            Err(error) => self.note(parameter, &format!("it is not converted, because {error}")),
        }
    }

    fn note(&mut self, parameter: &str, reason: &str) {
        self.notes.insert(Place::parameter(parameter).note(reason));
    }

    fn size(&mut self) {
        let (theirs, ours) =
            (self.config.of_server("message_size_limit"), Limits::default().message_bytes_max);
        if theirs != ours.to_string() {
            let theirs = if theirs == "0" { "any size" } else { &format!("{theirs} bytes") };
            let reason = format!(
                "Postfix accepts {theirs}, the fleet {ours}; set limits.message_bytes_max in the \
                 configuration file of each host"
            );
            self.note("message_size_limit", &reason);
        }
    }

    fn milters(&mut self) {
        let config = self.config;
        let milters = words(config.of_server("smtpd_milters"));
        if milters.is_empty() {
            return;
        }
        let socket = |milter: &&str| {
            let socket = words(unbraced(milter)).first().copied().unwrap_or_default();
            match socket.strip_prefix("unix:").or(socket.strip_prefix("local:")) {
                Some(path) if path.starts_with('/') => format!("unix:{path}"),
                Some(path) => format!("unix:{}/{path}", config.get("queue_directory")),
                None => socket.to_owned(),
            }
        };
        let sockets = milters.iter().map(socket).collect::<Vec<_>>().join(",");
        self.set(settings::filter::MILTERS.setting, "smtpd_milters", &sockets);
        self.note(
            "smtpd_milters",
            "each host of the fleet must reach these sockets as the user mxfleet, outside of \
             Postfix's chroot; options of single milters are not converted",
        );
        let action = config.of_server("milter_default_action");
        let on_failure = if action == "accept" { "accept" } else { "defer" };
        self.set(settings::filter::ON_FAILURE.setting, "milter_default_action", on_failure);
        if !["accept", "tempfail"].contains(&action) {
            self.note("milter_default_action", "the fleet defers mail while a milter fails");
        }
    }

    fn restrictions(&mut self, usual: &Walk<'_>) {
        let config = self.config;
        let is_permanent = |parameter| config.of_server(parameter).starts_with('5');
        for (step, list) in &usual.reached {
            let reason = match step {
                Step::RejectUnknownSenderDomain => {
                    let code = "unknown_address_reject_code";
                    let value = if is_permanent(code) { "reject" } else { "defer" };
                    self.set(settings::sender::UNKNOWN_DOMAIN.setting, code, value);
                    if is_permanent(code) {
                        continue;
                    }
                    "if the recipient is unknown, too, Postfix may answer 450; the fleet checks \
                     the recipient first, and answers 550"
                }
                Step::RejectUnverified if !is_permanent("unverified_recipient_reject_code") => {
                    "Postfix answers 450 for recipients that a server rejects, the fleet 550"
                }
                Step::Reject => {
                    "Postfix accepts mail only from the clients or senders that are permitted \
                     before this; the fleet accepts it from everybody who is not blocked"
                }
                Step::Other(name) if name == "permit_mx_backup" => {
                    "the fleet is the backup MX only of domains that it knows; add them with \
                     route = \"mx\""
                }
                Step::Other(_) => "the fleet has no such restriction; it is not converted",
                Step::Permit
                | Step::PermitOwnDomains
                | Step::RejectOtherDomains { .. }
                | Step::RejectUnlisted
                | Step::RejectUnverified
                | Step::Access(..)
                | Step::Blocklist(_)
                | Step::Allowlist(_) => continue,
            };
            self.notes.insert(Place::new(list, &step.to_string()).note(reason));
        }
    }

    /// The lists of postscreen keep their weights. Each list of `smtpd` suffices alone.
    fn dns_lists(&mut self, usual: &Walk<'_>) {
        let config = self.config;
        let screen = config.listener().filter(|service| service.program == "postscreen");
        let is_screened =
            screen.is_some() && config.of(screen, "postscreen_dnsbl_action") != "ignore";
        let get = |name, or| if is_screened { config.of(screen, name) } else { or };
        let threshold = get("postscreen_dnsbl_threshold", "1");
        let mut lists: Vec<(Place, String)> = Vec::new();
        for list in words(get("postscreen_dnsbl_sites", "")) {
            lists
                .push((Place::new("postscreen_dnsbl_sites", &without_keys(list)), list.to_owned()));
        }
        for (step, parameter) in &usual.reached {
            let place = Place::new(parameter, &step.to_string());
            if let Step::Blocklist(list) = step {
                lists.push((place, format!("{list}*{threshold}")));
            } else if let Step::Allowlist(list) = step {
                self.notes.insert(place.note(
                    "in the fleet, it outweighs all DNS blocklists, and skips no other check",
                ));
                lists.push((place, format!("{list}*{ALLOWLIST_WEIGHT}")));
            }
        }
        let mut plain = Vec::new();
        for (place, list) in lists {
            if without_keys(&list) == list {
                plain.push(list.strip_suffix("*1").unwrap_or(&list).to_owned());
            } else {
                self.notes.insert(place.note(
                    "its name has a key, which does not belong in this file; remove \
                     filter.dns_lists here, and set all lists with `mxfleet settings set`",
                ));
            }
        }
        if !plain.is_empty() {
            let (lists, parameter) = (plain.join(","), "postscreen_dnsbl_threshold");
            self.set(settings::filter::DNS_LISTS.setting, "reject_rbl_client", &lists);
            self.set(settings::filter::DNS_THRESHOLD.setting, parameter, threshold);
        }
    }
}

/// A time of Postfix whose default unit is the day, as the fleet writes it.
fn duration(text: &str) -> String {
    match text.strip_suffix('w').map(str::parse::<u32>) {
        Some(Ok(weeks)) => format!("{}d", u64::from(weeks) * 7),
        _ if text.ends_with(|c: char| c.is_ascii_digit()) => format!("{text}d"),
        _ => text.to_owned(),
    }
}
