//! The replicated state, and the one function that changes it.
//!
//! **Invariant:** no clock, no randomness, no I/O, no iteration over unordered maps. The same log
//! produces the same bytes on every node. Time comes with each [`Request`].
//!
//! Each table has a folder with its rows, its commands and its queries. Callers reach a table
//! through the state, such as `state.domains().get(name)`.

pub mod audit;
mod audit_event;
mod authserv;
pub mod availability;

pub mod blacklist;
pub mod certificates;
mod collections;
mod command;
pub mod customers;
pub mod dkim;
pub mod domains;
mod effect;
mod error;
pub mod failover;
mod fault;
pub mod hosts;
pub mod incidents;
pub mod links;
pub mod losses;
pub mod migrations;
pub mod mta_sts;
pub mod names;
pub mod notices;
pub mod operators;
mod owner;
mod parts;
mod person;
pub mod plan;
pub mod recipients;
mod requests;
pub mod return_paths;
mod route;
mod secrets;
pub mod senders;
pub mod settings;
mod size;
pub mod sources;
#[cfg(test)]
mod tests;
mod text;
mod time;
pub mod trace_log;
mod view;

pub use audit_event::{AuditEvent, AuditKind};
use availability::Availability;
use blacklist::{Blacklist, BlacklistView, DefaultPolicy, Policies};
use certificates::CertificatesView;
#[cfg(any(test, feature = "testing"))]
pub use collections::mix;
pub use command::{Command, Edit, Request};
use customers::Customers;
use dkim::DkimKey;
use domains::Domains;
pub use error::{CommandError, Outcome};
use failover::FailoversView;
pub use fault::Fault;
use hosts::Hosts;
use incidents::{IncidentsView, OutagesView};
use links::LinksView;
use losses::Losses;
use migrations::MigrationsView;
use mta_sts::MtaStsView;
use mxfleet_util::{StateTime, UnixTime};
use names::NamesView;
use notices::Notices;
use operators::Operators;
pub use owner::OwnerId;
pub use parts::Part;
pub use person::Person;
use recipients::RecipientsView;
use return_paths::ReturnPaths;
pub use route::{Route, RouteError, Server, TlsPolicy};
pub use secrets::{SealedSecret, VaultError};
use senders::Senders;
use settings::{ConfiguredFilters, Settings};
pub use size::{Size, parse_size};
use sources::Sources;
pub use text::{abbreviated_list, domain_of, is_host_name, shorten_reply};
pub use view::StateView;

/// The number that identifies a host in the tables, in Raft, and in queue IDs, which have 16 bits
/// for it. An ID is never reused.
pub type HostId = u16;

/// All replicated tables. Clones are cheap: they share what did not change.
#[derive(Debug, Clone, Default)]
pub struct State {
    customers: Customers,
    domains: Domains,
    sources: Sources,
    recipient_lists: recipients::RecipientLists,
    answers: recipients::CalloutCache,
    known: recipients::KnownRecipients,
    blacklist: Blacklist,
    senders: Senders,
    /// The fleet's default blacklist policy, derived from the settings.
    default_policy: DefaultPolicy,
    /// The filters that are configured, derived from the settings.
    filters: ConfiguredFilters,
    return_paths: ReturnPaths,
    dkim_key: Option<std::sync::Arc<DkimKey>>,
    settings: Settings,
    hosts: Hosts,
    authserv_ids: authserv::AuthservIds,
    names: names::Names,
    assignments: names::Assignments,
    usages: names::Usages,
    surveyed: names::SurveyedDomains,
    traffic: names::Traffic,
    certificates: certificates::Certificates,
    migrations: migrations::Migrations,
    mta_sts: mta_sts::MtaSts,
    notices: Notices,
    links: links::Links,
    operators: Operators,
    losses: Losses,
    trace_log: trace_log::TraceLog,
    failovers: failover::Failovers,
    availability: Availability,
    incidents: incidents::Incidents,
    outages: incidents::outages::Outages,
    audit: audit::AuditLog,
    requests: requests::Requests,
    /// The newest time of any request. It goes back only when a wrong clock is corrected.
    clock: UnixTime,
    /// The time of the request that is applied, which may be minutes before `clock`. It is not part
    /// of a snapshot, since each request sets it.
    request_time: UnixTime,
    /// The domains whose period of ownership the current request has ended.
    ended: Vec<String>,
    /// The rows that the current request has changed, for the audit log.
    changes: Vec<audit::RowChange>,
    /// The log index of the last applied entry.
    applied_index: u64,
}

/// Identifies a row that has a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RowKey<'a> {
    Customer(&'a str),
    Domain(&'a str),
    Setting(&'a str),
}

impl State {
    /// Applies the request at log index `index`. A refused command changes nothing. A repeated
    /// request gets its first answer, and changes nothing either. A request that reuses an ID for
    /// another command is refused.
    ///
    /// # Errors
    ///
    /// Returns the refusal of a command that is invalid or contradicts the state. Every host
    /// refuses the same commands.
    pub fn apply(&mut self, index: u64, request: &Request) -> Outcome {
        self.applied_index = index;
        if let Some(outcome) = self.requests.answer_retry(request) {
            return outcome;
        }
        self.request_time = request.at;
        self.set_clock(request.at);
        let host = request.host.and_then(|id| self.hosts.get(id)).map(|host| host.name.clone());
        let is_removed = request.host.is_some_and(|id| self.hosts.was_removed(id));
        let outcome = if is_removed {
            // This outcome is not remembered, so that another host can still send the request.
            Err(CommandError::HostRemoved)
        } else {
            let outcome = self
                .hosts
                .check_version(request.command.since())
                .and_then(|()| check_row_version(self, request.expected_version, &request.command))
                .and_then(|()| self.change(index, &request.command))
                .map_err(CommandError::clipped);
            self.blacklist.forget_domains(std::mem::take(&mut self.ended));
            self.recipient_lists.abandon(request.id);
            self.requests.record(request, index, &outcome);
            outcome
        };
        let changes = std::mem::take(&mut self.changes);
        self.audit.record(
            (index, self.clock),
            host.as_deref(),
            request,
            outcome.as_ref().map(|_| changes),
        );
        outcome
    }

    fn change(&mut self, at: u64, command: &Command) -> Outcome {
        let change = audit::RowChange::of(self, command);
        let apply = |state: &mut Self| state.change_table(at, command);
        let changed = match command.source_row() {
            Some(row) => sources::track(self, &row, command.is_removal(), apply)?,
            None => apply(self)?,
        };
        self.changes.extend(change);
        self.update_availability(command);
        if let Command::Name(_) | Command::Migration(_) | Command::Tick = command {
            migrations::begin_if_ready(self);
        }
        let may_change_policies =
            matches!(command, Command::Name(_) | Command::Migration(_) | Command::Setting(_));
        if may_change_policies && self.mta_sts().id().is_some() {
            mta_sts::follow_fleet(self);
        }
        Ok(changed)
    }

    fn change_table(&mut self, at: u64, command: &Command) -> Outcome {
        match command {
            Command::Customer(command) => command.apply(self, at),
            Command::Domain(command) => {
                command.apply(self, at).inspect(|_| mta_sts::follow_domain(self, command.name()))
            }
            Command::Recipients(command) => command.apply(self, at),
            Command::Setting(command) => {
                let published_tlsa = self.certificates().publishes_tlsa();
                let changed = command.apply(self, at)?;
                self.derive_from_settings();
                self.remember_authserv_ids();
                certificates::tlsa_setting_changed(self, published_tlsa);
                Ok(changed)
            }
            Command::Blacklist(command) => command.apply(self),
            Command::Cluster(command) => self.change_fleet(|state| command.apply(state)),
            Command::Host(command) => self.change_fleet(|state| command.apply(state)),
            Command::Name(command) => self.all_or_nothing(|state| command.apply(state)),
            Command::Certificate(command) => self.all_or_nothing(|state| command.apply(state, at)),
            Command::Migration(command) => self.all_or_nothing(|state| command.apply(state)),
            Command::Notice(command) => command.apply(self),
            Command::Link(command) => self.all_or_nothing(|state| command.apply(state)),
            Command::Operator(command) => command.apply(self),
            Command::Loss(command) => command.apply(self),
            Command::TraceLog(command) => command.apply(self),
            Command::Failover(command) => self.all_or_nothing(|state| command.apply(state)),
            Command::Source(command) => command.apply(self, at),
            Command::Sender(command) => command.apply(self),
            Command::MtaSts(command) => command.apply(self),
            Command::DkimKey { key, replaces } => key.put(self, replaces.as_deref()),
            Command::UsedNames { rows } => {
                self.all_or_nothing(|state| names::record_usage(state, rows))
            }
            Command::Incident(command) => command.apply(self),
            Command::ReturnPath(command) => command.apply(self),
            Command::Traffic { counts } => names::count(self, counts),
            Command::Observations { observations } => recipients::record(self, observations),
            Command::QuorumLoss { starts_at, ends_at } => {
                self.availability.add_quorum_loss(*starts_at, *ends_at)
            }
            Command::Batch(edits) => {
                self.all_or_nothing(|state| command::batch::apply(state, at, edits))
            }
            Command::Apply { source, edits } => {
                command::batch::apply_for_source(self, at, source.as_deref(), edits)
            }
            Command::Audit(_) => Ok(0),
            Command::Tick => {
                self.sweep();
                Ok(0)
            }
        }
    }

    /// Applies a command about hosts, and ends outages that only a departed host still reported.
    fn change_fleet(&mut self, change: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let changed = self.all_or_nothing(|state| state.change_hosts(change))?;
        incidents::outages::follow(self);
        Ok(changed)
    }

    /// Applies a command that consists of several steps. If one step fails, all are undone.
    fn all_or_nothing(&mut self, change: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let before = self.clone();
        let outcome = change(self);
        if outcome.is_err() {
            *self = before;
        }
        outcome
    }

    pub fn customers(&self) -> &Customers {
        &self.customers
    }

    /// Returns the customers' domains.
    pub fn domains(&self) -> &Domains {
        &self.domains
    }

    /// Returns the sources under which `apply` has added rows, and the rows that they pruned.
    pub fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Returns the recipient lists and the results of callouts.
    pub fn recipients(&self) -> RecipientsView<'_> {
        RecipientsView { state: self }
    }

    /// Returns the recipients that are refused because their servers rejected them too often.
    pub fn blacklist(&self) -> BlacklistView<'_> {
        let policies = Policies { default: self.default_policy, domains: &self.domains };
        BlacklistView { table: &self.blacklist, policies }
    }

    fn blacklist_mut(&mut self) -> (Policies<'_>, &mut Blacklist) {
        let policies = Policies { default: self.default_policy, domains: &self.domains };
        (policies, &mut self.blacklist)
    }

    /// Returns the fleet's rules about senders and clients.
    pub fn senders(&self) -> &Senders {
        &self.senders
    }

    /// Returns which mail filters the settings configure.
    pub fn filters(&self) -> ConfiguredFilters {
        self.filters
    }

    /// Recomputes the fields that are derived from the settings.
    fn derive_from_settings(&mut self) {
        self.default_policy = DefaultPolicy::of(&self.settings);
        self.filters = ConfiguredFilters::of(&self.settings);
        self.domains.budgets.read_settings(&self.settings);
    }

    /// Returns the table for the return paths of relayed mail.
    pub fn return_paths(&self) -> &ReturnPaths {
        &self.return_paths
    }

    /// Returns the fleet-wide settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the hosts of the fleet.
    pub fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    /// Returns the MX names, which customers put in their MX records.
    pub fn names(&self) -> NamesView<'_> {
        NamesView { state: self }
    }

    /// Returns the TLS certificates of the MX names.
    pub fn certificates(&self) -> CertificatesView<'_> {
        CertificatesView { state: self }
    }

    pub fn migrations(&self) -> MigrationsView<'_> {
        MigrationsView { state: self }
    }

    /// Returns the MTA-STS policies that the fleet hosts.
    pub fn mta_sts(&self) -> MtaStsView<'_> {
        MtaStsView { state: self }
    }

    /// Returns the notices on the status page.
    pub fn notices(&self) -> &Notices {
        &self.notices
    }

    /// Returns the login links to customer pages.
    pub fn links(&self) -> LinksView<'_> {
        LinksView { state: self }
    }

    /// Returns the lost hosts, whose queues other hosts have taken over.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Returns the failovers, which move MX names away from lost hosts.
    pub fn failovers(&self) -> FailoversView<'_> {
        FailoversView { state: self }
    }

    /// Returns the operators of the web console and the HTTP API.
    pub fn operators(&self) -> &Operators {
        &self.operators
    }

    /// Returns the incidents of customers' servers.
    pub fn incidents(&self) -> IncidentsView<'_> {
        IncidentsView { state: self }
    }

    /// Returns the outages, which are the history of incidents.
    pub fn outages(&self) -> OutagesView<'_> {
        OutagesView { state: self }
    }

    pub fn time(&self) -> StateTime {
        StateTime(self.clock)
    }

    /// Returns the log index of the last applied entry.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// Sets the applied index and changes nothing else, as Raft's own log entries require.
    pub fn skip_to(&mut self, index: u64) {
        self.applied_index = index;
    }
}

/// Fails if the row that `command` changes no longer has the version that the operator has read.
fn check_row_version(
    state: &State,
    expected: Option<u64>,
    command: &Command,
) -> Result<(), CommandError> {
    let Some(expected) = expected else { return Ok(()) };
    let row = command.row().ok_or_else(|| {
        CommandError::invalid("an expected version is not possible with this command")
    })?;
    let (name, version) = match row {
        RowKey::Customer(id) => (id, state.customers.version(id)),
        RowKey::Domain(name) => (name, state.domains.version(name)),
        RowKey::Setting(name) => (name, state.settings.version(name)),
    };
    if version != expected {
        return Err(CommandError::conflict(format!(
            "{name} was changed in the meantime: it has version {version}, not {expected}"
        )));
    }
    Ok(())
}
