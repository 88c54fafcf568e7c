//! Converts Postfix's parameters and restrictions to settings of the fleet. This module does no
//! I/O.

use std::collections::BTreeMap;

use mxfleet_cluster::settings::{self, Setting, SettingKind};

use super::address::UNLISTED_NAME;
use super::config::{Config, split_list, unbraced};
use super::notes::{Notes, Place, Risk};
use super::restrictions::{Evaluation, POSTSCREEN, Probe, is_enforced};
use super::site::Site;
use super::step::{Step, without_keys};

/// The weight of a DNS allowlist, chosen to outweigh all blocklists.
const ALLOWLIST_WEIGHT: i32 = -100;

/// The converted values of the fleet's settings, by setting name.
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
    converter.set(settings::sender::BLOCK_SCOPE.setting, "smtpd_sender_restrictions", "envelope");
    converter.convert_message_size();
    converter.convert_milters();
    let usual = site.restrictions.evaluate(Probe::Nobody);
    converter.convert_restrictions(&usual);
    converter.convert_dns_lists(&usual);
    let foreign = format!("{UNLISTED_NAME}@{UNLISTED_NAME}.invalid");
    let walk = site.restrictions.evaluate(Probe::Foreign(&foreign));
    let deferral = Step::RejectOtherDomains { is_temporary: true };
    if let Some(place) = walk.rejected_by.filter(|_| walk.reached.contains_key(&deferral)) {
        let reason = "Postfix answers 454 for domains that it does not serve; the fleet 550";
        converter.notes.insert(place.note(Risk::Other, reason));
    }
    converter.values
}

impl Converter<'_> {
    fn set(&mut self, setting: &'static Setting, parameter: &str, value: &str) {
        match setting.check(value) {
            Ok(()) => drop(self.values.insert(setting.name, value.to_owned())),
            Err(error) => {
                let note =
                    Place::parameter(parameter).note(Risk::Setup, "the fleet has no such value");
                self.notes.insert(note.with_detail(error.to_string()));
            }
        }
    }

    fn note(&mut self, parameter: &str, risk: Risk, cause: &'static str) {
        self.notes.insert(Place::parameter(parameter).note(risk, cause));
    }

    /// Converts `message_size_limit` to the nearest size that the fleet allows. In Postfix, 0 means
    /// no limit.
    fn convert_message_size(&mut self) {
        let (setting, parameter) = (settings::smtp::MESSAGE_SIZE_MAX.setting, "message_size_limit");
        let text = self.config.get_for_smtpd(parameter);
        let (SettingKind::Size { min, max }, Ok(theirs)) = (setting.kind, text.parse::<u64>())
        else {
            return self.set(setting, parameter, text);
        };
        let ours = if theirs == 0 { max.0 } else { theirs.clamp(min.0, max.0) };
        if ours != theirs {
            self.note(parameter, Risk::Setup, "smtp.message_size_max gets the nearest value");
        }
        self.set(setting, parameter, &ours.to_string());
    }

    fn convert_milters(&mut self) {
        let config = self.config;
        let milters = split_list(config.get_for_smtpd("smtpd_milters"));
        if milters.is_empty() {
            return;
        }
        let socket = |milter: &&str| {
            let socket = split_list(unbraced(milter)).first().copied().unwrap_or_default();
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
            Risk::Setup,
            "each host must reach these sockets as the user mxfleet; their options are left out",
        );
        let action = config.get_for_smtpd("milter_default_action");
        let on_failure = if action == "accept" { "accept" } else { "defer" };
        self.set(settings::filter::ON_FAILURE.setting, "milter_default_action", on_failure);
        if !["accept", "tempfail"].contains(&action) {
            self.note(
                "milter_default_action",
                Risk::Other,
                "the fleet defers mail while a milter fails",
            );
        }
    }

    fn convert_restrictions(&mut self, usual: &Evaluation<'_>) {
        let config = self.config;
        let is_permanent = |parameter| config.get_for_smtpd(parameter).starts_with('5');
        for (step, list) in &usual.reached {
            let reason = match step {
                Step::RejectUnknownSenderDomain => {
                    let code = "unknown_address_reject_code";
                    let value = if is_permanent(code) { "reject" } else { "defer" };
                    self.set(settings::sender::UNKNOWN_DOMAIN.setting, code, value);
                    if is_permanent(code) {
                        continue;
                    }
                    "for a recipient that is unknown, too, Postfix may answer 450, the fleet 550"
                }
                Step::RejectUnverified if !is_permanent("unverified_recipient_reject_code") => {
                    "Postfix answers 450 for recipients that a server rejects, the fleet 550"
                }
                Step::Reject => {
                    "Postfix accepts only permitted clients or senders, the fleet all but blocked ones"
                }
                Step::Other(name) if name == "permit_mx_backup" => {
                    let cause = "the fleet is the backup MX only of domains that you add to it";
                    self.notes.insert(Place::new(list, name).note(Risk::Mail, cause));
                    continue;
                }
                Step::Other(_) => "the fleet has no such restriction",
                Step::Permit
                | Step::PermitOwnDomains
                | Step::RejectOtherDomains { .. }
                | Step::RejectUnlisted
                | Step::RejectUnverified
                | Step::Access(..)
                | Step::Blocklist(_)
                | Step::Allowlist(_) => continue,
            };
            self.notes.insert(Place::new(list, &step.to_string()).note(Risk::Other, reason));
        }
    }

    /// Converts the DNS lists. The lists of postscreen keep their weights, and each blocklist of
    /// `smtpd` gets enough weight to reject mail alone.
    fn convert_dns_lists(&mut self, usual: &Evaluation<'_>) {
        let config = self.config;
        let threshold = match is_enforced(config, "postscreen_dnsbl_action") {
            true => config.get_for_service(config.listener(), "postscreen_dnsbl_threshold"),
            false => "1",
        };
        let (mut plain, mut lacks_allowlist) = (Vec::new(), false);
        for (step, parameter) in &usual.reached {
            let list = match step {
                Step::Blocklist(list) if *parameter == POSTSCREEN => list.clone(),
                Step::Blocklist(list) => format!("{list}*{threshold}"),
                Step::Allowlist(list) => format!("{list}*{ALLOWLIST_WEIGHT}"),
                _ => continue,
            };
            if without_keys(&list) == list {
                plain.push(list.strip_suffix("*1").unwrap_or(&list).to_owned());
            } else {
                lacks_allowlist |= list.contains("*-");
                self.notes.insert(Place::new(parameter, &step.to_string()).note(
                    Risk::Setup,
                    "the name of a DNS list has a key; set filter.dns_lists outside of this file",
                ));
            }
        }
        if !plain.is_empty() && !lacks_allowlist {
            let (lists, parameter) = (plain.join(","), "postscreen_dnsbl_threshold");
            self.set(settings::filter::DNS_LISTS.setting, "reject_rbl_client", &lists);
            self.set(settings::filter::DNS_THRESHOLD.setting, parameter, threshold);
        }
    }
}

/// Converts a Postfix time value, whose default unit is the day, to the fleet's syntax for
/// durations.
fn duration(text: &str) -> String {
    match text.strip_suffix('w').map(str::parse::<u32>) {
        Some(Ok(weeks)) => format!("{}d", u64::from(weeks) * 7),
        _ if text.ends_with(|c: char| c.is_ascii_digit()) => format!("{text}d"),
        _ => text.to_owned(),
    }
}
