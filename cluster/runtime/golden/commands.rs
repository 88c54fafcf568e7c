//! Commands of every table, with fixed values.

use mxfleet_state::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use mxfleet_state::certificates::{Certificate, CertificateCommand};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::dkim::SetDkimKey;
use mxfleet_state::domains::{Domain, DomainChange, DomainCommand, DomainOptions};
use mxfleet_state::hosts::{ClusterCommand, HostCommand, NewHost, Resealed};
use mxfleet_state::incidents::{
    Finding, IncidentCommand, MaintenanceWindow, ProblemKind, ServerProblem, ServerReport,
};
use mxfleet_state::links::{LinkCommand, LinkRequest};
use mxfleet_state::losses::LossCommand;
use mxfleet_state::migrations::{MigrationCommand, Survey, SurveyRow};
use mxfleet_state::names::{NameCommand, TrafficCount};
use mxfleet_state::notices::NoticeCommand;
use mxfleet_state::operators::{OperatorCommand, OperatorRole};
use mxfleet_state::recipients::{RecipientObservation, RecipientsCommand};
use mxfleet_state::return_paths::ReturnPathCommand;
use mxfleet_state::senders::SenderRule;
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::sources::{SourceCommand, SourceRow};
use mxfleet_state::{Command, State, TlsPolicy};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::MILLISECOND;
use mxfleet_util::testing::at_ms;

pub(super) fn name() -> String {
    "acme".to_owned()
}

pub(super) fn host() -> NewHost {
    let address = "192.0.2.1:7946".to_owned();
    NewHost {
        name: "mx2".to_owned(),
        address,
        version: "0.1.0".to_owned(),
        key: [3; 32],
        protocol_version: 1,
    }
}

pub(super) fn domain() -> Domain {
    Domain {
        options: DomainOptions {
            tls: TlsPolicy::Pinned(vec!["mail.acme.test".to_owned()]),
            connections_max: Some(7),
            ..Default::default()
        },
        ..Domain::new("acme.test", &name(), "mail.acme.test:25,[2001:db8::1]:2525".parse().unwrap())
    }
}

pub(super) fn customer() -> Customer {
    let contacts = vec!["ops@acme.test".to_owned()];
    Customer { id: name(), name: "Acme".to_owned(), contacts, status: CustomerStatus::Suspended }
}

/// Every command, in the order of the enum.
pub(super) fn commands() -> Vec<Command> {
    let change = DomainChange::option("connections_max", "default");
    let status = CustomerStatus::Active;
    vec![
        Command::Customer(CustomerCommand::Add(customer())),
        Command::Customer(CustomerCommand::Set { id: name(), name: Some(name()), contacts: None }),
        Command::Customer(CustomerCommand::SetStatus { id: name(), status }),
        Command::Customer(CustomerCommand::Remove { id: name() }),
        Command::Domain(DomainCommand::Add(domain())),
        Command::Domain(DomainCommand::Set { name: name(), change }),
        Command::Domain(DomainCommand::Remove { name: name() }),
        Command::Setting(SettingCommand::Set { name: name(), value: Some("5d".to_owned()) }),
        Command::Cluster(ClusterCommand::Bootstrap { host: host(), seed: 9 }),
        Command::Cluster(ClusterCommand::IssueToken {
            hash: [1; 32],
            name: name(),
            expires_at: at_ms(1_700_000_000_006),
        }),
        Command::Cluster(ClusterCommand::Join { token: [2; 32], host: host() }),
        Command::Cluster(ClusterCommand::Announce {
            id: 2,
            address: name(),
            version: name(),
            protocol_version: 1,
        }),
        Command::Cluster(ClusterCommand::PreferVoter { name: name(), preferred: true }),
        Command::Cluster(ClusterCommand::Remove { name: name(), force: true }),
        Command::Tick,
    ]
    .into_iter()
    .chain(blacklist_and_lists())
    .chain(rotation())
    .chain(incidents())
    .chain(operators())
    .collect()
}

/// Leaves `list.test` with a source and a tombstone.
fn pruning() -> Command {
    let listed = || "list.test".to_owned();
    let mut edits = vec![
        SourceCommand::Adopt(SourceRow::Domain(listed())).into(),
        DomainCommand::Remove { name: listed() }.into(),
        DomainCommand::Add(Domain { name: listed(), ..domain() }).into(),
    ];
    edits.extend(mxfleet_state::Edit::replace_recipients(
        "acme",
        &listed(),
        &[name(), "a*".into()],
        1007,
    ));
    Command::Apply { source: Some("panel".to_owned()), edits }
}

fn blacklist_and_lists() -> Vec<Command> {
    let address = || "someone@acme.test".to_owned();
    let rejected = RecipientEvent::Rejected {
        address: address(),
        at: at_ms(1_700_000_000_000),
        reply: "550 5.1.1 User unknown".to_owned(),
        message: MessageKey { node: 1, accepted_us: 0 },
        owner: Default::default(),
    };
    let accepted = RecipientEvent::Accepted { address: address(), owner: Default::default() };
    vec![
        Command::Blacklist(BlacklistCommand::Report {
            node: 1,
            id: 3,
            events: vec![rejected, accepted],
        }),
        Command::Blacklist(BlacklistCommand::Remove { address: address() }),
        Command::Blacklist(BlacklistCommand::Allow {
            address: address(),
            reason: name(),
            until: Some(at_ms(5)),
        }),
        Command::Blacklist(BlacklistCommand::Freeze { domain: name() }),
        Command::Cluster(ClusterCommand::RaiseVersion { to: 1 }),
        Command::Observations(observations()),
        Command::Recipients(RecipientsCommand::Stage {
            customer: "acme".to_owned(),
            upload: 1005,
            part: 0,
            entries: vec![name()],
        }),
        Command::Recipients(RecipientsCommand::Stage {
            customer: "acme".to_owned(),
            upload: 1006,
            part: 0,
            entries: vec![name(), "a*".to_owned()],
        }),
        Command::Domain(DomainCommand::Add(Domain { name: "list.test".to_owned(), ..domain() })),
        Command::Recipients(RecipientsCommand::Commit {
            domain: "list.test".to_owned(),
            upload: 1006,
            parts: 1,
        }),
        pruning(),
        Command::Source(SourceCommand::Restore(name())),
        Command::Recipients(RecipientsCommand::Remove { domain: name() }),
        Command::ReturnPath(ReturnPathCommand::AddKey { number: 1, sealed: vec![4; 60] }),
        Command::DkimKey(SetDkimKey {
            key: mxfleet_state::dkim::DkimKey {
                selector: name(),
                public: vec![5],
                sealed: vec![6; 60],
            },
            replaces: None,
        }),
        Command::Domain(DomainCommand::Add(Domain { name: "tagged.test".to_owned(), ..domain() })),
        Command::Domain(DomainCommand::Set {
            name: "tagged.test".to_owned(),
            change: DomainChange::option("return_path", "verp"),
        }),
        Command::Blacklist(BlacklistCommand::Erase(State::default().person("gone@example.test"))),
        Command::Cluster(ClusterCommand::ReplaceAuthority { certificate: vec![8; 9] }),
        Command::Cluster(ClusterCommand::ResealSecrets {
            secrets: vec![Resealed { before: vec![1], after: vec![2] }],
        }),
        Command::Customer(CustomerCommand::Add(customer())),
        Command::Domain(DomainCommand::Add(Domain { name: "left.test".to_owned(), ..domain() })),
        Command::Domain(DomainCommand::Remove { name: "left.test".to_owned() }),
    ]
}

/// A migration from its plan to its end.
fn migrations(at: UnixTime, addresses: Vec<std::net::IpAddr>) -> Vec<Command> {
    let (host, title) = (|| "mx2".to_owned(), || "Names change".to_owned());
    let steps = [
        MigrationCommand::Plan {
            retire: Vec::new(),
            introduce: vec![("mx-b.relay.test".to_owned(), host())],
            ends_at: at,
            text: "why".to_owned(),
        },
        MigrationCommand::Announce { title: title(), text: title() },
        MigrationCommand::Notified {
            migration: 1,
            round: 1,
            customers: vec!["acme".to_owned()],
            without_contact: vec!["bolt".to_owned()],
        },
        MigrationCommand::Attempted {
            mail: mxfleet_state::migrations::MigrationMail {
                migration: 1,
                round: 1,
                customer: "acme".to_owned(),
            },
            result: mxfleet_state::migrations::NotificationResult::Failed(title()),
        },
        MigrationCommand::Surveyed {
            migration: 1,
            rows: vec![SurveyRow {
                customer: "acme".to_owned(),
                survey: Survey::Moved { at },
                adopted: vec!["mx-c.relay.test".to_owned()],
                disallowed_by: vec!["acme.test".to_owned()],
            }],
        },
        MigrationCommand::Remind,
        MigrationCommand::Finish { force: true },
        MigrationCommand::Cancel,
        MigrationCommand::Overdue,
    ];
    let (mut all, name) = (steps.map(Command::Migration).to_vec(), "mx-b.relay.test".to_owned());
    // It begins when its new name is published.
    all.insert(2, NameCommand::Observed { name, host: Some(1), ttl_s: 60, addresses }.into());
    all
}

/// The newer commands, in an order in which they take effect.
fn rotation() -> Vec<Command> {
    let name = || "mx-a.relay.test".to_owned();
    let (host, at) = (|| "mx2".to_owned(), at_ms(1_800_000_000_000));
    let addresses = || vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
    let service = |command| Command::Host(command);
    let moves = || vec![(name(), host())];
    let zone = Some("relay.test".to_owned());
    let counts =
        vec![TrafficCount { customer: "acme".to_owned(), name: Some(name()), messages: 9 }];
    let title = || "Names change".to_owned();
    let (starts_at, ends_at) = (Some(at), Some(at + MILLISECOND));
    let names = vec![
        NameCommand::Add { name: name(), host: host(), starts_at: None },
        NameCommand::Observed { name: name(), host: Some(1), ttl_s: 60, addresses: addresses() },
        NameCommand::Point { moves: moves(), starts_at: Some(at), rehome: true },
        NameCommand::CancelMove { name: name() },
        NameCommand::Retire { name: name(), at },
        NameCommand::CancelRetire { name: name() },
        NameCommand::Remove { name: name(), force: false },
        NameCommand::DnsFaults { all: Some(title()), names: vec![(name(), title())] },
        NameCommand::Missing { name: name(), is_missing: true },
        NameCommand::AnnounceTtls { ttls: vec![(name(), 3600)] },
    ];
    let (text, component) = (title(), None);
    let notices = vec![
        NoticeCommand::Open {
            title: title(),
            text,
            component,
            starts_at,
            ends_at,
            information: false,
        },
        NoticeCommand::Update { id: 1, text: title(), starts_at: None, ends_at: None },
        NoticeCommand::Resolve { id: 1, text: None },
    ];
    let zone = Command::Setting(SettingCommand::Set { name: "mx.zone".to_owned(), value: zone });
    [zone, service(HostCommand::Set { name: host(), addresses: addresses() })]
        .into_iter()
        .chain(names.into_iter().map(Command::Name))
        .chain([
            Command::Customer(CustomerCommand::AssignNames {
                id: "acme".to_owned(),
                names: vec![name()],
            }),
            Command::Traffic(counts),
        ])
        .chain(migrations(at, addresses()))
        .chain(notices.into_iter().map(Command::Notice))
        .chain(certificates())
        .chain([
            service(HostCommand::SetOutbound { name: host(), addresses: addresses() }),
            service(HostCommand::ReportOutbound {
                id: 2,
                hostname: name(),
                addresses: addresses(),
            }),
            service(HostCommand::Drain { name: host(), deadline: None, moves: moves() }),
            service(HostCommand::QueueRemaining { id: 1, messages: 5, applied: 9 }),
            service(HostCommand::Resume { name: host() }),
            service(HostCommand::SetZone { name: host(), zone: Some(name()) }),
            service(HostCommand::Retire { name: host(), force: true, moves: Vec::new() }),
        ])
        .chain(links())
        .collect()
}

/// A name in DNS has a certificate, one with another key waits, and a third key was there before.
fn certificates() -> Vec<Command> {
    let (name, other) = (|| "mx-c.relay.test".to_owned(), || "mx.else.test".to_owned());
    let put = |names: Vec<String>, key| {
        Command::Certificate(CertificateCommand::Put(Certificate {
            names,
            chain_pem: "chain".to_owned(),
            sealed_key: vec![7],
            key_hash: [key; 32],
            ends_at: at_ms(1_800_000_000_000),
        }))
    };
    let (host, addresses) = ("mx2".to_owned(), || vec!["192.0.2.1".parse().unwrap()]);
    let (tlsa, publish) = ("mx.tlsa".to_owned(), Some("publish".to_owned()));
    let (key_hash, text) = ([2; 32], Some("denied".to_owned()));
    let certificates = [
        CertificateCommand::KeyInDns { name: name(), key_hash, is_in_dns: true },
        CertificateCommand::Activate { name: name(), key_hash },
        CertificateCommand::Remove { name: other() },
        CertificateCommand::KeysOutOfDns { names: vec![name()] },
        CertificateCommand::Fault { name: name(), text },
    ];
    let before = [
        Command::Name(NameCommand::Add { name: name(), host, starts_at: None }),
        Command::Name(NameCommand::Observed {
            name: name(),
            host: Some(1),
            ttl_s: 60,
            addresses: addresses(),
        }),
        put(vec![name()], 1),
        put(vec![other(), name()], 1),
        Command::Setting(SettingCommand::Set { name: tlsa, value: publish }),
        put(vec![name()], 2),
    ];
    before.into_iter().chain(certificates.map(Command::Certificate)).collect()
}

fn incidents() -> Vec<Command> {
    let (domain, customer) = ("acme.test".to_owned(), "acme".to_owned());
    let reply = "connection refused".to_owned();
    let problem = ServerProblem {
        is_partial: false,
        kind: ProblemKind::Down,
        since: at_ms(1_700_000_000_000),
        reply,
    };
    let reports = vec![
        ServerReport {
            domain: domain.clone(),
            finding: Finding::Fails(problem),
            owner: Default::default(),
        },
        ServerReport {
            domain: "else.test".to_owned(),
            finding: Finding::Works { at: at_ms(7) },
            owner: Default::default(),
        },
    ];
    let window = MaintenanceWindow {
        starts_at: at_ms(1_700_000_000_000),
        ends_at: at_ms(1_700_003_600_000),
    };
    let maintenance =
        |window| IncidentCommand::SetMaintenance { domains: vec![domain.clone()], window };
    let commands = vec![
        IncidentCommand::Report { host: 1, servers: 7, reports },
        IncidentCommand::Notified {
            customer,
            started: vec![(domain.clone(), mxfleet_state::incidents::IncidentNotice::AllMail)],
            ended: Vec::new(),
        },
        maintenance(Some(window)),
    ];
    commands.into_iter().map(Command::Incident).collect()
}

fn operators() -> Vec<Command> {
    let add = |name: &str, role, expires_at| {
        Command::Operator(OperatorCommand::Add {
            name: name.to_owned(),
            role,
            token: [7; 32],
            expires_at,
        })
    };
    vec![
        add("jane", OperatorRole::Support, Some(at_ms(1_800_000_000_000))),
        add("billing", OperatorRole::Customer("acme".to_owned()), None),
        add("joe", OperatorRole::Admin, None),
        Command::Operator(OperatorCommand::Remove { name: "joe".to_owned() }),
        Command::Loss(LossCommand::Return { name: name(), epoch: 7 }),
        Command::Loss(LossCommand::Declare { name: name() }),
        Command::Loss(LossCommand::Succeed { name: name(), removed: 2 }),
    ]
}

fn links() -> [Command; 7] {
    let (hash, address, domains) = ([6; 32], "someone@acme.test".to_owned(), vec![name()]);
    let senders = vec![("partner.test".to_owned(), Some(SenderRule::Allow))];
    let change = DomainChange { senders, ..DomainChange::option("queue_lifetime", "10d") };
    let issue = |hash, request| {
        Command::Link(LinkCommand::Issue { hash, customer: "acme".to_owned(), request })
    };
    [
        Command::Customer(CustomerCommand::Add(customer())),
        issue(hash, LinkRequest::Domain),
        issue([8; 32], LinkRequest::Contact("ops@acme.test".to_owned())),
        Command::Link(LinkCommand::Unlist { hash, address }),
        Command::Link(LinkCommand::SetMaintenance { hash, domains: domains.clone(), window: None }),
        Command::Link(LinkCommand::SetDomains { hash, domains, change }),
        Command::Link(LinkCommand::End { hash }),
    ]
}

fn observations() -> Vec<RecipientObservation> {
    let address = || "someone@acme.test".to_owned();
    vec![
        RecipientObservation::Accepted {
            address: address(),
            at: at_ms(7),
            owner: Default::default(),
        },
        RecipientObservation::Answered {
            address: address(),
            is_known: Some(true),
            version: 5,
            at: at_ms(7),
            reply: "250 2.1.5 Ok".to_owned(),
            owner: Default::default(),
        },
        RecipientObservation::CatchAll {
            domain: "acme.test".to_owned(),
            is_catch_all: false,
            version: 5,
            at: at_ms(7),
        },
    ]
}
