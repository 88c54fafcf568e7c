//! Tests of the places of the trace.

use super::*;
use crate::hosts::{ClusterCommand, HostCommand, NewHost};
use crate::{Command, CommandResult, Request};

struct Fleet {
    state: State,
    now: UnixTime,
}

impl Fleet {
    /// The hosts mx1 to mx4, whose IDs are their numbers.
    fn new() -> Self {
        let mut fleet = Self { state: State::default(), now: UnixTime::from_ms(1000) };
        let host = |n: u8| NewHost {
            name: format!("mx{n}"),
            address: format!("192.0.2.{n}:4190"),
            version: String::new(),
            key: [n; 32],
            protocol_version: mxfleet_util::CLUSTER_VERSION,
        };
        fleet.apply(ClusterCommand::Bootstrap { host: host(1), seed: 1 }).unwrap();
        for n in 2..=4 {
            let (hash, name) = ([n; 32], format!("mx{n}"));
            fleet
                .apply(ClusterCommand::IssueToken {
                    hash,
                    name,
                    expires_at: UnixTime::from_ms(9000),
                })
                .unwrap();
            fleet.apply(ClusterCommand::Join { token: hash, host: host(n) }).unwrap();
        }
        fleet
    }

    fn apply(&mut self, command: impl Into<Command>) -> CommandResult {
        let index = self.state.applied_index() + 1;
        self.state.apply(index, &Request::new(index.into(), "ops", self.now, command))
    }

    fn drain(&mut self, name: &str) {
        let (name, moves) = (name.to_owned(), Vec::new());
        self.apply(HostCommand::Drain { name, deadline: None, moves }).unwrap();
    }

    fn remove(&mut self, name: &str) {
        self.apply(ClusterCommand::Remove { name: name.to_owned(), force: true }).unwrap();
    }
}

#[test]
fn two_hosts_in_service_have_the_records_of_each_host() {
    let mut fleet = Fleet::new();
    let replicas = |fleet: &Fleet| [1, 2, 3, 4].map(|id| fleet.state.trace_log().replicas(id));
    assert_eq!(replicas(&fleet), [[2], [3], [4], [1]]);
    for name in ["mx1", "mx2"] {
        let (name, zone) = (name.to_owned(), Some("east".to_owned()));
        fleet.apply(HostCommand::SetZone { name, zone }).unwrap();
    }
    assert_eq!(replicas(&fleet), [[3], [3], [4], [1]]);
    fleet.drain("mx3");
    assert_eq!(replicas(&fleet), [vec![4], vec![4], vec![4, 1], vec![1]]);
    fleet.remove("mx4");
    assert_eq!(replicas(&fleet), [vec![2], vec![1], vec![1, 2], vec![1, 2]]);
}

#[test]
fn a_drained_host_is_not_retired_before_its_handover() {
    let mut fleet = Fleet::new();
    fleet.drain("mx2");
    let waits_for = Some("mx3 to store its trace".to_owned());
    fleet.apply(TraceLogCommand::Handover { id: 2, waits_for }).unwrap();
    fleet.apply(HostCommand::QueueRemaining { id: 2, messages: 0, applied: u64::MAX }).unwrap();
    let retire = HostCommand::Retire { name: "mx2".to_owned(), force: false, moves: Vec::new() };
    let refusal = fleet.apply(retire.clone()).unwrap_err().to_string();
    assert!(refusal.contains("mx3 to store its trace"), "{refusal}");
    assert_eq!(fleet.state.due_commands(fleet.now), []);
    fleet.apply(TraceLogCommand::Handover { id: 2, waits_for: None }).unwrap();
    assert_eq!(fleet.state.due_commands(fleet.now), [retire.into()]);
}

#[test]
fn removed_hosts_and_erasures_are_known_as_long_as_their_records() {
    let mut fleet = Fleet::new();
    fleet.remove("mx2");
    assert_eq!(fleet.apply(TraceLogCommand::Erase { hash: [7; 32] }), Ok(1));
    let restored = fleet.state.restored();
    fleet.state = restored;
    for (days, count) in [(31, 1), (32, 0)] {
        fleet.now = UnixTime::EPOCH + days * DAY;
        fleet.apply(Command::Tick).unwrap();
        let trace_log = fleet.state.trace_log();
        assert_eq!(
            trace_log
                .tenures()
                .filter(|host| host.left_at == Some(UnixTime::from_ms(1000)))
                .count(),
            count
        );
        assert_eq!(
            (trace_log.erased_after(0).count(), trace_log.erased_after(1).count()),
            (count, 0)
        );
        assert_eq!(trace_log.last_erasure(), 1);
    }
}
