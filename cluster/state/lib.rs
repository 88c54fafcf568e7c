//! The replicated state, and the one function that changes it.
//!
//! **Invariant:** no clock, no randomness, no I/O, no iteration over unordered maps. The same log
//! produces the same bytes on every node. Time comes with each [`Request`].
//!
//! Each table has a module with its rows, its commands and its queries, and one line below.
//! Callers reach a table through the state, such as `state.domains().get(name)`.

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
pub mod rc2;
pub mod recipients;
pub mod reports;
mod requests;
pub mod return_paths;
mod route;
pub mod schedule;
mod secrets;
pub mod senders;
pub mod settings;
mod size;
pub mod sources;
mod table;
#[cfg(test)]
mod tests;
mod text;
mod time;
pub mod trace_log;
mod view;

use std::sync::Arc;

pub use audit_event::{AuditEvent, AuditKind};
pub use collections::mix;
pub use command::{Edit, Request};
pub use error::{CommandError, CommandResult};
pub use fault::Fault;
use mxfleet_util::{StateTime, UnixTime};
pub use owner::OwnerId;
pub use parts::{Parts, Purpose};
pub use person::Person;
pub use route::{Route, RouteError, Server, TlsPolicy};
pub use secrets::{SealedSecret, VaultError};
pub use size::{Size, parse_size};
pub use text::{abbreviated_list, domain_of, is_host_name, shell_quote, shorten_reply};
pub use view::StateView;

/// The number that identifies a host in the tables, in Raft, and in queue IDs, which have 16 bits
/// for it. An ID is never reused.
pub type HostId = u16;

table::tables! {
    /// All replicated tables. Clones are cheap: they share what did not change.
    pub struct State {
        /// The fleet's default blacklist policy, derived from the settings.
        default_policy: blacklist::DefaultPolicy,
        /// The filters that are configured, derived from the settings.
        filters: settings::ConfiguredFilters,
        /// The time of the request that is applied, which may be minutes before `clock`.
        request_time: UnixTime,
        /// The domains whose period of ownership the current request has ended.
        ended: Vec<String>,
        /// The rows that the current request has changed, for the audit log.
        changes: Vec<audit::RowChange>,
    }

    /// A change of the replicated state. The type of each table's commands describes them.
    pub enum Command {
        /// Advances the fleet's clock and deletes some expired rows.
        Tick,
        /// Applies many changes atomically.
        Batch(Vec<Edit>),
        /// Applies a batch for `mxfleet apply`. The rows that it adds belong to its source, it
        /// changes no others, and those that it removes leave tombstones.
        Apply { source: Option<String>, edits: Vec<Edit> },
    }

    // The numbers and the order are part of the stored format, so a new line goes to the end.

    // The newest time of any request. It goes back only when a wrong clock is corrected.
    1 clock: UnixTime;
    // The log index of the entry that is being applied, or that was applied last.
    2 applied_index: u64;
    3 requests: requests::Requests;
    4 audit: audit::AuditLog, Audit(Vec<AuditEvent>);
    5 settings: settings::Settings, Setting(settings::SettingCommand);
    6 hosts: hosts::Hosts, Cluster(hosts::ClusterCommand), Host(hosts::HostCommand);
    7 customers: customers::Customers, Customer(customers::CustomerCommand);
    8 domains: domains::Domains, Domain(domains::DomainCommand);
    9 sources: sources::Sources, Source(sources::SourceCommand);
    10 recipient_lists: recipients::RecipientLists, Recipients(recipients::RecipientsCommand);
    11 answers: recipients::CalloutCache, Observations(Vec<recipients::RecipientObservation>);
    12 known: recipients::KnownRecipients;
    13 blacklist: blacklist::Blacklist, Blacklist(blacklist::BlacklistCommand);
    14 senders: senders::Senders, Sender(senders::SenderCommand);
    15 return_paths: return_paths::ReturnPaths, ReturnPath(return_paths::ReturnPathCommand);
    16 dkim_key: Option<Arc<dkim::DkimKey>>, DkimKey(dkim::SetDkimKey);
    17 authserv_ids: authserv::AuthservIds;
    18 names: names::Names, Name(names::NameCommand);
    19 assignments: names::Assignments;
    20 usages: names::Usages, UsedNames(Vec<names::UsedNames>);
    21 surveyed: names::SurveyedDomains;
    22 traffic: names::Traffic, Traffic(Vec<names::TrafficCount>);
    23 certificates: certificates::Certificates, Certificate(certificates::CertificateCommand);
    24 migrations: migrations::Migrations, Migration(migrations::MigrationCommand);
    25 mta_sts: mta_sts::MtaSts, MtaSts(mta_sts::MtaStsCommand);
    26 notices: notices::Notices, Notice(notices::NoticeCommand);
    27 links: links::Links, Link(links::LinkCommand);
    28 operators: operators::Operators, Operator(operators::OperatorCommand);
    29 losses: losses::Losses, Loss(losses::LossCommand);
    30 trace_log: trace_log::TraceLog, TraceLog(trace_log::TraceLogCommand);
    31 failovers: failover::Failovers, Failover(failover::FailoverCommand);
    32 availability: availability::Availability, QuorumLoss(availability::QuorumLoss);
    33 incidents: incidents::Incidents, Incident(incidents::IncidentCommand);
    34 outages: incidents::outages::Outages;
    35 schedule since 19: schedule::Schedule, Schedule(schedule::ScheduleCommand);
    36 reports since 19: reports::Reports, Report(reports::ReportCommand);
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
    pub fn apply(&mut self, index: u64, request: &Request) -> CommandResult {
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
                .and_then(|()| self.change(&request.command))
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

    fn change(&mut self, command: &Command) -> CommandResult {
        let change = audit::RowChange::of(self, command);
        let apply = |state: &mut Self| state.change_table(command);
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

    /// Applies a command to its table, with the effects on other tables that it cannot know.
    fn change_table(&mut self, command: &Command) -> CommandResult {
        let apply = |state: &mut Self| command.of_table().map_or(Ok(0), |(_, it)| it.apply(state));
        match command {
            Command::Tick => {
                self.sweep();
                Ok(0)
            }
            Command::Batch(edits) => {
                self.all_or_nothing(|state| command::batch::apply(state, edits))
            }
            Command::Apply { source, edits } => {
                command::batch::apply_for_source(self, source.as_deref(), edits)
            }
            Command::Domain(command) => {
                let changed = domains::follow_moves(self, command.name(), apply)?;
                mta_sts::follow_domain(self, command.name());
                Ok(changed)
            }
            Command::Recipients(_) if let Some(RowKey::Domain(name)) = command.row() => {
                domains::follow_moves(self, name, apply)
            }
            Command::Setting(_) => {
                let published_tlsa = self.certificates().publishes_tlsa();
                let reported = self.settings.get(settings::customer::REPORT);
                let changed = apply(self)?;
                self.derive_from_settings();
                self.follow_report_default(reported);
                self.remember_authserv_ids();
                certificates::tlsa_setting_changed(self, published_tlsa);
                Ok(changed)
            }
            Command::Cluster(_) | Command::Host(_) => {
                let version = self.hosts.cluster_version();
                let changed = self.all_or_nothing(|state| state.change_hosts(apply))?;
                if self.hosts.cluster_version() != version {
                    self.convert_from(version.unwrap_or(0));
                }
                // An outage ends if only a host that has now left still reported it.
                incidents::outages::follow(self);
                Ok(changed)
            }
            _ => apply(self),
        }
    }

    /// Brings the state from the cluster version `former` to the present one: fills the tables that
    /// succeed others, oldest first, and puts new defaults into effect.
    fn convert_from(&mut self, former: u16) {
        self.derive_from_settings();
        for table in TABLES {
            if table.since > former && self.has_version(table.since) {
                (table.convert)(self);
            }
        }
    }

    /// Returns whether the fleet has reached the cluster version `version`.
    fn has_version(&self, version: u16) -> bool {
        version <= self.hosts.cluster_version().unwrap_or(0)
    }

    fn for_each_table(&mut self, mut visit: impl FnMut(&mut dyn table::Table)) {
        for table in TABLES {
            visit((table.get_mut)(self));
        }
    }

    /// Applies a command that consists of several steps. If one step fails, all are undone.
    fn all_or_nothing(&mut self, change: impl FnOnce(&mut Self) -> CommandResult) -> CommandResult {
        let before = self.clone();
        let outcome = change(self);
        if outcome.is_err() {
            *self = before;
        }
        outcome
    }

    /// Recomputes the fields that are derived from the settings, whose defaults depend on the
    /// cluster version.
    fn derive_from_settings(&mut self) {
        self.settings.cluster_version = self.hosts.cluster_version();
        self.default_policy = blacklist::DefaultPolicy::of(&self.settings);
        self.filters = settings::ConfiguredFilters::of(&self.settings);
        self.domains.budgets.read_settings(&self.settings);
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
