//! Whatever the state machine accepts can be saved and read back, in small parts.
//!
//! The test knows no limit of any table. It takes each command of a history that reaches all
//! tables, enlarges its texts and lists as far as the state machine allows, and repeats it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Seek as _;

use mxfleet_state::customers::CustomerCommand;
use mxfleet_state::domains::{Domain, DomainChange, DomainCommand};
use mxfleet_state::failover::{FailoverCommand, Health};
use mxfleet_state::hosts::{ClusterCommand, NewHost};
use mxfleet_state::incidents::{
    Finding, IncidentCommand, ProblemKind, ServerProblem, ServerReport,
};
use mxfleet_state::losses::LossCommand;
use mxfleet_state::recipients::RecipientObservation;
use mxfleet_state::schedule::ScheduleCommand;
use mxfleet_state::senders::SenderRule;
use mxfleet_state::{Command, Purpose, Request, State};
use mxfleet_util::codec::Kind;
use mxfleet_util::duration::{HOUR, MILLISECOND};
use mxfleet_util::{CLUSTER_VERSION, codec};
use proptest::prelude::*;
use proptest::test_runner::{TestRng, TestRunner};
use serde_json::Value;

use super::commands::{domain, host};
use super::releases;
use crate::node::propose::REQUEST_BYTES_MAX;
use crate::raft::snapshot;

/// A piece of a table, and the row that completes it.
const PART_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// A command is repeated up to this size, which no table may keep in one part.
const FILL_BYTES: usize = 3 * REQUEST_BYTES_MAX;
const REPEATS_MAX: usize = 100;
const TEXT_BYTES: [usize; 8] = [400_000, 30_000, 4000, 980, 480, 220, 90, 40];
const LIST_LENGTHS: [usize; 5] = [1000, 250, 50, 16, 4];

/// Commands that put a row into every table.
fn history() -> Vec<Command> {
    let (name, site) = (|| "mx3".to_owned(), || "site.test".to_owned());
    let join = |key| -> [Command; 3] {
        let (hash, protocol_version) = ([key; 32], CLUSTER_VERSION);
        let address = format!("192.0.2.{key}:7946");
        let host = NewHost { name: name(), address, key: hash, protocol_version, ..host() };
        [
            ClusterCommand::IssueToken {
                hash,
                name: name(),
                expires_at: releases::NOW + 9 * MILLISECOND,
            }
            .into(),
            ClusterCommand::Join { token: hash, host }.into(),
            LossCommand::Declare { name: name() }.into(),
        ]
    };
    let mut with_rules = Domain { name: "rules.test".to_owned(), ..domain() };
    with_rules.senders.insert(site(), SenderRule::Block);
    // With its customer, the commands for acme.test are accepted too.
    let keeps_customer =
        |command: &_| !matches!(command, Command::Customer(CustomerCommand::Remove { .. }));
    let mut all: Vec<_> = releases::history().filter(keeps_customer).collect();
    all.push(
        DomainCommand::Set {
            name: site(),
            change: DomainChange::option("outage_recipients", "known"),
        }
        .into(),
    );
    all.push(DomainCommand::Add(with_rules).into());
    all.extend(reports(all.len() as u64));
    let (id, frequency) = ("acme".to_owned(), serde_json::from_str("null").unwrap());
    all.push(CustomerCommand::SetReport { id, frequency }.into());
    all.extend(join(11));
    let (starts_at, deadline) = (releases::NOW + mxfleet_util::duration::DAY, None);
    all.push(ScheduleCommand::Drain { name: name(), starts_at, deadline }.into());
    all.push(FailoverCommand::Observe { host: name(), health: Health::Lost }.into());
    all.push(ClusterCommand::Remove { name: name(), force: true }.into());
    all.extend(join(12));
    all.push(LossCommand::Succeed { name: name(), removed: 2 }.into());
    all
}

/// What hosts find out about rules.test, whose row has this version.
fn reports(version: u64) -> [Command; 3] {
    let (domain, at) = (|| "rules.test".to_owned(), releases::NOW);
    let reply = || "a reply".to_owned();
    let answer = |address: &str, is_known| {
        let (address, is_known) = (address.to_owned(), Some(is_known));
        RecipientObservation::Answered {
            address,
            is_known,
            version,
            at,
            reply: reply(),
            owner: Default::default(),
        }
    };
    let all = RecipientObservation::CatchAll { domain: domain(), is_catch_all: true, version, at };
    let problem = ServerProblem {
        is_partial: false,
        kind: ProblemKind::Down,
        since: at - HOUR,
        reply: reply(),
    };
    let reports = vec![ServerReport {
        domain: domain(),
        finding: Finding::Fails(problem),
        owner: Default::default(),
    }];
    [
        Command::Observations(vec![answer("jane@rules.test", true), answer("x@rules.test", false)]),
        Command::Observations(vec![all]),
        IncidentCommand::Report { host: 1, servers: 100, reports }.into(),
    ]
}

/// Apply a command as a node would. Returns its size if it is accepted.
fn apply(state: &mut State, command: &Value) -> Option<usize> {
    let command: Command = serde::Deserialize::deserialize(command).ok()?;
    let index = state.applied_index() + 1;
    let request = Request::new(index.into(), "ops", releases::NOW, command);
    let bytes = codec::size(&request).ok().filter(|bytes| *bytes <= REQUEST_BYTES_MAX)?;
    state.apply(index, &request).ok().map(|_| bytes)
}

/// Maps have names of domains as their keys, which structs do not.
fn is_map(value: &Value) -> bool {
    value.as_object().is_some_and(|map| map.keys().any(|key| key.contains('.')))
}

/// The JSON pointers of all texts, lists and maps: inner ones first, otherwise in a random order.
fn places(value: &Value, pointer: &str, random: &mut TestRng) -> Vec<String> {
    let mut inner: Vec<(String, &Value)> = match value {
        Value::Array(list) => list.iter().enumerate().map(|(at, v)| (at.to_string(), v)).collect(),
        Value::Object(fields) => fields.iter().map(|(key, v)| (key.clone(), v)).collect(),
        _ => Vec::new(),
    };
    inner.sort_by_cached_key(|_| random.next_u32());
    let inner = inner.iter().flat_map(|(key, v)| places(v, &format!("{pointer}/{key}"), random));
    let can_grow = value.is_string() || value.is_array() || is_map(value);
    inner.chain(can_grow.then(|| pointer.to_owned())).collect()
}

/// A longer text that is still a name or an address. It begins with a mark for [`numbered`].
fn longer(text: &str, bytes: usize) -> String {
    let filler = (4..bytes).map(|at| if at % 50 == 49 { '.' } else { 'x' });
    format!("qqqq{}{text}", filler.collect::<String>())
}

/// A value whose enlarged texts differ from those with another number.
fn numbered(value: &Value, number: usize) -> Value {
    serde_json::from_str(&value.to_string().replace("qqqq", &format!("qqqq{number}x"))).unwrap()
}

/// Larger versions of a value, the largest first.
fn larger(value: &Value) -> Vec<Value> {
    let lengths = |first: &Value| {
        let fitting = REQUEST_BYTES_MAX / (first.to_string().len() + 16);
        LIST_LENGTHS.into_iter().filter(move |length| *length <= fitting)
    };
    match value {
        Value::String(text) => TEXT_BYTES.map(|bytes| longer(text, bytes).into()).into(),
        Value::Array(list) if let Some(first) = list.first() => {
            lengths(first).map(|length| (0..length).map(|n| numbered(first, n)).collect()).collect()
        }
        Value::Object(map) if let Some((key, first)) = map.iter().next() => {
            let entry = |n| (format!("{n}{}", longer(key, 220)), first.clone());
            lengths(first).map(|length| (0..length).map(entry).collect()).collect()
        }
        _ => Vec::new(),
    }
}

/// The state after many copies of a command, each as large as it can be.
fn filled(state: &State, mut command: Value, random: &mut TestRng) -> State {
    for place in places(&command, "", random) {
        let with = |value| {
            let mut command = command.clone();
            *command.pointer_mut(&place).unwrap() = value;
            command
        };
        let mut candidates = larger(command.pointer(&place).unwrap()).into_iter().map(with);
        let largest = candidates.find(|command| apply(&mut state.clone(), command).is_some());
        command = largest.unwrap_or(command);
    }
    let mut state = state.clone();
    let repeats = apply(&mut state, &command).map_or(0, |bytes| FILL_BYTES / bytes);
    for number in 0..repeats.min(REPEATS_MAX) {
        apply(&mut state, &numbered(&command, number));
    }
    state
}

fn assert_is_read_back(state: &State) {
    let mut file = tempfile::tempfile().unwrap();
    snapshot::write_to(&file, 7, &Default::default(), state).unwrap();
    file.rewind().unwrap();
    let read = snapshot::read_from(file, Some(7)).unwrap().1.pieces(Purpose::Snapshot);
    for (table, pieces) in state.pieces(Purpose::Snapshot) {
        let bytes = pieces.iter().map(Vec::len).max().unwrap();
        assert!(bytes <= PART_BYTES_MAX, "{bytes} bytes in a part of {table}");
        assert!(pieces == read[table], "{table} differs");
    }
}

/// Each list of rows in a snapshot, by its table and its position in that table.
fn lists(state: &State) -> BTreeMap<(&'static str, usize), Vec<Vec<u8>>> {
    let end = codec::encode(Kind::SnapshotPart, &Vec::<u8>::new()).unwrap();
    let mut all = BTreeMap::new();
    for (table, pieces) in state.pieces(Purpose::Snapshot) {
        for (at, list) in pieces.split_inclusive(|piece| *piece == end).enumerate() {
            all.insert((table, at), list.to_vec());
        }
    }
    all
}

#[test]
fn the_history_reaches_every_table() {
    let mut state = State::default();
    let mut unchanged = lists(&state);
    // The tests of their own tables restore these lists, and tombstones have no uploads.
    let elsewhere = [
        ("authserv_ids", 0),
        ("blacklist", 8),
        ("sources", 3),
        ("schedule", 1),
        ("reports", 1),
        ("reports", 2),
    ];
    // No command can enlarge the rows of these: suspects, counts of freezes, handovers, and the
    // IDs of faulty hosts.
    let small = [("blacklist", 3), ("blacklist", 4), ("trace_log", 1), ("incidents", 2)];
    unchanged.retain(|name, _| !elsewhere.contains(name) && !small.contains(name));
    for command in history() {
        apply(&mut state, &serde_json::to_value(command).unwrap());
        let now = lists(&state);
        unchanged.retain(|name, list| now[name] == *list);
    }
    assert!(unchanged.is_empty(), "add commands for {:?} to `history`", unchanged.keys());
}

/// A table that lacks `forget_domain` would show its rows to the next owner of the domain.
#[test]
fn only_the_listed_tables_remember_a_removed_domain() {
    let (mut state, mut remembering) = (State::default(), BTreeSet::new());
    for command in history() {
        apply(&mut state, &serde_json::to_value(command).unwrap());
        for row in state.domains().iter() {
            let remove = Command::from(DomainCommand::Remove { name: row.name.clone() });
            let mut after = state.clone();
            if apply(&mut after, &serde_json::to_value(remove).unwrap()).is_none() {
                continue;
            }
            // A text is stored behind its length.
            let name = [&[u8::try_from(row.name.len()).unwrap()], row.name.as_bytes()].concat();
            for (table, pieces) in after.pieces(Purpose::Snapshot) {
                if pieces.concat().windows(name.len()).any(|bytes| bytes == name) {
                    remembering.insert(table);
                }
            }
        }
    }
    // These have the former owner, what that customer was sent, a public policy, and the fleet's
    // rule for senders of that name.
    let expected = ["domains", "incidents", "migrations", "mta_sts", "senders"];
    assert_eq!(Vec::from_iter(remembering), expected);
}

#[test]
fn the_largest_rows_of_every_table_are_read_back() {
    // One case fills all tables. The macro would let PROPTEST_CASES override the number.
    let config = ProptestConfig { cases: 1, source_file: Some(file!()), ..Default::default() };
    let check = |mut random| {
        let mut state = State::default();
        for command in history() {
            let command = serde_json::to_value(command).unwrap();
            let before = state.clone();
            if apply(&mut state, &command).is_some() {
                assert_is_read_back(&filled(&before, command, &mut random));
            }
        }
        Ok(())
    };
    TestRunner::new(config).run(&Just(()).prop_perturb(|(), random| random), check).unwrap();
}
