//! Calls about customers' domains.

mod aliases;
mod effect;
mod incidents;
mod onboarding;
mod ownership;
mod parse;
mod plan;
mod recipients;
mod rows;
mod second;
mod several;
mod uncounted;
mod values;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use mxfleet_base::smtp::Destination;
use mxfleet_delivery::client::Hop;
use mxfleet_delivery::route::{FleetIdentity, RouteFailure};
use mxfleet_state::customers::CustomerCommand;
use mxfleet_state::domains::{Claim, Domain, DomainCommand, route_label, second_route_name};
use mxfleet_state::{Command, State};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::incidents::IncidentRow;
pub use self::onboarding::OnboardingRow;
pub use self::ownership::OwnershipRow;
pub(super) use self::ownership::stranded_mail;
pub(super) use self::plan::plan;
pub use self::recipients::RecipientListRow;
use self::rows::domain_row;
pub use self::rows::{DomainRow, Observed, WorkaroundRow};
pub use self::second::SecondRecipientFile;
pub(super) use self::several::set_several;
pub use self::uncounted::{UncountedHandler, UncountedRow};
pub use self::values::{DEFAULTS, DomainValues};
use super::answer::answers;
use super::customers::placeholder_customer;
use super::own::{Own, explicit_value};
use super::page::Page;
use super::protocol::{ApiError, CallOptions, Changed};
use super::steps::{FieldError, Step, dry_run_steps};
use super::time::parse;
use super::{Admin, Answer, domain_name, run_blocking, with_contact_warning};

/// Calls about domains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum DomainCall {
    /// Add a domain
    #[command(mut_arg("customer", |arg| arg.required_unless_present("alias_of")))]
    #[command(mut_arg("route", |arg| arg.required_unless_present("alias_of")))]
    #[command(after_help = "Examples:\n  \
        mxfleet domain add acme.test --customer acme --route mail.acme.test:25\n  \
        mxfleet domain add acme.test --customer acme --route mx --tls require\n  \
        mxfleet domain add '*.acme.test' --customer acme --route mail.acme.test:25\n  \
        mxfleet domain add other.test --alias-of acme.test")]
    Add(Box<DomainArgs>),
    /// List domains
    List(DomainFilter),
    /// Show one domain
    Show {
        /// The domain
        name: String,
    },
    /// Change a domain
    #[command(after_help = "Examples:\n  \
        mxfleet domain set acme.test --recipients users.txt\n  \
        mxfleet domain set acme.test --verify callout\n  \
        mxfleet domain set acme.test --second-route new.acme.test:25 --second-recipients moved.txt")]
    Set(Box<DomainArgs>),
    /// Schedule maintenance of the servers of domains: their mail stays queued, and no alerts are sent
    #[command(after_help = "Examples:\n  \
        mxfleet domain maintenance acme.test --ends 4h\n  \
        mxfleet domain maintenance acme.test bolt.test --starts 7d --ends 8d\n  \
        mxfleet domain maintenance acme.test --over")]
    Maintenance {
        /// The domain
        name: String,
        /// More domains. If one does not exist, none is changed
        #[serde(default)]
        more: Vec<String>,
        /// Start; now by default
        #[arg(long = "starts", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "starts")]
        starts_at: Option<UnixTime>,
        /// End
        #[arg(long = "ends", value_name = "TIME", value_parser = parse)]
        #[arg(required_unless_present = "over")]
        #[serde(rename = "ends")]
        ends_at: Option<UnixTime>,
        /// End or cancel the maintenance, and deliver now
        #[arg(long, conflicts_with_all = ["starts_at", "ends_at"])]
        #[serde(default)]
        over: bool,
    },
    /// Show the valid recipients of a domain or those on its second route, or add and remove some
    #[command(after_help = "Examples:\n  \
        mxfleet domain recipients acme.test\n  \
        mxfleet domain recipients acme.test --add jane --add 'sales-*' --remove bob\n  \
        mxfleet domain recipients acme.test --second --add jane\n\n\
        `mxfleet domain set NAME --recipients FILE` replaces the whole list.")]
    Recipients {
        /// The domain
        name: String,
        /// Recipient to add: `jane`, `jane@acme.test` or a pattern; may be repeated
        #[arg(long, value_name = "RECIPIENT")]
        #[serde(default)]
        add: Vec<String>,
        /// Recipient or pattern to remove; may be repeated
        #[arg(long, value_name = "RECIPIENT")]
        #[serde(default)]
        remove: Vec<String>,
        /// The whole list, one recipient a line.
        #[arg(skip)]
        entries: Option<Vec<String>>,
        /// Accept `entries` that drop more than 10% of the old list, or a pattern in use.
        #[arg(skip)]
        #[serde(default)]
        force: bool,
        /// The list of the second route instead: --add moves a mailbox there, and --remove back
        #[arg(long)]
        #[serde(default)]
        second: bool,
    },
    /// Make the second route of a domain its only one, when all mailboxes have moved
    Promote {
        /// The domain
        name: String,
        /// Do it although recipients that have received mail lately are not on the second route,
        /// or the domain belongs to a source
        #[arg(long)]
        #[serde(default)]
        force: bool,
    },
    /// Show how the domain's mail servers must be configured to accept our mail, and test them
    ///
    /// Mail servers see the addresses of this fleet instead of the sender's, and reject legitimate
    /// mail until they trust them. This lists the addresses, with steps for common servers. Give
    /// the text to the customer, who also finds it on the page /help/delivery.
    #[command(after_help = "Examples:\n  \
        mxfleet domain onboarding acme.test\n  \
        mxfleet domain onboarding acme.test --server postfix\n  \
        mxfleet domain onboarding acme.test --test jane")]
    Onboarding {
        /// The domain
        name: String,
        /// Show only the steps for this server, such as `postfix` or `microsoft-365`
        #[arg(long, value_name = "SERVER")]
        #[serde(default)]
        server: Option<String>,
        /// Send a test message to this recipient, from a sender whose SPF record allows no server,
        /// and show the reply. Ask the customer first. Without a value: postmaster
        #[arg(long, value_name = "RECIPIENT", num_args = 0..=1)]
        #[arg(default_missing_value = "postmaster")]
        #[serde(default)]
        test: Option<String>,
    },
    /// Deliver the mail that was queued for earlier owners of a domain to its present customer
    ///
    /// Such mail waits until queue.lifetime is over, and `mxfleet queue summary` shows it as
    /// DOMAIN#NUMBER. Hand it over only if both customers are the same organization. The records of
    /// earlier mail stay with their owner.
    HandOver {
        /// The domain
        name: String,
    },
    /// Remove a domain, so that mail to it is rejected
    #[command(after_help = "Deliver or delete queued mail first (`mxfleet queue list --domain \
        NAME`). Otherwise it is bounced after queue.lifetime.")]
    Remove {
        /// The domain
        name: String,
    },
}

impl DomainCall {
    /// Returns the call that moves mailboxes of a domain to its second route, or back to the first.
    pub fn move_mailboxes(domain: &str, mailboxes: Vec<String>, to_second: bool) -> Self {
        let (add, remove) =
            if to_second { (mailboxes, Vec::new()) } else { (Vec::new(), mailboxes) };
        let name = domain.to_owned();
        Self::Recipients { name, add, remove, entries: None, force: false, second: true }
    }
}

/// Which domains are listed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct DomainFilter {
    /// Only the domains of this customer
    #[arg(long, value_name = "ID")]
    pub customer: Option<String>,
    /// Only domains whose name contains this text
    #[arg(long, value_name = "TEXT")]
    pub contains: Option<String>,
    /// The page of the list to return.
    #[command(flatten)]
    #[serde(flatten)]
    pub page: Page,
}

/// A domain to add or to change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct DomainArgs {
    /// The domain; `*.acme.test` stands for all subdomains of acme.test
    pub name: String,
    /// The new values of the domain.
    #[command(flatten)]
    #[serde(flatten)]
    pub values: DomainValues,
    /// The changes to the domain's sender rules.
    #[command(flatten)]
    #[serde(flatten)]
    pub senders: SenderChanges,
    /// A new recipient list.
    #[command(flatten)]
    #[serde(flatten)]
    pub list: RecipientFile,
    /// A new list of the recipients that take the second route.
    #[command(flatten)]
    #[serde(flatten)]
    pub second: SecondRecipientFile,
    /// Remove the recipient list, so that mail to any recipient is accepted again
    #[arg(long, conflicts_with = "recipients", help_heading = "Recipients")]
    #[serde(default)]
    pub no_recipients: bool,
    /// Ignored, so that the answer of `show` can be sent back.
    #[arg(skip)]
    #[serde(flatten)]
    pub observed: Observed,
}

/// Changes of single sender rules. The others stay.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(default)]
pub struct SenderChanges {
    /// Never treat mail from this address, domain or network as spam; may be repeated. An
    /// address or domain must pass SPF, or in the From field SPF or DKIM
    #[arg(long = "allow-sender", value_name = "SENDER", help_heading = "Spam")]
    pub allow_senders: Vec<String>,
    /// Reject mail from this address, domain or network; may be repeated
    #[arg(long = "block-sender", value_name = "SENDER", help_heading = "Spam")]
    pub block_senders: Vec<String>,
    /// Remove the rule for this sender; may be repeated
    #[arg(long = "forget-sender", value_name = "SENDER", help_heading = "Spam")]
    pub forget_senders: Vec<String>,
}

/// A list of valid recipients.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(default)]
pub struct RecipientFile {
    /// File with all valid recipients. Mail to others is rejected, except to postmaster
    ///
    /// One recipient per line: `jane`, `jane@acme.test` or a pattern such as `sales-*`. Lines that
    /// begin with # are ignored. Tables of Postfix, CSV and LDIF are read too, also with several
    /// domains. `-` is standard input.
    #[arg(long = "recipients", id = "recipients", value_name = "FILE")]
    #[arg(help_heading = "Recipients")]
    #[serde(skip)]
    pub file: Option<PathBuf>,
    /// The lines of the recipient file.
    #[arg(skip)]
    pub entries: Option<Vec<String>>,
    /// Accept an empty file, so that all mail is rejected, except to postmaster. With
    /// --second-recipients, all mail takes the first route
    #[arg(long, help_heading = "Recipients")]
    pub allow_empty: bool,
    /// Accept a recipient list that drops more than 10% of the old one, or a pattern in use
    #[arg(long, requires = "recipients", help_heading = "Recipients")]
    pub force: bool,
}

answers! {
DomainCall(admin: &Admin, options: &CallOptions);
List(filter) => Vec<DomainRow> = {
    let (state, now) = (admin.view(), admin.now());
    let filter = DomainFilter { customer: options.customer_or(filter.customer), ..filter };
    run_blocking(move || rows::list(&state, &filter, now)).await??
};
Show { name } => DomainRow = show(admin, &domain_name(&name)?).await?;
Add(args) => Changed = add(admin, *args, options).await?;
Set(args) => Changed = set(admin, *args, options).await?;
Remove { name } => Changed = {
    let name = domain_name(&name)?;
    let removed = admin.change(DomainCommand::Remove { name: name.clone() }, options).await?;
    removed.warn(stranded_mail(admin, &[name]).await)
};
HandOver { name } => Changed = {
    let name = domain_name(&name)?;
    let changed = admin.change(DomainCommand::HandOver { name: name.clone() }, options).await?;
    changed.warn(ownership::nothing_to_hand_over(&admin.view(), &name))
};
Maintenance { name, more, starts_at, ends_at, over } => Changed = {
    let names = [name].iter().chain(&more).map(|name| domain_name(name)).collect::<Answer<_>>()?;
    incidents::set_maintenance(admin, names, starts_at, ends_at, over, options).await?
};
Recipients { name, add, remove, entries: None, second, .. } if add.is_empty() && remove.is_empty() =>
    Vec<String> = recipients::listed(&admin.view(), &domain_name(&name)?, second)?;
Recipients { name, add, remove, entries: None, second, .. } => Changed = {
    let list = (domain_name(&name)?, second);
    admin.change(recipients::change(&*admin.current_state().await?, list, &add, &remove)?, options).await?
};
Recipients { name, add, remove, entries: entries @ Some(_), force, second } => Changed = {
    if !add.is_empty() || !remove.is_empty() {
        return Err(ApiError::invalid(
            "nothing was changed: `entries` replaces the whole list; send `add` and `remove` \
             without it",
        ));
    }
    let mut args = DomainArgs { name, ..DomainArgs::default() };
    match second {
        true => args.second.second_entries = entries,
        false => args.list = RecipientFile { entries, force, ..RecipientFile::default() },
    }
    set(admin, args, options).await?
};
Promote { name, force } => Changed = {
    let (name, state) = (domain_name(&name)?, admin.current_state().await?);
    let steps = second::promotion(&state, &name, force, admin.now().time())?;
    admin.take_steps(steps, state.domains().version(&name), options).await?
};
Onboarding { name, server, test } => OnboardingRow =
    onboarding::answer(admin, &name, server.as_deref(), test.as_deref(), options).await?;
}

/// Plans the steps that change the domain `old`, or add a new one. Planning runs on a blocking
/// thread, because parsing a long recipient list takes seconds, in which a runtime thread would
/// neither relay mail nor answer the leader.
async fn plan_steps(
    admin: &Admin,
    state: Arc<State>,
    old: Option<Domain>,
    args: &Arc<DomainArgs>,
    options: &CallOptions,
) -> Answer<Vec<Step>> {
    let claim = ownership::claim(admin, &state, args, options).await?;
    let (own, now) = (Arc::clone(&admin.own), admin.now().time());
    let args = Arc::clone(args);
    run_blocking(move || {
        let us = FleetIdentity { own: &own, fleet: &state };
        let steps = plan(us, old.as_ref(), &args, claim, now).map_err(FieldError::joined)?;
        effect::check_given(&state, old.as_ref(), &args.values).map(|()| steps)
    })
    .await?
}

async fn add(admin: &Admin, args: DomainArgs, options: &CallOptions) -> Answer<Changed> {
    let args = &Arc::new(args);
    let steps = match plan_steps(admin, admin.view(), None, args, options).await {
        Ok(steps) => steps,
        // Planning is retried on the newest state, because the domain's customer may just have been
        // added on another host.
        Err(_) => plan_steps(admin, admin.current_state().await?, None, args, options).await?,
    };
    let version = admin.view().domains().version(&domain_name(&args.name)?);
    let added = admin.take_steps(steps, version, options).await?;
    let added = with_contact_warning(
        admin,
        explicit_value(&args.values.customer).map_or("", String::as_str),
        added,
    );
    Ok(with_warnings(admin, &domain_name(&args.name)?, args, added).await)
}

/// Validates the first domain of a customer that does not exist yet, so that the caller adds both
/// or neither.
pub(super) fn check_first_domain(admin: &Admin, mut args: DomainArgs) -> Answer<()> {
    let (mut copy, customer) = (State::clone(&admin.view()), placeholder_customer());
    args.values.customer = Own::given(customer.id.clone());
    copy.try_out(&CustomerCommand::Add(customer).into())?;
    let us = FleetIdentity { own: &admin.own, fleet: &copy };
    let steps =
        plan(us, None, &args, Claim::Admin, admin.now().time()).map_err(FieldError::joined)?;
    let faults = dry_run_steps(&mut copy, &steps, Command::Batch);
    if faults.is_empty() { Ok(()) } else { Err(FieldError::joined(faults)) }
}

async fn set(admin: &Admin, args: DomainArgs, options: &CallOptions) -> Answer<Changed> {
    let args = &Arc::new(args);
    let (name, state) = (domain_name(&args.name)?, admin.current_state().await?);
    let old = state.domains().get(&name).ok_or_else(|| no_such_domain(&name))?;
    aliases::check_not_moved(&state, old, &args.values)?;
    let version = state.domains().version(&name);
    let steps = plan_steps(admin, Arc::clone(&state), Some(old.clone()), args, options).await?;
    let changed = admin.take_steps(steps, version, options).await?;
    if options.customer.is_some() {
        // The other warnings are for operators, and may concern earlier owners.
        return Ok(changed.warn(crate::senders::allow_warning(&args.senders.allow_senders)));
    }
    let changed = changed.warn(ownership::deleted_values_warning(&state, &admin.view(), old));
    Ok(with_warnings(admin, &name, args, changed).await)
}

async fn with_warnings(admin: &Admin, name: &str, args: &DomainArgs, changed: Changed) -> Changed {
    let state = admin.view();
    let mut changed = aliases::with_warning(&state, name, changed);
    if changed.changed > 0 {
        changed = changed.warn(stranded_mail(admin, &[name.to_owned()]).await);
        changed = changed.warn(crate::senders::allow_warning(&args.senders.allow_senders));
    }
    if changed.changed > 0 && args.values.route.is_some() {
        changed = changed.warn(route_warning(admin, name).await);
    }
    let second = state.domains().route(&second_route_name(name));
    if let Some(second) =
        second.filter(|_| changed.changed > 0 && args.values.second_route.is_some())
    {
        changed = changed.warn(route_warning(admin, &second.name).await);
    }
    match state.domains().get(name).filter(|_| args.values.mta_sts.is_some() && changed.changed > 0)
    {
        Some(row) => changed.warn(admin.mta_sts.warnings(admin.probes.local(), &state, row).await),
        None => changed,
    }
}

/// Returns a warning if DNS has no address for any server of a domain. The change has already been
/// made, so slow name servers are not awaited.
async fn route_warning(admin: &Admin, name: &str) -> Option<String> {
    const WAIT_MAX: Duration = Duration::from_secs(1);
    let failures = match tokio::time::timeout(WAIT_MAX, admin.router.servers(name)).await.ok()? {
        Ok(servers) => {
            servers.into_iter().map(|server| server.addresses.err()).collect::<Option<_>>()?
        }
        Err(failure) => vec![failure],
    };
    // A DNS failure proves nothing, and neither does a wildcard, whose subdomains have records of
    // their own.
    let is_unknown =
        |it: &RouteFailure| matches!(it, RouteFailure::Dns(_) | RouteFailure::NoSubdomain(_));
    let failure = failures.first().filter(|_| !failures.iter().any(is_unknown))?;
    Some(format!("mail to {} cannot be delivered yet: {failure}", route_label(name)))
}

async fn show(admin: &Admin, name: &str) -> Answer<DomainRow> {
    let state = admin.view();
    let domain = state.domains().get(name).ok_or_else(|| no_such_domain(name))?;
    let row = domain_row(&state, domain, admin.now());
    let ownership = OwnershipRow::look_up(&admin.router, domain);
    let mta_sts = admin.mta_sts.check(admin.probes.local(), &state, domain);
    let uncounted = uncounted::most_frequent(admin, name);
    let (workarounds, ownership, mta_sts_check, uncounted_rejection) =
        tokio::join!(workarounds(admin, name), ownership, mta_sts, uncounted);
    let observed = Observed {
        workarounds,
        ownership: Some(ownership),
        mta_sts_check,
        uncounted_rejection,
        ..row.observed
    };
    Ok(DomainRow { name: row.name, values: DomainValues::with_list(&state, domain), observed })
}

async fn workarounds(admin: &Admin, domain: &str) -> Vec<WorkaroundRow> {
    let destination = Destination::for_domain(&admin.view(), domain);
    // If the route cannot be resolved, there are no workarounds to show.
    let mut hops = admin.router.hops(&destination).await.unwrap_or_default();
    if admin.view().domains().route(&second_route_name(domain)).is_some() {
        hops.extend(admin.router.hops(&destination.on_second_route()).await.unwrap_or_default());
    }
    admin.client.health().load_workarounds().await;
    let row = |hop: &Hop| {
        let (known, left) = admin.client.learned_workarounds(hop)?;
        let (server, workaround) = (hop.relay(), known.to_string());
        Some(WorkaroundRow { server, workaround, expires_in_seconds: left.as_secs() })
    };
    hops.iter().filter_map(row).collect()
}

/// Returns the error for a domain that belongs to no customer.
pub(super) fn no_such_domain(name: &str) -> ApiError {
    ApiError::no_such("domain", name, "domain list")
}
