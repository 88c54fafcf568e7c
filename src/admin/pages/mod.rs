//! The calls that only pages make.
//!
//! They have their rules in [the same table](crate::access::table) as all other calls. But their
//! answers are not JSON: a page searches and sorts a view of up to millions of rows without copying
//! them, or shows the results of a test as they arrive.

mod customer;
mod public;

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_service::mx::mta_sts::AliasRow;
use mxfleet_state::State;
use mxfleet_state::audit::AuditEntry;
use mxfleet_state::domains::{Domain, MtaStsMode};
use mxfleet_state::links::LinkCommand;
use mxfleet_util::AgreedTime;
use tokio::time::timeout;

pub use self::customer::CustomerView;
pub use self::public::PublicView;
use super::audit::AuditCall;
use super::blacklist::BlacklistView;
use super::domains::{self, DomainArgs, OwnershipRow, no_such_domain};
use super::probe::{self, ProbeCall};
use super::protocol::{ApiError, CallOptions, ErrorKind};
use super::{Admin, Answer, domain_name, explain, migrations, queue};

/// A call of a page. Each variant names the type of its answer.
#[derive(Debug, strum::IntoStaticStr)]
#[cfg_attr(test, derive(strum::VariantNames))]
#[strum(serialize_all = "kebab-case")]
pub enum PageCall {
    /// Returns the [`FleetView`].
    Fleet,
    /// Returns the [`CustomerView`] of the caller's login link.
    Customer,
    /// Returns the answer of `migration status`, which has a row for each customer.
    Migration,
    /// Returns the [`AuditView`], with all events that this host has recorded so far.
    AuditLog,
    /// Returns the [`BlacklistView`] of the caller, or of one domain, for the search `find`.
    Blacklist { domain: Option<String>, find: Option<String> },
    /// Returns the calling customer's failures on each host, as a
    /// `FromHosts<Vec<(String, Suppressed)>>`.
    Failures,
    /// Returns those of these recipients that are rejected now, as a `BTreeSet<String>`.
    Rejected(BTreeSet<String>),
    /// Looks up the MX records of a domain, and returns an [`MxCheck`].
    MxRecords { domain: String, wait_max: Duration },
    /// Looks up the [`DnsRecords`] of a domain.
    DnsRecords { domain: String },
    /// Begins a test of a domain's servers, and returns the [`RunningProbe`](probe::RunningProbe).
    Probe(ProbeCall),
    /// Does the same for a customer's page, which limits the tests and the addresses they reach.
    ProbeAsCustomer(ProbeCall),
    /// Returns `()` if a new customer could get this domain.
    CheckFirstDomain(Box<DomainArgs>),
    /// Gives several domains the same values, and returns [`Changed`](crate::protocol::Changed).
    SetDomains { names: Vec<String>, values: Box<DomainArgs> },
    /// Revokes the caller's login link, and returns `()`.
    RevokeLink,
}

/// The customers, domains, hosts and MX names of the fleet, for the pages of the console.
#[derive(Clone)]
pub struct FleetView {
    pub state: Arc<State>,
    pub now: AgreedTime,
    /// Whether a quorum has recently confirmed that `state` is up to date.
    pub is_current: bool,
}

/// The audit log.
pub struct AuditView(Arc<State>);

impl AuditView {
    /// Returns all records that match the conditions of `call`.
    ///
    /// # Errors
    ///
    /// Fails if a condition is invalid.
    pub fn find(&self, call: &AuditCall) -> Answer<Vec<&AuditEntry>> {
        call.find(&self.0)
    }
}

/// The results of checking a domain's MX, verification and MTA-STS records.
#[derive(Debug)]
pub struct DnsRecords {
    pub mx: MxCheck,
    /// Whether the customer's ownership of the domain is verified; `None` if the lookup timed out.
    pub ownership: Option<OwnershipRow>,
    /// The DNS records that the domain's hosted MTA-STS policy needs.
    pub mta_sts: Vec<AliasRow>,
    pub mta_sts_mode: MtaStsMode,
}

pub(super) type AnyAnswer = Box<dyn Any + Send>;

/// Answers `call`. `link` is the hash of the caller's credential, if that is a customer's login link.
pub(super) async fn answer(
    call: PageCall,
    admin: &Admin,
    link: Option<[u8; 32]>,
    options: &CallOptions,
) -> Answer<AnyAnswer> {
    let state = admin.view();
    let row = |name: &str| {
        let name = domain_name(name)?;
        state.domains().get(&name).ok_or_else(|| no_such_domain(&name))
    };
    let only_links = || ApiError::forbidden("this needs a login link to a customer page");
    let link = link.ok_or_else(only_links);
    Ok(match call {
        PageCall::Fleet => {
            Box::new(FleetView { state, now: admin.now(), is_current: admin.cluster.is_current() })
        }
        PageCall::Customer => {
            let view = CustomerView::of_link(state, &link?, admin.now());
            Box::new(
                view.ok_or_else(|| ApiError::new("the link has expired", ErrorKind::Unauthorized))?,
            )
        }
        PageCall::Migration => Box::new(migrations::status(admin).await?),
        PageCall::AuditLog => {
            admin.audit.flush().await;
            Box::new(AuditView(admin.view()))
        }
        PageCall::Blacklist { domain, find } => {
            Box::new(BlacklistView::new(state, options, domain.as_deref(), find.as_deref())?)
        }
        PageCall::Failures => {
            let customer = options.customer.as_ref().ok_or_else(only_links)?;
            Box::new(queue::failures_of_customer(admin, &customer.id).await)
        }
        PageCall::Rejected(mut addresses) => {
            addresses.retain(|address| explain::is_rejected(admin, address));
            Box::new(addresses)
        }
        PageCall::MxRecords { domain, wait_max } => {
            let (row, resolvers) = (row(&domain)?, admin.probes.local().resolvers());
            Box::new(MxCheck::look_up(resolvers, &state, row, &row.name, wait_max).await)
        }
        PageCall::DnsRecords { domain } => {
            Box::new(dns_records(admin, &state, row(&domain)?).await)
        }
        PageCall::Probe(call) | PageCall::ProbeAsCustomer(call) => {
            Box::new(probe::begin(admin, &call, options).await?)
        }
        PageCall::CheckFirstDomain(args) => {
            domains::check_first_domain(admin, *args).map(Box::new)?
        }
        PageCall::SetDomains { names, values } => {
            Box::new(domains::set_several(admin, names, *values, options).await?)
        }
        PageCall::RevokeLink => {
            let end = LinkCommand::End { hash: link? };
            admin.cluster.change(&options.actor, wall_time(), end).await??;
            Box::new(())
        }
    })
}

async fn dns_records(admin: &Admin, state: &State, row: &Domain) -> DnsRecords {
    let (resolvers, wait_max) = (admin.probes.local().resolvers(), MxCheck::SHORT_TIMEOUT);
    let (mx, ownership, mta_sts) = tokio::join!(
        MxCheck::look_up(resolvers, state, row, &row.name, wait_max),
        timeout(wait_max, OwnershipRow::look_up(&admin.router, row)),
        admin.mta_sts.aliases(state, &row.name),
    );
    let mta_sts_mode = state.mta_sts().mode(&row.name);
    DnsRecords { mx, ownership: ownership.ok(), mta_sts, mta_sts_mode }
}
