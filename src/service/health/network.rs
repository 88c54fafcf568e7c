//! Reports the quality of the network paths to other hosts, and the problems that they cause.

use mxfleet_cluster::{Cluster, timers};
use mxfleet_fleet::copies::Copies;
use mxfleet_state::hosts::Host;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Severity::Degraded;
use super::{Check, Problem};

/// The highest packet loss between hosts that mxfleet supports.
const LOSS_PERCENT_MAX: f64 = 2.0;
/// The factor by which a round-trip time must exceed its limit to be reported, because measurements
/// vary. Packet loss varies more, so its margin is larger.
const ROUND_TRIP_MARGIN: f64 = 1.2;
const LOSS_MARGIN: f64 = 3.0;

/// The measured quality of the network path from one host to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkPath {
    /// The name of the host that measured the path.
    pub from: String,
    /// The name of the other host.
    pub to: String,
    /// The round-trip time in seconds. Null if there is no connection.
    pub round_trip_seconds: Option<f64>,
    /// The percentage of packets lost in this direction in the last minutes. Null until enough were
    /// sent.
    pub loss_percent: Option<f64>,
}

impl NetworkPath {
    /// Returns the paths from this host to all other hosts that are not retired.
    pub(crate) fn all(cluster: &Cluster) -> Vec<Self> {
        let state = cluster.view();
        let Some(own) = cluster.node_id().and_then(|id| state.hosts().get(id)) else {
            return Vec::new();
        };
        let path = |host: &Host| {
            let quality = cluster.path(host.id);
            Self {
                from: own.name.clone(),
                to: host.name.clone(),
                round_trip_seconds: quality.map(|it| it.round_trip.as_secs_f64()),
                loss_percent: quality.and_then(|it| it.loss_percent()),
            }
        };
        state
            .hosts()
            .iter()
            .filter(|host| host.id != own.id && !host.is_retired())
            .map(path)
            .collect()
    }

    /// Formats the round-trip time for display, such as "12 ms".
    pub fn round_trip(&self) -> String {
        self.round_trip_seconds
            .map_or("no connection".to_owned(), |it| format!("{:.0} ms", (it * 1000.0).ceil()))
    }

    /// Formats the packet loss for display, such as "0.5%".
    pub fn loss(&self) -> String {
        self.loss_percent.map_or("-".to_owned(), |percent| format!("{percent:.1}%"))
    }

    /// Returns a problem if the path's round-trip time or packet loss is well beyond the supported
    /// limit.
    fn problem(&self) -> Option<Problem> {
        let longest = timers::ROUND_TRIP_MAX;
        let fault = if self.round_trip_seconds? > longest.as_secs_f64() * ROUND_TRIP_MARGIN {
            format!("a round trip of {}; up to {} ms", self.round_trip(), longest.as_millis())
        } else if self.loss_percent? > LOSS_PERCENT_MAX * LOSS_MARGIN {
            format!("{} packet loss; up to {LOSS_PERCENT_MAX}%", self.loss())
        } else {
            return None;
        };
        let remedy =
            "Copies and changes may be slow. Examine the path with `mtr`, and ask the providers.";
        Some(Degraded.problem(
            Check::Network,
            format!("the path to {} has {fault} is supported", self.to),
            remedy,
        ))
    }
}

/// Returns this host's problems with reaching other hosts, without sending any packets.
pub(super) fn problems(cluster: &Cluster, copies: &Copies) -> Vec<Problem> {
    let paths = NetworkPath::all(cluster);
    let mut problems: Vec<Problem> = paths.iter().filter_map(NetworkPath::problem).collect();
    if cluster.is_stale() && cluster.raft_failure().is_none() {
        let broken = paths.iter().filter(|path| path.round_trip_seconds.is_none());
        let why = match broken.map(|path| &*path.to).collect::<Vec<_>>().as_slice() {
            [] => "it cannot reach a quorum, or is behind it".to_owned(),
            hosts => format!("it has no connection to {}", hosts.join(", ")),
        };
        let cause =
            format!("this host receives no changes, and defers mail for new domains: {why}");
        let remedy = "Start the hosts that `mxfleet cluster status` misses, and check that all hosts \
                      reach each other on the UDP port of `cluster.listen`.";
        problems.push(Degraded.problem(Check::Cluster, cause, remedy));
    }
    if let count @ 1.. = copies.isolated_count() {
        let cause = format!(
            "queued mail waits in isolation, because hosts that do not answer may have delivered \
             it (messages: {count})"
        );
        let remedy = "Start those hosts, or wait for spool.isolation_wait. `mxfleet queue retry --all` \
                      on this host delivers it now, perhaps for the second time.";
        problems.push(Degraded.problem(Check::Copies, cause, remedy));
    }
    if let count @ 1.. = copies.in_one_zone() {
        let cause = format!(
            "queued mail has its copies in the same failure zone, and would be lost with that zone \
             (messages: {count})"
        );
        let remedy = "Start or repair a host in another zone. The copies then move there.";
        problems.push(Degraded.problem(Check::Copies, cause, remedy));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_beyond_the_supported_ones_is_a_problem() {
        let cause = |round_trip_seconds, loss_percent| {
            let (from, to) = ("mx1".to_owned(), "mx2".to_owned());
            NetworkPath { from, to, round_trip_seconds, loss_percent }.problem().map(|it| it.cause)
        };
        assert_eq!(cause(Some(0.42), Some(3.5)), None);
        assert_eq!(cause(None, None), None, "the other host may be down");
        assert!(cause(Some(0.75), None).unwrap().contains("mx2 has a round trip of 750 ms"));
        assert!(cause(Some(0.02), Some(10.0)).unwrap().contains("10.0% packet loss"));
    }
}
