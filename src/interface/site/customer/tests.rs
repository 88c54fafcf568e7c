//! What a customer reads, and that nothing in it is taken for markup.

use std::sync::Arc;

use mxfleet_cluster::{
    Cluster, ClusterCommand, Command, CustomerCommand, CustomerStatus, DomainCommand, Finding,
    HostCommand, IncidentCommand, LinkCommand, LinkRequest, MigrationCommand, NameCommand,
    ProblemKind, RecipientPolicy, Request, ServerProblem, ServerReport, SettingCommand, SurveyRow,
    TlsPolicy, random_id,
};

use super::super::board::{Board, Snapshot};
use super::gather::{Checked, Domain, Gathered, Refusal, Refusals};
use super::records::Changes;
use super::*;
use crate::fleet::peers::{NodeAnswer, QueryError};
use crate::fleet::tests::new_host;
use crate::reports::trace::Failure;
use crate::service::customers::portal::{MailSummary, Suppressed};

const NOW_MS: u64 = 1_272_463_200_000; // 28 April 2010, 14:00 UTC
const HOUR_MS: u64 = 3_600_000;
const HOSTILE: &str = "<script>alert(1)</script> \"'&";

/// A fleet of two hosts with a name each, a customer with both, and what was commanded since.
async fn login(commands: Vec<Command>) -> Login {
    let cluster = Cluster::detached();
    let secret = Secret::new().unwrap();
    let setting = |name: &str, value: &str| {
        Command::Setting(SettingCommand::Set {
            name: name.to_owned(),
            value: Some(value.to_owned()),
        })
    };
    let reached = |n: u8| {
        let addresses = vec![[192, 0, 2, n].into()];
        Command::Host(HostCommand::Set { name: format!("mx{n}"), addresses })
    };
    let named = |name: &str, n: u8| {
        let (name, host) = (format!("{name}.relay.test"), Some(n.into()));
        let add = NameCommand::Add { name: name.clone(), host: format!("mx{n}"), from_ms: None };
        let addresses = vec![[192, 0, 2, n].into()];
        [add, NameCommand::Observed { name, host, ttl_s: 60, addresses }].map(Command::Name)
    };
    let customer = Customer {
        id: "acme".to_owned(),
        name: HOSTILE.to_owned(),
        contacts: vec!["ops@acme.test".to_owned()],
        status: CustomerStatus::Active,
    };
    let (hash, name) = ([9; 32], "mx2".to_owned());
    let expires_ms = NOW_MS + HOUR_MS / 2;
    let (issued, of) = (secret.hash(), "acme".to_owned());
    let issue = LinkCommand::Issue { hash: issued, customer: of, request: LinkRequest::Operator };
    let all = [
        Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }),
        Command::Cluster(ClusterCommand::IssueToken { hash, name, expires_ms }),
        Command::Cluster(ClusterCommand::Join { token: hash, host: new_host(2) }),
        setting("mx.zone", "relay.test"),
        setting("service.address", "support@relay.test"),
        reached(1),
        reached(2),
    ]
    .into_iter()
    .chain(named("mx-a", 1))
    .chain(named("mx-b", 2))
    .chain([Command::Customer(CustomerCommand::Add(customer)), Command::Link(issue)])
    .chain(commands);
    for command in all {
        let request = Request::new(random_id(), "test", NOW_MS, command.clone());
        cluster.propose(request).await.unwrap().unwrap_or_else(|why| panic!("{command:?}: {why}"));
    }
    let tables = cluster.view();
    let (customer, ends_ms) = tables.links().customer(&secret.hash(), NOW_MS).unwrap();
    let customer = customer.clone();
    Login { secret, customer, ends_ms, tables }
}

fn read(login: &Login, gathered: &Gathered, agreed_ms_ago: Option<u64>) -> String {
    let state = Arc::clone(&login.tables);
    let from = "mx1".to_owned();
    let (members, copies) = Default::default();
    let snapshot = Snapshot { state, members, copies, from, agreed_ms_ago, now_ms: NOW_MS };
    view::render(&Board::new(snapshot), login, gathered).into_string()
}

fn gathered() -> Gathered {
    let line = |minute: u64| Failure {
        at_us: (NOW_MS - HOUR_MS + minute * 60_000) * 1000,
        id: "1".to_owned(),
        from: HOSTILE.to_owned(),
        to: format!("u{minute}@acme.test"),
        reply: HOSTILE.to_owned(),
    };
    let found = |minutes: [u64; 2], since: Option<&str>| MailSummary {
        messages: 2,
        oldest_seconds: Some(60 * minutes[0]),
        suppressed: Suppressed {
            counts: vec![("acme.test".to_owned(), 20)],
            newest: minutes.map(line).to_vec(),
            since: since.map(str::to_owned),
        },
        ..MailSummary::default()
    };
    let reply = |node: &str, answer| NodeAnswer { node: node.to_owned(), answer };
    let domain = Domain {
        alias_of: None,
        name: "acme.test".to_owned(),
        route: HOSTILE.to_owned(),
        messages: 4,
        oldest_seconds: Some(7200),
        error: Some(HOSTILE.to_owned()),
        is_backup: false,
        mta_sts: Vec::new(),
        ownership: None,
        records: Some(Checked::Compared(Changes {
            add: vec![HOSTILE.to_owned()],
            remove: Vec::new(),
        })),
    };
    let refusal = |address: &str, until_ms| Refusal {
        address: address.to_owned(),
        last_ms: NOW_MS - HOUR_MS,
        times: 2,
        until_ms,
    };
    Gathered {
        agreed: mxfleet_cluster::AgreedTime::from_ms(NOW_MS),
        now_ms: NOW_MS,
        domains: vec![domain],
        more_domains: 3,
        listed: Refusals { rows: vec![refusal(HOSTILE, Some(NOW_MS + HOUR_MS))], more: 5 },
        refused: Refusals { rows: vec![refusal("new@acme.test", None)], more: 0 },
        replies: vec![
            reply("mx1", Ok(found([10, 30], None))),
            reply("mx2", Ok(found([120, 20], Some("2010-04-28T01:00:00Z")))),
            reply("mx3", Err(QueryError::Late(4))),
        ],
    }
}

#[tokio::test]
async fn all_that_is_known_is_shown_and_none_of_it_is_markup() {
    let login = login(Vec::new()).await;
    let page = read(&login, &gathered(), Some(0));
    let path = login.path();
    for part in [
        "4 messages are waiting, the oldest for 2 hours.",
        "<strong>mx3</strong> did not answer within 4 seconds",
        "4 waiting, the oldest for 2 hours",
        "3 more domains with less queued mail are not shown.",
        "2010-04-28 15:00 UTC",
        "rejected 2 times, last ",
        "And 5 more.",
        "<strong>40</strong><code>acme.test</code>",
        "counted only failures since 2010-04-28T01:00:00Z",
        &format!("<form action=\"{path}/unblock\" method=\"post\">"),
        &format!("href=\"{path}/tools/mx?domain=acme.test\""),
        "This link is valid until <time datetime=\"2010-04-29T14:00:00Z\">",
        "<code>mx-a.relay.test</code><span>active</span>",
    ] {
        assert!(page.contains(part), "{part:?} is not in\n{page}");
    }
    // The newest failure stands first, whichever node has it.
    let at = |to: &str| page.find(to).unwrap();
    assert!(at("u30@acme.test") < at("u20@acme.test") && at("u20@acme.test") < at("u10@"));
    assert!(!page.contains("<script") && !page.contains("Action required"), "{page}");
}

#[tokio::test]
async fn an_incident_comes_first_with_what_to_allow() {
    let domain = Command::Domain(DomainCommand::Add(mxfleet_cluster::Domain {
        name: "acme.test".to_owned(),
        customer: "acme".to_owned(),
        route: "mx".parse().unwrap(),
        tls: TlsPolicy::Opportunistic,
        connections_max: None,
        copies: None,
        smtp: mxfleet_cluster::SmtpOptions::default(),
        recipients: RecipientPolicy::default(),
        filter: Default::default(),
    }));
    let (kind, reply) = (ProblemKind::RejectsRelay, format!("550 blocked {HOSTILE}"));
    let problem = ServerProblem { kind, since_ms: NOW_MS - HOUR_MS, reply };
    let (domain_name, finding) = ("acme.test".to_owned(), Finding::Fails(problem));
    let reports = vec![ServerReport { domain: domain_name, finding }];
    let report = Command::Incident(IncidentCommand::Report { host: 1, servers: 9, reports });
    let login = login(vec![domain, report]).await;
    let page = read(&login, &gathered(), Some(0));
    for part in [
        "We are having problems delivering your mail",
        "<strong>acme.test</strong><span>the server rejects mail from us since <time \
         datetime=\"2010-04-28T13:00:00Z\">",
        "Details: 550 blocked &lt;script&gt;",
        "We keep waiting messages for 5 days",
        "<code>192.0.2.1</code><span>mx1</span>",
        "<code>192.0.2.2</code><span>mx2</span>",
    ] {
        assert!(page.contains(part), "{part:?} is not in\n{page}");
    }
    let headings: Vec<_> = page.match_indices("<h2").map(|(at, _)| at).collect();
    assert!(page[headings[0]..headings[1]].contains("problems delivering your mail"), "{page}");
}

#[tokio::test]
async fn a_suspended_customer_can_look_but_not_unblock() {
    let suspend = Command::Customer(CustomerCommand::SetStatus {
        id: "acme".to_owned(),
        status: CustomerStatus::Suspended,
    });
    let login = login(vec![suspend]).await;
    let page = read(&login, &gathered(), Some(0));
    assert!(page.contains("Your service is suspended") && page.contains("new@acme.test"));
    assert!(
        page.contains("mailto:support@relay.test") && !page.contains("aria-label=\"Unblock"),
        "{page}"
    );
}

#[tokio::test]
async fn an_outdated_state_and_empty_lists_are_shown() {
    let login = login(Vec::new()).await;
    let page = read(&login, &Gathered { now_ms: NOW_MS, ..Gathered::default() }, Some(600_000));
    for part in ["last updated 10 minutes ago", "No mail is waiting.", " None.</p>"] {
        assert!(page.contains(part), "{part:?} is not in\n{page}");
    }
}

#[tokio::test]
async fn a_migration_lists_the_required_changes_and_the_date() {
    let plan = MigrationCommand::Plan {
        retire: vec!["mx-a.relay.test".to_owned()],
        introduce: vec![("mx-c.relay.test".to_owned(), "mx1".to_owned())],
        ends_ms: NOW_MS + 24 * HOUR_MS,
        text: "why".to_owned(),
    };
    let words = || "Names change".to_owned();
    let announce = MigrationCommand::Announce { title: words(), text: words() };
    let moved = mxfleet_cluster::Survey::Moved { at_ms: NOW_MS - HOUR_MS };
    let surveyed = MigrationCommand::Surveyed {
        migration: 1,
        rows: vec![SurveyRow {
            customer: "acme".to_owned(),
            survey: moved,
            adopted: Vec::new(),
            disallowed_by: vec!["acme.test".to_owned()],
        }],
    };
    let steps = [plan, announce].map(Command::Migration).to_vec();
    let before = login(steps.clone()).await;
    let page = read(&before, &gathered(), Some(0));
    for part in [
        "Some of your MX names are changing. We will send you a message about it.",
        "<code>mx-a.relay.test</code><span>works until <time datetime=\"2010-04-29T14:00:00Z\">",
        "<code>mx-c.relay.test</code><span>new: add it",
        "We have not checked your MX records yet.",
        "no longer assigned to you",
    ] {
        assert!(page.contains(part), "{part:?} is not in\n{page}");
    }
    let after = login([steps, vec![Command::Migration(surveyed)]].concat()).await;
    let page = read(&after, &gathered(), Some(0));
    assert!(page.contains("Your MX records are up to date, checked 1 hour ago."));
    assert!(page.contains("The MTA-STS policy of acme.test does not allow all of your MX names"));
}
