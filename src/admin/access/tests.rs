//! The wall between customers: each call, with each kind of credential, against the caller's own
//! object, another customer's, and a missing one.

use std::collections::BTreeSet;
use std::time::Duration;

use mxfleet_service::probe::Tool;
use mxfleet_state::customers::CustomerCommand;
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::links::{LinkCommand, LinkRequest};
use mxfleet_state::operators::OperatorCommand;
use mxfleet_state::{Command, Request, Route};
use mxfleet_util::UnixTime;
use serde_json::{Value, json};
use strum::VariantNames as _;

use super::table::{rule_of, rule_of_page};
use super::*;
use crate::call::{Call, PostedCall};
use crate::credential::Credential;
use crate::domains::DomainArgs;
use crate::own::Own;
use crate::pages::PageCall;
use crate::probe::ProbeCall;
use crate::protocol::ErrorKind;

const RIGHTS: &str = include_str!("../../../tests/data/rights.txt");
const NOW: UnixTime = UnixTime::from_ms(1_800_000_000_000);
const ROLES: [(char, OperatorRole); 4] = [
    ('a', OperatorRole::Admin),
    ('p', OperatorRole::Provisioning),
    ('r', OperatorRole::ReadOnly),
    ('s', OperatorRole::Support),
];

/// A credential, with the letter of its operator's role, and whether it is limited to `acme`.
type Holder = (Credential, Option<char>, bool);

fn apply(state: &mut State, command: impl Into<Command>) {
    let index = state.applied_index() + 1;
    state.apply(index, &Request::new(index.into(), "test", NOW, command)).unwrap();
}

/// The customers `acme` and `bolt` with a domain each, and a credential of each kind and role.
fn fleet() -> (State, Vec<Holder>) {
    let (mut state, mut holders) = (State::default(), Vec::new());
    for id in ["acme", "bolt"].map(str::to_owned) {
        let domain = Domain::new(&format!("{id}.test"), &id, Route::Mx);
        let (name, contacts, status) = (id.clone(), Vec::new(), CustomerStatus::Active);
        apply(&mut state, CustomerCommand::Add(Customer { id, name, contacts, status }));
        apply(&mut state, DomainCommand::Add(domain));
    }
    let mut hashes = (1..).map(|number| [number; 32]);
    let mut hash = || hashes.next().unwrap();
    let issue = |hash, request| LinkCommand::Issue { hash, customer: "acme".to_owned(), request };
    for (letter, role) in ROLES {
        let (name, token, link, session, page) = (role.to_string(), hash(), hash(), hash(), hash());
        apply(
            &mut state,
            OperatorCommand::Add { name: name.clone(), role, token, expires_at: None },
        );
        apply(&mut state, OperatorCommand::IssueLink { name: name.clone(), link });
        apply(&mut state, OperatorCommand::LogIn { link, session });
        apply(&mut state, OperatorCommand::IssueLink { name: name.clone(), link });
        apply(&mut state, issue(page, LinkRequest::Named(name.clone())));
        let of_fleet = [
            Credential::Token(token),
            Credential::ConsoleLink(link),
            Credential::Session(session),
            Credential::SignOn(name),
        ];
        holders.extend(of_fleet.map(|credential| (credential, Some(letter), false)));
        holders.push((Credential::CustomerLink(page), Some(letter), true));
    }
    let (token, page, role) = (hash(), hash(), OperatorRole::Customer("acme".to_owned()));
    apply(&mut state, OperatorCommand::Add { name: "panel".into(), role, token, expires_at: None });
    apply(&mut state, issue(page, LinkRequest::Domain));
    holders.extend(
        [Credential::Token(token), Credential::CustomerLink(page)].map(|it| (it, None, true)),
    );
    (state, holders)
}

/// Checks one call for all credentials. `rule` returns its rule if it names this customer.
fn assert_rights(what: &str, roles: &str, customers: &str, rule: impl Fn(&str) -> Rule) {
    let (active, holders) = fleet();
    let (mut suspended, id) = (active.clone(), "acme".to_owned());
    apply(&mut suspended, CustomerCommand::SetStatus { id, status: CustomerStatus::Suspended });
    for (credential, letter, is_limited) in holders {
        let check = |state, id| credential.identity(state, NOW).unwrap().check(&rule(id), state);
        let [own, foreign, missing] = ["acme", "bolt", "none"].map(|id| check(&active, id));
        let context = format!("{what} with {credential:?} of the role {letter:?}");
        assert_eq!(foreign, missing, "{context}");

        let has_role = letter.is_none_or(|letter| roles.contains(letter));
        // Of the calls that are open to customers, `read-only` may make those that change nothing,
        // except for tests of servers.
        let is_change = !roles.contains('r') && !what.starts_with("probe");
        let if_suspended = is_change.then_some(ErrorKind::Conflict);
        let expected = match (has_role, is_limited, customers) {
            (false, ..) | (_, true, "closed") => [Some(ErrorKind::Forbidden); 3],
            (true, false, _) => [None; 3],
            (true, true, "limited") => [None, None, if_suspended],
            (true, true, "own") => [None, Some(ErrorKind::NotFound), if_suspended],
            (true, true, other) => panic!("{what}: {other}"),
        };
        let answers = [own, foreign, check(&suspended, "acme")];
        assert_eq!(answers.map(|it| Some(it.err()?.kind)), expected, "{context}");
    }
}

/// The lines of the table: the call, its roles, its word for customers, and its fields.
fn lines() -> impl Iterator<Item = [&'static str; 4]> {
    RIGHTS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| {
        let (words, fields) = line.split_at(line.find('{').unwrap());
        let [call, roles, customers] = Vec::from_iter(words.split_whitespace())[..] else {
            panic!("{line}");
        };
        [call, roles, customers, fields]
    })
}

fn parse(path: &str, mut fields: Value) -> Result<Call, String> {
    let (subject, verb) = path.split_once('/').map_or((path, None), |(a, b)| (a, Some(b)));
    fields["call"] = subject.into();
    if let Some(verb) = verb {
        fields["verb"] = verb.into();
    }
    let call = serde_json::from_value(fields);
    call.map(|PostedCall(call)| call).map_err(|error| error.to_string())
}

/// The names that may stand for the `?` in `path`, as serde lists them in its error.
fn variants(path: &str) -> Vec<String> {
    let error = parse(path, json!({})).err().unwrap_or_default();
    let names = error.strip_prefix("unknown variant `?`").unwrap_or_default();
    names.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn each_call_is_allowed_as_the_table_states() {
    for [path, roles, customers, fields] in lines() {
        let rule = |path: &str, id: &str| {
            let fields = serde_json::from_str(&fields.replace("CUSTOMER", id)).unwrap();
            rule_of(&parse(path, fields).unwrap_or_else(|why| panic!("{path}: {why}")))
        };
        let (what, on_all_hosts) = (format!("{path} {fields}"), path.replace("queue/", "queues/"));
        assert_rights(&what, roles, customers, |id| rule(&on_all_hosts, id));
        if path != on_all_hosts {
            assert_rights(&what, roles, "closed", |id| rule(path, id));
        }
    }
}

#[test]
fn the_table_knows_each_call() {
    let with_verbs = |subject: String| match variants(&format!("{subject}/?")) {
        verbs if verbs.is_empty() => vec![subject],
        verbs => verbs.iter().map(|verb| format!("{subject}/{verb}")).collect(),
    };
    let all = variants("?").into_iter().flat_map(with_verbs);
    let all = BTreeSet::from_iter(all.map(|path| path.replace("queues/", "queue/")));
    assert_eq!(all, lines().map(|[path, ..]| path.to_owned()).collect());
}

#[test]
fn each_call_of_a_page_is_known_and_allowed_to_those_who_have_the_page() {
    fn domain(id: &str) -> String {
        format!("{id}.test")
    }
    fn test(id: &str) -> ProbeCall {
        ProbeCall { tool: Tool::Mx, domain: domain(id) }
    }
    fn set(id: &str, route: Option<String>) -> PageCall {
        let mut values = Box::<DomainArgs>::default();
        values.values.queue_lifetime = Own::given("14d".to_owned());
        values.values.route = route.and_then(Own::given);
        PageCall::SetDomains { names: vec![domain("acme"), domain(id)], values }
    }
    type Sample = fn(&str) -> PageCall;
    let calls: [(&str, &str, Sample); 16] = [
        ("aprs", "closed", |_| PageCall::Fleet),
        ("aprs", "closed", |_| PageCall::Migration),
        ("aprs", "limited", |_| PageCall::Customer),
        ("a", "closed", |_| PageCall::AuditLog),
        ("ars", "limited", |_| PageCall::Blacklist { domain: None, find: None }),
        ("ars", "own", |id| PageCall::Blacklist { domain: Some(domain(id)), find: None }),
        ("ars", "limited", |_| PageCall::Failures),
        ("ars", "closed", |id| PageCall::Rejected([format!("jane@{id}.test")].into())),
        ("aprs", "own", |id| PageCall::MxRecords { domain: domain(id), wait_max: Duration::ZERO }),
        ("aprs", "own", |id| PageCall::DnsRecords { domain: domain(id) }),
        ("as", "own", |id| PageCall::Probe(test(id))),
        ("aps", "own", |id| PageCall::ProbeAsCustomer(test(id))),
        ("ap", "closed", |_| PageCall::CheckFirstDomain(Box::default())),
        ("ap", "own", |id| set(id, None)),
        ("ap", "closed", |id| set(id, Some("mx".to_owned()))),
        ("aprs", "limited", |_| PageCall::RevokeLink),
    ];
    let names = calls.map(|(roles, customers, call)| {
        let name = <&str>::from(call("acme"));
        assert_rights(name, roles, customers, |id| rule_of_page(&call(id)));
        name
    });
    assert_eq!(BTreeSet::from(names), PageCall::VARIANTS.iter().copied().collect());
}

#[test]
fn a_secret_is_valid_only_as_its_own_kind_of_credential() {
    let (state, holders) = fleet();
    let kinds =
        [Credential::Token, Credential::ConsoleLink, Credential::Session, Credential::CustomerLink];
    for credential in (1..=u8::MAX).flat_map(|number| kinds.map(|kind| kind([number; 32]))) {
        let is_issued = holders.iter().any(|(issued, ..)| *issued == credential);
        assert_eq!(credential.identity(&state, NOW).is_some(), is_issued, "{credential:?}");
    }
    assert_eq!(Credential::SignOn("panel".to_owned()).identity(&state, NOW), None);
}
