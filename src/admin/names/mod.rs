//! Calls about MX names, which customers put in their MX records.

pub mod certificates;
mod customer_counts;
mod rebalance;
mod rows;
mod waits;

use clap::Subcommand;
use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::system::clock::wall_time;
use mxfleet_service::mx::records::{desired_records, zone_file};
use mxfleet_state::names::{NameCommand, NameStatus, check_new_name};
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::certificates::CertificateCall;
use self::customer_counts::count_customers;
pub(super) use self::rebalance::load_rows;
pub use self::rebalance::{LoadRow, RebalanceRow};
pub(super) use self::waits::{describe_hold, holds, removal_warnings, retiring_names, waits_for};
use super::answer::answers;
use super::availability::{availability, host_name, require_up};
use super::protocol::{ApiError, CallOptions, Changed};
use super::redundancy::names_on_one_host;
use super::time::parse;
use super::{Admin, Answer};

/// Calls about MX names.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum NameCall {
    /// Add an MX name, or restore a removed one, and publish it in DNS
    #[command(after_help = "After the name is published, it can be assigned to new customers. \
        `mxfleet name rebalance` assigns it to existing customers that have too few names.\n\n\
        Example: mxfleet name add mx-a.relay.example --host mx1")]
    Add {
        /// The name; it must be in the zone mx.zone
        name: String,
        /// Host that it points to
        #[arg(long)]
        host: String,
        /// Publish it at this time instead of now
        #[arg(long = "at", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "from")]
        starts_at: Option<UnixTime>,
        /// Confirm that every authoritative name server already has the record
        #[arg(long)]
        #[serde(default)]
        published: bool,
    },
    /// List the MX names, the hosts that they point to, and what they wait for
    List {
        /// Include removed names
        #[arg(long)]
        #[serde(default)]
        all: bool,
    },
    /// Show one MX name
    Show {
        /// The name
        name: String,
    },
    /// Point an MX name to another host
    #[command(
        after_help = "The move is complete when every authoritative name server has the new \
        record.\n\n\
        Examples:\n  \
        mxfleet name point mx-a.relay.example mx2             # until you point it back\n  \
        mxfleet name point mx-a.relay.example mx2 --home      # permanently\n  \
        mxfleet name point mx-a.relay.example --cancel"
    )]
    Point {
        /// The name
        name: String,
        /// The host
        #[arg(required_unless_present = "cancel")]
        host: Option<String>,
        /// Move it at this time instead of now. The TTL is lowered before the move
        #[arg(long = "at", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "from")]
        starts_at: Option<UnixTime>,
        /// Move the name permanently: the host becomes its home host
        #[arg(long)]
        #[serde(default)]
        home: bool,
        /// Confirm that every authoritative name server already has the record
        #[arg(long)]
        #[serde(default)]
        published: bool,
        /// Cancel a move that is not complete
        #[arg(long, conflicts_with_all = ["host", "starts_at", "home", "published"])]
        #[serde(default)]
        cancel: bool,
    },
    /// Schedule the removal of an MX name. If a domain still uses it then, it stays
    Retire {
        /// The name
        name: String,
        /// When to remove it: 30d (from now), YYYY-MM-DD or YYYY-MM-DDTHH:MM:SSZ
        #[arg(long = "at", value_name = "TIME", value_parser = parse)]
        #[arg(required_unless_present = "cancel")]
        at: Option<UnixTime>,
        /// Cancel the removal
        #[arg(long, conflicts_with = "at")]
        #[serde(default)]
        cancel: bool,
    },
    /// Remove an MX name from DNS. `name add` restores it
    Remove {
        /// The name
        name: String,
        /// Remove it now even if customers still use it. They are not notified, and senders can no
        /// longer deliver mail through this name
        #[arg(long)]
        #[serde(default)]
        force: bool,
        /// Confirm that the record is already deleted on every authoritative name server
        #[arg(long)]
        #[serde(default)]
        published: bool,
    },
    /// Print the DNS records of all MX names as a zone file
    Zone,
    /// Manage the TLS certificates of MX names, which all hosts use
    #[command(subcommand)]
    Cert(CertificateCall),
    /// Distribute the MX names evenly over the hosts, and assign names to customers that have too
    /// few
    Rebalance {
        /// Show the moves without making them
        #[arg(long)]
        #[serde(default)]
        dry_run: bool,
    },
}

/// An MX name: a hostname that customers put in their MX records, and that points to one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NameRow {
    /// The fully qualified name, such as `mx-a.relay.example`.
    pub name: String,
    pub state: NameStatus,
    /// The host that the name normally points to.
    pub home: String,
    /// The host that the name currently points to in DNS.
    pub points_at: Option<String>,
    /// Whether the host that the name points to is down.
    pub is_down: bool,
    /// The host that the name is moving to.
    pub moves_to: Option<String>,
    /// When the name's move begins, if it is scheduled for later.
    pub moves_from: Option<String>,
    /// What the next change of the name is waiting for.
    pub waits_for: Option<String>,
    /// Why the name's DNS records are out of sync, if they are.
    pub dns_fault: Option<String>,
    /// When the name's TLS certificate expires.
    pub certificate_ends: Option<String>,
    /// Why no certificate for the name could be obtained from the ACME server.
    pub certificate_fault: Option<String>,
    /// What a new certificate for the name is waiting for before it is served.
    pub certificate_waits_for: Option<String>,
    /// When the name is due to be removed, or was removed.
    pub ends: Option<String>,
    /// The number of customers that use the name or should use it.
    pub customers: u64,
    /// The number of the name's customers that have another of their MX names on the same host.
    pub customers_on_one_host: u64,
    /// The TTL of the name's DNS records, in seconds.
    pub ttl_seconds: u32,
}

answers! {
    NameCall(admin: &Admin, options: &CallOptions);
    List { all } => Vec<NameRow> = list(admin, all).await?;
    Show { name } => NameRow = {
        let (state, name) = (admin.view(), normalize_mx_name(&name)?);
        let row = state.names().get(&name);
        let row = row.ok_or_else(|| ApiError::no_such("MX name", &name, "name list"))?;
        rows::row(&state, row, &availability(admin).await?, &count_customers(&state))
    };
    Zone => String = zone(admin)?;
    Rebalance { dry_run } => RebalanceRow = rebalance::rebalance(admin, dry_run, options).await?;
    Add { name, host, starts_at, published } => Changed = {
        let name = normalize_mx_name(&name)?;
        require_up(admin, &host).await?;
        let add = NameCommand::Add { name: name.clone(), host, starts_at };
        change(admin, add, published.then_some(&name), options).await?
    };
    Point { name, host, starts_at, home, published, cancel } => Changed = match (host, cancel) {
        (Some(host), false) => {
            let name = normalize_mx_name(&name)?;
            require_up(admin, &host).await?;
            let moves = vec![(name.clone(), host)];
            let point = NameCommand::Point { moves, starts_at, rehome: home };
            let changed = change(admin, point, published.then_some(&name), options).await?;
            changed.warn(names_on_one_host(&admin.view()).map(|problem| problem.cause))
        }
        (None, true) => {
            let name = normalize_mx_name(&name)?;
            require_up_to_cancel(admin, &name).await?;
            admin.change(NameCommand::CancelMove { name }, options).await?
        }
        _ => return Err(ApiError::invalid("give either a host or `cancel`")),
    };
    Retire { name, at, cancel } => Changed = {
        let name = normalize_mx_name(&name)?;
        match (at, cancel) {
            (Some(at), false) => {
                admin.surveyor.record(&admin.survey().await?).await?;
                let warnings = removal_warnings(&admin.view(), std::slice::from_ref(&name), &[]);
                admin.change(NameCommand::Retire { name, at }, options).await?.warn(warnings)
            }
            (None, true) => admin.change(NameCommand::CancelRetire { name }, options).await?,
            _ => return Err(ApiError::invalid("give either a time or `cancel`")),
        }
    };
    Remove { name, force, published } => Changed = {
        let name = normalize_mx_name(&name)?;
        if !force && admin.view().names().published_host(&name).is_some() {
            admin.surveyor.record(&admin.survey().await?).await?;
        }
        let state = admin.view();
        let users = state.names().customers_using(&name);
        let warnings = removal_warnings(&state, std::slice::from_ref(&name), &users);
        let remove = NameCommand::Remove { name: name.clone(), force };
        change(admin, remove, published.then_some(&name), options).await?.warn(warnings)
    };
    ..Cert(call) => certificates(call, admin, options);
}

/// Applies `command` to an MX name. If the operator has already `published` that name by hand, also
/// records that DNS is in sync.
async fn change(
    admin: &Admin,
    command: NameCommand,
    published: Option<&String>,
    options: &CallOptions,
) -> Answer<Changed> {
    let changed = admin.change(command, options).await?;
    let state = admin.view();
    let Some(row) = published.and_then(|name| state.names().get(name)) else { return Ok(changed) };
    if row.observed_host.is_some() && row.is_moving(wall_time()) {
        // The normal TTL is assumed, because the zone may have been published with it since the
        // last move.
        let ttls = vec![(row.name.clone(), state.names().ttl().normal_s)];
        admin.propose(NameCommand::AnnounceTtls { ttls }, &options.for_next_change()).await?;
    }
    let wanted = row.desired_record(wall_time(), state.names().ttl());
    let (host, ttl_s) = (wanted.map(|(host, _)| host), wanted.map_or(0, |(_, ttl_s)| ttl_s));
    let addresses = host.and_then(|host| state.hosts().get(host));
    let addresses = addresses.map(|row| row.addresses.clone()).unwrap_or_default();
    let observed = NameCommand::Observed { name: row.name.clone(), host, ttl_s, addresses };
    admin.propose(observed, &options.for_next_change().for_next_change()).await?;
    Ok(changed)
}

/// Fails if canceling the move of `name` would return the name to a host that is down.
async fn require_up_to_cancel(admin: &Admin, name: &str) -> Result<(), ApiError> {
    let (state, now) = (admin.view(), wall_time());
    let row = state.names().get(name).filter(|row| row.is_moving(now));
    match row.and_then(|row| row.host_after_cancel(now)) {
        Some(host) => require_up(admin, &host_name(&state, host)).await,
        None => Ok(()),
    }
}

fn zone(admin: &Admin) -> Answer<String> {
    let state = admin.view();
    let zone = state.settings().get(settings::mx::ZONE).ok_or_else(|| {
        ApiError::not_found(
            "the zone of the MX names is not set; run `mxfleet settings set mx.zone ZONE`",
        )
    })?;
    Ok(zone_file(zone, &desired_records(&state, wall_time())))
}

/// Normalizes an MX name to the key that tables use: lowercase A-labels, without a trailing dot.
pub(super) fn normalize_mx_name(text: &str) -> Result<String, ApiError> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let (star, host) = name.strip_prefix("*.").map_or(("", name), |host| ("*.", host));
    domain_to_ascii(host)
        .map(|host| format!("{star}{host}"))
        .map_err(|_| ApiError::invalid(format!("{} is not a host name", text.escape_debug())))
}

/// Returns why the fleet cannot get the new MX name that a user has typed as `text`.
pub fn name_objection(state: &State, text: &str) -> Option<String> {
    let checked = normalize_mx_name(text).and_then(|name| Ok(check_new_name(state, &name)?));
    checked.err().map(|error| error.error)
}

/// Lists the MX names. Removed names are included only with `all`.
pub(super) async fn list(admin: &Admin, all: bool) -> Answer<Vec<NameRow>> {
    let (state, availability) = (admin.view(), availability(admin).await?);
    let holders = count_customers(&state);
    let names = state.names().iter().filter(|row| all || row.status() != NameStatus::Removed);
    Ok(names.map(|row| rows::row(&state, row, &availability, &holders)).collect())
}
