//! The letters to a customer whose server fails, and works again. Pure.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use mxfleet_cluster::{Cause, Customer, Incident, ProblemKind, State, settings, spell_duration};

use crate::base::system::clock::millis;
use crate::service::customers::mail::{Letter, moment, paragraph};

/// Domains that are listed; a customer with more sees the pattern.
const DOMAINS_MAX: usize = 20;

/// The letter when incidents have started. They are not empty.
pub(super) fn start(state: &State, customer: &Customer, incidents: &[Incident<'_>]) -> Letter {
    let service = state.settings().get(settings::site::TITLE);
    let kinds: BTreeSet<ProblemKind> = incidents.iter().map(|incident| incident.kind).collect();
    let since_ms = incidents.iter().map(|incident| incident.since_ms).min().unwrap_or_default();
    let mut body = format!(
        "Dear {},\n\n{}\n\n",
        customer.name,
        paragraph(&format!(
            "{service} is having problems delivering mail for your domains to your mail server. \
             Mail that we could not deliver yet is waiting in our queue."
        ))
    );
    // Writing to a string cannot fail.
    for incident in incidents.iter().take(DOMAINS_MAX) {
        let _ = write!(
            body,
            "    Domain:   {}\n    Problem:  {}\n    Since:    {}\n    Details:  {}\n\n",
            incident.domain,
            words(incident.kind),
            moment(incident.since_ms),
            incident.reply,
        );
    }
    if incidents.len() > DOMAINS_MAX {
        let _ = write!(body, "    and {} more domains\n\n", incidents.len() - DOMAINS_MAX);
    }
    for kind in &kinds {
        let _ = write!(body, "{}\n\n", paragraph(advice(*kind)));
    }
    if incidents.iter().any(|incident| incident.cause == Cause::Path) {
        body.push_str(&paragraph(
            "Some of our hosts can deliver to your server, and others cannot. Please check that \
             your mail server and firewall allow all of our addresses.",
        ));
        body.push_str("\n\n");
    }
    body.push_str(&addresses(state));
    body.push_str(&lifetime(state, incidents, since_ms));
    let id = format!("incident-{since_ms}.{}", customer.id);
    Letter { subject: subject(&kinds).to_owned(), id, body }
}

/// The letter when the incidents of these domains have ended.
pub(super) fn end(state: &State, customer: &Customer, domains: &[String]) -> Letter {
    let service = state.settings().get(settings::site::TITLE);
    let problem = paragraph(&format!(
        "{service} no longer has problems with the mail server of these domains:"
    ));
    let mut body = format!("Dear {},\n\n{problem}\n\n", customer.name);
    for domain in domains.iter().take(DOMAINS_MAX) {
        let _ = writeln!(body, "    {domain}");
    }
    if domains.len() > DOMAINS_MAX {
        let _ = writeln!(body, "    and {} more domains", domains.len() - DOMAINS_MAX);
    }
    body.push('\n');
    body.push_str(&paragraph(
        "The waiting mail is being delivered. If there is a lot of it, that may take some time. \
         You do not have to do anything.",
    ));
    let letters = state.incidents().letters(&customer.id);
    let sent_ms = letters.sent_ms.last().copied().unwrap_or_default();
    let id = format!("incident-end-{sent_ms}.{}.{}", domains.len(), customer.id);
    Letter { subject: "Your mail server is working again".to_owned(), id, body }
}

fn subject(kinds: &BTreeSet<ProblemKind>) -> &'static str {
    match kinds.first() {
        _ if kinds.len() > 1 => "Action required: your mail servers do not accept your mail",
        Some(ProblemKind::RejectsRelay) => "Action required: your mail server rejects your mail",
        Some(ProblemKind::RejectsRecipients) => {
            "Action required: your mail server rejects all recipients"
        }
        Some(ProblemKind::Incompatible) => {
            "Action required: your mail server lacks a required feature"
        }
        Some(ProblemKind::Slow) => "Your mail server is very slow",
        Some(ProblemKind::Loop) => "Action required: your mail is routed back to us",
        Some(ProblemKind::Down) | None => "Action required: we cannot reach your mail server",
    }
}

/// What is wrong, as customers read it in letters and on their page.
pub fn words(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::Down => "the server cannot be reached",
        ProblemKind::RejectsRelay => "the server rejects mail from us",
        ProblemKind::RejectsRecipients => "the server rejects all recipients",
        ProblemKind::Slow => "the server is very slow",
        ProblemKind::Incompatible => "the server lacks a required feature",
        ProblemKind::Loop => "the mail is routed back to us",
    }
}

fn advice(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::Down => {
            "Please check that your mail server is running, and that it can be reached from the \
             Internet on its port. If it has a new address, please let us know."
        }
        ProblemKind::RejectsRelay => {
            "Your mail server is rejecting all mail from our hosts, not just individual messages. \
             Please allow our addresses, and exempt them from blocklists, SPF and DMARC checks, \
             and rate limits."
        }
        ProblemKind::RejectsRecipients => {
            "Your mail server rejects recipients that exist. Please check its user directory \
             (LDAP, Active Directory), its disk space and its mail filter."
        }
        ProblemKind::Slow => {
            "Your mail server takes a very long time to accept a message. Please check its load, \
             its DNS servers and its mail filter, and exempt our addresses from delays \
             (tarpitting)."
        }
        ProblemKind::Incompatible => {
            "Your mail server answers, but we cannot deliver to it in the required way: with TLS \
             and a valid certificate, or with XCLIENT. The details above state what is missing. \
             Please check its certificate and its settings, or let us know if the requirement \
             should change."
        }
        ProblemKind::Loop => {
            "The name or address at which we look for your mail server leads back to us. If we are \
             your backup MX, your own server needs an MX record with a lower preference number \
             than ours. Otherwise please send us a name or address that leads to your server."
        }
    }
}

fn addresses(state: &State) -> String {
    let hosts = state.hosts().delivering();
    let rows = hosts.flat_map(|(host, addresses)| {
        addresses.into_iter().map(|address| format!("    {address}  ({})\n", host.name))
    });
    let rows: String = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    format!("We deliver from these addresses:\n\n{rows}\n")
}

/// What happens to the mail, and what the customer can do about it.
fn lifetime(state: &State, incidents: &[Incident<'_>], since_ms: u64) -> String {
    let lifetimes = incidents.iter().map(|i| state.incidents().lifetime(Some(i.domain)));
    let lifetime = lifetimes.min().unwrap_or_default();
    let lifetime_ms = millis(lifetime);
    let mut text = paragraph(&format!(
        "We keep each message for {}, try again regularly, and deliver everything as soon as your \
         server accepts it. From {} on, messages that still cannot be delivered expire; we notify \
         their senders where possible. We will email you again when the problem is resolved.",
        spell_duration(lifetime_ms),
        moment(since_ms.saturating_add(lifetime_ms)),
    ));
    if let Some(site) = state.settings().get(settings::site::URL) {
        let _ = write!(
            text,
            "\n\n{}\n{site}/customer",
            paragraph(
                "On your customer page you can see the waiting mail, keep it for longer, announce \
                 maintenance, and start the delivery:"
            )
        );
        let _ = write!(text, "\n\nSteps for common mail servers:\n{site}/help/delivery");
    }
    text
}
