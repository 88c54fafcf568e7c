//! The admin API: the calls that the `mxfleet` command sends to a node over its Unix socket. The
//! HTTP API and all pages make the same calls, through a [`backend::Backend`].
//!
//! Each subject, such as customers or hosts, has a file with its calls, the rows that they return,
//! and the table that maps calls to handlers. The command line prints the rows.
//!
//! # Example
//!
//! A node answers calls with [`serve`], and the command line sends them with
//! [`client::AdminClient`]. This function makes the call of `mxfleet settings get`.
//!
//! ```
//! use std::path::PathBuf;
//! use mxfleet_admin::settings::{SettingRow, SettingsCall};
//! use mxfleet_admin::{call::Call, client::AdminClient, protocol::CallOptions};
//!
//! fn queue_lifetime(socket: PathBuf) -> anyhow::Result<String> {
//!     let client = AdminClient::new(Some(socket), CallOptions::default())?;
//!     let call = Call::Settings(SettingsCall::Get { name: "queue.lifetime".to_owned() });
//!     let row: SettingRow = client.call(&call)?;
//!     Ok(row.value)
//! }
//! ```

pub mod access;
mod actor;
mod answer;
pub mod audit;
mod availability;
pub mod backend;
pub mod blacklist;
pub mod call;
pub mod caller;
pub mod client;
pub mod cluster;
pub mod credential;
pub mod customers;
pub mod desired;
pub mod dispatch;
pub mod doctor;
pub mod domains;
pub mod explain;
pub mod forget;
pub mod hosts;
pub mod http;
pub mod migrations;
pub mod names;
pub mod notices;
pub mod notifications;
pub mod operators;
pub mod own;
pub mod page;
pub mod pages;
pub mod permission;
pub mod probe;
pub mod protocol;
pub mod queue;
pub mod quotas;
mod redundancy;
pub mod replay;
pub mod reports;
pub mod senders;
pub mod server;
pub mod settings;
pub mod stats;
mod steps;
pub mod survey;
pub mod time;
pub mod trace;
pub mod turns;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, timers};
use mxfleet_delivery::client::Client;
use mxfleet_delivery::route::{HostIdentity, Router};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::copies::Copies;
use mxfleet_fleet::peers::QueryAll;
use mxfleet_inbound::filter::Filters;
use mxfleet_inbound::policy::Policy;
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_service::customers::links::Links;
use mxfleet_service::customers::mail::Mailer;
use mxfleet_service::doctor::Doctor;
use mxfleet_service::health::Monitor;
use mxfleet_service::incidents;
use mxfleet_service::mx::Surveyor;
use mxfleet_service::mx::mta_sts::Policies;
use mxfleet_service::probe::Probes;
use mxfleet_service::retention::Retention;
use mxfleet_state::domains::wildcard_parent;
use mxfleet_state::{Command, Request, State};
use mxfleet_util::{AgreedTime, random_id};
use serde_json::Value;

pub use self::answer::Answer;
use self::call::Call;
use self::protocol::{ApiError, CallOptions, Changed};
use self::queue::QueueHandler;
pub use self::server::{bind, serve};
use self::trace::TraceHandler;

/// The parts of a node that admin calls use.
pub struct Admin {
    /// This node's name.
    pub node: String,
    /// The URL of this node's console, if its configuration has one.
    pub console: Option<String>,
    /// The handle to the replicated state.
    pub cluster: Cluster,
    /// This node's addresses, which no route may lead to.
    pub own: Arc<HostIdentity>,
    /// The monitor that knows the health of all hosts.
    pub health: Monitor,
    /// The checks that `mxfleet doctor` runs on every node.
    pub doctor: Doctor,
    /// The surveyor, which looks up customers' MX records.
    pub surveyor: Surveyor,
    /// The MTA-STS policies that the fleet hosts.
    pub mta_sts: Policies,
    /// The mailer that sends test notifications.
    pub mailer: Mailer,
    /// The service that creates and mails login links to customer pages.
    pub links: Links,
    /// The rate limits for calls of operators and customers.
    pub quotas: quotas::Quotas,
    /// The policy that accepts or rejects recipients at RCPT.
    pub policy: Arc<Policy>,
    /// The filters for senders and clients.
    pub filters: Filters,
    pub deliveries: QueueManager,
    /// The replication of queued mail between hosts.
    pub copies: Copies,
    /// The router, which finds customers' servers.
    pub router: Router,
    /// The SMTP client, which knows the workarounds for customers' servers.
    pub client: Client,
    /// The recorder that holds the recipient rejections that this node has not reported to the
    /// fleet yet.
    pub blacklist: EventRecorder,
    /// The query to every node for recipient rejections that do not count toward the blacklist.
    pub uncounted: QueryAll<domains::UncountedHandler>,
    /// The query that inspects or changes the queue of every node.
    pub queues: QueryAll<QueueHandler>,
    /// The query that retries all mail of a customer, or counts its failures, on every node.
    pub customer_mail: QueryAll<queue::CustomerMailHandler>,
    /// The query for the kept mail that reports list, on every node.
    pub digests: QueryAll<reports::DigestHandler>,
    /// The query that searches the trace of every node.
    pub trace: QueryAll<TraceHandler>,
    /// The query for the mail statistics of every node.
    pub stats: QueryAll<stats::StatsHandler>,
    /// The query that tests customers' servers from every node.
    pub probes: Probes,
    /// The query that erases personal data on every node.
    pub retention: QueryAll<Retention>,
    /// The recorder that adds logins and searches to the audit log.
    pub audit: audit::Recorder,
    /// The copies of the state that `export` and `apply` work on.
    pub drafts: desired::Drafts,
}

impl Admin {
    /// Dispatches `call` to its handler. The future is boxed, because the compiler would otherwise
    /// examine every handler again for each caller.
    fn answer<'a>(&'a self, call: Call, options: &'a CallOptions) -> BoxFuture<'a, Answer<Value>> {
        Box::pin(async move {
            self.view().hosts().check_call(&call)?;
            dispatch::answer(call, self, options).await
        })
    }

    /// Returns the last replicated state that this node has applied, which may be outdated.
    fn view(&self) -> Arc<State> {
        self.cluster.view()
    }

    /// Returns a state that includes every change committed before this call, through any host.
    async fn current_state(&self) -> Answer<Arc<State>> {
        match self.cluster.catch_up(timers::quorum_timeout()).await {
            true => Ok(self.view()),
            false => Err(ApiError::unavailable(
                "no quorum of the fleet can be reached, or this host is behind it; nothing was \
                 changed",
            )),
        }
    }

    fn now(&self) -> AgreedTime {
        self.cluster.clock(wall_time()).agreed()
    }

    /// Applies `command` to the replicated state, and returns the number of changed rows.
    async fn propose(
        &self,
        command: impl Into<Command>,
        options: &CallOptions,
    ) -> Result<u64, ApiError> {
        let request = request(command.into(), options);
        if self.view().is_no_op(&request) && self.current_state().await?.is_no_op(&request) {
            return Ok(0);
        }
        Ok(self.cluster.propose(request).await??)
    }

    /// Applies `command` to the replicated state, and returns the answer for a call that does
    /// nothing else.
    async fn change(&self, command: impl Into<Command>, options: &CallOptions) -> Answer<Changed> {
        Ok(changed(self.propose(command, options).await?))
    }
}

fn request(command: Command, options: &CallOptions) -> Request {
    let id = options.request_id.unwrap_or_else(random_id);
    let command = match options.customer.as_ref().and_then(|customer| customer.stamp) {
        Some(owner) => command.by_owner(owner),
        None => command,
    };
    let request = Request::new(id, &options.actor, wall_time(), command);
    Request { expected_version: options.expected_version, ..request }
}

fn changed(changed: u64) -> Changed {
    Changed { changed, warning: None }
}

/// Adds a warning to `changed` if no contact of `customer` would be reachable while its server
/// fails.
fn with_contact_warning(admin: &Admin, customer: &str, changed: Changed) -> Changed {
    changed.warn(incidents::unreachable_warning(&admin.view(), customer))
}

/// Runs slow `work` on a blocking thread, so that it does not stall the async runtime.
///
/// # Errors
///
/// Fails if `work` panics, or if the runtime stops before it begins.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Answer<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| ApiError::unavailable(error.to_string()))
}

/// Normalizes a domain or wildcard to the key that tables use: A-labels, without a trailing dot.
///
/// # Errors
///
/// Returns an error of the kind `Invalid` if `text` is neither a domain name nor `*.` followed by
/// one.
pub fn domain_name(text: &str) -> Result<String, ApiError> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let (wildcard, name) = wildcard_parent(name).map_or(("", name), |parent| ("*.", parent));
    domain_to_ascii(name).map(|name| format!("{wildcard}{name}")).map_err(|_| {
        let hint = if text.starts_with('.') { "; subdomains are written *.DOMAIN" } else { "" };
        ApiError::invalid(format!("{} is not a domain name{hint}", text.escape_debug()))
    })
}
