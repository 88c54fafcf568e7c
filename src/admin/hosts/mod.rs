//! The admin calls that list, configure, drain and retire hosts.

mod compromised;
mod drain;
mod removal;
mod rows;
mod status;
mod stop;
mod votes;

use std::net::IpAddr;

use clap::Subcommand;
use futures_util::future::OptionFuture;
use mxfleet_cluster::MemberState;
use mxfleet_fleet::copies::Takeover;
use mxfleet_service::doctor::{self, Machine};
use mxfleet_service::health::HostHealth;
use mxfleet_state::HostId;
use mxfleet_state::hosts::HostCommand;
use mxfleet_util::duration::{millis, parse_duration};
use mxfleet_util::{UnixTime, is_unused};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) use self::compromised::remove_compromised;
use self::drain::{Drain, new_hosts, plan_name_moves, take_out_of_service};
pub use self::drain::{DrainPlan, begin_scheduled_drains};
pub(super) use self::removal::{check_removal, move_names_of_lost};
pub use self::status::{HostStatus, ServiceState};
pub use self::stop::StopRow;
use self::votes::vote_waits_for;
use super::answer::answers;
use super::availability::{Availability, members, require_up};
use super::protocol::{ApiError, CallOptions, Changed};
use super::queue::{HostQueue, queue_of_host};
use super::time::parse;
use super::{Admin, Answer};

/// Calls about hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum HostCall {
    /// List all hosts with their state, MX names and load
    ///
    /// LOAD estimates the host's part of the fleet's mail. That assumes that a customer's
    /// first MX name receives three times as much mail as each of the others.
    List,
    /// Show one host
    Show {
        /// Name of the host
        name: String,
    },
    /// Set the addresses or the failure zone of a host
    #[command(after_help = "Example: mxfleet host set mx1 --address 192.0.2.1 \
        --address 2001:db8::1\n\n\
        A host detects its outbound public addresses automatically. Set `--outbound` if the host \
        is behind NAT, or to choose one of its own addresses as the source of its connections.")]
    Set {
        /// Name of the host
        name: String,
        /// Public address for its MX names in DNS; may be repeated. Replaces all addresses
        #[arg(long = "address", value_name = "ADDRESS")]
        #[arg(required_unless_present_any = ["outbound", "zone"])]
        #[serde(default)]
        addresses: Vec<IpAddr>,
        /// Address that customers' servers see; may be repeated. If it is an address of the
        /// machine, outgoing mail comes from it
        #[arg(long, value_name = "ADDRESS")]
        #[serde(default)]
        outbound: Vec<IpAddr>,
        /// Failure zone, such as a data center or a rack. Copies of queued mail are stored in
        /// another zone, if there is one. `--zone ""` removes it
        #[arg(long, value_name = "ZONE")]
        #[serde(default)]
        zone: Option<String>,
    },
    /// Take a host out of service without losing mail, then retire it
    #[command(
        after_help = "First the MX names of the host move to other hosts. When the old DNS records \
        have expired from caches, the host stops accepting mail, transfers its queue and its \
        trace to others, and gives up its vote. Then it can be switched off. `mxfleet host resume` \
        returns it to service at any time. Repeat the command to watch the progress or to change \
        the deadline."
    )]
    Drain {
        /// Name of the host
        name: String,
        /// Begin at this time instead of now, and announce it on the status page: 3d (from now) or
        /// YYYY-MM-DDTHH:MM:SSZ. `host resume` cancels it
        #[arg(long = "at", value_name = "TIME", value_parser = parse, conflicts_with = "watch")]
        #[serde(rename = "at", default, skip_serializing_if = "is_unused::<19, _>")]
        starts_at: Option<UnixTime>,
        /// Show where its MX names would move, and change nothing
        #[arg(long, conflicts_with = "watch")]
        #[serde(default)]
        dry_run: bool,
        /// When the drain should be complete: 48h (from now) or YYYY-MM-DDTHH:MM:SSZ. If it is
        /// not, an alert is raised, and the drain continues
        #[arg(long = "deadline", value_name = "TIME", value_parser = parse)]
        deadline: Option<UnixTime>,
        /// Show the progress until the drain is complete; the default on a terminal. Ctrl-C stops
        /// only the display
        #[arg(long)]
        #[serde(skip)]
        watch: bool,
    },
    /// Check that stopping a host now endangers neither the quorum nor any message
    #[command(
        after_help = "The exit code is 0 if the other voters have a quorum, and every message on \
        the host is also on another running host. Otherwise it is 1, and the reasons are \
        printed.\n\nExample: mxfleet host ok-to-stop mx1 --wait 10m && systemctl restart mxfleet"
    )]
    OkToStop {
        /// Name of the host
        name: String,
        /// Repeat the check until it succeeds, at most for this time, such as 90s or 10m
        #[arg(long = "wait", value_name = "DURATION", value_parser = parse_wait)]
        #[serde(skip)]
        wait_ms: Option<u64>,
    },
    /// Return a host to service, with the MX names that it had, or cancel its scheduled drain
    Resume {
        /// Name of the host
        name: String,
    },
    /// Mark a host as retired, if it has no MX names and no mail
    Retire {
        /// Name of the host
        name: String,
        /// Retire a host that is lost, and move its MX names to other hosts. These deliver the mail
        /// in its queue that they have copies of
        #[arg(long)]
        #[serde(default)]
        force: bool,
    },
}

/// A host of the fleet, with its state, MX names and load.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HostRow {
    /// The name of the host, as in its configuration file.
    pub name: String,
    /// The ID of the host within the fleet.
    pub id: HostId,
    pub state: ServiceState,
    pub answers: MemberState,
    /// Whether the host accepts and delivers mail; `null` if it does not answer.
    pub health: Option<HostHealth>,
    /// The host's failure zone, such as a data center or a rack.
    pub zone: Option<String>,
    /// The addresses that are published in DNS for the host's MX names.
    pub addresses: Vec<IpAddr>,
    /// The addresses that the host delivers mail from.
    pub delivery_addresses: Vec<IpAddr>,
    /// The MX names that point to the host, or are moving to it.
    pub names: Vec<String>,
    /// The MX names that used to point to the host, and may still do so in DNS caches.
    pub former_names: Vec<String>,
    /// The weight by which hosts are balanced. It is not a count of messages.
    pub load: u64,
    /// The version of mxfleet that the host runs.
    pub version: String,
    /// When the host was retired, if it is.
    pub retired: Option<String>,
    /// Whether the host's queue was empty when it was retired.
    pub retired_empty: bool,
    /// The progress of the host's drain, if it is draining.
    pub drain: Option<DrainRow>,
    /// The host's drain, if it is scheduled and has not begun.
    pub scheduled_drain: Option<ScheduledDrainRow>,
    /// Why a drained or retired host is still a voter. The host must keep running while this is
    /// set.
    pub vote_waits_for: Option<String>,
    /// The mail in the host's queue, if the host answers. Set only by `host show`.
    pub queue: Option<HostQueue>,
    /// The state of the host's disk and certificates, if the host answers. Set only by `host show`.
    pub machine: Option<Machine>,
    /// The takeovers of mail from or by this host in the last day. Set only by `host show`.
    pub takeovers: Vec<Takeover>,
}

/// A drain that has not begun yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduledDrainRow {
    /// When the drain begins.
    pub at: String,
    /// When the host should be empty.
    pub deadline: Option<String>,
    /// The number of its notice on the status page.
    pub notice: u64,
    /// What keeps the drain from beginning, if its date has come.
    pub waits_for: Option<String>,
}

/// The progress of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainRow {
    pub step: DrainStep,
    /// What the current step of the drain is waiting for.
    pub waits_for: String,
    /// When the drain began.
    pub since: String,
    /// When the host should be empty.
    pub deadline: Option<String>,
    /// Whether the deadline has passed.
    pub late: bool,
    /// The number of messages in the host's queue at the first count.
    pub mail_first: Option<u64>,
    /// The number of messages in the host's queue at the latest count.
    pub mail_left: Option<u64>,
}

/// The steps of a drain in order, each named after what the host hands over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DrainStep {
    Names,
    Mail,
    Votes,
    Trace,
}

answers! {
    HostCall(admin: &Admin, options: &CallOptions);
    List => Vec<HostRow> = rows::rows(admin, &members(admin).await?);
    Show { name } => HostRow = show(admin, &name).await?;
    OkToStop { name, .. } => StopRow = stop::check(admin, name).await?;
    Set { name, addresses, outbound, zone } => Changed = {
        check_addresses(admin, &addresses)?;
        let mut commands = Vec::new();
        if let Some(zone) = zone {
            let zone = Some(zone).filter(|zone| !zone.is_empty());
            commands.push(HostCommand::SetZone { name: name.clone(), zone });
        }
        if !outbound.is_empty() {
            commands.push(HostCommand::SetOutbound { name: name.clone(), addresses: outbound });
        }
        if !addresses.is_empty() {
            commands.push(HostCommand::Set { name, addresses });
        }
        let last = commands.pop().ok_or_else(|| ApiError::invalid("there is no new value"))?;
        for command in commands {
            // Only the last command carries the caller's request ID, because an ID identifies one
            // command.
            admin.propose(command, &CallOptions { request_id: None, ..options.clone() }).await?;
        }
        admin.change(last, options).await?
    };
    Drain { name, starts_at, deadline, dry_run: true, .. } => DrainPlan = {
        Drain { name, starts_at, deadline }.plan(admin).await?
    };
    Drain { name, starts_at, deadline, .. } => Changed = {
        Drain { name, starts_at, deadline }.run(admin, options).await?
    };
    Resume { name } => Changed = {
        require_up(admin, &name).await?;
        admin.change(HostCommand::Resume { name }, options).await?
    };
    Retire { name, force } => Changed = {
        let moves = match force {
            true => new_hosts(&plan_name_moves(admin, &name).await?),
            false => require_no_vote(admin, &name).await.map(|()| Vec::new())?,
        };
        take_out_of_service(admin, HostCommand::Retire { name, force, moves }, options).await?
    };
}

async fn show(admin: &Admin, name: &str) -> Answer<HostRow> {
    let members = members(admin).await?;
    let row = rows::rows(admin, &members).into_iter().find(|row| row.name == name);
    let row = row.ok_or_else(|| ApiError::no_such("host", name, "host list"))?;
    let may_answer = row.answers != MemberState::Down;
    let queue = OptionFuture::from(may_answer.then(|| queue_of_host(admin, name)));
    let machine = OptionFuture::from(may_answer.then(|| doctor::machine(&admin.doctor, name)));
    let (queue, machine, copies) = tokio::join!(queue, machine, admin.copies.status(&members));
    let takeovers = copies.takeovers.iter().filter(|one| one.from == name || one.by == name);
    let takeovers = takeovers.cloned().collect();
    Ok(HostRow { queue: queue.flatten(), machine: machine.flatten(), takeovers, ..row })
}

fn parse_wait(text: &str) -> Result<u64, String> {
    parse_duration(text).map(millis).ok_or_else(|| "use a duration such as 90s or 10m".to_owned())
}

/// Fails if the leaving host `name` is still a voter, because a retired host may be switched off.
async fn require_no_vote(admin: &Admin, name: &str) -> Result<(), ApiError> {
    let (state, members) = (admin.view(), members(admin).await?);
    let is_down = Availability::of(&members).is_down(name);
    let host = state.hosts().named(name).filter(|_| !is_down);
    match host.and_then(|host| vote_waits_for(&state, &members, host)) {
        None => Ok(()),
        Some(waits_for) => Err(ApiError::conflict(format!(
            "host {name} is still a voter. It is retired automatically after it stops being one. \
             Waiting for: {waits_for}"
        ))),
    }
}

fn check_addresses(admin: &Admin, addresses: &[IpAddr]) -> Result<(), ApiError> {
    match addresses.iter().find(|ip| ip.is_loopback() && !admin.own.allow_loopback) {
        Some(ip) => Err(ApiError::invalid(format!("{ip} cannot be reached from other hosts"))),
        None => Ok(()),
    }
}
