//! This program applies the commands of each release as that release did, and has its settings.

use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use mxfleet_state::availability::QuorumLoss;
use mxfleet_state::customers::{CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainChange, DomainCommand, DomainOptions};
use mxfleet_state::failover::FailoverCommand;
use mxfleet_state::hosts::{ClusterCommand, NewHost};
use mxfleet_state::mta_sts::MtaStsCommand;
use mxfleet_state::names::UsedNames;
use mxfleet_state::operators::OperatorCommand;
use mxfleet_state::senders::{SenderCommand, SenderRule};
use mxfleet_state::settings::{SETTINGS, Setting, SettingCommand};
use mxfleet_state::trace_log::TraceLogCommand;
use mxfleet_state::{AuditEvent, AuditKind, Command, Request, State};
use mxfleet_util::codec::Kind;
use mxfleet_util::duration::{DAY, MINUTE};
use mxfleet_util::{CLUSTER_VERSION, UnixTime, codec};

use super::commands::{commands, customer, domain, host, name};
use crate::raft::snapshot;

pub(super) const NOW: UnixTime = UnixTime::from_ms(1_700_000_000_000);

/// Values at the edge of what settings accept. A parser that grows accepts more of them.
const SAMPLES: &str = "|0|1|-1|+1|1.5|1k|1e3|500ms|30s|2m|1h|2H|5d|1w|1y|1h30m|1.5h|5 d|off|on|\
    yes|10/1h|10/h|a.test|A.test|a.test.|*.a.test|b\u{fc}cher.test|a_b.test|a.test,b.test|\
    a.test b.test|a.test:25|a.test:0|192.0.2.1|192.0.2.1:53|192.0.2.0/24|[192.0.2.1]|\
    [2001:db8::1]:53|2001:db8::1|inet:a.test:25|inet6:[::1]:25|inet:25@a.test|unix:/run/a|\
    local:/run/a|/run/a|mx|mx:a.test|http://127.0.0.1:1|http://a.test|https://a.test|\
    https://a.test/b?c|https://u:p@a.test|a@a.test|a@a.test,b@a.test|A <a@a.test>|\"a b\"@a.test|\
    +|+-|a.test=127.0.0.2*2|a.test=127.0.0.[2..4]|a.test*-1|two\nlines";

/// The folder of each release, with its cluster version.
fn releases() -> Vec<(PathBuf, u16)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/releases");
    let release = |folder: PathBuf| {
        let version = replay(&frozen_log(&folder)).last().unwrap().hosts().cluster_version();
        (folder, version.unwrap())
    };
    let all: Vec<_> = folder.read_dir().unwrap().map(|one| release(one.unwrap().path())).collect();
    assert!(!all.is_empty());
    all
}

/// Commands of every table.
pub(super) fn history() -> impl Iterator<Item = Command> {
    let host = NewHost { protocol_version: CLUSTER_VERSION, ..host() };
    let first = Command::Cluster(ClusterCommand::Bootstrap { host, seed: 9 });
    [first].into_iter().chain(commands()).chain(later_commands())
}

/// The history, after which everything expires.
fn log() -> Vec<Request> {
    let days = [1, 6, 31, 100, 400].map(|days| (NOW + days * DAY, Command::Tick));
    let request = |(id, (at, command))| Request::new(id, "ops", at, command);
    (1..).zip(history().map(|command| (NOW, command)).chain(days)).map(request).collect()
}

fn later_commands() -> Vec<Command> {
    let (site, jane) = (|| "site.test".to_owned(), || "jane".to_owned());
    let set = |name: &str, value: &str| SettingCommand::Set {
        name: name.to_owned(),
        value: Some(value.to_owned()),
    };
    let what = "trace --to info@site.test".to_owned();
    let names = vec!["mx-c.relay.test".to_owned()];
    vec![
        Command::Batch(vec![
            CustomerCommand::SetStatus { id: customer().id, status: CustomerStatus::Active }.into(),
            DomainCommand::Add(Domain { name: site(), ..domain() }).into(),
            set("recipient.delimiter", "-").into(),
        ]),
        DomainCommand::Set {
            name: site(),
            change: DomainChange::option("outage_recipients", "known"),
        }
        .into(),
        SenderCommand::Change { rules: vec![(site(), Some(SenderRule::Allow))] }.into(),
        DomainCommand::Set { name: site(), change: DomainChange::option("mta_sts", "testing") }
            .into(),
        MtaStsCommand::Observed { domains: vec![(site(), names.clone())] }.into(),
        mxfleet_state::names::NameCommand::Surveyed {
            domains: vec![(
                site(),
                mxfleet_state::names::DomainMx {
                    status: mxfleet_state::names::MxStatus::Dead,
                    names: names.clone(),
                },
            )],
        }
        .into(),
        Command::UsedNames(vec![UsedNames { customer: name(), names, is_incomplete: false }]),
        FailoverCommand::Return { host: host().name }.into(),
        TraceLogCommand::Erase { hash: [4; 32] }.into(),
        OperatorCommand::IssueLink { name: jane(), link: [1; 32] }.into(),
        OperatorCommand::LogIn { link: [1; 32], session: [2; 32] }.into(),
        OperatorCommand::TokenUsed { token: [7; 32] }.into(),
        Command::QuorumLoss(QuorumLoss { starts_at: NOW - MINUTE, ends_at: NOW }),
        Command::Audit(vec![AuditEvent {
            refused: None,
            kind: AuditKind::Search,
            at: NOW,
            actor: jane(),
            what,
        }]),
    ]
}

fn frozen_log(release: &Path) -> Vec<Request> {
    codec::decode(Kind::Batch, &std::fs::read(release.join("commands.bin")).unwrap()).unwrap()
}

/// The state after each request.
fn replay(log: &[Request]) -> impl Iterator<Item = State> {
    let mut state = State::default();
    (1..).zip(log).map(move |(index, request)| {
        let _ = state.apply(index, request); // a refusal is part of the state
        state.clone()
    })
}

fn digests(log: &[Request]) -> Vec<String> {
    replay(log).map(|state| HEXLOWER.encode(&snapshot::digest(&state).unwrap()[..8])).collect()
}

/// The settings of a cluster version: their defaults, and which values they accept.
fn settings(version: u16) -> Vec<String> {
    let line = |setting: &&Setting| {
        let then = setting.before.iter().find(|(widened, _)| *widened > version);
        let kind = then.map_or(setting.kind, |(_, kind)| *kind);
        let then = Setting { kind, ..**setting };
        let mark = |sample| if then.check(sample).is_ok() { '+' } else { '-' };
        let accepted: String = SAMPLES.split('|').map(mark).collect();
        format!("{} = {:?}: {kind:?} {accepted}", setting.name, setting.default_in(version))
    };
    let settings = SETTINGS.iter().filter(|setting| setting.since <= version).map(line);
    let options = DomainOptions::NAMES.iter().filter(|(_, since)| *since <= version);
    settings.chain(options.map(|(name, _)| option(name))).collect()
}

/// How an option of a domain stores each sample. The error for the empty text names its words.
fn option(name: &str) -> String {
    let stored = |sample| {
        let mut row = Domain::new("a.test", "acme", mxfleet_state::Route::Mx);
        row.options.set(name, sample).and(row.check()).ok()?;
        Some(format!("{sample}={:?}", row.options.non_default().get(name)))
    };
    let stored: Vec<String> = SAMPLES.split('|').filter_map(stored).collect();
    let refusal = DomainOptions::default().set(name, "").err();
    let words = refusal.map_or("any text".to_owned(), |why| why.to_string());
    format!("domain option {name}: {words}: {}", stored.join(" "))
}

fn lines(file: &Path) -> Vec<String> {
    std::fs::read_to_string(file).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn the_commands_and_settings_of_each_release_have_their_effect() {
    if let Some(folder) = std::env::var_os("FREEZE").map(PathBuf::from) {
        let write = |name, bytes: &[u8]| std::fs::write(folder.join(name), bytes).unwrap();
        write("commands.bin", &codec::encode(Kind::Batch, &log()).unwrap());
        write("digests.txt", (digests(&log()).join("\n") + "\n").as_bytes());
        write("settings.txt", (settings(CLUSTER_VERSION).join("\n") + "\n").as_bytes());
    }
    let help = "see \"How formats grow\" in CONTRIBUTING.md";
    for (release, version) in releases() {
        let (log, frozen) = (frozen_log(&release), lines(&release.join("digests.txt")));
        assert_eq!(log.len(), frozen.len());
        for ((request, found), frozen) in log.iter().zip(digests(&log)).zip(frozen) {
            assert!(found == frozen, "{release:?}: another effect of {request:?}; {help}");
        }
        let (found, frozen) = (settings(version), lines(&release.join("settings.txt")));
        let new = found.iter().filter(|line| !frozen.contains(line));
        let changed: Vec<_> =
            new.chain(frozen.iter().filter(|line| !found.contains(line))).collect();
        assert!(
            changed.is_empty(),
            "{release:?}: `since` or `before` is missing: {changed:#?}; {help}"
        );
    }
}
