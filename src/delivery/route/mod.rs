//! Finds the servers of a domain, in the order in which to try them.
//!
//! A fixed route is part of the domain's configuration. An `mx` route uses the domain's MX records
//! that are better than our own, and `mx:NAME` those of another name. An alias has the route of its
//! target. `plan` sorts and filters the results. It is pure.
//!
//! **Invariant:** no route leads back to this node, or to another host of the fleet.
//!
//! **Invariant:** names in DNS lead only to public addresses, and to the networks that the
//! configuration allows.
//!
//! **Invariant:** only generated mail is sent to domains that belong to no customer. It uses a
//! customer's route and options only while the domain is verified (`ownership`).

mod change;
mod failure;
mod identity;
mod loop_addresses;
mod ownership;
mod plan;
mod recipient;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use change::RouteInUse;
pub(crate) use change::{affects_deliveries, has_same_smarthost, is_unchanged};
pub use failure::RouteFailure;
use futures_util::future::BoxFuture;
pub use identity::{FleetIdentity, HostIdentity, interface_addresses};
pub use loop_addresses::LoopAddresses;
use mxfleet_base::config::Limits;
use mxfleet_base::resolver::Dns;
use mxfleet_base::smtp::Destination;
use mxfleet_base::system::random::random_u64;
use mxfleet_state::domains::{Domain, SmtpOptions, route_label};
use mxfleet_state::{Route, Server, State, StateView, TlsPolicy, settings};
pub use ownership::Ownership;
use plan::{Exchanger, Located, PlanBounds, Target};
pub use recipient::resolve;
use tokio::task::JoinSet;

use crate::client::{Hop, LoopDetector};

/// An address that loops back must stay excluded until the route is looked up again.
const ALIAS_LIFETIME_MIN: Duration = Duration::from_secs(1);

/// A customer's server with its addresses.
#[derive(Debug, Clone)]
pub struct ResolvedServer {
    /// The hostname of the server, or its IP address if the route has no name.
    pub name: String,
    /// The usable addresses of the server, none of which belongs to the fleet.
    pub addresses: Result<Vec<SocketAddr>, RouteFailure>,
}

/// Where the servers of a route are named.
enum Source<'a> {
    /// The route itself lists the servers.
    Fixed(&'a [Server]),
    /// The servers are in the MX records of this name, and listen on this port.
    Mx(&'a str, u16),
}

/// How the address of a server is found.
#[derive(Debug, Clone, Copy)]
enum Lookup {
    /// Only DNS is asked, which is the same on all hosts. This applies to MX records.
    Dns,
    /// A server that an operator has configured may be any address, or a name in `/etc/hosts`.
    Configured,
}

/// Finds the servers of a domain.
#[derive(Clone)]
pub struct Router {
    view: Arc<dyn StateView>,
    dns: Dns,
    own: Arc<HostIdentity>,
    mx_port: u16,
    bounds: PlanBounds,
    /// How long an address that loops back is avoided: the longest pause between two probes.
    alias_lifetime: Duration,
    has_route: fn(SocketAddr) -> bool,
    /// Whether DNS must verify a domain before generated mail uses its route.
    verifies: bool,
}

impl Router {
    /// Creates a router. `mx_port` is the port of MX hosts: 25, except in tests.
    pub fn new(
        view: impl StateView,
        dns: Dns,
        own: HostIdentity,
        mx_port: u16,
        limits: &Limits,
    ) -> Self {
        let bounds = PlanBounds {
            targets_max: limits.servers_per_attempt_max,
            addresses_per_host_max: limits.addresses_per_host_max,
        };
        let (has_route, alias_lifetime) =
            (identity::has_route, limits.probe_pause_max.max(ALIAS_LIFETIME_MIN));
        let own = Arc::new(own);
        Self {
            view: Arc::new(view),
            dns,
            own,
            mx_port,
            bounds,
            alias_lifetime,
            has_route,
            verifies: true,
        }
    }

    /// Makes the router assume that this machine has a network route to every address.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn with_default_route(self) -> Self {
        Self { has_route: |_| true, ..self }
    }

    /// Returns at least one server to try, in order. Generated mail may go to any domain.
    ///
    /// # Errors
    ///
    /// Fails if the domain has left its customer, if DNS fails or yields no usable address, or if
    /// the route loops. Only `NullMx` and `NoSubdomain` are permanent.
    pub async fn hops(&self, destination: &Destination) -> Result<Vec<Hop>, RouteFailure> {
        let state = self.view.state();
        let domain = destination.mx_domain();
        if let Some(name) = destination.relayed_domain() {
            let row = destination.row(&state).ok_or_else(|| match state.row_of(name) {
                Some(_) => RouteFailure::EarlierOwner(name.into()),
                None => RouteFailure::NotServed(name.into()),
            })?;
            return match (self.by_route(row, destination, &state).await, destination) {
                (Err(RouteFailure::NoAddress(host)), Destination::Subdomain(..))
                    if host == domain && row.route == Route::Mx =>
                {
                    Err(RouteFailure::NoSubdomain(host))
                }
                (hops, _) => hops,
            };
        }
        let Some(row) = state.row_of(domain) else { return self.by_dns(domain, &state).await };
        match self.ownership_of(row, domain).await {
            Ok(Ownership::Mx | Ownership::Txt | Ownership::Assumed) => {
                if destination.owner().is_some() && !row.takes_mail_of(destination.owner()) {
                    return Err(RouteFailure::EarlierOwner(domain.into()));
                }
                self.by_route(row, destination, &state).await
            }
            Ok(Ownership::Unverified) => self.by_dns(domain, &state).await,
            // Ownership is unknown, but a domain's MX hosts may always get its mail.
            Err(unknown) => self.by_dns(domain, &state).await.map_err(|_| unknown),
        }
    }

    /// Returns the servers of a destination, whose domain has the row `matched`.
    fn by_route<'a>(
        &'a self,
        matched: &'a Domain,
        destination: &'a Destination,
        fleet: &'a State,
    ) -> BoxFuture<'a, Result<Vec<Hop>, RouteFailure>> {
        Box::pin(async move {
            let route = destination.route_in(fleet, matched);
            let row = fleet.domains().target(route);
            let has_client = destination.relayed_domain().is_some();
            let targets = match self.source(route, destination.mx_domain(), fleet) {
                Source::Fixed(servers) => {
                    self.fixed(&route_label(&row.name), servers, fleet).await?
                }
                Source::Mx(name, port) => self.by_mx(name, port, fleet).await.map_err(|why| {
                    // A null MX behind `mx:NAME` is a configuration mistake, so mail waits.
                    match (&why, &row.route) {
                        (RouteFailure::NullMx, Route::MxOf { .. }) => {
                            RouteFailure::NoAddress(name.into())
                        }
                        _ => why,
                    }
                })?,
            };
            let smtp = SmtpOptions {
                xclient: has_client && row.options.smtp().xclient,
                ..row.options.smtp()
            };
            let alias_of: Option<Arc<str>> = matched.alias_of().map(Arc::from);
            let hop =
                |target| Hop { alias_of: alias_of.clone(), ..hop(target, &row.options.tls, smtp) };
            Ok(targets.into_iter().map(hop).collect())
        })
    }

    /// Returns where the servers of `domain` are listed. `matched` is its row in the table.
    fn source<'a>(&self, matched: &'a Domain, domain: &'a str, fleet: &'a State) -> Source<'a> {
        match &fleet.domains().target(matched).route {
            Route::Servers(servers) => Source::Fixed(servers),
            Route::MxOf { name, port } => Source::Mx(name, port.unwrap_or(self.mx_port)),
            // `Alias` does not occur, because the target of an alias is never an alias.
            Route::Mx | Route::Alias(_) => {
                Source::Mx(matched.alias_of().unwrap_or(domain), self.mx_port)
            }
        }
    }

    /// Returns the smarthost if there is one, or else the servers that any sender would use.
    async fn by_dns(&self, domain: &str, fleet: &State) -> Result<Vec<Hop>, RouteFailure> {
        let smarthost = fleet.settings().get(settings::delivery::SMARTHOST);
        let targets = match &smarthost {
            Some(Route::Servers(servers)) => self.fixed("the smarthost", servers, fleet).await?,
            // The smarthost setting accepts only fixed servers, so there is none here.
            Some(_) | None => self.by_mx(domain, self.mx_port, fleet).await?,
        };
        let (tls, smtp) = (TlsPolicy::Opportunistic, SmtpOptions::default());
        let hop = |target| Hop { is_smarthost: smarthost.is_some(), ..hop(target, &tls, smtp) };
        Ok(targets.into_iter().map(hop).collect())
    }

    /// Returns the servers of a customer's domain, or of the second route with this name, in order,
    /// including those without an address.
    ///
    /// # Errors
    ///
    /// Fails if no customer has the domain, or its MX lookup fails or finds a null MX or a loop.
    pub async fn servers(&self, domain: &str) -> Result<Vec<ResolvedServer>, RouteFailure> {
        let state = self.view.state();
        let row =
            state.route_of(domain).ok_or_else(|| RouteFailure::NotServed(domain.to_owned()))?;
        let mut located = match self.source(row, domain, &state) {
            Source::Fixed(servers) => {
                let mut exchangers: Vec<Exchanger> = servers.iter().map(exchanger).collect();
                exchangers.sort_by_key(|exchanger| exchanger.preference);
                self.locate(exchangers, Lookup::Configured).await
            }
            Source::Mx(name, port) => self.located_by_mx(name, port, self.us(&state)).await?,
        };
        located.truncate(self.bounds.targets_max);
        Ok(located.into_iter().map(|located| self.server_at(located, self.us(&state))).collect())
    }

    /// Returns whether `ip` is an address of a server that receives the mail of a customer's
    /// domain, on either route; `false` if the lookup fails.
    pub async fn is_server_of(&self, domain: &str, ip: IpAddr) -> bool {
        let state = self.view.state();
        let Some(row) = state.row_of(domain) else { return false };
        let mut located = Vec::new();
        for route in [Some(row), state.domains().second_route(row)].into_iter().flatten() {
            located.extend(match self.source(route, domain, &state) {
                Source::Fixed(servers) => {
                    self.locate(servers.iter().map(exchanger).collect(), Lookup::Configured).await
                }
                Source::Mx(name, port) => {
                    self.located_by_mx(name, port, self.us(&state)).await.unwrap_or_default()
                }
            });
        }
        let mut addresses = located.iter().filter_map(|at| at.addresses.as_ref().ok()).flatten();
        addresses.any(|address| address.to_canonical() == ip.to_canonical())
    }

    /// Returns whether an MX host with this name and these addresses is a host of the fleet.
    pub fn is_fleet(&self, name: &str, addresses: &[IpAddr]) -> bool {
        let state = self.view.state();
        let us = self.us(&state);
        let is_reached = |ip: &IpAddr| us.is_reached_by(SocketAddr::new(*ip, self.mx_port));
        us.is_named(name) || addresses.iter().any(is_reached)
    }

    /// Returns the port on which MX hosts are contacted: 25, except in tests.
    pub fn mx_port(&self) -> u16 {
        self.mx_port
    }

    fn us<'a>(&'a self, fleet: &'a State) -> FleetIdentity<'a> {
        FleetIdentity { own: &self.own, fleet }
    }

    fn server_at(&self, located: Located, us: FleetIdentity<'_>) -> ResolvedServer {
        let Exchanger { host, port, .. } = located.exchanger;
        let most = self.bounds.addresses_per_host_max;
        let addresses = located.addresses.and_then(|found| {
            let tried = plan::interleave(&found, most).into_iter();
            let addresses: Vec<_> = tried
                .map(|ip| SocketAddr::new(ip, port))
                .filter(|at| us.may_send_to(*at))
                .collect();
            match addresses[..] {
                [] => Err(RouteFailure::NoAddress(host.clone())),
                _ => Ok(addresses),
            }
        });
        ResolvedServer { name: host, addresses }
    }

    async fn fixed(
        &self,
        domain: &str,
        servers: &[Server],
        fleet: &State,
    ) -> Result<Vec<Target>, RouteFailure> {
        let mut exchangers: Vec<Exchanger> = servers.iter().map(exchanger).collect();
        plan::sort(&mut exchangers, random_u64());
        let located = self.locate(exchangers, Lookup::Configured).await;
        plan::targets(located, self.us(fleet), self.bounds, random_u64()).map_err(|failure| {
            match failure {
                RouteFailure::LoopsBack => RouteFailure::RouteLoopsBack(domain.to_owned()),
                other => other,
            }
        })
    }

    async fn by_mx(
        &self,
        domain: &str,
        port: u16,
        fleet: &State,
    ) -> Result<Vec<Target>, RouteFailure> {
        let us = self.us(fleet);
        plan::targets(self.located_by_mx(domain, port, us).await?, us, self.bounds, random_u64())
    }

    /// Returns the MX hosts that are preferred to this fleet, with their addresses, in order.
    async fn located_by_mx(
        &self,
        domain: &str,
        port: u16,
        us: FleetIdentity<'_>,
    ) -> Result<Vec<Located>, RouteFailure> {
        let records = self.dns.mx_records(domain).await?;
        let named = plan::exchangers(domain, records, port)?;
        let mut better = plan::better_than_us(named, |e| e.preference, |e| us.is_named(&e.host))?;
        plan::sort(&mut better, random_u64());
        // Extra hosts are looked up, because some may have no address or belong to the fleet.
        better.truncate(2 * self.bounds.targets_max);
        let located = self.locate(better, Lookup::Dns).await;
        let is_us = |located: &Located| plan::is_us(located, us);
        plan::better_than_us(located, |l| l.exchanger.preference, is_us)
    }

    /// Looks up the addresses of all `exchangers` concurrently, and keeps their order.
    async fn locate(&self, exchangers: Vec<Exchanger>, by: Lookup) -> Vec<Located> {
        let mut lookups = JoinSet::new();
        for (place, exchanger) in exchangers.into_iter().enumerate() {
            let router = self.clone();
            lookups.spawn(async move {
                let addresses = router.addresses(&exchanger, by).await;
                (place, Located { exchanger, addresses })
            });
        }
        let mut located = mxfleet_util::results_of(lookups).await;
        located.sort_by_key(|(place, _)| *place);
        let located = located.into_iter().map(|(_, located)| located).collect();
        plan::filter_routable(located, self.has_route)
    }

    async fn addresses(&self, of: &Exchanger, by: Lookup) -> Result<Vec<IpAddr>, RouteFailure> {
        let configured = match by {
            Lookup::Dns => None,
            Lookup::Configured => self.dns.static_addresses(&of.host),
        };
        let mut addresses = match configured {
            Some(addresses) => addresses,
            None => {
                let found = self.dns.addresses(&of.host).await?;
                plan::filter_allowed(of, found, self.us(&self.view.state()))?
            }
        };
        let had_any = !addresses.is_empty();
        addresses.retain(|ip| self.own.protocols.contains(*ip));
        if had_any && addresses.is_empty() {
            return Err(RouteFailure::OtherProtocol(of.host.clone()));
        }
        Ok(addresses)
    }
}

/// An address that greets like the fleet is treated as one of its hosts for a while. So MX hosts
/// that are not preferred to that address get no mail either (RFC 5321 section 5.1).
impl LoopDetector for Router {
    fn detect(&self, address: SocketAddr, greeting: &str) -> bool {
        let is_ours = self.us(&self.view.state()).is_own_greeting(greeting, address.port());
        if is_ours {
            tracing::debug!(%address, greeting, "this address leads back to the fleet");
            self.own.aliases.insert(address, Instant::now() + self.alias_lifetime);
        }
        is_ours
    }
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("own", &self.own).finish_non_exhaustive()
    }
}

fn exchanger(server: &Server) -> Exchanger {
    Exchanger { preference: server.preference, host: server.host.clone(), port: server.port }
}

fn hop(target: Target, tls: &TlsPolicy, smtp: SmtpOptions) -> Hop {
    Hop {
        name: target.host,
        address: target.address,
        server: target.server,
        tls: tls.clone(),
        smtp,
        alias_of: None,
        is_smarthost: false,
    }
}
