//! What the operators of the web console and the HTTP API may do.
//!
//! Roles do not apply to the admin socket of a node, because only the node's user and root can open
//! it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_state::customers::CustomerStatus;
use mxfleet_state::operators::OperatorRole;
use mxfleet_state::settings::SettingKind;
use mxfleet_state::{domain_of, settings};
use mxfleet_util::random_id;
use serde_json::Value;
use tokio::time::timeout;

use super::answer::to_json;
use super::audit::Event;
use super::blacklist::BlacklistCall;
use super::call::Call;
use super::cluster::ClusterCall;
use super::credential::Credential;
use super::customers::{self, CustomerCall};
use super::domains::{DomainCall, DomainFilter};
use super::hosts::HostCall;
use super::migrations::MigrationCall;
use super::names::{CertificateCall, NameCall};
use super::notices::NoticeCall;
use super::notifications::NotificationCall;
use super::operators::OperatorCall;
use super::permission::Permission;
use super::protocol::{ApiError, CallOptions, ErrorKind};
use super::queue::{QueueCall, QueuesCall};
use super::quotas::Account;
use super::senders::SenderCall;
use super::settings::SettingsCall;
use super::stats::StatsCall;
use super::turns::Turn;
use super::{Admin, Answer, domain_name, trace};

/// The time limit for a read-only call. A search gives up on unresponsive hosts sooner.
const READ_TIMEOUT: Duration = Duration::from_secs(45);

/// Returns the permission that `call` requires.
pub fn required_permission(call: &Call) -> Permission {
    use Permission::{Admin, Assist, Audit, Inspect, Provision, Read, Socket, Support};
    match call {
        Call::Customer(call) => match call {
            CustomerCall::List(_) | CustomerCall::Show { .. } => Read,
            CustomerCall::Link { .. } => Assist,
            CustomerCall::Add(_)
            | CustomerCall::Set(_)
            | CustomerCall::Suspend { .. }
            | CustomerCall::Resume { .. }
            | CustomerCall::Remove { .. } => Provision,
        },
        Call::Domain(call) => domain_permission(call),
        Call::Stats(_) => Read,
        Call::Trace(_) | Call::Explain(_) => Inspect,
        Call::Queues(QueuesCall { call, .. }) | Call::Queue(call) => queue_permission(call),
        Call::Blacklist(call) => blacklist_permission(call),
        Call::Sender(SenderCall::List { .. }) => Inspect,
        Call::Sender(_) => Admin,
        Call::Probe(_) => Support,
        Call::Host(call) => match call {
            HostCall::List | HostCall::Show { .. } | HostCall::OkToStop { .. } => Read,
            HostCall::Set { .. }
            | HostCall::Drain { .. }
            | HostCall::Resume { .. }
            | HostCall::Retire { .. } => Admin,
        },
        Call::Name(call) => mx_name_permission(call),
        Call::Migration(call) => match call {
            MigrationCall::Status { .. } => Read,
            MigrationCall::Plan { .. }
            | MigrationCall::Announce
            | MigrationCall::Remind
            | MigrationCall::Finish { .. }
            | MigrationCall::Cancel => Admin,
        },
        Call::Survey(call) if call.progress => Read,
        Call::Survey(_) => Admin,
        Call::Notification(call) => notification_permission(call),
        Call::Notice(call) => match call {
            NoticeCall::List => Read,
            NoticeCall::Open { .. } | NoticeCall::Update { .. } | NoticeCall::Resolve { .. } => {
                Admin
            }
        },
        Call::Settings(call) => match call {
            SettingsCall::List | SettingsCall::Get { .. } => Inspect,
            SettingsCall::Set { name, .. } => setting_permission(name),
        },
        // The doctor's report is only for admins, because it names operators and files.
        Call::Doctor => Admin,
        Call::Forget(_) => Admin,
        // `export` and `apply` need the admin socket, because their file can contain any setting.
        Call::Desired(_) => Socket,
        Call::Operator(call) => match call {
            OperatorCall::List => Audit,
            OperatorCall::Add { .. }
            | OperatorCall::Link { .. }
            | OperatorCall::Token { .. }
            | OperatorCall::Logout { .. }
            | OperatorCall::Remove { .. } => Socket,
        },
        Call::Cluster(call) => cluster_permission(call),
    }
}

fn cluster_permission(call: &ClusterCall) -> Permission {
    use Permission::{Audit, Read, Socket};
    match call {
        ClusterCall::Status | ClusterCall::Members => Read,
        ClusterCall::Audit(_) => Audit,
        ClusterCall::Token { .. }
        | ClusterCall::Remove { .. }
        | ClusterCall::Prefer { .. }
        | ClusterCall::Activate
        | ClusterCall::Finalize
        | ClusterCall::RotateCa
        | ClusterCall::Backup { .. } => Socket,
    }
}

/// Returns the permission needed to set or reset a setting. A server that a setting names gets
/// mail, login links or control of DNS, so such settings need the admin socket. The kind of value
/// decides, so that no new setting can be overlooked.
fn setting_permission(name: &str) -> Permission {
    // An unknown setting is reported later, by the call itself.
    let Some(setting) = settings::find(name) else { return Permission::Admin };
    match setting.kind {
        SettingKind::Servers { .. }
        | SettingKind::Route
        | SettingKind::Url
        | SettingKind::WebSite
        | SettingKind::LocalServer
        | SettingKind::Sockets { .. }
        | SettingKind::DnsLists { .. } => Permission::Socket,
        SettingKind::Duration { .. }
        | SettingKind::DurationOrOff { .. }
        | SettingKind::Count { .. }
        | SettingKind::Size { .. }
        | SettingKind::Choice(_)
        | SettingKind::Rate { .. }
        | SettingKind::DomainName
        | SettingKind::Delimiters
        | SettingKind::Networks
        | SettingKind::Phrases
        | SettingKind::MailAddresses { .. }
        | SettingKind::Line { .. } => Permission::Admin,
    }
}

fn queue_permission(call: &QueueCall) -> Permission {
    use Permission::{Admin, Inspect, Read, Socket, Support};
    match call {
        QueueCall::Summary(_) => Read,
        QueueCall::List { .. } | QueueCall::Show { .. } | QueueCall::Kept(_) => Inspect,
        QueueCall::Text { .. } => Socket,
        QueueCall::Retry(_) => Support,
        // A hold without queue IDs needs an admin, because it could stop all mail to a domain
        // unnoticed.
        QueueCall::Hold(selection) if selection.ids.is_empty() => Admin,
        QueueCall::Hold(_) | QueueCall::Release(_) => Support,
        QueueCall::Delete(_) | QueueCall::Bounce(_) => Admin,
    }
}

fn blacklist_permission(call: &BlacklistCall) -> Permission {
    use Permission::{Admin, Inspect, Support};
    match call {
        BlacklistCall::List { .. } | BlacklistCall::Show { .. } | BlacklistCall::Stats => Inspect,
        BlacklistCall::Remove { .. }
        | BlacklistCall::Allow { .. }
        | BlacklistCall::Disallow { .. } => Support,
        BlacklistCall::Freeze { .. } | BlacklistCall::Unfreeze { .. } => Admin,
    }
}

fn notification_permission(call: &NotificationCall) -> Permission {
    match call {
        NotificationCall::List | NotificationCall::Show { .. } | NotificationCall::Preview(_) => {
            Permission::Inspect
        }
        NotificationCall::Dkim { .. } | NotificationCall::Test { .. } => Permission::Admin,
    }
}

fn mx_name_permission(call: &NameCall) -> Permission {
    match call {
        NameCall::List { .. }
        | NameCall::Show { .. }
        | NameCall::Zone
        | NameCall::Cert(CertificateCall::List) => Permission::Read,
        NameCall::Add { .. }
        | NameCall::Point { .. }
        | NameCall::Retire { .. }
        | NameCall::Remove { .. }
        | NameCall::Rebalance { .. }
        | NameCall::Cert(CertificateCall::Add { .. } | CertificateCall::Remove { .. }) => {
            Permission::Admin
        }
    }
}

fn domain_permission(call: &DomainCall) -> Permission {
    match call {
        DomainCall::List(_)
        | DomainCall::Show { .. }
        | DomainCall::Onboarding { test: None, .. } => Permission::Read,
        DomainCall::Recipients { add, remove, entries: None, .. }
            if add.is_empty() && remove.is_empty() =>
        {
            Permission::Read
        }
        // Removing recipients needs more rights than adding them, because mail to an unlisted
        // recipient is rejected permanently.
        DomainCall::Recipients { entries, remove, .. }
            if entries.is_some() || !remove.is_empty() =>
        {
            Permission::Provision
        }
        DomainCall::Recipients { .. } | DomainCall::Onboarding { .. } => Permission::Assist,
        DomainCall::HandOver { .. } => Permission::Admin,
        // Maintenance needs the same rights as changing a domain, because it can stop all delivery
        // to the domain for days.
        DomainCall::Maintenance { .. }
        | DomainCall::Add(_)
        | DomainCall::Set(_)
        | DomainCall::Remove { .. } => Permission::Provision,
    }
}

impl Admin {
    /// Answers a call of an operator, if the operator's role and quota allow it. Forbidden calls,
    /// and changes that conflict with the state, are recorded in the audit log.
    pub fn answer_to<'a>(
        &'a self,
        credential: &'a Credential,
        call: Call,
        options: &'a CallOptions,
    ) -> BoxFuture<'a, Answer<Value>> {
        Box::pin(async move {
            let (what, is_change) = (describe(&call), required_permission(&call).is_change());
            let id = options.request_id.unwrap_or_else(random_id);
            let options = &CallOptions { request_id: Some(id), ..options.clone() };
            let answer = self.answer_within_role(credential, call, options).await;
            // The state machine audits the commands that it refuses, so only other refusals are
            // recorded here.
            let is_unrecorded = || is_change && !self.view().knows_request(id);
            if let Err(ApiError { kind, error, .. }) = &answer
                && (*kind == ErrorKind::Forbidden
                    || (*kind == ErrorKind::Conflict && is_unrecorded()))
            {
                self.record(&options.actor, Event::Denied { what, why: error.clone() });
            }
            answer
        })
    }

    async fn change_turn(&self, customer: &str) -> Answer<Turn> {
        let turn = self.quotas.change_turns.take(Some(self.view().customers().owner(customer)));
        let turn = timeout(READ_TIMEOUT, turn).await.ok().and_then(Result::ok);
        turn.ok_or_else(|| {
            ApiError::unavailable("nothing was changed: too many changes are waiting")
        })
    }

    async fn answer_within_role(
        &self,
        credential: &Credential,
        call: Call,
        options: &CallOptions,
    ) -> Answer<Value> {
        let needed = required_permission(&call);
        // Queue changes bypass Raft, so an explicit quorum check must stop them on a host that was
        // just cut off.
        if needed.is_change() && matches!(call, Call::Queues(_) | Call::Queue(_)) {
            self.current_state().await?;
        }
        let operator = self.authorize(credential, needed).await?;
        let account = Account::from(&operator);
        if needed.is_change() {
            self.quotas.count_change(&account)?;
        } else if matches!(call, Call::Trace(_)) {
            self.quotas.count_search(&account)?;
        }
        let options =
            &CallOptions { is_restricted: operator.role != OperatorRole::Admin, ..options.clone() };
        let answer = async {
            match (&operator.role, call) {
                (OperatorRole::Customer(id), call) => {
                    let _turn = match needed.is_change() {
                        true => Some(self.change_turn(id).await?),
                        false => None,
                    };
                    // The credential is checked again, because the customer may have been removed
                    // while the call waited for its turn.
                    self.authorize(credential, needed).await?;
                    answer_to_customer(self, id, call, options).await
                }
                (_, Call::Customer(CustomerCall::Link { id })) => {
                    to_json(&customers::create_link(self, id, Some(&operator.name), options).await?)
                }
                (_, call) => self.answer(call, options).await,
            }
        };
        // Only reads have a timeout, because a change must not be abandoned between its steps.
        if needed.is_change() {
            return answer.await;
        }
        timeout(READ_TIMEOUT, answer)
            .await
            .map_err(|_| ApiError::unavailable("this took too long"))?
    }
}

/// Describes a call for the audit log by its command and the name of its target. Other arguments
/// are left out, because they may be secret or personal.
fn describe(call: &Call) -> String {
    let fields = to_json(call).unwrap_or_default();
    let command = ["call", "verb"].map(|key| Some(fields[key].as_str()?.replace('_', "-")));
    let row = ["name", "id", "domain", "customer"].map(|key| Some(fields[key].as_str()?.into()));
    command.into_iter().chain(row).flatten().collect::<Vec<String>>().join(" ")
}

/// Answers a call made with a customer's token, which reaches only the customer's own domains and
/// their recipients. Calls that are not listed here are forbidden. The patterns of changes have no
/// `..`, so that a new field must be allowed here too.
async fn answer_to_customer(
    admin: &Admin,
    customer: &str,
    call: Call,
    options: &CallOptions,
) -> Answer<Value> {
    let state = admin.view();
    let owns = |domain: &str| {
        let row = domain_name(domain).ok().and_then(|name| state.domains().get(&name));
        row.is_some_and(|row| row.customer == customer)
    };
    let is_own = match &call {
        Call::Trace(call) => {
            let found =
                trace::search(&admin.trace, call, Some(state.customers().owner(customer))).await?;
            admin.audit.record_trace_search(&options.actor, call, &found);
            return to_json(&found);
        }
        Call::Stats(call) if call.customer.as_ref().is_some_and(|id| id != customer) => false,
        Call::Stats(call) => {
            let own = StatsCall { customer: Some(customer.to_owned()), ..call.clone() };
            return admin.answer(Call::Stats(own), options).await;
        }
        Call::Domain(DomainCall::List(filter)) => {
            let own = DomainFilter { customer: Some(customer.to_owned()), ..filter.clone() };
            return admin.answer(Call::Domain(DomainCall::List(own)), options).await;
        }
        Call::Customer(CustomerCall::Show { id }) => id == customer,
        Call::Domain(
            DomainCall::Show { name }
            | DomainCall::Recipients { name, add: _, remove: _, entries: _, force: _ },
        ) => owns(name),
        Call::Domain(DomainCall::Maintenance { name, more, starts_at: _, ends_at: _, over: _ }) => {
            owns(name) && more.iter().all(|name| owns(name))
        }
        Call::Blacklist(BlacklistCall::Show { address } | BlacklistCall::Remove { address }) => {
            let domain = domain_name(domain_of(address)).ok();
            domain.and_then(|name| state.row_of(&name)).is_some_and(|row| row.customer == customer)
        }
        _ => return Err(ApiError::forbidden("the role of this token does not allow it")),
    };
    if !is_own {
        let why = "this does not belong to the customer of the token";
        admin.record(&options.actor, Event::Denied { what: describe(&call), why: why.to_owned() });
        return Err(ApiError::not_found(why));
    }
    let status = state.customers().get(customer).map(|row| row.status);
    if status != Some(CustomerStatus::Active) && required_permission(&call).is_change() {
        return Err(ApiError::conflict("the customer is suspended and cannot make changes"));
    }
    admin.answer(call, options).await
}
