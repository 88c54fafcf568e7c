//! Formats the diagnostics that operators receive with a message: whether its author is authentic,
//! and the state of the author's customer. This module does no I/O.

use std::fmt::Write as _;

use mxfleet_base::smtp::{Address, Authentication, field};
use mxfleet_base::system::clock::format_time;
use mxfleet_cluster::{
    Customer, CustomerStatus, Domain, DomainOptions, MigrationStep, NotificationResult, Notified,
    Survey, UnixTime,
};

/// The most customers that are shown for an author who is a contact of several.
pub(crate) const CUSTOMERS_MAX: usize = 3;
/// Maximum number of domains that are shown for a customer.
pub(crate) const DOMAINS_MAX: usize = 50;
/// Maximum number of failures that are shown for a customer.
pub(crate) const FAILURES_MAX: usize = 20;
/// The maximum size of the diagnostics. Lines that do not fit are dropped.
const TEXT_BYTES_MAX: usize = 48 * 1024;

/// The facts about how a message to a role address arrived, and from whom.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival<'a> {
    /// The name of the host that received the message.
    pub host: &'a str,
    /// The queue ID of the message.
    pub id: &'a str,
    /// When the message arrived, in RFC 5322 format.
    pub date: &'a str,
    /// The HELO name and IP address of the sending client.
    pub client: &'a str,
    /// The MAIL FROM address, which is empty for the null reverse-path.
    pub mail_from: &'a str,
    /// The address in the message's From field.
    pub author: Option<&'a Address>,
    /// The results of SPF and DKIM, if available.
    pub found: Option<&'a Authentication>,
    /// Whether SPF or DKIM confirms the author's domain.
    pub is_authors: bool,
}

/// What the diagnostics show about a customer that has the author as a contact.
#[derive(Debug, Clone)]
pub(crate) struct CustomerDiagnosis<'a> {
    pub customer: &'a Customer,
    /// The MX names assigned to the customer.
    pub names: &'a [String],
    /// The number of the newest migration and the customer's part in it.
    pub migration: Option<(u64, &'a MigrationStep)>,
    /// The customer's domains, up to `DOMAINS_MAX`.
    pub domains: Vec<DomainDiagnosis<'a>>,
    /// The total number of the customer's domains, including unlisted ones.
    pub domains_in_all: usize,
    /// One line for each recent delivery failure, the newest last.
    pub failures: Vec<String>,
    /// The reasons why the listed queues and failures may be incomplete, such as a host that did
    /// not answer.
    pub problems: Vec<String>,
}

/// What the diagnostics show about one domain of a customer.
#[derive(Debug, Clone)]
pub(crate) struct DomainDiagnosis<'a> {
    pub row: &'a Domain,
    /// The number of blacklisted recipients, if available.
    pub blacklisted: Option<u64>,
    /// When blacklisting of the domain's recipients was frozen, if it is.
    pub frozen_since: Option<UnixTime>,
    /// A description of the domain's open incident.
    pub incident: Option<String>,
    /// One line for each host that has queued mail for the domain.
    pub queues: Vec<String>,
}

/// Formats the diagnostics as plain text.
pub(crate) fn render(arrival: &Arrival<'_>, customers: &[CustomerDiagnosis<'_>]) -> String {
    let mut out = BoundedText::default();
    let Arrival { host, id, date, client, mail_from, .. } = arrival;
    out.add(&format!("{host} received this message on {date} as {id} from {client},"));
    out.add(&format!("return path <{mail_from}>. The original is attached."));
    out.add("");
    out.add(&describe_author(arrival, customers));
    for diagnosis in customers {
        out.add("");
        write_customer(&mut out, diagnosis);
    }
    out.text
}

fn describe_author(arrival: &Arrival<'_>, customers: &[CustomerDiagnosis<'_>]) -> String {
    let findings = arrival.found.map_or_else(
        || "SPF and DKIM could not be checked".to_owned(),
        |found| {
            let signed = found.dkim.iter().map(|s| format!("{} {}", s.domain, s.result.as_str()));
            let signed: Vec<String> = signed.collect();
            let signed = if signed.is_empty() { "none".to_owned() } else { signed.join(", ") };
            format!("SPF {}, DKIM {signed}", found.spf.as_str())
        },
    );
    let Some(author) = arrival.author else {
        return format!("Author: no single valid address. ({findings})");
    };
    let whose = match customers {
        [] => "not a contact of any customer".to_owned(),
        all => {
            let ids: Vec<&str> =
                all.iter().map(|diagnosis| diagnosis.customer.id.as_str()).collect();
            format!("a contact of {}", ids.join(", "))
        }
    };
    let known = match arrival.is_authors {
        true => "authenticated",
        false => "NOT authenticated: the author may be forged",
    };
    format!("Author: {author}, {whose}; {known}. ({findings})")
}

fn write_customer(out: &mut BoundedText, diagnosis: &CustomerDiagnosis<'_>) {
    let CustomerDiagnosis { customer, names, .. } = diagnosis;
    let status = match customer.status {
        CustomerStatus::Active => "active",
        CustomerStatus::Suspended => "SUSPENDED: its mail is deferred with 450",
    };
    out.add(&format!("Customer {} ({}): {status}", customer.id, customer.name));
    out.add(&format!("MX names: {}", or_none(names)));
    match diagnosis.migration {
        None => out.add("Migration: none"),
        Some((number, step)) => write_migration(out, number, step),
    }
    for problem in &diagnosis.problems {
        out.add(&format!("Queues and failures are INCOMPLETE: {problem}"));
    }
    out.add(&format!("Domains: {}", diagnosis.domains_in_all));
    for domain in &diagnosis.domains {
        let Domain { name, route, options: DomainOptions { tls, .. }, .. } = domain.row;
        out.add(&format!("  {name}: route {route}, TLS {tls}"));
        domain.incident.iter().for_each(|text| out.add(&format!("    INCIDENT: {text}")));
        domain.queues.iter().for_each(|text| out.add(&format!("    queue {text}")));
        if domain.queues.is_empty() {
            out.add("    queue: empty");
        }
        let frozen = match domain.frozen_since {
            Some(at) => format!("; FROZEN since {}", format_time(at)),
            None => String::new(),
        };
        let listed = domain.blacklisted.map_or("unavailable".to_owned(), |n| n.to_string());
        out.add(&format!("    blacklisted recipients: {listed}{frozen}"));
    }
    if diagnosis.domains_in_all > diagnosis.domains.len() {
        out.add(&format!("  and {} more", diagnosis.domains_in_all - diagnosis.domains.len()));
    }
    if diagnosis.failures.is_empty() {
        out.add("Recent failures: none");
    } else {
        out.add("Recent failures, the newest last:");
        diagnosis.failures.iter().for_each(|line| out.add(&format!("  {line}")));
    }
}

fn write_migration(out: &mut BoundedText, number: u64, step: &MigrationStep) {
    let notified = match step.notified {
        Notified::No => "not notified yet".to_owned(),
        Notified::NoContact => "not notified: it has no contact".to_owned(),
        Notified::Yes { at } if matches!(step.result(), Some(NotificationResult::Failed(_))) => {
            format!("not reached: the notification of {} has failed", format_time(at))
        }
        Notified::Yes { at } => format!("notified on {}", format_time(at)),
    };
    let seen = match step.survey {
        Survey::Unknown => "its MX records were not seen",
        Survey::Old { .. } => "its MX records still contain retiring names",
        Survey::Moved { .. } => "its MX records have moved",
        Survey::Elsewhere { .. } => "its MX records have no name of ours",
    };
    out.add(&format!("Migration {number}: {notified}; {seen}"));
    out.add(&format!("  from {} to {}", or_none(&step.before), or_none(&step.after)));
}

fn or_none(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// A text buffer that drops the lines that would exceed `TEXT_BYTES_MAX`.
#[derive(Default)]
struct BoundedText {
    text: String,
}

impl BoundedText {
    fn add(&mut self, line: &str) {
        let line = field::sanitize(line, true);
        if self.text.len() + line.len() < TEXT_BYTES_MAX {
            let _ = writeln!(self.text, "{line}"); // writing to a String cannot fail
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::authentication::{Checked, Finding, Signature};
    use mxfleet_cluster::TlsPolicy;

    use super::*;

    fn acme() -> Customer {
        Customer {
            id: "acme".into(),
            name: "Acme\r\n\x1b[2J".into(),
            contacts: vec!["Jane@acme.test".into()],
            status: CustomerStatus::Active,
        }
    }

    fn domain(name: &str) -> Domain {
        Domain {
            options: DomainOptions { tls: TlsPolicy::Require, ..Default::default() },
            ..Domain::new(name, "acme", "mail.acme.test:25".parse().unwrap())
        }
    }

    fn diagnostics(is_authors: bool, domains: usize) -> String {
        let author = Address::parse("jane@acme.test", false).unwrap();
        let signature = Signature { result: Finding::Pass, domain: "acme.test".into() };
        let found = Authentication {
            by: "mx1.relay.test".into(),
            checked: Checked::Sender,
            spf: Finding::SoftFail,
            dkim: vec![signature],
            dmarc: None,
        };
        let arrival = Arrival {
            host: "mx1.relay.test",
            id: "Q1",
            date: "Mon, 24 Nov 2025 16:00:01 +0000",
            client: "client.test[192.0.2.7]",
            mail_from: "jane@acme.test",
            author: Some(&author),
            found: Some(&found),
            is_authors,
        };
        let (customer, row) = (acme(), domain("acme.test"));
        let step = MigrationStep {
            before: vec!["mx1.relay.test".into()],
            after: vec!["mx-e.relay.test".into()],
            notified: Notified::Yes { at: UnixTime::EPOCH },
            survey: Survey::Old { at: UnixTime::EPOCH },
            ..MigrationStep::default()
        };
        let diagnosis = DomainDiagnosis {
            row: &row,
            blacklisted: Some(7),
            frozen_since: Some(UnixTime::EPOCH),
            incident: None,
            queues: vec![
                "on mx1: 12 messages, the oldest 4h old; failing: connection refused".into(),
            ],
        };
        let diagnosis = CustomerDiagnosis {
            customer: &customer,
            names: &["mx1.relay.test".to_owned()],
            migration: Some((7, &step)),
            domains: vec![diagnosis; domains.min(DOMAINS_MAX)],
            domains_in_all: domains,
            failures: vec!["550 5.1.1 no\r\nsuch user".into()],
            problems: Vec::new(),
        };
        render(&arrival, &[diagnosis])
    }

    #[test]
    fn diagnostics_describe_author_and_customer() {
        let text = diagnostics(true, 1);
        for part in [
            "as Q1 from client.test[192.0.2.7],\nreturn path <jane@acme.test>",
            "Author: jane@acme.test, a contact of acme; authenticated. \
             (SPF softfail, DKIM acme.test pass)\n",
            "MX names: mx1.relay.test\n",
            "Migration 7: notified on 1970-01-01 00:00 UTC; its MX records still contain retiring \
             names\n",
            "  from mx1.relay.test to mx-e.relay.test\n",
            "  acme.test: route mail.acme.test:25, TLS require\n",
            "    queue on mx1: 12 messages, the oldest 4h old; failing: connection refused\n",
            "    blacklisted recipients: 7; FROZEN since 1970-01-01 00:00 UTC\n",
            "  550 5.1.1 no  such user\n",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
        assert!(!text.contains(['\r', '\x1b']), "{text:?}");
    }

    #[test]
    fn a_forged_author_is_marked_and_the_size_is_limited() {
        let text = diagnostics(false, 100_000);
        assert!(text.contains("; NOT authenticated: "), "{text}");
        assert!(text.contains("  and 99950 more\n"), "{text}");
        assert!(text.len() < TEXT_BYTES_MAX);
    }
}
