//! Finds hosts that are lost: they answer no other host, and do not greet on port 25 by name.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::hosts::{Host, HostState};
use mxfleet_state::losses::LossCommand;
use mxfleet_state::{HostId, settings};
use mxfleet_util::Ticks;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::copies::context::{Context, STATUS_TIMEOUT};
use crate::copies::messages::Call;

/// A host that has answered a heartbeat within this time counts as up, without another call.
const UP_FOR: Duration = Duration::from_secs(3);
/// How often the leader checks the other hosts.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The longest interruption of the quorum, as by a slow disk or an election, after which this host
/// still remembers how long other hosts have been silent.
const QUORUM_GAP_MAX: Duration = Duration::from_secs(10);
const SMTP_PORT: u16 = 25;
/// The longest line of a reply (RFC 5321 section 4.5.3.1.5).
const LINE_BYTES_MAX: u64 = 512;
/// The actor that the audit log shows when a host is declared lost.
const ACTOR: &str = "fleet";

impl Context {
    /// Tracks how long each host has been silent. On the leader, declares a host lost when no host
    /// can reach it.
    pub(crate) async fn watch_hosts(&self) {
        let mut silent_since: HashMap<HostId, Instant> = HashMap::new();
        let (mut checks, mut lapsed) = (Ticks::new(CHECK_EVERY), None);
        while checks.tick().await {
            let state = self.cluster.view();
            let leads = self.cluster.is_leader();
            let is_retired = |host: &&Host| matches!(host.state, HostState::Retired { .. });
            let lost = state.hosts().iter().filter(|host| state.losses().epoch(host.id).is_some());
            let lost = lost.filter(|host| !is_retired(host));
            METRICS.hosts_lost.set(if leads { lost.count() as i64 } else { 0 });
            if !leads && !self.cluster.is_current() {
                lapsed.get_or_insert_with(Instant::now);
                continue;
            }
            // Time without a quorum does not count as silence, because a starting host waits for a
            // quorum before it answers.
            match lapsed.take().map(|since| since.elapsed()) {
                Some(lapse) if lapse > QUORUM_GAP_MAX => silent_since.clear(),
                Some(lapse) => silent_since.values_mut().for_each(|since| *since += lapse),
                None => {}
            }
            let lost_after = state.settings().get(settings::host::LOST_AFTER);
            let is_watched = |host: &&Host| {
                host.id != self.node && !is_retired(host) && state.losses().epoch(host.id).is_none()
            };
            // The hosts are checked concurrently: they may fail together, and each call to a failed
            // host takes its whole timeout.
            let check = async |host: &Host| {
                let since = silent_since.get(&host.id).copied().unwrap_or_else(Instant::now);
                // A follower measures the silence too, so that the wait does not begin again with
                // each new leader.
                let is_silent = match leads {
                    true => self.check_host(host, since + lost_after).await,
                    false => self.track(|tracker| tracker.peer(host.id).is_silent()),
                };
                is_silent.then_some((host.id, since))
            };
            let silent = join_all(state.hosts().iter().filter(is_watched).map(check)).await;
            silent_since = silent.into_iter().flatten().collect();
        }
    }

    /// Declares a host lost if it is still silent after `deadline`. Returns whether the host is
    /// silent but not lost yet.
    async fn check_host(&self, host: &Host, deadline: Instant) -> bool {
        let answered = || self.track(|tracker| tracker.peer(host.id).answered_at);
        let is_up = || answered().is_some_and(|at| at.elapsed() < UP_FOR);
        if is_up() || self.status_of(host.id).await.is_some() {
            return false;
        }
        // The calls take seconds, so the heartbeats and the lease are checked again after them.
        let is_lost = Instant::now() >= deadline
            && !self.is_reached_by_any(host).await
            && !is_up()
            && self.cluster.is_leader();
        if is_lost {
            self.declare_lost(host).await;
        }
        !is_lost
    }

    async fn declare_lost(&self, host: &Host) {
        // During the timeouts, a new host may have replaced the silent host under the same name.
        if self.cluster.view().hosts().get(host.id).is_none() {
            return;
        }
        let name = &host.name;
        let command = LossCommand::Declare { name: name.clone() };
        match self.cluster.change(ACTOR, wall_time(), command).await {
            Ok(Ok(_)) => tracing::warn!("host {name} is lost: other hosts deliver its mail"),
            Ok(Err(refusal)) => tracing::warn!(%refusal, "host {name} does not answer"),
            Err(error) => tracing::debug!(%error, "cannot declare host {name} lost yet"),
        }
    }

    /// Returns whether this host or any other can reach `host`.
    async fn is_reached_by_any(&self, host: &Host) -> bool {
        let state = self.cluster.view();
        let others = state.hosts().iter().filter(|other| ![host.id, self.node].contains(&other.id));
        let call = Call::Reach(host.id);
        let asked = join_all(others.map(|other| self.ask(other.id, &call)));
        let (answers, is_reached) = tokio::join!(asked, self.can_reach(host.id));
        is_reached || answers.iter().any(|it| matches!(it, Ok(true)))
    }

    /// Returns whether a host answers a heartbeat from this host, or greets on port 25. A node that
    /// refuses calls does not count: it may be failing to start, again and again.
    pub(crate) async fn can_reach(&self, id: HostId) -> bool {
        if self.status_of(id).await.is_some() {
            return true;
        }
        let state = self.cluster.view();
        let Some(Host { addresses, outbound, .. }) = state.hosts().get(id) else { return false };
        let greet = |ip: &_| greets(SocketAddr::new(*ip, SMTP_PORT), &outbound.hostname);
        join_all(addresses.iter().map(greet)).await.contains(&true)
    }
}

/// Returns whether a server greets with 220 and `hostname` (RFC 5321 section 4.3.1). An open port
/// shows nothing: the kernel accepts connections for a process that hangs, and systemd for one that
/// is dead. Neither does another name, because the address may have moved to another machine.
async fn greets(server: SocketAddr, hostname: &str) -> bool {
    let mut line = String::new();
    let greeting = async {
        let stream = TcpStream::connect(server).await?.take(LINE_BYTES_MAX);
        BufReader::new(stream).read_line(&mut line).await
    };
    let is_read = matches!(timeout(STATUS_TIMEOUT, greeting).await, Ok(Ok(_)));
    let name = line.strip_prefix("220 ").and_then(|text| text.split_whitespace().next());
    is_read && name.is_some_and(|name| name.eq_ignore_ascii_case(hostname))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_the_greeting_of_the_host_itself_counts() {
        for (greeting, is_ready) in [
            ("220 MX1.test ESMTP\r\n", true),
            ("220 mx3.test ESMTP\r\n", false),
            ("421 mx1.test\r\n", false),
            ("", false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let serve = async {
                let mut client = listener.accept().await.unwrap().0;
                client.write_all(greeting.as_bytes()).await.unwrap();
                client
            };
            assert_eq!(
                tokio::join!(greets(listener.local_addr().unwrap(), "mx1.test"), serve).0,
                is_ready
            );
        }
    }
}
