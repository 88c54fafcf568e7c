//! What a customer reads, and that nothing in it is taken for markup.

use mxfleet_admin::access::Identity;
use mxfleet_admin::pages::{CustomerView, DnsRecords};
use mxfleet_base::testing::new_host;
use mxfleet_cluster::Cluster;
use mxfleet_service::mx::advice::{Advice, MxCheck};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::hosts::{ClusterCommand, HostCommand};
use mxfleet_state::incidents::{
    Finding, IncidentCommand, ProblemKind, ServerProblem, ServerReport,
};
use mxfleet_state::links::{LinkCommand, LinkRequest};
use mxfleet_state::migrations::{MigrationCommand, SurveyRow};
use mxfleet_state::names::{MxStatus, NameCommand};
use mxfleet_state::operators::OperatorRole;
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, Request};
use mxfleet_util::duration::{HOUR, MINUTE};
use mxfleet_util::{AgreedTime, UnixTime, random_id};
use serde_json::json;

use super::super::board::{Snapshot, StatusBoard};
use super::domain::DomainPage;
use super::frame::Frame;
use super::options::FormInput;
use super::overview::Overview;
use super::*;
use crate::components::TableQuery;
use crate::components::queued::Queues;

const NOW: UnixTime = UnixTime::from_ms(1_272_463_200_000); // 28 April 2010, 14:00 UTC
const HOSTILE: &str = "<script>alert(1)</script> \"'&";

/// A fleet of two hosts with a name each, a customer with both, and what was commanded since.
async fn login(commands: Vec<Command>) -> Login {
    let cluster = Cluster::detached();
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
        let add = NameCommand::Add { name: name.clone(), host: format!("mx{n}"), starts_at: None };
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
    let expires_at = NOW + HOUR / 2;
    let (issued, of) = ([1; 32], "acme".to_owned());
    let issue = LinkCommand::Issue { hash: issued, customer: of, request: LinkRequest::Operator };
    let all = [
        Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }),
        Command::Cluster(ClusterCommand::IssueToken { hash, name, expires_at }),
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
        let request = Request::new(random_id(), "test", NOW, command.clone());
        cluster.propose(request).await.unwrap().unwrap_or_else(|why| panic!("{command:?}: {why}"));
    }
    let view = CustomerView::of_link(cluster.view(), &issued, AgreedTime::new(NOW)).unwrap();
    let (role, customer) = (OperatorRole::Customer("acme".to_owned()), view.customer().clone());
    let identity = Identity { operator: None, role, customer: Some(customer) };
    Login { view, identity, path: "/customer/SECRET".to_owned() }
}

fn add(name: &str) -> Command {
    Command::Domain(DomainCommand::Add(Domain::new(name, "acme", "mx".parse().unwrap())))
}

fn fails(domain: &str) -> Command {
    let (kind, reply) = (ProblemKind::RejectsRelay, format!("550 blocked {HOSTILE}"));
    let finding =
        Finding::Fails(ServerProblem { is_partial: false, kind, since: NOW - HOUR, reply });
    let reports =
        vec![ServerReport { domain: domain.to_owned(), finding, owner: Default::default() }];
    Command::Incident(IncidentCommand::Report { host: 1, servers: 9, reports })
}

/// Two hosts have mail, and the third is silent.
fn queues() -> Queues {
    let waiting = |host: &str, minutes: u64| {
        json!({
            "host": host, "domain": "acme.test", "state": "failing", "messages": 2, "recipients": 2,
            "due": 0, "running": 0, "held": 0, "connections": 0, "oldest_seconds": 60 * minutes,
            "error": HOSTILE,
        })
    };
    let result = json!({
        "messages": 4, "recipients": 4, "held": 0, "connections": 0,
        "destinations": [waiting("mx1", 10), waiting("mx2", 120)],
    });
    let answer = json!({ "result": result, "problems": ["mx3 did not answer within 2 seconds"] });
    Queues::new(serde_json::from_value(answer).unwrap())
}

/// The content of the first page.
fn overview(login: &Login, find: &str) -> String {
    Overview {
        queues: queues(),
        checks: checks::DnsCheckCache::default(),
        totals: html! {},
        listing: TableQuery { find: find.to_owned(), ..TableQuery::default() },
    }
    .render(login)
    .into_string()
}

/// The whole page of acme.test, on a host that had a quorum this long ago.
fn domain_page(login: &Login, typed: &FormInput, agreed_ago: Duration) -> String {
    let advice = Advice {
        now: vec![(10, "gone.test".to_owned())],
        others: Vec::new(),
        dead: vec!["gone.test".to_owned()],
        has_leaving: true,
        status: MxStatus::Dead,
        wanted: Ok(vec![(10, "mx-a.relay.test".to_owned())]),
    };
    let (domain, status) = (HOSTILE.to_owned(), Some(advice.status));
    let mx = MxCheck { domain, is_backup: false, at: NOW, advice, fallback: Vec::new(), status };
    let records =
        DnsRecords { mx, ownership: None, mta_sts: Vec::new(), mta_sts_mode: Default::default() };
    let (head, content) = DomainPage {
        domain: login.domain("acme.test").unwrap().clone(),
        blacklist: None,
        queues: queues(),
        mail: html! {},
    }
    .render(login, &records);
    let forms = options::cards(login, login.domain("acme.test"), typed, &TableQuery::default());
    let content = html! { (typed.error_summary()) (content) (forms) };
    let (state, from) = (login.public.clone(), "mx1".to_owned());
    let ((members, copies), agreed_ago) = (Default::default(), Some(agreed_ago));
    let board = StatusBoard::new(Snapshot {
        state,
        members,
        health: Default::default(),
        copies,
        from,
        agreed_ago,
        now: NOW,
    });
    let frame =
        Frame { board: &board, login, title: "acme.test", place: "", flash: &Default::default() };
    frame.render(&head, &content).into_string()
}

fn assert_has(page: &str, parts: &[&str]) {
    for part in parts {
        assert!(page.contains(part), "{part:?} is not in\n{page}");
    }
    assert!(!page.contains("<script>"), "{page}");
}

#[tokio::test]
async fn the_page_of_a_domain_keeps_what_was_typed_and_takes_nothing_for_markup() {
    let login = login(vec![add("acme.test")]).await;
    let error = Some(("sender", "Not a sender.".to_owned()));
    let typed = FormInput { sender: HOSTILE.to_owned(), error, ..FormInput::default() };
    let page = domain_page(&login, &typed, 10 * MINUTE);
    let parts = [
        "no working MX",
        "<code>10 gone.test.</code><span>leads to no server",
        "Records to publish",
        "4 messages, the oldest for 2 hours",
        "data-copy=\"&lt;script&gt;",
        "name=\"sender\" type=\"text\" value=\"&lt;script&gt;",
        "<a href=\"#sender\">Not a sender.</a>",
        "last updated 10 minutes ago",
        "until <time datetime=\"2010-04-29T14:00:00Z\">",
    ];
    assert_has(&page, &parts);
    assert_eq!(page.matches("aria-invalid").count(), 1, "{page}");
}

#[tokio::test]
async fn an_incident_comes_first_and_is_among_the_outages() {
    let login = login(vec![add("acme.test"), fails("acme.test")]).await;
    let page = overview(&login, "");
    let parts = [
        "the server rejects mail from us since <time datetime=\"2010-04-28T13:00:00Z\">",
        "4 messages queued",
        "<code>550 blocked &lt;script&gt;",
        "We hold waiting mail for 5 days",
        "mx3 did not answer",
    ];
    assert_has(&page, &parts);
    assert!(page.starts_with("<section class=\"banner incident issue\""), "{page}");
    assert_has(
        &domain_page(&login, &FormInput::default(), Duration::ZERO),
        &["server rejects us", "ongoing"],
    );
    let setup = setup::render(&login).into_string();
    assert_has(&setup, &["<code>192.0.2.2</code><span>mx2</span>", "<code>mx-a.relay.test</code>"]);
}

#[tokio::test]
async fn many_domains_have_pages_with_the_failing_ones_first() {
    let domains = (100..220).map(|n| add(&format!("d{n}.test")));
    let login = login(domains.chain([fails("d219.test")]).collect()).await;
    let page = overview(&login, "");
    let table = &page[page.find("<tbody>").unwrap()..];
    assert!(table.find("d219.test").unwrap() < table.find("d100.test").unwrap(), "{page}");
    assert!(page.contains("1 to 50 of 120"), "{page}");
    assert_eq!(
        overview(&login, "D15").matches("MX not known").count(),
        10,
        "no survey has seen them"
    );
}

#[tokio::test]
async fn a_suspended_customer_can_look_but_only_revoke_its_link() {
    let suspend = Command::Customer(CustomerCommand::SetStatus {
        id: "acme".to_owned(),
        status: CustomerStatus::Suspended,
    });
    let page = domain_page(
        &login(vec![add("acme.test"), suspend]).await,
        &FormInput::default(),
        Duration::ZERO,
    );
    assert_has(&page, &["Your service is suspended", "mailto:support@relay.test", "/end\""]);
    assert_eq!(page.matches("<form").count(), 0, "{page}");
}

#[tokio::test]
async fn a_migration_lists_the_required_changes_and_the_date() {
    let plan = MigrationCommand::Plan {
        retire: vec!["mx-a.relay.test".to_owned()],
        introduce: vec![("mx-c.relay.test".to_owned(), "mx1".to_owned())],
        ends_at: NOW + 24 * HOUR,
        text: "why".to_owned(),
    };
    let words = || "Names change".to_owned();
    let announce = MigrationCommand::Announce { title: words(), text: words() };
    let moved = mxfleet_state::migrations::Survey::Moved { at: NOW - HOUR };
    let surveyed = MigrationCommand::Surveyed {
        migration: 1,
        rows: vec![SurveyRow {
            customer: "acme".to_owned(),
            survey: moved,
            adopted: Vec::new(),
            disallowed_by: vec!["acme.test".to_owned()],
        }],
    };
    let mut steps = [plan, announce].map(Command::Migration).to_vec();
    let waiting = login(steps.clone()).await;
    let page = overview(&waiting, "") + &setup::render(&waiting).0;
    assert!(!page.contains("mx-c") && !page.contains("works until"), "{page}");
    let (name, addresses) = ("mx-c.relay.test".to_owned(), vec![[192, 0, 2, 1].into()]);
    steps.push(NameCommand::Observed { name, host: Some(1), ttl_s: 60, addresses }.into());
    let before = login(steps.clone()).await;
    let page = overview(&before, "") + &setup::render(&before).0;
    for part in [
        "Some of your MX names are changing. We will send you a message about it.",
        "<code>mx-a.relay.test</code><span>works until <time datetime=\"2010-04-29T14:00:00Z\">",
        "<code>mx-c.relay.test</code><span>is new",
        "Your MX records are not known yet.",
        "no longer assigned to you",
    ] {
        assert!(page.contains(part), "{part:?} is not in\n{page}");
    }
    let after = login([steps, vec![Command::Migration(surveyed)]].concat()).await;
    let page = overview(&after, "");
    assert!(page.contains("Your MX records are up to date, checked 1 hour ago."));
    assert!(page.contains("The MTA-STS policy of acme.test does not allow all of your MX names"));
}
