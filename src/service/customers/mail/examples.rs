//! Example variables, for testing templates and for previews that have no real data.

use mxfleet_cluster::duration::DAY;
use mxfleet_cluster::{ProblemKind, UnixTime};

use super::NotificationKind;
use super::variables::{
    DomainRecords, HostAddress, Incident, Incidents, KindVariables, Migration, Record, Time,
    Variables,
};

const EXAMPLE_TIME: Time = Time(UnixTime::from_ms(1_906_416_000_000));
/// An example login link, which opens no customer page.
const LINK: &str = "https://status.relay.example/customer/EXAMPLE";
const PROBLEMS: [ProblemKind; 7] = [
    ProblemKind::Down,
    ProblemKind::RejectsRelay,
    ProblemKind::RejectsRecipients,
    ProblemKind::Slow,
    ProblemKind::Loop,
    ProblemKind::Incompatible,
    ProblemKind::Forbidden,
];

/// How much optional data an example has. Together, the levels exercise the branches of a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DetailLevel {
    /// Every variable that can be empty is empty.
    Least,
    Usual,
    /// Every optional variable has a value.
    Most,
}

/// Returns typical example variables for a notification of `kind` about `domain`.
pub fn example(kind: NotificationKind, domain: &str) -> KindVariables {
    facts(kind, domain, DetailLevel::Usual)
}

/// Returns the typical, maximal and minimal variables that a template of `kind` must handle.
pub(super) fn template_test_cases(kind: NotificationKind) -> [Variables; 3] {
    [DetailLevel::Usual, DetailLevel::Most, DetailLevel::Least].map(|extent| Variables {
        customer: "Example Inc.".to_owned(),
        customer_id: "example".to_owned(),
        service: "Mail relay".to_owned(),
        site_url: if extent > DetailLevel::Least { "https://status.relay.example" } else { "" }
            .into(),
        replies_are_read: extent > DetailLevel::Least,
        facts: facts(kind, "customer.example", extent),
    })
}

fn facts(kind: NotificationKind, domain: &str, extent: DetailLevel) -> KindVariables {
    let more_domains = usize::from(extent == DetailLevel::Most);
    match kind {
        NotificationKind::Addresses => KindVariables::Addresses {
            starts: EXAMPLE_TIME,
            new_addresses: vec![address(2).address],
            addresses: vec![address(1), address(2)],
        },
        NotificationKind::Incident => KindVariables::Incident(incidents(domain, extent)),
        NotificationKind::IncidentEnded => {
            KindVariables::IncidentEnded { domains: vec![domain.to_owned()], more_domains }
        }
        NotificationKind::LoginLink => {
            KindVariables::LoginLink { link: LINK.to_owned(), ends: EXAMPLE_TIME }
        }
        NotificationKind::Migration
        | NotificationKind::MigrationCanceled
        | NotificationKind::MigrationEnded
        | NotificationKind::MigrationReminder => {
            KindVariables::Migration(migration(domain, extent))
        }
    }
}

/// Returns `items` if `extent` is at least `from`, and otherwise an empty list.
fn include_if_at_least<T>(
    from: DetailLevel,
    extent: DetailLevel,
    items: impl IntoIterator<Item = T>,
) -> Vec<T> {
    items.into_iter().filter(|_| extent >= from).collect()
}

fn migration(domain: &str, extent: DetailLevel) -> Migration {
    let [old, kept, new] = ["a", "b", "c"].map(|label| format!("mx-{label}.relay.example"));
    let record = |preference, name: &String| Record { preference, name: name.clone() };
    let records = |is_backup| DomainRecords {
        name: domain.to_owned(),
        is_backup,
        records: vec![record(10, &new), record(20, &kept)],
    };
    let mut domains = include_if_at_least(DetailLevel::Usual, extent, [records(false)]);
    domains.extend(include_if_at_least(DetailLevel::Most, extent, [records(true)]));
    Migration {
        ends: EXAMPLE_TIME,
        reason: match extent {
            DetailLevel::Least => "",
            DetailLevel::Usual => "We are moving to another data center.",
            DetailLevel::Most => "A reason\nof two lines.",
        }
        .to_owned(),
        old_names: include_if_at_least(DetailLevel::Usual, extent, [old]),
        new_names: include_if_at_least(DetailLevel::Usual, extent, [new.clone()]),
        names: include_if_at_least(DetailLevel::Usual, extent, [new.clone(), kept.clone()]),
        domains,
        unchecked_domains: include_if_at_least(
            DetailLevel::Most,
            extent,
            [records(false), records(true)],
        ),
        more_domains: usize::from(extent == DetailLevel::Most),
        mta_sts_domains: include_if_at_least(DetailLevel::Most, extent, [domain.to_owned()]),
    }
}

fn address(number: u8) -> HostAddress {
    HostAddress { address: format!("192.0.2.{number}"), host: format!("mx{number}") }
}

fn incidents(domain: &str, extent: DetailLevel) -> Incidents {
    let count = if extent == DetailLevel::Most { PROBLEMS.len() } else { 1 };
    let problems: Vec<_> = PROBLEMS.into_iter().take(count).map(ProblemKind::as_str).collect();
    let incident = |problem: &&'static str| Incident {
        domain: domain.to_owned(),
        problem,
        since: EXAMPLE_TIME,
        details: "connection refused".to_owned(),
    };
    Incidents {
        incidents: problems.iter().map(incident).collect(),
        more_domains: usize::from(extent == DetailLevel::Most),
        problems,
        is_partial: extent == DetailLevel::Most,
        addresses: include_if_at_least(DetailLevel::Usual, extent, [address(1)]),
        lifetime: "5 days".to_owned(),
        lifetime_hours: 120,
        expires: Time(EXAMPLE_TIME.0 + 5 * DAY),
    }
}
