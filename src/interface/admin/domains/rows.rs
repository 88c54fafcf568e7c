//! Domains as rows.

use mxfleet_cluster::{Domain, Incident, SenderRule, State, Verify, render_duration};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::super::Admin;
use super::recipients::{self, RecipientListRow};
use super::{IncidentRow, MaintenanceRow, OwnershipRow, ReturnPath};

/// A domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DomainRow {
    /// Its name.
    pub name: String,
    /// The customer that owns it.
    pub customer: String,
    /// `mx` or `host:port,...`.
    pub route: String,
    /// `opportunistic`, `require` or `pinned:NAME,...`.
    pub tls: String,
    /// Maximum number of connections from all hosts together to each server; the fleet's default if
    /// absent.
    pub connections_max: Option<u32>,
    /// Overrides the setting `spool.copies`.
    pub copies: Option<String>,
    /// SMTP extensions that are not used: `none`, or a list.
    pub without: String,
    /// The address of the original client is sent with XCLIENT.
    pub xclient: bool,
    /// It is sent with the PROXY protocol.
    pub proxy_protocol: bool,
    /// The hosts present their certificates in the TLS handshake.
    pub client_certificate: bool,
    /// What this host has learned about the domain's servers. Only for a single domain.
    pub workarounds: Vec<WorkaroundRow>,
    /// Whether it is verified. Only for a single domain.
    pub ownership: Option<OwnershipRow>,
    pub blacklist: Blacklisting,
    /// Overrides the setting `blacklist.threshold`.
    pub blacklist_threshold: Option<u64>,
    /// Overrides the setting `blacklist.window`.
    pub blacklist_window: Option<String>,
    /// Overrides the setting `blacklist.hold`.
    pub blacklist_hold: Option<String>,
    pub verify: RecipientCheck,
    /// Overrides the setting `filter.mode`.
    pub filter: Option<String>,
    /// Overrides the setting `filter.on_failure`.
    pub filter_failure: Option<String>,
    /// The score from which on a message is marked as spam.
    pub tag_score: Option<String>,
    /// The score from which on a message is rejected.
    pub reject_score: Option<String>,
    /// Senders whose mail only milters check.
    pub allowed_senders: Vec<String>,
    /// Senders whose mail is rejected.
    pub blocked_senders: Vec<String>,
    /// Its recipient list; absent if mail to any recipient is accepted.
    pub recipients: Option<RecipientListRow>,
    /// The return path of relayed mail.
    pub return_path: ReturnPath,
    /// How long undelivered mail is kept, if that is longer than the setting `queue.lifetime`.
    pub queue_lifetime: Option<String>,
    /// The incident of its servers.
    pub incident: Option<IncidentRow>,
    /// The current or next maintenance of its servers.
    pub maintenance: Option<MaintenanceRow>,
    /// The log index of the last change.
    pub version: u64,
}

/// Whether recipients are blacklisted when their server keeps rejecting them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Blacklisting {
    On,
    Off,
}

/// Whether a domain's servers are asked if a recipient exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RecipientCheck {
    Callout,
    Off,
}

/// What a server needs to accept mail, because it does not work as it announces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkaroundRow {
    /// `name[ip]:port`.
    pub server: String,
    /// Such as `without pipelining`.
    pub workaround: String,
    /// How long it will be used.
    pub expires_in_seconds: u64,
}

/// The first `max` domains of a customer.
pub fn rows_of_customer(admin: &Admin, customer: &str, max: usize) -> Vec<DomainRow> {
    let (state, now) = (&admin.view(), admin.now());
    let domains = state.domains().of_customer(customer).take(max);
    let rows = domains.map(|domain| {
        let incident = state.incidents().of_domain(&domain.name, now);
        domain_row(state, domain, incident.as_ref())
    });
    rows.collect()
}

fn score(tenths: u32) -> String {
    format!("{}.{}", tenths / 10, tenths % 10)
}

fn senders(domain: &Domain, wanted: SenderRule) -> Vec<String> {
    let rules = domain.filter.senders.iter().filter(|(_, rule)| **rule == wanted);
    rules.map(|(sender, _)| sender.clone()).collect()
}

pub(super) fn domain_row(
    state: &State,
    domain: &Domain,
    incident: Option<&Incident<'_>>,
) -> DomainRow {
    let own = &domain.recipients;
    let waiting = state.incidents().waiting(&domain.name);
    DomainRow {
        name: domain.name.clone(),
        customer: domain.customer.clone(),
        route: domain.route.to_string(),
        tls: domain.tls.to_string(),
        connections_max: domain.connections_max,
        copies: domain.copies.map(|rule| rule.as_str().to_owned()),
        without: domain.smtp.without.to_string(),
        xclient: domain.smtp.xclient,
        proxy_protocol: domain.smtp.proxy_protocol,
        client_certificate: domain.smtp.client_certificate,
        workarounds: Vec::new(),
        ownership: None,
        blacklist: if own.blacklist_off { Blacklisting::Off } else { Blacklisting::On },
        blacklist_threshold: own.threshold,
        blacklist_window: own.window_ms.map(render_duration),
        blacklist_hold: own.hold_ms.map(render_duration),
        verify: match own.verify {
            Verify::Off => RecipientCheck::Off,
            Verify::Callout => RecipientCheck::Callout,
        },
        filter: domain.filter.mode.map(|mode| mode.as_str().to_owned()),
        filter_failure: domain.filter.on_failure.map(|rule| rule.as_str().to_owned()),
        tag_score: domain.filter.tag_score.map(score),
        reject_score: domain.filter.reject_score.map(score),
        allowed_senders: senders(domain, SenderRule::Allow),
        blocked_senders: senders(domain, SenderRule::Block),
        recipients: state.recipients().list(&domain.name).map(recipients::row),
        return_path: match state.return_paths().uses_verp(&domain.name) {
            true => ReturnPath::Verp,
            false => ReturnPath::Plain,
        },
        queue_lifetime: waiting.lifetime_ms.map(render_duration),
        incident: incident.map(IncidentRow::new),
        maintenance: waiting.maintenance.map(MaintenanceRow::new),
        version: state.domains().version(&domain.name),
    }
}
