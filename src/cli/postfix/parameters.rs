//! Lists the Postfix parameters and services that are not converted. This module does no I/O.
//!
//! A parameter is listed unless it is known to be converted or to have no effect that a sender or a
//! customer's server could observe. Names are exact, each checked against postconf(5). Values are
//! never shown, because they may be passwords.

use std::net::IpAddr;

use super::config::{Config, Service, split_list};
use super::networks;
use super::notes::{MASTER_CF, Notes, Place, Risk};

/// The parameters that are converted only if they are set in `main.cf`.
const GLOBAL_PARAMETERS: &str = "\
    mydestination myorigin relay_domains relayhost virtual_maps virtual_alias_domains \
    virtual_alias_maps virtual_mailbox_domains transport_maps relocated_maps canonical_maps \
    canonical_classes recipient_canonical_maps recipient_canonical_classes local_transport \
    virtual_transport relay_transport default_transport recipient_delimiter \
    parent_domain_matches_subdomains maximal_queue_lifetime fallback_relay \
    default_destination_recipient_limit smtp_destination_recipient_limit \
    relay_destination_recipient_limit default_destination_concurrency_limit \
    smtp_destination_concurrency_limit relay_destination_concurrency_limit";

/// The parameters that are converted both from `main.cf` and from the SMTP server's options in
/// `master.cf`.
const SERVER_PARAMETERS: &str = "\
    smtpd_client_restrictions smtpd_helo_restrictions smtpd_sender_restrictions \
    smtpd_recipient_restrictions smtpd_relay_restrictions smtpd_data_restrictions \
    smtpd_end_of_data_restrictions smtpd_restriction_classes smtpd_reject_unlisted_recipient \
    local_recipient_maps virtual_mailbox_maps relay_recipient_maps smtpd_milters \
    milter_default_action message_size_limit unknown_address_reject_code \
    unverified_recipient_reject_code smtpd_service_name postscreen_access_list \
    postscreen_denylist_action postscreen_blacklist_action postscreen_dnsbl_sites \
    postscreen_dnsbl_action postscreen_dnsbl_threshold";

/// The parameters that are converted both from `main.cf` and from an SMTP client's options in
/// `master.cf`.
const CLIENT_PARAMETERS: &str = "\
    smtp_fallback_relay smtp_tcp_port smtp_dns_support_level disable_dns_lookups \
    smtp_tls_policy_maps smtp_tls_security_level smtp_enforce_tls smtp_tls_enforce_peername \
    smtp_tls_secure_cert_match smtp_tls_verify_cert_match smtp_tls_wrappermode \
    smtp_never_send_ehlo smtp_discard_ehlo_keywords";

/// The parameters that need no note. They concern files, logs, caches, local mail, or details of
/// features that get a note as a whole.
const WITHOUT_EFFECT: &str = "\
    command_directory config_directory daemon_directory data_directory html_directory \
    manpage_directory meta_directory queue_directory readme_directory sample_directory \
    shlib_directory mail_spool_directory mailq_path newaliases_path sendmail_path mail_owner \
    setgid_group compatibility_level myhostname mydomain inet_interfaces proxy_interfaces \
    smtpd_banner mail_name syslog_name syslog_facility maillog_file maillog_file_prefixes \
    debug_peer_level debug_peer_list smtp_tls_loglevel smtpd_tls_loglevel notify_classes \
    enable_long_queue_ids multi_instance_enable multi_instance_directories multi_instance_name \
    multi_instance_wrapper default_database_type import_environment export_environment \
    proxy_read_maps in_flow_delay default_process_limit address_verify_map postscreen_cache_map \
    smtp_tls_session_cache_database smtpd_tls_session_cache_database tls_random_source biff \
    append_dot_mydomain local_header_rewrite_clients alias_maps alias_database home_mailbox \
    mailbox_command mailbox_size_limit virtual_mailbox_base virtual_mailbox_limit virtual_uid_maps \
    virtual_gid_maps virtual_minimum_uid non_smtpd_milters milter_protocol disable_vrfy_command \
    show_user_unknown_table_name smtp_use_tls smtp_tls_note_starttls_offer smtp_tls_key_file \
    smtpd_use_tls smtpd_tls_auth_only smtpd_tls_key_file smtp_sasl_security_options \
    smtp_sasl_tls_security_options smtp_sasl_password_maps smtpd_sasl_type smtpd_sasl_path \
    smtpd_sasl_local_domain smtpd_sasl_security_options broken_sasl_auth_clients \
    master_service_disable";

/// The parameters that are not converted although they can change where mail arrives.
const DIVERTING: &str = "\
    always_bcc recipient_bcc_maps sender_bcc_maps smtp_generic_maps smtpd_command_filter \
    sender_dependent_relayhost_maps sender_dependent_default_transport_maps masquerade_classes \
    smtp_host_lookup smtp_dns_reply_filter";

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|item| item == name)
}

pub(super) fn note_unconverted(config: &Config, notes: &mut Notes) {
    for (name, value) in &config.written {
        let is_converted = [GLOBAL_PARAMETERS, SERVER_PARAMETERS, CLIENT_PARAMETERS]
            .iter()
            .any(|list| has(list, name));
        let differs = config.defaults.get(name).is_some_and(|default| !is_same(default, value));
        let reason = risk_and_cause(name, value).filter(|_| differs && !is_converted);
        notes.extend(reason.map(|(risk, why)| Place::parameter(name).note(risk, why)));
    }
    if !config.get("relayhost").is_empty() {
        notes.insert(
            Place::parameter("relayhost")
                .note(Risk::Setup, "for bounces and notifications, set delivery.smarthost"),
        );
    }
    for address in source_addresses(config.get("inet_interfaces")) {
        let why = "Postfix delivers from this address; run `mxfleet host set --outbound`";
        notes.insert(
            Place::parameter("inet_interfaces").note(Risk::Setup, why).with_detail(address),
        );
    }
    for service in config.all_services() {
        let is = |other: Option<&Service>| other.is_some_and(|other| std::ptr::eq(other, service));
        let converted = match service.program.as_str() {
            "smtpd" | "postscreen" if is(config.listener()) || is(config.smtpd()) => {
                SERVER_PARAMETERS
            }
            "smtpd" | "postscreen" => {
                notes.insert(Place::new(MASTER_CF, &service.name).note(
                    Risk::Other,
                    "only the SMTP service that receives mail from the Internet is converted",
                ));
                continue;
            }
            "smtp" => CLIENT_PARAMETERS,
            "cleanup" | "trivial-rewrite" | "qmgr" => "",
            _ => continue,
        };
        for (name, value) in &service.overrides {
            let differs = config.defaults.contains_key(name) && !is_same(config.get(name), value);
            let reason = risk_and_cause(name, value).filter(|_| differs && !has(converted, name));
            let place = Place::new(MASTER_CF, &format!("{} -o {name}", service.name));
            notes.extend(reason.map(|(risk, why)| place.note(risk, why)));
        }
    }
}

/// Returns the addresses from which Postfix delivers because each is the only one of its family in
/// `inet_interfaces` (postconf(5)). Hostnames are included, since they may stand for such an
/// address.
fn source_addresses(interfaces: &str) -> Vec<&str> {
    let words = split_list(interfaces);
    let address = |word: &str| word.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let is_source = |word: &&str| match address(word) {
        Some(own) => {
            let all = words.iter().filter_map(|word| address(word));
            !own.is_loopback() && all.filter(|other| other.is_ipv4() == own.is_ipv4()).count() == 1
        }
        None => !["all", "loopback-only", "localhost"].contains(&&*word.to_lowercase()),
    };
    words.iter().copied().filter(is_source).collect()
}

fn is_same(one: &str, other: &str) -> bool {
    split_list(&one.to_lowercase()) == split_list(&other.to_lowercase())
}

/// Returns the risk and the cause to report for an unconverted parameter, or `None` if the
/// parameter does not matter.
fn risk_and_cause(name: &str, value: &str) -> Option<(Risk, &'static str)> {
    let is_loopback = |word: &&str| {
        networks::parse(word).is_some_and(|network| network.addr().to_canonical().is_loopback())
    };
    let setup = |cause| Some((Risk::Setup, cause));
    match name {
        "mynetworks" if split_list(value).iter().all(is_loopback) => None,
        "smtpd_tls_security_level" if value != "encrypt" => None,
        "smtpd_forbid_bare_newline" if ["yes", "normalize"].contains(&value) => None,
        "smtp_tls_CApath" if value == "/etc/ssl/certs" => None,
        _ if has(WITHOUT_EFFECT, name) => None,
        _ if has(DIVERTING, name) => {
            Some((Risk::Mail, "Postfix may deliver to other recipients or servers than the fleet"))
        }
        _ if name == "soft_bounce" || name.ends_with("reject_code") && value.starts_with('4') => {
            Some((Risk::Mail, "Postfix defers mail that the fleet may reject"))
        }
        "smtp_sasl_auth_enable" => Some((Risk::Mail, "the fleet does not log in to next hops")),
        "smtpd_tls_cert_file"
        | "smtpd_tls_chain_files"
        | "smtpd_tls_eccert_file"
        | "smtp_tls_cert_file"
        | "smtp_tls_chain_files"
        | "smtp_tls_eccert_file" => {
            setup("add the certificate to [[smtp.certificates]] on each host")
        }
        "smtp_tls_CAfile" | "smtp_tls_CApath" => setup("set delivery.ca_file on each host"),
        "inet_protocols" => setup("set delivery.inet_protocols on each host"),
        "smtp_bind_address" | "smtp_bind_address6" => setup("run `mxfleet host set --outbound`"),
        "smtp_helo_name" => setup("the fleet greets servers with node.hostname"),
        "smtpd_upstream_proxy_protocol" | "postscreen_upstream_proxy_protocol" => {
            setup("set smtp.proxies on each host")
        }
        "mynetworks" | "mynetworks_style" | "smtpd_sasl_auth_enable" => {
            Some((Risk::Other, "the fleet relays no outgoing mail"))
        }
        "content_filter" | "smtpd_proxy_filter" | "header_checks" | "body_checks" => {
            Some((Risk::Other, "the fleet has no such filter; use filter.milters or filter.rspamd"))
        }
        _ => Some((Risk::Other, "the parameter is not converted")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_address_of_a_family_is_a_source() {
        assert_eq!(source_addresses("192.0.2.2, [2001:db8::2]"), ["192.0.2.2", "[2001:db8::2]"]);
        assert_eq!(source_addresses("mx.example.test"), ["mx.example.test"]);
        for interfaces in ["all", "loopback-only", "127.0.0.1", "192.0.2.2 127.0.0.1"] {
            assert!(source_addresses(interfaces).is_empty(), "{interfaces}");
        }
    }
}
