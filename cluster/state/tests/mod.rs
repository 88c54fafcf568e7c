//! The state as a whole: retries, versions, the audit log, snapshots.

mod callouts;
mod known;
mod mx;
mod privacy;

use mxfleet_util::duration::{DAY, HOUR};
use mxfleet_util::testing::at_ms;
use mxfleet_util::{CLUSTER_VERSION, codec};

use super::*;
use crate::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use crate::certificates::{Certificate, CertificateCommand};
use crate::collections::hash;
use crate::customers::{Customer, CustomerCommand, CustomerStatus};
use crate::domains::{Domain, DomainChange, DomainCommand, MtaStsMode, Verify};
use crate::failover::FailoverWait;
use crate::hosts::{ClusterCommand, Host, HostCommand, NewHost, Presence};
use crate::links::{LinkCommand, LinkRequest};
use crate::losses::LossCommand;
use crate::migrations::{Migration, MigrationCommand, MigrationStep, Notified, Survey, SurveyRow};
use crate::mta_sts::{MtaStsCommand, MtaStsPolicy, MtaStsWait};
use crate::names::{DomainMx, MxName, MxStatus, NameCommand, NameStage, NameStatus, TrafficCount};
use crate::notices::NoticeStatus;
use crate::plan::Fleet;
use crate::recipients::{RecipientObservation, RecipientsCommand, Verification};
use crate::return_paths::ReturnPathCommand;
use crate::settings::SettingCommand;

fn request(id: u128, command: Command) -> Request {
    Request::new(id, "ops", at_ms(1000 + u64::try_from(id).unwrap()), command)
}

fn customer(id: &str) -> Command {
    Command::Customer(CustomerCommand::Add(Customer {
        id: id.to_owned(),
        name: id.to_owned(),
        contacts: vec![format!("ops@{id}.test")],
        status: CustomerStatus::Active,
    }))
}

fn domain(name: &str, route: &str) -> Command {
    Command::Domain(DomainCommand::Add(Domain::new(name, "acme", route.parse().unwrap())))
}

fn populated() -> State {
    let mut state = State::default();
    let (name, value) = ("blacklist.hold".to_owned(), Some("3d".to_owned()));
    state.apply(1, &request(0, Command::Setting(SettingCommand::Set { name, value }))).unwrap();
    state.apply(1, &request(1, customer("acme"))).unwrap();
    for n in 0..3 {
        let customer = "acme".to_owned();
        let contact = LinkRequest::Contact("ops@acme.test".to_owned());
        let issue = LinkCommand::Issue { hash: [n; 32], customer, request: contact };
        let request = request(700 + u128::from(n), Command::Link(issue));
        assert_eq!(state.apply(1, &request), Ok(1));
    }
    for n in 0..600 {
        let index = 2 + n;
        let add = domain(&format!("d{n}.test"), "mx");
        state.apply(index, &request(u128::from(index), add)).unwrap();
    }
    let rejected = |n| RecipientEvent::Rejected {
        address: format!("u{n}@d{n}.test"),
        at: at_ms(n),
        reply: String::new(),
        message: MessageKey { node: 1, accepted_us: 0 },
        owner: Default::default(),
    };
    let events = (0..500).map(rejected).collect();
    let report = Command::Blacklist(BlacklistCommand::Report { node: 1, id: 1, events });
    assert_eq!(state.apply(900, &request(900, report)), Ok(500));
    let accepted = |n| RecipientObservation::Accepted {
        address: format!("t{n}@d7.test"),
        at: at_ms(n),
        owner: Default::default(),
    };
    let observed = Command::Observations((0..500).map(accepted).collect());
    assert_eq!(state.apply(901, &request(901, observed)), Ok(500));
    let (version, at) = (state.domains().version("d8.test"), at_ms(900));
    let answered = |n: u64| RecipientObservation::Answered {
        address: format!("a{n}@d8.test"),
        is_known: Some(n.is_multiple_of(2)),
        version,
        at,
        reply: "250 ok".to_owned(),
        owner: Default::default(),
    };
    let domain = "d8.test".to_owned();
    let all = RecipientObservation::CatchAll { domain, is_catch_all: true, version, at };
    let observed = Command::Observations((0..500).map(answered).chain([all]).collect());
    assert_eq!(state.apply(902, &request(904, observed)), Ok(501));
    let entries = (0..500).map(|n| format!("r{n}")).collect();
    let stage = Command::Recipients(RecipientsCommand::Stage {
        customer: "acme".to_owned(),
        upload: 903,
        part: 0,
        entries,
    });
    assert_eq!(state.apply(902, &request(902, stage)), Ok(500));
    let commit = Command::Recipients(RecipientsCommand::Commit {
        domain: "d7.test".to_owned(),
        upload: 903,
        parts: 1,
    });
    assert_eq!(state.apply(903, &request(903, commit)), Ok(500));
    let key = Command::ReturnPath(ReturnPathCommand::AddKey { number: 1, sealed: vec![7; 60] });
    assert_eq!(state.apply(904, &request(905, key)), Ok(1));
    let tagged = Command::Domain(DomainCommand::Set {
        name: "d7.test".to_owned(),
        change: DomainChange::option("return_path", "verp"),
    });
    assert_eq!(state.apply(905, &request(906, tagged)), Ok(1));
    state
}

#[test]
fn a_retry_gets_the_first_answer_and_changes_nothing() {
    let mut state = State::default();
    let add = request(9, customer("acme"));
    assert_eq!(state.apply(1, &add), Ok(1));
    assert_eq!(state.apply(2, &add), Ok(1));
    let again = request(10, customer("acme"));
    assert!(matches!(state.apply(3, &again), Err(CommandError::Conflict(_))));
    assert_eq!(state.audit().count(), 2);
}

#[test]
fn a_request_id_cannot_be_used_for_another_change() {
    let mut state = State::default();
    state.apply(1, &request(8, customer("acme"))).unwrap();
    assert_eq!(state.apply(2, &request(9, customer("other"))), Ok(1));
    let contacts = Some(vec!["new@acme.test".to_owned()]);
    let others = [
        Command::Customer(CustomerCommand::Remove { id: "acme".to_owned() }),
        customer("third"),
        Command::Customer(CustomerCommand::Set { id: "other".to_owned(), name: None, contacts }),
    ];
    for state in [&mut state.restored(), &mut state] {
        for command in &others {
            let refused = state.apply(3, &request(9, command.clone()));
            let expected = "this request ID was used for another change";
            assert!(refused.unwrap_err().to_string().starts_with(expected), "{command:?}");
        }
        assert_eq!(state.customers().iter().count(), 2);
        assert_eq!(state.apply(4, &request(9, customer("other"))), Ok(1), "a true repeat");
    }
}

#[test]
fn a_retry_may_have_other_derived_values() {
    let mut state = populated();
    let exempt = |until| {
        let (address, reason) = ("u1@d1.test".to_owned(), "vip".to_owned());
        Command::Blacklist(BlacklistCommand::Allow { address, reason, until: Some(until) })
    };
    let first = state.apply(1000, &request(1000, exempt(at_ms(90_000))));
    assert_eq!(first, Ok(1));
    assert_eq!(
        state.apply(1001, &request(1000, exempt(at_ms(90_500)))),
        first,
        "5 minutes from now, twice"
    );
}

#[test]
fn a_change_of_an_old_version_is_refused() {
    let mut state = populated();
    let set = |id, route: &str| {
        let change = DomainChange { route: Some(route.parse().unwrap()), ..Default::default() };
        request(id, Command::Domain(DomainCommand::Set { name: "d7.test".to_owned(), change }))
    };
    let seen = state.domains().version("d7.test");
    assert_eq!(state.apply(1000, &set(1000, "a.test").expecting(seen)), Ok(1));
    let late = state.apply(1001, &set(1001, "b.test").expecting(seen));
    assert!(matches!(late, Err(CommandError::Conflict(_))), "{late:?}");
    assert_eq!(state.domains().get("d7.test").unwrap().route.to_string(), "a.test:25");
    let new = request(1002, domain("new.test", "mx")).expecting(0);
    assert_eq!(state.apply(1002, &new), Ok(1));
}

#[test]
fn requests_of_a_removed_host_are_refused_and_audited() {
    let mut state = State::default();
    let host = |name: &str| NewHost {
        name: name.to_owned(),
        address: "192.0.2.1:7946".to_owned(),
        version: String::new(),
        key: [0; 32],
        protocol_version: CLUSTER_VERSION,
    };
    let (token, expires_at) = ([7; 32], 1_000_000);
    let mut change = |index: u64, from: HostId, command: Command| {
        let request = Request::new(index.into(), "alice at mx1", at_ms(1), command);
        state.apply(index, &Request { host: Some(from), ..request })
    };
    change(1, 1, Command::Cluster(ClusterCommand::Bootstrap { host: host("mx1"), seed: 1 }))
        .unwrap();
    change(
        2,
        1,
        Command::Cluster(ClusterCommand::IssueToken {
            hash: token,
            name: "mx2".into(),
            expires_at: at_ms(expires_at),
        }),
    )
    .unwrap();
    change(3, 1, Command::Cluster(ClusterCommand::Join { token, host: host("mx2") })).unwrap();
    let set = |value: &str| {
        Command::Setting(SettingCommand::Set {
            name: "queue.lifetime".to_owned(),
            value: Some(value.to_owned()),
        })
    };
    change(4, 2, set("3d")).unwrap();
    change(5, 1, Command::Cluster(ClusterCommand::Remove { name: "mx2".to_owned(), force: true }))
        .unwrap();
    let refused = change(6, 2, set("4d"));
    assert!(matches!(refused, Err(CommandError::HostRemoved)), "{refused:?}");
    assert_eq!(state.settings().get(settings::queue::LIFETIME), 3 * DAY);
    let hosts: Vec<_> = state.audit().take(3).map(|record| record.host.as_deref()).collect();
    assert_eq!(hosts, [None, Some("mx1"), Some("mx2")]);
    let again = Request { host: Some(1), ..Request::new(6, "alice at mx1", at_ms(1), set("4d")) };
    assert!(state.apply(7, &again).is_ok(), "the same request by another host is decided");
}

#[test]
fn the_audit_log_has_actors_and_commands() {
    let state = populated();
    let newest: Vec<_> = state.audit().take(3).collect();
    assert!(newest.iter().all(|record| record.actor == "ops"));
    assert_eq!(newest[0].what, "domain set d7.test --return-path verp");
    assert_eq!(newest[1].what, "domain set d7.test --recipients");
    assert_eq!(newest[2].what, "domain add d599.test --customer acme --route mx");
}

#[test]
fn the_audit_log_has_the_new_values() {
    let change = DomainChange {
        customer: Some("other".to_owned()),

        ..DomainChange::option("connections_max", "2")
    };
    let set = Command::Domain(DomainCommand::Set { name: "d7.test".to_owned(), change });
    let host = HostCommand::Set {
        name: "mx2".to_owned(),
        addresses: vec!["192.0.2.2".parse().unwrap(), "2001:db8::2".parse().unwrap()],
    };
    let customer = Command::Customer(CustomerCommand::Set {
        id: "acme".to_owned(),
        name: None,
        contacts: Some(vec!["a@acme.test".to_owned(), "b@acme.test".to_owned()]),
    });
    for (command, what) in [
        (set, "domain set d7.test --customer other --connections-max 2"),
        (Command::Host(host), "host set mx2 --address 192.0.2.2 --address 2001:db8::2"),
        (customer, "customer set acme --contact a@acme.test --contact b@acme.test"),
    ] {
        assert_eq!(command.summary().as_deref(), Some(what));
    }
}

#[test]
fn an_attacker_cannot_choose_addresses_that_share_a_leaf() {
    let mut state = State::default();
    state.apply(1, &request(1, customer("acme"))).unwrap();
    state.apply(2, &request(2, domain("x.test", "mx"))).unwrap();
    let addresses = (0..).map(|n| format!("u{n}@x.test"));
    // Without the fleet's secret an attacker can only assume that it is 0.
    let chosen = addresses.filter(|address| hash(0, address.as_bytes()) >> 51 == 7);
    let version = state.domains().version("x.test");
    let answered = |address| RecipientObservation::Answered {
        address,
        is_known: Some(false),
        version,
        at: at_ms(5),
        reply: String::new(),
        owner: Default::default(),
    };
    let observations: Vec<RecipientObservation> = chosen.take(200).map(answered).collect();
    let host = NewHost {
        name: "mx1".to_owned(),
        address: "192.0.2.1:7946".to_owned(),
        version: "0.1.0".to_owned(),
        key: [0; 32],
        protocol_version: CLUSTER_VERSION,
    };
    let largest = |seed| {
        let (mut state, observations, host) = (state.clone(), observations.clone(), host.clone());
        state
            .apply(3, &request(3, Command::Cluster(ClusterCommand::Bootstrap { host, seed })))
            .unwrap();
        assert_eq!(state.apply(4, &request(4, Command::Observations(observations))), Ok(200));
        let copy = state.restored();
        assert!(copy.parts() == state.parts());
        [state, copy].map(|state| state.answers.leaf_rows_max())
    };
    assert_eq!(largest(0), [200, 200]);
    assert!(largest(7).iter().all(|rows| *rows < 10));
}

#[test]
fn a_state_restored_from_its_parts_behaves_the_same() {
    let mut state = populated();
    let mut copy = state.restored();
    for index in 1000..1300 {
        let remove =
            Command::Domain(DomainCommand::Remove { name: format!("d{}.test", index - 1000) });
        let remove = request(u128::from(index), remove);
        assert_eq!(state.apply(index, &remove), copy.apply(index, &remove));
    }
    assert!(state.parts() == copy.parts());
    assert_eq!(format!("{:?}", copy.default_policy), format!("{:?}", state.default_policy));
    assert_eq!(copy.blacklist().counts(), state.blacklist().counts());
    assert_eq!(state.blacklist().counts().tracked, 200, "a domain's rejections go with it");
    assert_eq!(copy.domains().iter().count(), 300);
    assert!(copy.recipients().list("d7.test").is_none(), "a domain's list goes with it");
}

#[test]
fn uploading_a_list_changes_the_version_of_its_domain() {
    let mut state = populated();
    assert!(state.recipients().list("d7.test").unwrap().has("r499"));
    let (customer, entries) = ("acme".to_owned(), vec!["jane".to_owned()]);
    let stage = RecipientsCommand::Stage { customer, upload: 951, part: 0, entries };
    let commit = RecipientsCommand::Commit { domain: "d7.test".to_owned(), upload: 951, parts: 1 };
    for (index, command) in [(950, stage), (951, commit)] {
        state.apply(index, &request(index.into(), Command::Recipients(command))).unwrap();
    }
    assert_eq!(state.domains().version("d7.test"), 951);
    let remove = Command::Recipients(RecipientsCommand::Remove { domain: "d7.test".to_owned() });
    let late = state.apply(1000, &request(1000, remove.clone()).expecting(9));
    assert!(matches!(late, Err(CommandError::Conflict(_))), "{late:?}");
    assert_eq!(state.apply(1001, &request(1001, remove).expecting(951)), Ok(1));
    let commit = Command::Recipients(RecipientsCommand::Commit {
        domain: "x.test".to_owned(),
        upload: 1,
        parts: 1,
    });
    assert!(matches!(state.apply(1002, &request(1002, commit)), Err(CommandError::NotFound(_))));
}

#[test]
fn a_callout_that_is_applied_late_makes_its_recipient_known_only_to_the_same_owner() {
    let mut state = populated();
    state.apply(1000, &request(1000, customer("bolt"))).unwrap();
    let transfer = DomainChange { customer: Some("bolt".to_owned()), ..DomainChange::default() };
    let cases = [(1, DomainChange::option("verify", "callout"), true), (2, transfer, false)];
    for (n, change, is_known) in cases {
        let (name, address) = (format!("d{n}.test"), format!("jane@d{n}.test"));
        let observations = vec![RecipientObservation::Answered {
            address: address.clone(),
            is_known: Some(true),
            version: state.domains().version(&name),
            at: at_ms(2000),
            reply: String::new(),
            owner: Default::default(),
        }];
        let set = Command::Domain(DomainCommand::Set { name, change });
        for (index, command) in (1000 + 10 * n..).zip([set, Command::Observations(observations)]) {
            state.apply(index, &request(index.into(), command)).unwrap();
        }
        assert_eq!(state.recipients().is_known(&address, at_ms(3000)), is_known, "{address}");
    }
}

#[test]
fn the_fleets_clock_never_goes_back() {
    let mut state = State::default();
    state.apply(1, &Request::new(1, "ops", at_ms(5000), Command::Tick)).unwrap();
    state.apply(2, &Request::new(2, "ops", at_ms(4000), Command::Tick)).unwrap();
    assert_eq!(state.clock, at_ms(5000));
}

#[test]
fn an_upload_continues_after_the_clock_was_set_forward() {
    let mut state = populated();
    const UPLOAD: u128 = 1 << 64;
    let stage = |id, upload, part, at| {
        let entries = vec![format!("r{part}")];
        let stage = RecipientsCommand::Stage { customer: "acme".to_owned(), upload, part, entries };
        Request::new(id, "ops", at, Command::Recipients(stage))
    };
    let (now, later) = (state.clock, state.clock + 20 * HOUR);
    state.apply(1000, &stage(1000, UPLOAD, 0, now)).unwrap();
    state.apply(1001, &Request::new(1001, "ops", later, Command::Tick)).unwrap();
    state.apply(1002, &stage(1002, UPLOAD + 1, 0, later)).unwrap();
    assert_eq!(state.apply(1003, &stage(1003, UPLOAD, 1, later)), Ok(1));
}

#[test]
fn every_part_of_a_full_state_is_far_below_the_size_limit() {
    let mut state = State::default();
    let mut index = 0;
    let mut ask = |state: &mut State, command| {
        index += 1;
        state.apply(index, &request(u128::from(index), command))
    };
    let long = "x".repeat(300);
    for n in 0..20_000 {
        let address = format!("{n}{}@example.test", &long[..280]);
        let reason = long[..200].to_owned();
        let exempt = Command::Blacklist(BlacklistCommand::Allow { address, reason, until: None });
        assert_eq!(ask(&mut state, exempt), Ok(1));
        let domain = format!("{n}{}.test", &long[..300]);
        assert_eq!(ask(&mut state, Command::Blacklist(BlacklistCommand::Freeze { domain })), Ok(1));
    }
    // Only a short part of a long request is stored.
    let endless = "y".repeat(400_000);
    for n in 0..200 {
        let name = format!("{n}{endless}");
        assert!(
            ask(&mut state, Command::Domain(DomainCommand::Remove { name: name.clone() })).is_err()
        );
        let value = Some("0".repeat(400_000));
        assert!(ask(&mut state, Command::Setting(SettingCommand::Set { name, value })).is_err());
        let (name, value) = ("blacklist.threshold".to_owned(), Some("0".repeat(400_000) + "7"));
        assert!(ask(&mut state, Command::Setting(SettingCommand::Set { name, value })).is_err());
    }
    let mut bytes = 0;
    for part in state.parts() {
        assert!(part.len() < codec::BODY_BYTES_MAX / 4, "{} bytes", part.len());
        bytes += part.len();
    }
    assert!(bytes > 2 * codec::BODY_BYTES_MAX, "{bytes}");
    let copy = state.restored();
    assert!(state.parts() == copy.parts());
    assert_eq!(copy.blacklist().allowed(copy.clock).count(), 20_000);
    assert_eq!(copy.blacklist().frozen(copy.clock).count(), 20_000);
}

#[test]
fn an_upload_can_be_repeated_after_it_was_committed() {
    let mut state = populated();
    let (upload, entries, domain) = (7000, vec!["jane".to_owned()], "d7.test".to_owned());
    let stage = Command::from(RecipientsCommand::Stage {
        customer: "acme".to_owned(),
        upload,
        part: 0,
        entries,
    });
    let commit = request(upload, RecipientsCommand::Commit { domain, upload, parts: 1 }.into());
    // Uploads are the last list of their table, so its last pieces are theirs and the end.
    let staged = |state: &State| {
        let pieces = &state.pieces(Purpose::Snapshot)["recipient_lists"];
        pieces[pieces.len() - 2..].to_vec()
    };
    let before = staged(&state);
    state.apply(1001, &request(6001, stage.clone())).unwrap();
    assert_eq!(state.apply(1002, &commit), Ok(1));
    assert_eq!(state.apply(1003, &request(6002, stage)), Ok(0));
    assert_eq!(state.apply(1004, &commit), Ok(1));
    assert_eq!(staged(&state), before, "nothing is left over");
}

#[test]
fn removing_a_domain_removes_its_return_path() {
    let mut state = populated();
    let set = |domain: &str| {
        Command::Domain(DomainCommand::Set {
            name: domain.to_owned(),
            change: DomainChange::option("return_path", "verp"),
        })
    };
    assert!(state.apply(950, &request(950, set("nobody.test"))).is_err());
    assert!(state.domains().uses_verp("d7.test") && !state.domains().uses_verp("d8.test"));
    let remove = Command::Domain(DomainCommand::Remove { name: "d7.test".to_owned() });
    state.apply(951, &request(951, remove)).unwrap();
    state.apply(952, &request(952, domain("d7.test", "mx"))).unwrap();
    assert!(!state.domains().any_uses_verp() && state.return_paths().keys().len() == 1);
}
