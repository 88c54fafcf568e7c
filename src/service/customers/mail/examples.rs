//! Example variables, for testing templates and for previews that have no real data.

use mxfleet_state::incidents::ProblemKind;
use mxfleet_state::settings::ReportFrequency;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;

use super::variables::{
    Blacklisted, DomainRecords, HostAddress, Incident, Incidents, KindVariables, Migration,
    MxVariables, Problem, Report, ReportedMail, Time, Totals, Variables,
};
use super::{Draft, NotificationKind};

const EXAMPLE_TIME: Time = Time(UnixTime::from_ms(1_906_416_000_000));
/// An example login link, which opens no customer page.
const LINK: &str = "https://status.relay.example/customer/EXAMPLE";

/// Returns a notification of `kind` for an example customer.
pub(super) fn draft(kind: NotificationKind) -> Draft {
    let variables = Variables {
        customer: "Example Inc.".to_owned(),
        customer_id: "example".to_owned(),
        service: "Mail relay".to_owned(),
        site_url: "https://status.relay.example".to_owned(),
        replies_are_read: true,
        facts: example(kind, "customer.example"),
    };
    Draft { kind, id: String::new(), variables, migration: None }
}

/// Returns typical example variables for a notification of `kind` about `domain`.
pub fn example(kind: NotificationKind, domain: &str) -> KindVariables {
    match kind {
        NotificationKind::Addresses => KindVariables::Addresses {
            starts: EXAMPLE_TIME,
            new_addresses: vec![address(2).address],
            addresses: vec![address(1), address(2)],
        },
        NotificationKind::Incident => KindVariables::Incident(incidents(domain)),
        NotificationKind::IncidentEnded => KindVariables::IncidentEnded {
            domains: vec![domain.to_owned()],
            more_domains: 0,
            is_repaired: true,
            delivered: 14,
            pending: 0,
            kept: 6,
            is_partial: false,
        },
        NotificationKind::LoginLink => {
            KindVariables::LoginLink { link: LINK.to_owned(), ends: EXAMPLE_TIME }
        }
        NotificationKind::Migration
        | NotificationKind::MigrationCanceled
        | NotificationKind::MigrationEnded
        | NotificationKind::MigrationReminder => KindVariables::Migration(migration(domain)),
        NotificationKind::Report => KindVariables::Report(Box::new(report(domain))),
    }
}

fn report(domain: &str) -> Report {
    let (address, link) = (format!("jane@{domain}"), LINK.to_owned());
    let mail = ReportedMail {
        sender: "billing@shop.example".to_owned(),
        subject: "Your invoice".to_owned(),
        recipient: address.clone(),
        at: EXAMPLE_TIME,
        reason: "550 5.7.1 rejected".to_owned(),
        score: Some(15.2),
        link: link.clone(),
    };
    let domain = domain.to_owned();
    Report {
        frequency: ReportFrequency::Daily,
        first_day: EXAMPLE_TIME,
        last_day: EXAMPLE_TIME,
        totals: Totals::default(),
        is_partial: true,
        problems: vec![Problem { domain, problem: "mx_wrong", details: "", link: link.clone() }],
        more_problems: 1,
        quarantined: vec![mail.clone()],
        more_quarantined: 1,
        malware: 1,
        failed: vec![mail],
        more_failed: 1,
        blacklisted: vec![Blacklisted { address, link: link.clone() }],
        more_blacklisted: 1,
        kept_until: EXAMPLE_TIME,
        unsubscribe: link.clone(),
        link,
        ends: EXAMPLE_TIME,
    }
}

fn migration(domain: &str) -> Migration {
    let [old, kept, new] = ["a", "b", "c"].map(|label| format!("mx-{label}.relay.example"));
    let record = |preference, name: &String| MxVariables { preference, name: name.clone() };
    let records = vec![record(10, &new), record(20, &kept)];
    Migration {
        ends: EXAMPLE_TIME,
        reason: "We are moving to another data center.".to_owned(),
        old_names: vec![old],
        new_names: vec![new.clone()],
        names: vec![new, kept],
        domains: vec![DomainRecords { name: domain.to_owned(), is_backup: false, records }],
        unchecked_domains: Vec::new(),
        more_domains: 0,
        mta_sts_domains: Vec::new(),
    }
}

fn address(number: u8) -> HostAddress {
    HostAddress { address: format!("192.0.2.{number}"), host: format!("mx{number}") }
}

fn incidents(domain: &str) -> Incidents {
    let problem = ProblemKind::Down.as_str();
    let incident = Incident {
        domain: domain.to_owned(),
        second_route: None,
        problem,
        since: EXAMPLE_TIME,
        details: "connection refused".to_owned(),
    };
    Incidents {
        incidents: vec![incident],
        more_domains: 0,
        problems: vec![problem],
        is_partial: false,
        is_some_mail: false,
        is_reminder: false,
        addresses: vec![address(1)],
        lifetime: "5 days".to_owned(),
        lifetime_hours: 120,
        expires: Time(EXAMPLE_TIME.0 + 5 * DAY),
    }
}
