//! The table of rights: the permission that each call requires, and whether a customer can make it.
//!
//! A rule is `fleet`, which is closed to customers, or `own` with the subjects that must belong to
//! the customer. The patterns of a customer's changes have no `..`, so that a new field must be
//! allowed here too.

use mxfleet_base::smtp::pasted_address;
use mxfleet_state::settings::SettingKind;
use mxfleet_state::{domain_of, settings};

use super::Subject::{Customer, Domain, MailDomain};
use super::{Load, Reach, Rule, Subject};
use crate::blacklist::BlacklistCall;
use crate::call::Call;
use crate::cluster::ClusterCall;
use crate::customers::{CustomerArgs, CustomerCall, CustomerValues};
use crate::domains::{DomainArgs, DomainCall, DomainValues, RecipientFile};
use crate::hosts::HostCall;
use crate::migrations::MigrationCall;
use crate::names::{CertificateCall, NameCall};
use crate::notices::NoticeCall;
use crate::notifications::NotificationCall;
use crate::operators::OperatorCall;
use crate::pages::PageCall;
use crate::permission::Permission;
use crate::permission::Permission::{
    Admin, Assist, Audit, Inspect, Provision, Read, Socket, Support,
};
use crate::probe::ProbeCall;
use crate::queue::{Conditions, QueueCall, QueuesCall, Selection};
use crate::senders::SenderCall;
use crate::settings::SettingsCall;

fn fleet(permission: Permission) -> Rule {
    Rule { permission, reach: Reach::Fleet, load: Load::Light, is_open_if_suspended: false }
}

fn own(permission: Permission, subjects: impl IntoIterator<Item = Subject>) -> Rule {
    Rule { reach: Reach::Own(subjects.into_iter().collect()), ..fleet(permission) }
}

fn heavy(rule: Rule) -> Rule {
    Rule { load: Load::Heavy, ..rule }
}

/// Returns the rule of `call`.
pub fn rule_of(call: &Call) -> Rule {
    match call {
        Call::Customer(call) => customer_rule(call),
        Call::Domain(call) => domain_rule(call),
        Call::Stats(call) => {
            // The figures for billing include a customer's former domains, and never those of others.
            let domain = call.domain.clone().filter(|_| call.by.is_none()).map(Domain);
            let rule = own(Read, call.customer.clone().map(Customer).into_iter().chain(domain));
            if call.by.is_some() || call.since.is_some() { heavy(rule) } else { rule }
        }
        Call::Trace(_) => Rule { load: Load::Search, ..own(Inspect, []) },
        Call::Explain(_) => fleet(Inspect),
        Call::Queues(call) => heavy(Rule { reach: queue_reach(call), ..queue_rule(&call.call) }),
        Call::Queue(call) => queue_rule(call),
        Call::Blacklist(call) => blacklist_rule(call),
        Call::Sender(SenderCall::List { .. }) => fleet(Inspect),
        Call::Sender(_) => fleet(Admin),
        Call::Probe(call) => probe_rule(Support, call),
        Call::Host(call) => fleet(match call {
            HostCall::List | HostCall::Show { .. } | HostCall::OkToStop { .. } => Read,
            HostCall::Set { .. }
            | HostCall::Drain { .. }
            | HostCall::Resume { .. }
            | HostCall::Retire { .. } => Admin,
        }),
        Call::Name(call) => fleet(mx_name_permission(call)),
        Call::Migration(call) => fleet(match call {
            MigrationCall::Status { .. } => Read,
            MigrationCall::Plan { .. }
            | MigrationCall::Announce
            | MigrationCall::Remind
            | MigrationCall::Finish { .. }
            | MigrationCall::Cancel => Admin,
        }),
        Call::Survey(call) => fleet(if call.progress { Read } else { Admin }),
        Call::Notification(call) => fleet(notification_permission(call)),
        Call::Notice(call) => fleet(match call {
            NoticeCall::List => Read,
            NoticeCall::Open { .. } | NoticeCall::Update { .. } | NoticeCall::Resolve { .. } => {
                Admin
            }
        }),
        Call::Settings(call) => fleet(match call {
            SettingsCall::List | SettingsCall::Get { .. } => Inspect,
            SettingsCall::Set { name, .. } => setting_permission(name),
        }),
        // The doctor's report is only for admins, because it names operators and files.
        Call::Doctor | Call::Forget(_) => fleet(Admin),
        // `export` and `apply` need the admin socket, because their file can contain any setting.
        Call::Desired(_) => fleet(Socket),
        Call::Operator(call) => fleet(operator_permission(call)),
        Call::Cluster(call) => fleet(cluster_permission(call)),
    }
}

/// Returns the rule of a call that only pages make.
pub fn rule_of_page(call: &PageCall) -> Rule {
    match call {
        PageCall::Fleet | PageCall::Migration => fleet(Read),
        PageCall::Customer | PageCall::RevokeLink => own(Read, []),
        PageCall::AuditLog => fleet(Audit),
        PageCall::Blacklist { domain, find: _ } => own(Inspect, domain.clone().map(Domain)),
        PageCall::Failures => heavy(own(Inspect, [])),
        PageCall::Rejected(_) => fleet(Inspect),
        PageCall::MxRecords { domain, .. } | PageCall::DnsRecords { domain } => {
            own(Read, [Domain(domain.clone())])
        }
        PageCall::Probe(call) => probe_rule(Support, call),
        // With a customer's limits, a test is part of setting up a domain.
        PageCall::ProbeAsCustomer(call) => probe_rule(Assist, call),
        PageCall::CheckFirstDomain(_) => fleet(Provision),
        PageCall::SetDomains { names, values } => set_rule(names, values),
    }
}

/// Of its own values, a customer can set only how often it gets a report.
fn customer_rule(call: &CustomerCall) -> Rule {
    match call {
        CustomerCall::Show { id } => own(Read, [Customer(id.clone())]),
        CustomerCall::List(_) => fleet(Read),
        CustomerCall::Link { .. } => fleet(Assist),
        CustomerCall::Set(CustomerArgs {
            id,
            values:
                CustomerValues {
                    name: None,
                    contacts: None,
                    status: None,
                    names: None,
                    report: Some(_),
                },
            version: _,
            unsubscribed: _,
        }) => own(Assist, [Customer(id.clone())]),
        CustomerCall::Add(_)
        | CustomerCall::Set(_)
        | CustomerCall::Suspend { .. }
        | CustomerCall::Resume { .. }
        | CustomerCall::Remove { .. } => fleet(Provision),
    }
}

fn domain_rule(call: &DomainCall) -> Rule {
    let of = |permission, name: &String| own(permission, [Domain(name.clone())]);
    match call {
        DomainCall::List(filter) => own(Read, filter.customer.clone().map(Customer)),
        DomainCall::Show { name } | DomainCall::Onboarding { name, test: None, .. } => {
            of(Read, name)
        }
        DomainCall::Onboarding { name, server: _, test: Some(_) } => of(Assist, name),
        DomainCall::Recipients { name, add, remove, entries, force: _, second } => {
            // Removing recipients needs more rights than adding them, because mail to an unlisted
            // recipient is rejected permanently. So is mail to one that is moved too early.
            let may_remove = entries.is_some() || !remove.is_empty() || *second && !add.is_empty();
            match (may_remove, add.is_empty()) {
                (true, _) => of(Provision, name),
                (false, false) => of(Assist, name),
                (false, true) => of(Read, name),
            }
        }
        // Maintenance needs the same rights as changing a domain, because it can stop all delivery
        // to the domain for days.
        DomainCall::Maintenance { name, more, starts_at: _, ends_at: _, over: _ } => {
            own(Provision, [name].into_iter().chain(more).cloned().map(Domain))
        }
        DomainCall::Set(args) => set_rule(std::slice::from_ref(&args.name), args),
        DomainCall::Add(_) | DomainCall::Promote { .. } | DomainCall::Remove { .. } => {
            fleet(Provision)
        }
        DomainCall::HandOver { .. } => fleet(Admin),
    }
}

/// Of the values of its domains, a customer can set the queue lifetime, the sender rules, and who
/// takes the second route.
fn set_rule(names: &[String], args: &DomainArgs) -> Rule {
    let DomainArgs { name: _, values, senders: _, list, second: _, no_recipients, observed: _ } =
        args;
    let others = DomainValues {
        queue_lifetime: None,
        allowed_senders: None,
        blocked_senders: None,
        second_recipients: None,
        ..values.clone()
    };
    if others != DomainValues::default() || *list != RecipientFile::default() || *no_recipients {
        return fleet(Provision);
    }
    own(Provision, names.iter().cloned().map(Domain))
}

fn queue_rule(call: &QueueCall) -> Rule {
    fleet(match call {
        QueueCall::Summary(_) => Read,
        QueueCall::List { .. } | QueueCall::Show { .. } | QueueCall::Kept(_) => Inspect,
        QueueCall::Text { .. } => Socket,
        QueueCall::Retry(_) => Support,
        // A hold without queue IDs needs an admin, because it could stop all mail to a domain
        // unnoticed.
        QueueCall::Hold(selection) if selection.ids.is_empty() => Admin,
        QueueCall::Hold(_) | QueueCall::Release(_) => Support,
        QueueCall::Delete(_) | QueueCall::Bounce(_) => Admin,
    })
}

/// A customer can count its queued mail and retry all of it, find its kept mail and queue that
/// again, and release single messages from its quarantine. `list` and `show` are closed, because a
/// message names all its recipients.
fn queue_reach(QueuesCall { host, customer, call }: &QueuesCall) -> Reach {
    let names_mail = |of: &Conditions| customer.is_some() || of.domain.is_some() || of.to.is_some();
    let is_named = match call {
        _ if host.is_some() => return Reach::Fleet,
        QueueCall::Summary(_) => true,
        QueueCall::Kept(conditions) => names_mail(conditions),
        QueueCall::Retry(selection) if selection.is_whole_queue() => customer.is_some(),
        QueueCall::Retry(Selection { ids, conditions, all: _, allow: _, as_listed: _ }) => {
            match (conditions.is_kept(), ids.is_empty()) {
                (true, false) => true,
                (true, true) if conditions.quarantined => return Reach::WithoutIds,
                (true, true) => names_mail(conditions),
                (false, _) => return Reach::Fleet,
            }
        }
        QueueCall::List { .. }
        | QueueCall::Show { .. }
        | QueueCall::Text { .. }
        | QueueCall::Hold(_)
        | QueueCall::Release(_)
        | QueueCall::Delete(_)
        | QueueCall::Bounce(_) => return Reach::Fleet,
    };
    match is_named {
        true => Reach::Own(Vec::from_iter(customer.clone().map(Customer))),
        false => Reach::Unnamed,
    }
}

fn blacklist_rule(call: &BlacklistCall) -> Rule {
    let recipient = |address: &String| [MailDomain(domain_of(pasted_address(address)).to_owned())];
    match call {
        BlacklistCall::List { domain, find: _, after: _, limit: _, allowed: false, not_yet: _ } => {
            heavy(own(Inspect, domain.clone().map(MailDomain)))
        }
        BlacklistCall::Show { address } => own(Inspect, recipient(address)),
        BlacklistCall::Remove { address } => own(Support, recipient(address)),
        BlacklistCall::List { allowed: true, .. } | BlacklistCall::Stats => fleet(Inspect),
        BlacklistCall::Allow { .. } | BlacklistCall::Disallow { .. } => fleet(Support),
        BlacklistCall::Freeze { .. } | BlacklistCall::Unfreeze { .. } => fleet(Admin),
    }
}

/// A test changes nothing, and queued mail is still delivered to a suspended customer's servers.
fn probe_rule(permission: Permission, call: &ProbeCall) -> Rule {
    let domain = MailDomain(call.target().1.to_owned());
    Rule { is_open_if_suspended: true, ..own(permission, [domain]) }
}

fn operator_permission(call: &OperatorCall) -> Permission {
    match call {
        OperatorCall::List => Audit,
        OperatorCall::Add { .. }
        | OperatorCall::Link { .. }
        | OperatorCall::Token { .. }
        | OperatorCall::Logout { .. }
        | OperatorCall::Remove { .. } => Socket,
    }
}

fn cluster_permission(call: &ClusterCall) -> Permission {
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
    let Some(setting) = settings::find(name) else { return Admin };
    match setting.kind {
        SettingKind::Servers { .. }
        | SettingKind::Route
        | SettingKind::Url
        | SettingKind::WebSite
        | SettingKind::LocalServer
        | SettingKind::Sockets { .. }
        | SettingKind::DnsLists { .. } => Socket,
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
        | SettingKind::Line { .. } => Admin,
    }
}

fn notification_permission(call: &NotificationCall) -> Permission {
    match call {
        NotificationCall::List | NotificationCall::Show { .. } | NotificationCall::Preview(_) => {
            Inspect
        }
        NotificationCall::Dkim { .. } | NotificationCall::Test { .. } => Admin,
    }
}

fn mx_name_permission(call: &NameCall) -> Permission {
    match call {
        NameCall::List { .. }
        | NameCall::Show { .. }
        | NameCall::Zone
        | NameCall::Cert(CertificateCall::List) => Read,
        NameCall::Add { .. }
        | NameCall::Point { .. }
        | NameCall::Retire { .. }
        | NameCall::Remove { .. }
        | NameCall::Rebalance { .. }
        | NameCall::Cert(CertificateCall::Add { .. } | CertificateCall::Remove { .. }) => Admin,
    }
}
