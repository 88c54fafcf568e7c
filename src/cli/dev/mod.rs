//! `mxfleet dev`: a fleet on loopback for experiments, with a simulated customer server and DNS.
//!
//! Each node is a separate process of this program, so that it can be killed and restarted like a
//! real host.

mod customer_server;
mod demo;
mod dns;
mod fleet_file;
mod samples;
mod tour;
mod traffic;

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use fleet_file::{CustomerServer, FleetFile, NodeEntry};
use mxfleet_admin::call::Call;
use mxfleet_admin::client::{AdminClient, ClientError};
use mxfleet_admin::cluster::{ClusterCall, TokenRow};
use mxfleet_admin::protocol::{ApiError, CallOptions, ErrorKind};
use mxfleet_admin::settings::{SettingRow, SettingsCall};
use mxfleet_cluster::{Cluster, MemberRole, Status};
use mxfleet_state::hosts::NodeAddress;
use mxfleet_util::Ticks;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

/// How long to wait for a step of the startup, such as a node answering on its admin socket.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval at which the state of a node is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time that nodes have to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// Lifetime of a join token, which is used at once.
const TOKEN_LIFE: Duration = Duration::from_mins(1);

/// The default of `cluster.voters_max`. Additional nodes do not vote.
const VOTERS_MAX: usize = 5;

/// Runs a trial fleet of `nodes` nodes in `dir` until Ctrl-C or SIGTERM.
///
/// # Errors
///
/// Fails if `dir` cannot be written, a node of this fleet is already running, a port is in use, a
/// node does not start or join in time, or the demo data cannot be added. Nodes that were started
/// are stopped first.
pub async fn run(dir: &Path, nodes: u16, has_traffic: bool) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let dir = dir.canonicalize()?;
    // The first start takes some seconds, mostly to create keys and to elect a leader.
    print(&format!("Starting a trial fleet in {}; this takes a few seconds.\n", dir.display()));
    let mut signals = ShutdownSignals::new()?;
    let mut children = Vec::new();
    let outcome = tokio::select! {
        outcome = serve(&dir, nodes, has_traffic, &mut children) => outcome,
        () = signals.wait() => Ok(()),
    };
    // Ignore a write error: the reader of the output may be gone (`| head`), but the nodes must
    // still be stopped.
    let _ = writeln!(std::io::stderr(), "stopping the fleet");
    for child in children {
        stop(child).await;
    }
    outcome
}

/// Starts the simulated servers and the nodes, and then keeps `fleet.json` up to date. Returns only
/// after an error.
async fn serve(
    dir: &Path,
    nodes: u16,
    has_traffic: bool,
    children: &mut Vec<Child>,
) -> anyhow::Result<()> {
    let mut entries = Vec::new();
    for id in 1..=nodes {
        let entry = NodeEntry::prepare(dir, id, dns::address(dir)?)?;
        if let Some(pid) = entry.running_pid() {
            bail!(
                "node {} is already running (process {pid}); stop it, or use another --dir",
                entry.name
            );
        }
        entries.push(entry);
    }
    let mailbox = dir.join("mailbox");
    let smtp = customer_server::start(&mailbox).await?;
    let dns = dns::start(dir, demo::ZONE, &demo::records(entries.len())).await?;
    let first = start_all(&entries, children).await?;
    wait_until_all_vote(first, entries.len()).await?;
    demo::set_up(first, &entries, smtp, dns.address).await?;
    let admin = AdminClient::new(Some(first.admin.clone()), CallOptions::default())?;
    demo::publish_dkim_record(&admin, &dns.customers_file).await?;
    if has_traffic {
        traffic::add_records(&dns.customers_file, entries.len())?;
        traffic::add_customers(&admin, smtp, entries.len()).await?;
        tokio::spawn(traffic::run(entries.iter().map(|entry| entry.smtp.clone()).collect()));
    }
    let link = demo::login_link(&admin).await?;
    let customer_server = CustomerServer { smtp: smtp.to_string(), mailbox };
    let mut file = FleetFile::new(dir, entries, customer_server, dns);
    file.refresh();
    file.write()?;
    print(&tour::cheat_sheet(&file, &link, has_traffic));
    let mut ticks = Ticks::new(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        for child in children.iter_mut() {
            // `try_wait` only reaps a node that has exited; `refresh` finds out which nodes are
            // running.
            child.try_wait()?;
        }
        if file.refresh() {
            file.write()?;
        }
    }
}

/// Starts all nodes, and returns the node that was started first.
async fn start_all<'a>(
    entries: &'a [NodeEntry],
    children: &mut Vec<Child>,
) -> anyhow::Result<&'a NodeEntry> {
    // Existing members start first, because they need each other for a quorum.
    let mut settled = Vec::new();
    let mut new = Vec::new();
    for entry in entries {
        let place = mxfleet_fleet::config(&entry.read_config()?);
        if place.is_member() { settled.push(entry) } else { new.push(entry) }
    }
    for entry in &settled {
        children.push(start(entry)?);
    }
    for (entry, child) in settled.iter().zip(children.iter_mut()) {
        wait_until_it_answers(entry, child).await?;
    }
    let mut through = settled.first().copied();
    for entry in new {
        init_or_join(entry, through).await?;
        let mut child = start(entry)?;
        let answered = wait_until_it_answers(entry, &mut child).await;
        children.push(child);
        answered?;
        through = through.or(Some(entry));
    }
    through.context("a fleet needs a node")
}

/// Makes the node `entry` join the fleet through a running node, or creates the fleet if `through`
/// is `None`.
async fn init_or_join(entry: &NodeEntry, through: Option<&NodeEntry>) -> anyhow::Result<()> {
    let config = entry.read_config()?;
    let (place, name) = (mxfleet_fleet::config(&config), &entry.name);
    let Some(through) = through else {
        return Cluster::init(&place, name)
            .with_context(|| format!("cannot create a fleet with {name}"));
    };
    let admin = AdminClient::new(Some(through.admin.clone()), CallOptions::default())?;
    let call = Call::Cluster(ClusterCall::Token {
        name: name.clone(),
        life_seconds: TOKEN_LIFE.as_secs(),
    });
    let row: TokenRow = retry(|| admin.call_async(&call)).await?;
    let peer: NodeAddress = through.cluster.parse()?;
    Cluster::join(&place, name, peer, &row.token.parse()?)
        .await
        .with_context(|| format!("{name} cannot join the fleet"))
}

/// Repeats an admin call while the fleet is unavailable, for up to `START_TIMEOUT`. A new fleet, or
/// a fleet with a new host, may need a moment for an election.
async fn retry<T, F>(mut ask: impl FnMut() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match ask().await {
            Err(ClientError::Api(ApiError { kind: ErrorKind::Unavailable, .. }))
                if Instant::now() < deadline =>
            {
                sleep(POLL_INTERVAL).await;
            }
            answered => return answered,
        }
    }
}

fn start(entry: &NodeEntry) -> anyhow::Result<Child> {
    let program = std::env::current_exe()?;
    let log = std::fs::File::create(entry.data.with_file_name("node.log"))?;
    Command::new(program)
        .arg("run")
        .arg("--config")
        .arg(&entry.config)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // A separate process group keeps Ctrl-C in the terminal from reaching the node, so that
        // `dev` can stop the nodes in order.
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start node {}", entry.name))
}

async fn wait_until_it_answers(entry: &NodeEntry, child: &mut Child) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    let admin = AdminClient::new(Some(entry.admin.clone()), CallOptions::default())?;
    let log = entry.data.with_file_name("node.log");
    loop {
        match admin.call_async::<Vec<SettingRow>>(&Call::Settings(SettingsCall::List)).await {
            Ok(_) => return Ok(()),
            // Ignore connection errors: the node is still starting, or it is exiting and its own
            // log has the reason.
            Err(ClientError::Connect { .. } | ClientError::Response(_)) => {}
            Err(error) => return Err(error.into()),
        }
        if let Some(status) = child.try_wait()? {
            let output = std::fs::read_to_string(&log).unwrap_or_default();
            bail!("node {} did not start ({status}):\n{}", entry.name, output.trim_end());
        }
        if Instant::now() > deadline {
            bail!("node {} does not answer; see {}", entry.name, log.display());
        }
        sleep(POLL_INTERVAL / 4).await;
    }
}

/// Returns the number of voters in a fleet of this size, which is odd except with two nodes.
fn voters(nodes: usize) -> usize {
    match nodes.min(VOTERS_MAX) {
        nodes @ 0..=2 => nodes,
        nodes => nodes - (nodes + 1) % 2,
    }
}

/// Waits until the fleet has its full number of voters, so that any one of three nodes can be
/// killed.
async fn wait_until_all_vote(entry: &NodeEntry, nodes: usize) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    let admin = AdminClient::new(Some(entry.admin.clone()), CallOptions::default())?;
    loop {
        let status: Status = admin.call_async(&Call::Cluster(ClusterCall::Status)).await?;
        let votes = status.members.iter().filter(|member| member.role == MemberRole::Voter).count();
        let wanted = voters(nodes);
        if votes >= wanted {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("only {votes} of {nodes} nodes vote, not {wanted}; see `mxfleet cluster status`");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Stops a node with SIGTERM, and with SIGKILL after `STOP_TIMEOUT`.
async fn stop(mut child: Child) {
    let pid = child.id().and_then(|id| i32::try_from(id).ok());
    if let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) {
        // Ignore the error, because the child may have exited in the meantime.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err()
        && let Err(error) = child.kill().await
    {
        let _ = writeln!(std::io::stderr(), "cannot kill a node: {error}");
    }
}

/// The listeners for Ctrl-C and SIGTERM, either of which stops the trial fleet.
struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl ShutdownSignals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Prints `text` and ignores write errors, so that the fleet keeps running if the reader is gone
/// (`| head`).
fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_even_fleet_has_a_node_that_does_not_vote() {
        assert_eq!([1, 2, 3, 4, 5, 6, 9].map(voters), [1, 2, 3, 3, 5, 5, 5]);
    }
}
