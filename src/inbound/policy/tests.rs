//! Which recipients are accepted, and which check rejects the others.

use mxfleet_cluster::Cluster;
use mxfleet_state::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::hosts::ClusterCommand;
use mxfleet_state::recipients::RecipientsCommand;
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, Request, Route};
use mxfleet_util::duration::DAY;

use super::*;

/// A year after 1970.
const NOW: UnixTime = UnixTime::from_ms(31_536_000_000);

/// A policy, with the cluster through which a test changes the state.
struct Tested {
    policy: Policy,
    cluster: Cluster,
}

impl std::ops::Deref for Tested {
    type Target = Policy;

    fn deref(&self) -> &Policy {
        &self.policy
    }
}

async fn policy() -> Tested {
    let cluster = Cluster::detached();
    let customer = |id: &str, status| {
        let (name, contacts) = (String::new(), Vec::new());
        Command::Customer(CustomerCommand::Add(Customer { id: id.into(), name, contacts, status }))
    };
    let domain = |name: &str, customer: &str| {
        Command::Domain(DomainCommand::Add(Domain::new(name, customer, Route::Mx)))
    };
    let commands = [
        customer("acme", CustomerStatus::Active),
        customer("late", CustomerStatus::Suspended),
        domain("acme.test", "acme"),
        domain("late.test", "late"),
    ];
    for (id, command) in commands.into_iter().enumerate() {
        let request = Request::new(id as u128, "test", UnixTime::EPOCH, command);
        cluster.propose(request).await.unwrap().unwrap();
    }
    let hostnames = vec!["mx1.relay.test".to_owned()];
    Tested { policy: Policy::new(cluster.clone(), hostnames), cluster }
}

fn address(text: &str) -> Address {
    Address::parse(text, true).unwrap()
}

fn target(policy: &Policy, given: Option<Address>) -> Result<Address, Reply> {
    policy.target(given).map(|to| to.address)
}

fn decide(policy: &Policy, recipient: &str) -> String {
    match policy.rcpt(&None, &resolve(&policy.state(), address(recipient)), NOW) {
        Decision::Accept => "accept".to_owned(),
        Decision::Callout => "callout".to_owned(),
        Decision::Operators => "operators".to_owned(),
        Decision::OnlyBounces => "only bounces".to_owned(),
        Decision::Reject { reply, check } => format!("{check}: {reply}"),
    }
}

#[tokio::test]
async fn a_decision_names_its_check() {
    let policy = policy().await;
    for (recipient, expected) in [
        ("user@acme.test", "accept"),
        ("USER@ACME.TEST", "accept"),
        ("user@ACME。test", "accept"),
        ("postmaster@acme.test", "accept"),
        ("user@other.test", "served_domain: 550 5.7.1 <user@other.test>: relaying denied"),
        ("user@sub.acme.test", "served_domain: 550 5.7.1 <user@sub.acme.test>: relaying denied"),
        ("user@xacme.test", "served_domain: 550 5.7.1 <user@xacme.test>: relaying denied"),
        ("a%b@acme.test", "relay_syntax: 550 5.7.1 <a%b@acme.test>: no source routing"),
        ("b!a@acme.test", "relay_syntax: 550 5.7.1 <b!a@acme.test>: no source routing"),
        ("\"a@b\"@acme.test", "relay_syntax: 550 5.7.1 <\"a@b\"@acme.test>: no source routing"),
        (
            "user@late.test",
            "customer_active: 450 4.2.1 <user@late.test>: mail for this domain is suspended",
        ),
    ] {
        assert_eq!(decide(&policy, recipient), expected, "{recipient}");
    }
}

/// The decision about an address as written by the client; `None` is `<Postmaster>`.
fn decide_given(policy: &Policy, given: Option<&str>) -> String {
    let target = target(policy, given.map(address)).unwrap();
    decide(policy, &target.to_string())
}

#[tokio::test]
async fn mail_to_our_postmaster_is_always_accepted() {
    let policy = policy().await;
    let means = |policy: &Policy, given: Option<&str>| {
        assert_eq!(decide_given(policy, given), "operators", "{given:?}");
        target(policy, given.map(address)).unwrap().to_string()
    };
    let own = ["Postmaster@MX1.relay.test", "postmaster@mx-a.relay.test"];
    name(&policy, "mx-a.relay.test").await;
    for given in own {
        assert!(means(&policy, Some(given)).eq_ignore_ascii_case(given), "it stays in the queue");
    }
    assert_eq!(means(&policy, None), "postmaster@mx1.relay.test");
    set(&policy, "service.domain", "relay.test").await;
    assert_eq!(means(&policy, None), "postmaster@relay.test");
    set(&policy, "service.operators", "ops@off.test").await;
    for given in own.map(Some).into_iter().chain([None]) {
        assert_eq!(means(&policy, given), "postmaster@relay.test", "{given:?}");
    }
    let user = address("user@mx1.relay.test");
    assert_eq!(target(&policy, Some(user.clone())), Ok(user));
}

#[tokio::test]
async fn without_any_name_there_is_no_postmaster() {
    let policy = Policy::new(Cluster::detached(), Vec::new());
    assert_eq!(
        target(&policy, None).unwrap_err().to_string(),
        "550 5.1.1 No postmaster is configured yet"
    );
}

#[tokio::test]
async fn a_blacklisted_recipient_is_rejected_unless_it_is_postmaster() {
    let policy = policy().await;
    let report = |sequence: u64, address: &str| {
        let (address, reply) = (address.to_owned(), "550 5.1.1 no".to_owned());
        let event = |accepted_us| RecipientEvent::Rejected {
            address: address.clone(),
            at: NOW,
            reply: reply.clone(),
            message: MessageKey { node: 1, accepted_us },
            owner: Default::default(),
        };
        let (node, id, events) = (1, u128::from(sequence), (0..10).map(event).collect());
        let command = Command::Blacklist(BlacklistCommand::Report { node, id, events });
        policy.cluster.propose(Request::new(u128::from(sequence) + 99, "test", NOW, command))
    };
    report(1, "jürgen.x@acme.test").await.unwrap().unwrap();
    report(2, "postmaster@acme.test").await.unwrap().unwrap();
    report(3, "info@acme.test").await.unwrap().unwrap();
    for listed in ["jürgen.x@Acme.Test", "INFO@Acme.Test", "\"Info\"@acme.test"] {
        let expected =
            format!("blacklist: 550 5.7.1 <{listed}>... too many failures for this recipient");
        assert_eq!(decide(&policy, listed), expected);
    }
    assert_eq!(decide(&policy, "JÜRGEN.X@acme.test"), "accept", "only ASCII letters are folded");
    assert_eq!(decide(&policy, "ınfo@acme.test"), "accept", "a look-alike is another mailbox");
    assert!(decide(&policy, "jürgen.x+tag@acme.test").starts_with("blacklist: 550"));
    assert_eq!(decide(&policy, "Postmaster@acme.test"), "accept");
    let explained = policy.explain(&None, address("jürgen.x@acme.test"), NOW).decision;
    assert!(matches!(explained, Decision::Reject { check: "blacklist", .. }));
    let to = Recipient::new(address("jürgen.x@acme.test"));
    let later = policy.rcpt(&None, &to, NOW + 5 * DAY);
    assert_eq!(later, Decision::Accept);
}

#[tokio::test]
async fn a_recipient_must_be_on_the_recipient_list_unless_it_is_postmaster() {
    let policy = policy().await;
    let clock: mxfleet_util::Clock = Arc::new(|| NOW);
    let entries = ["jürgen.x", "sales-*"].map(str::to_owned);
    let request = |command| Request::new(77, "test", NOW, command);
    let done = policy
        .cluster
        .edit_atomically(
            mxfleet_state::Edit::replace_recipients("acme", "acme.test", &entries, 77),
            &clock,
            request,
        )
        .await;
    assert_eq!(done.unwrap(), Ok(2));
    for (recipient, expected) in [
        ("JÜRGEN.X@Acme.Test", "accept"),
        ("sales-eu@acme.test", "accept"),
        ("Postmaster@acme.test", "accept"),
        ("Jane@acme.test", "recipient_list: 550 5.1.1 <Jane@acme.test>... no such user here"),
        ("sales@acme.test", "recipient_list: 550 5.1.1 <sales@acme.test>... no such user here"),
    ] {
        assert_eq!(decide(&policy, recipient), expected, "{recipient}");
    }
    let domain = "acme.test".to_owned();
    let remove = request(Command::Recipients(RecipientsCommand::Remove { domain }));
    policy.cluster.propose(Request { id: 78, ..remove }).await.unwrap().unwrap();
    assert_eq!(decide(&policy, "Jane@acme.test"), "accept");
}

#[tokio::test]
async fn rejections_are_temporary_while_the_state_is_out_of_date() {
    let policy = policy().await;
    let report = |address: &str, accepted_us| RecipientEvent::Rejected {
        address: address.to_owned(),
        at: NOW,
        reply: "550 5.1.1 no".to_owned(),
        message: MessageKey { node: 1, accepted_us },
        owner: Default::default(),
    };
    let events = (0..10).map(|n| report("bob@acme.test", n)).collect();
    let report = Command::Blacklist(BlacklistCommand::Report { node: 1, id: 1, events });
    let entries = vec!["jane".to_owned(), "bob".to_owned()];
    let stage = Command::Recipients(RecipientsCommand::Stage {
        customer: "acme".to_owned(),
        upload: 5,
        part: 0,
        entries,
    });
    let commit = Command::Recipients(RecipientsCommand::Commit {
        domain: "acme.test".into(),
        upload: 5,
        parts: 1,
    });
    for (id, command) in (100..).zip([report, stage, commit]) {
        let request = Request::new(id, "test", NOW, command);
        policy.cluster.propose(request).await.unwrap().unwrap();
    }
    let forged = format!("rp-{}@mx1.relay.test", "b".repeat(56));
    let may_change = ["user@new.test", "bob@acme.test", "eve@acme.test", &forged];
    for recipient in may_change {
        assert!(decide(&policy, recipient).contains(": 550 5."), "{recipient}");
    }
    policy.cluster.set_outdated(true);
    for recipient in may_change {
        let decided = decide(&policy, recipient);
        assert!(decided.contains(": 450 4.3.2") && decided.contains("try again"), "{decided}");
    }
    assert_eq!(decide(&policy, "jane@acme.test"), "accept", "known recipients are accepted");
    assert!(
        decide(&policy, "a%b@acme.test").contains("550 5.7.1"),
        "this check does not depend on the state"
    );
    policy.cluster.set_outdated(false);
    assert!(decide(&policy, "user@new.test").contains("550 5.7.1"));
}

async fn set(policy: &Tested, name: &str, value: &str) {
    let command = Command::Setting(SettingCommand::Set {
        name: name.to_owned(),
        value: Some(value.to_owned()),
    });
    let id = mxfleet_base::system::random::random_u64();
    policy
        .cluster
        .propose(Request::new(id.into(), "test", UnixTime::EPOCH, command))
        .await
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn mail_to_role_addresses_is_accepted_once_there_are_operators() {
    let policy = policy().await;
    set(&policy, "service.domain", "relay.test").await;
    let unread = "role_address: 450 4.3.5 <support@relay.test>: no operators are configured yet";
    assert_eq!(decide(&policy, "support@relay.test"), unread);
    assert!(decide(&policy, "abuse@mx1.relay.test").starts_with("role_address: 450"));
    set(&policy, "service.operators", "ops@off.test").await;
    for (recipient, expected) in [
        ("Support@relay.test", "operators"),
        ("TROUBLE@RELAY.TEST", "operators"),
        ("security@mx1.relay.test", "operators"),
        // Customers' domains have no role addresses.
        ("support@acme.test", "accept"),
        ("postmaster@acme.test", "accept"),
    ] {
        assert_eq!(decide(&policy, recipient), expected, "{recipient}");
    }
    for recipient in [
        "user@relay.test",
        "support+x@relay.test",
        "support@sub.relay.test",
        "support@mx9.relay.test",
        "\"support\"@relay.test",
        "support%other.test@relay.test",
        "other.test!support@relay.test",
    ] {
        assert!(decide(&policy, recipient).contains("served_domain: 550 5.7.1"), "{recipient}");
    }
}

#[tokio::test]
async fn a_role_address_of_a_host_becomes_one_of_the_service() {
    let policy = policy().await;
    set(&policy, "service.operators", "ops@off.test").await;
    let at_host = address("postmaster@mx1.relay.test");
    assert_eq!(target(&policy, None), Ok(at_host.clone()));
    set(&policy, "service.domain", "relay.test").await;
    assert_eq!(target(&policy, None), Ok(address("postmaster@relay.test")));
    assert_eq!(target(&policy, Some(at_host)), Ok(address("postmaster@relay.test")));
    let customers = address("postmaster@acme.test");
    assert_eq!(target(&policy, Some(customers.clone())), Ok(customers));
    name(&policy, "mx-a.relay.test").await;
    let abuse = target(&policy, Some(address("abuse@mx-a.relay.test")));
    assert_eq!(abuse, Ok(address("abuse@relay.test")), "also at an MX name");
    let noc = target(&policy, Some(address("NOC@mx1.relay.test")));
    assert_eq!(noc, Ok(address("noc@relay.test")));
}

/// An MX name of a host that is in the fleet.
async fn name(policy: &Tested, name: &str) {
    use mxfleet_state::hosts::HostCommand;
    use mxfleet_state::names::NameCommand;
    set(policy, "mx.zone", "relay.test").await;
    let host = mxfleet_base::testing::new_host(1);
    let addresses = vec!["192.0.2.1".parse().unwrap()];
    let home = "mx1".to_owned();
    for (id, command) in [
        Command::Cluster(ClusterCommand::Bootstrap { host, seed: 1 }),
        Command::Host(HostCommand::Set { name: home.clone(), addresses }),
        Command::Name(NameCommand::Add { name: name.to_owned(), host: home, starts_at: None }),
    ]
    .into_iter()
    .enumerate()
    {
        let request = Request::new(id as u128 + 700, "test", UnixTime::EPOCH, command);
        policy.cluster.propose(request).await.unwrap().unwrap();
    }
}
