//! Lists the parameters and services that are not converted. Pure.
//!
//! A parameter is listed unless it is known to be converted or to have no effect on acceptance,
//! next hop and recipient. Values are never shown, because they may be passwords.

use super::config::{Config, Service, words};
use super::networks;
use super::notes::{MASTER_CF, Notes, Place};

/// Converted if `main.cf` has them. In all these lists, `*` stands for any beginning or end.
const CONVERTED: &str = "\
    mydestination myorigin relay_domains relayhost virtual_maps virtual_alias_domains \
    virtual_alias_maps virtual_mailbox_domains transport_maps relocated_maps canonical_maps \
    canonical_classes recipient_canonical_maps recipient_canonical_classes local_transport \
    virtual_transport relay_transport default_transport recipient_delimiter \
    parent_domain_matches_subdomains maximal_queue_lifetime fallback_relay";

/// Also converted as options of the SMTP server.
const OF_SERVER: &str = "\
    *_restrictions smtpd_restriction_classes smtpd_reject_unlisted_recipient \
    local_recipient_maps virtual_mailbox_maps relay_recipient_maps smtpd_milters \
    milter_default_action message_size_limit unknown_address_reject_code \
    unverified_recipient_reject_code postscreen_dnsbl_* smtpd_service_name";

/// Also converted as options of an SMTP client.
const OF_CLIENT: &str = "\
    smtp_fallback_relay smtp_tcp_port smtp_dns_support_level disable_dns_lookups \
    smtp_tls_policy_maps smtp_tls_security_level smtp_enforce_tls smtp_tls_enforce_peername \
    smtp_tls_secure_cert_match smtp_tls_verify_cert_match";

/// Files, logs, texts, tuning, and details of features that are listed or converted as a whole.
const WITHOUT_EFFECT: &str = "\
    *_directory *_path *_timeout *_time *_ttl *_delay *_limit *_limit_exceptions *_concurrency \
    *_feedback *_loglevel *_cache_database *_cache_map *_reject_footer *_reject_reason *_banner \
    *_notice_recipient *_cost *_discount *_loan compatibility_level myhostname mydomain \
    inet_interfaces inet_protocols proxy_interfaces biff append_dot_mydomain mail_name mail_owner \
    setgid_group syslog_* maillog_* debug* notify_classes enable_long_queue_ids multi_instance_* \
    default_database_type import_environment export_environment proxy_read_maps \
    disable_vrfy_command smtputf8_enable show_user_unknown_table_name bounce_* smtpd_delay_* \
    local_header_rewrite_clients alias_maps alias_database home_mailbox mailbox_command \
    virtual_mailbox_base virtual_uid_maps virtual_gid_maps virtual_minimum_uid lmtp_* tls_* \
    tlsproxy_* smtp_connection_* smtp_host_lookup smtp_helo_name smtp_address_preference \
    smtp_use_tls smtp_tls_note_starttls_offer smtp_tls_CApath smtpd_use_tls smtpd_tls_auth_only \
    smtpd_tls_received_header smtpd_tls_key_file smtpd_tls_CA* smtpd_tls_dh* smtpd_tls_eecdh* \
    *_protocols *_ciphers smtp_sasl_security_options smtp_sasl_tls_security_options \
    smtp_sasl_password_maps smtpd_sasl_type smtpd_sasl_local_domain smtpd_sasl_security_options \
    smtpd_sasl_authenticated_header broken_sasl_auth_clients smtpd_peername_lookup \
    smtpd_forbid_* milter_protocol milter_macro_* *_macros non_smtpd_milters address_verify_map \
    master_service_disable smtpd_authorized_xclient_hosts smtpd_authorized_xforward_hosts";

fn has(list: &str, name: &str) -> bool {
    list.split(' ').any(|item| match (item.strip_prefix('*'), item.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (_, Some(start)) => name.starts_with(start),
        (None, None) => name == item,
    })
}

pub(super) fn list(config: &Config, notes: &mut Notes) {
    for (name, value) in &config.written {
        let is_converted = [CONVERTED, OF_SERVER, OF_CLIENT].iter().any(|list| has(list, name));
        let differs = config.defaults.get(name).is_some_and(|default| !is_same(default, value));
        let reason = reason(name, value).filter(|_| differs && !is_converted);
        notes.extend(reason.map(|reason| Place::parameter(name).note(reason)));
    }
    if !config.get("relayhost").is_empty() {
        notes.insert(Place::parameter("relayhost").note(
            "it is converted for relayed mail; for bounces and notifications, set \
             delivery.smarthost",
        ));
    }
    for service in config.all_services() {
        let is = |other: Option<&Service>| other.is_some_and(|other| std::ptr::eq(other, service));
        let converted = match service.program.as_str() {
            "smtpd" | "postscreen" if is(config.listener()) || is(config.server()) => OF_SERVER,
            "smtpd" | "postscreen" => {
                notes.insert(Place::new(MASTER_CF, &service.name).note(
                    "only the SMTP service that receives mail from the Internet is converted",
                ));
                continue;
            }
            "smtp" => OF_CLIENT,
            "cleanup" | "trivial-rewrite" | "qmgr" => "",
            _ => continue,
        };
        for (name, value) in &service.overrides {
            let differs = config.defaults.contains_key(name) && !is_same(config.get(name), value);
            let reason = reason(name, value).filter(|_| differs && !has(converted, name));
            let place = Place::new(MASTER_CF, &format!("{} -o {name}", service.name));
            notes.extend(reason.map(|reason| place.note(reason)));
        }
    }
}

fn is_same(one: &str, other: &str) -> bool {
    words(&one.to_lowercase()) == words(&other.to_lowercase())
}

/// Why a parameter that is not converted matters; `None` if it does not.
fn reason(name: &str, value: &str) -> Option<&'static str> {
    let is_loopback = |word: &&str| {
        networks::parse(word).is_some_and(|network| network.addr().to_canonical().is_loopback())
    };
    Some(match name {
        "mynetworks" if words(value).iter().all(is_loopback) => return None,
        "smtpd_tls_security_level" if value != "encrypt" => return None,
        _ if has(WITHOUT_EFFECT, name) => return None,
        "mynetworks" | "mynetworks_style" | "smtpd_sasl_auth_enable" => {
            "the fleet relays no outgoing mail, and treats these clients as strangers"
        }
        "smtpd_tls_cert_file" | "smtpd_tls_chain_files" | "smtpd_tls_eccert_file" => {
            "add the certificate to [[smtp.certificates]] in the configuration file of each host"
        }
        "smtp_tls_CAfile" => "set delivery.ca_file in the configuration file of each host",
        "smtp_sasl_auth_enable" => "the fleet does not log in to customers' servers",
        "content_filter" | "smtpd_proxy_filter" | "header_checks" | "body_checks" => {
            "the fleet has no such filter; use filter.milters or filter.rspamd"
        }
        "smtpd_upstream_proxy_protocol" | "postscreen_upstream_proxy_protocol" => {
            "set smtp.proxies in the configuration file of each host"
        }
        _ => "it may affect which mail is accepted or where it goes, and is not converted",
    })
}
