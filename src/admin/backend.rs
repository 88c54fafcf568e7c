//! All that the web interfaces can reach of a node: callers, and the calls that need no credential.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use mxfleet_cluster::{Member, MemberState};
use mxfleet_delivery::route::RouteFailure;
pub use mxfleet_fleet::copies::{CopyStatus, Takeover};
use mxfleet_service::customers::links::Recipient;
use mxfleet_service::health::FleetHealth;
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_service::mx::mta_sts::NoPolicy;
use mxfleet_service::probe::{TestRequest, Tool};

use super::caller::Caller;
use super::credential::Credential;
use super::pages::PublicView;
use super::probe::{self, RunningProbe};
use super::protocol::ApiError;
use super::reports::{self, Subscriber};
use super::{Admin, Answer};

/// The back end of the console, the HTTP API and the public site.
#[derive(Clone)]
pub struct Backend(Arc<Admin>);

/// The result of a visitor's request to test a domain.
pub enum PublicProbe {
    Running(Box<RunningProbe>),
    /// The domain lacks the record that proves the visitor's ownership, or the lookup has failed.
    Unproven(Option<RouteFailure>),
}

impl Backend {
    pub fn new(admin: Arc<Admin>) -> Self {
        Self(admin)
    }

    /// Returns the caller who presents `credential` from the address `client`.
    ///
    /// # Errors
    ///
    /// Fails if the credential is unknown or has expired, if the client has failed too often, or if
    /// no quorum can confirm that the credential is unknown.
    pub async fn caller(&self, credential: Credential, client: IpAddr) -> Answer<Caller> {
        Caller::new(Arc::clone(&self.0), credential, client).await
    }

    /// Returns the name of this node.
    pub fn node(&self) -> &str {
        &self.0.node
    }

    pub fn view(&self) -> PublicView {
        self.0.view().into()
    }

    /// Returns the time since a quorum last confirmed the state, or `None` if no quorum has done so
    /// since the node started.
    pub fn state_age(&self) -> Option<Duration> {
        self.0.cluster.gauges().ok()?.state_age
    }

    pub fn health(&self) -> FleetHealth {
        self.0.health.fleet_health()
    }

    pub async fn members(&self) -> Vec<Member> {
        // The list is unavailable only in tests, where a state may have no members.
        self.0.cluster.members().await.unwrap_or_default()
    }

    /// Asks `members` for their messages without a copy, and for their takeovers.
    pub async fn copy_status(&self, members: &[Member]) -> CopyStatus {
        self.0.copies.status(members).await
    }

    /// Counts a request that causes lookups or mail against the quota of the `visitor`.
    ///
    /// # Errors
    ///
    /// Fails if the visitor has used up its quota.
    pub fn count_visitor(&self, visitor: IpAddr) -> Answer<()> {
        Ok(self.0.probes.local().limiter.charge_visitor(visitor, Instant::now())?)
    }

    /// Returns the name of the customer's domain or wildcard that receives mail to `domain`. Anybody
    /// may learn that, because the domain's MX records are public anyway.
    ///
    /// # Errors
    ///
    /// Returns `NotFound` if there is none, or `Unavailable` if this host's state may be outdated.
    pub fn served_domain(&self, domain: &str) -> Answer<String> {
        match self.0.view().row_of(domain) {
            Some(row) => Ok(row.name.clone()),
            None if self.0.cluster.is_current() => Err(not_served()),
            None => Err(ApiError::unavailable(
                "This server is cut off from the others. Please try again in a few minutes.",
            )),
        }
    }

    /// Compares the MX records that `domain` has with those that it needs.
    ///
    /// # Errors
    ///
    /// Fails if the visitor has used up its quota, or if the fleet does not serve the domain.
    pub async fn mx_records(&self, visitor: IpAddr, domain: &str) -> Answer<MxCheck> {
        self.count_visitor(visitor)?;
        let (state, resolvers) = (self.0.view(), self.0.probes.local().resolvers());
        let row = state.row_of(domain).ok_or_else(not_served)?;
        Ok(MxCheck::look_up(resolvers, &state, row, domain, MxCheck::LONG_TIMEOUT).await)
    }

    /// Tests the servers of `domain`, if its DNS has the visitor's `code`.
    ///
    /// # Errors
    ///
    /// Fails if the visitor has used up its quota, or if too many tests are running.
    pub async fn probe(
        &self,
        visitor: IpAddr,
        tool: Tool,
        domain: &str,
        code: &str,
    ) -> Answer<PublicProbe> {
        let (requester, permit) = probe::admit(&self.0, Some(visitor), domain)?;
        let proven = self.0.probes.local().has_dns_proof(domain, code).await;
        if proven != Ok(true) {
            return Ok(PublicProbe::Unproven(proven.err()));
        }
        let request = TestRequest { tool, domain: domain.to_owned(), local_part: None, requester };
        Ok(PublicProbe::Running(Box::new(probe::run(&self.0, &request, permit).await)))
    }

    /// Returns the MTA-STS policy of `domain`.
    ///
    /// # Errors
    ///
    /// Fails if the fleet hosts no policy for it, or cannot serve a correct one now.
    pub async fn mta_sts_policy(&self, domain: &str) -> Result<String, NoPolicy> {
        self.0.mta_sts.policy_text(domain).await
    }

    pub async fn hosts_mta_sts_policy(&self, domain: &str) -> bool {
        self.0.mta_sts.is_hosted(domain).await
    }

    /// Returns the contact whose link to unsubscribe has this customer ID and token. With
    /// `is_subscribed`, first sets whether it gets reports.
    ///
    /// # Errors
    ///
    /// Fails if no contact has the token, or if the change cannot be made now.
    pub async fn subscribe(
        &self,
        link: (&str, &str),
        is_subscribed: Option<bool>,
    ) -> Answer<Subscriber> {
        reports::subscribe(&self.0, link, is_subscribed).await
    }

    /// Mails login links that lead to `path` below the customer's page. Do not let a visitor wait
    /// for this call: its duration reveals whether any contact matches.
    pub async fn mail_links(&self, recipient: &Recipient, path: &str) {
        self.0.links.mail(recipient, path).await;
    }
}

fn not_served() -> ApiError {
    ApiError::not_found("This domain does not belong to a customer of this service.")
}
