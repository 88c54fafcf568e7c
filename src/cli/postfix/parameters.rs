//! Sorts the lines of `postconf -n` into those that the import converts and all others. This module
//! does no I/O.

use mxfleet_base::smtp::printable;
use mxfleet_state::settings;
use mxfleet_state::settings::{SettingKind, Settings};

use super::config::Config;

/// The parameters that become domains, routes, TLS options and recipient lists.
const CONVERTED: [&str; 11] = [
    "parent_domain_matches_subdomains",
    "recipient_delimiter",
    "relay_domains",
    "relay_recipient_maps",
    "relay_transport",
    "relayhost",
    "smtp_tcp_port",
    "smtp_tls_policy_maps",
    "smtp_tls_security_level",
    "smtp_tls_wrappermode",
    "transport_maps",
];

/// Returns the settings without which the fleet would reject mail that Postfix accepts.
pub(super) fn settings(config: &Config) -> Vec<(&'static str, String)> {
    let mut values = Vec::new();
    if let Some(value) = delimiter(config) {
        values.push((settings::recipient::DELIMITER.setting.name, value.to_owned()));
    }
    if let Some(bytes) = larger_size_limit(config) {
        values.push((settings::smtp::MESSAGE_SIZE_MAX.setting.name, bytes.to_string()));
    }
    values
}

/// Returns `recipient_delimiter`, if the fleet can use it.
pub(super) fn delimiter(config: &Config) -> Option<&str> {
    let value = config.get("recipient_delimiter");
    settings::recipient::DELIMITER.setting.check(value).is_ok().then_some(value)
}

/// Returns `message_size_limit` if it exceeds the fleet's default, capped at the fleet's maximum.
fn larger_size_limit(config: &Config) -> Option<u64> {
    let key = settings::smtp::MESSAGE_SIZE_MAX;
    let SettingKind::Size { max, .. } = key.setting.kind else { return None };
    let bytes = match config.get_for_smtpd("message_size_limit").parse().ok()? {
        0 => max.0, // no limit
        bytes => max.0.min(bytes),
    };
    (bytes > Settings::default().get(key)).then_some(bytes)
}

/// Returns the name of each other line of `postconf -n`, and of each option `-o` in
/// `master.cf`. Their values are left out, because they may contain passwords and keys.
pub(super) fn unconverted(config: &Config) -> Vec<String> {
    let is_left_out = |name: &&String| !CONVERTED.contains(&name.as_str());
    let mut lines: Vec<String> = config.written.iter().filter(is_left_out).cloned().collect();
    if delimiter(config).is_none() {
        lines.push("recipient_delimiter".to_owned());
    }
    if !config.get("relayhost").is_empty() {
        lines.push("relayhost (for bounces)".to_owned());
    }
    for service in config.all_services() {
        for name in service.overrides.keys() {
            lines.push(format!("{name} (of {} in master.cf)", service.name));
        }
    }
    lines.iter().map(|line| printable(line)).collect()
}
