//! Tools that test customers' servers from every node.
//!
//! **Invariant:** a node tests only servers of configured domains, at addresses that it has
//! checked. It sends them no message, except one that the customer has asked for
//! (`test_message.rs`). For everybody except operators the address must be public. Each node
//! enforces this itself.

mod grade_table;
mod judge;
mod limiter;
mod ping;
mod report;
mod reverse_dns;
mod test_message;
#[cfg(test)]
mod tests;
mod traceroute;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
pub use grade_table::GradeTable;
pub use limiter::{LimitExceeded, TestLimiter, TestPermit};
use mxfleet_base::resolver::Dns;
use mxfleet_base::smtp::{Address, Response};
use mxfleet_base::system::public_address::is_public;
use mxfleet_base::system::source_address::source_for;
use mxfleet_cluster::{Cluster, Topic};
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::client::{Client, ClientError, Hop, RecipientProbe, Roots};
use mxfleet_delivery::route::{RouteFailure, Router, resolve};
use mxfleet_fleet::peers::{QUERY_TIMEOUT, QueryAll, QueryHandler};
use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::{Domain, Proof, SmtpOptions};
pub use report::{Details, Finding, Report, Requester, ServerReport, TestRequest, Tool};
pub(crate) use reverse_dns::is_private;
pub use test_message::{NotTested, Obstacle, TestResult};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The time that a test has beyond the wait for a connection and for one reply.
const TEST_MARGIN: Duration = Duration::from_secs(10);
/// The capacity of the channel for the findings about one address. A test never produces more.
const FINDINGS_MAX: usize = 32;
/// The most server addresses that one test covers. Deliveries use fewer.
const ADDRESSES_MAX: usize = 16;
/// The most tests that this node runs for visitors at a time, including tests that other nodes
/// request.
const VISITOR_TESTS_MAX: usize = 60;
/// The local part of the recipient in a test that does not specify one.
const POSTMASTER: &str = "postmaster";

/// The query that runs a server test on every node.
pub type Probes = QueryAll<Prober>;

/// The runner of server tests on this node. Clones share their limits.
#[derive(Clone)]
pub struct Prober {
    cluster: Cluster,
    router: Router,
    dns: Dns,
    /// The SMTP client for tests. It is as patient as a delivery, so both judge a server alike.
    client: Arc<Client>,
    /// The time limit for testing one address of a server.
    test_timeout: Duration,
    allow_loopback: bool,
    looks: Arc<Semaphore>,
    /// The rate limiter for tests that visitors of the site request.
    pub limiter: TestLimiter,
}

/// The parameters of a test, which are the same for each address of a domain's servers.
struct TestPlan {
    request: TestRequest,
    recipient: Address,
    tls: TlsPolicy,
    smtp: SmtpOptions,
}

impl Prober {
    /// Creates a prober with its own SMTP client. With `allow_loopback`, visitors may test servers
    /// on loopback addresses.
    ///
    /// # Errors
    ///
    /// Fails if TLS cannot be set up with the root certificates `roots`.
    pub fn new(host: &OwnHost, roots: &Roots, allow_loopback: bool) -> Result<Self, ClientError> {
        let OwnHost { cluster, router, dns, hostname, limits, .. } = host.clone();
        let test_timeout = limits.connect_timeout + limits.reply_timeout + TEST_MARGIN;
        let client = Client::new(hostname, limits, roots)?
            .with_source_addresses(cluster.clone())
            .with_loop_detector(router.clone());
        Ok(Self {
            cluster,
            router,
            dns,
            client: Arc::new(client),
            test_timeout,
            allow_loopback,
            looks: Arc::new(Semaphore::new(VISITOR_TESTS_MAX)),
            limiter: TestLimiter::default(),
        })
    }

    /// Returns how long to wait for the result of a test, with the lookup of the servers.
    pub fn patience(&self) -> Duration {
        self.test_timeout + QUERY_TIMEOUT
    }

    /// Tests all servers of a customer's domain concurrently, or those of the route of one recipient.
    /// Dropping the future cancels the tests.
    fn test_domain(&self, request: TestRequest) -> BoxFuture<'_, Result<Report, RouteFailure>> {
        Box::pin(async move {
            let (domain, view) = (&request.domain, self.cluster.view());
            let not_served = || RouteFailure::NotServed(domain.clone());
            let local_part = request.local_part.as_deref().unwrap_or(POSTMASTER);
            let recipient =
                Address::parse(&format!("{local_part}@{}", tested_domain(domain)), true);
            let recipient = resolve(&view, recipient.map_err(|_| not_served())?).address;
            let row = view.target_of(domain).ok_or_else(not_served)?;
            let routes = match request.local_part {
                Some(_) => vec![view.route_for(row, &recipient.plain_local_part())],
                None => view.domains().routes(row).collect(),
            };
            let tests = routes.iter().map(|route| self.test_route(route, &request, &recipient));
            let mut servers = Vec::new();
            for (route, tested) in routes.iter().zip(join_all(tests).await) {
                match tested {
                    Ok(tested) => servers.extend(tested),
                    Err(why) if routes.len() == 1 => return Err(why),
                    Err(why) => {
                        let name = route.route.to_string();
                        servers.push(ServerReport::untestable(name, &why.to_string()));
                    }
                }
            }
            Ok(Report { servers })
        })
    }

    async fn test_route(
        &self,
        route: &Domain,
        request: &TestRequest,
        recipient: &Address,
    ) -> Result<Vec<ServerReport>, RouteFailure> {
        // The servers of a wildcard depend on the subdomain.
        let name = if route.is_second_route() { &route.name } else { &request.domain };
        let servers = self.router.servers(name).await?.into_iter();
        let (tls, smtp) = (route.options.tls.clone(), route.options.smtp());
        let (request, recipient) = (request.clone(), recipient.clone());
        let look = Arc::new(TestPlan { request, recipient, tls, smtp });
        let places = servers.flat_map(|server| match server.addresses {
            Ok(all) => all.into_iter().map(|at| (server.name.clone(), Ok(at))).collect(),
            Err(why) => vec![(server.name, Err(why))],
        });
        let mut looks = JoinSet::new();
        for (place, (server, address)) in places.take(ADDRESSES_MAX).enumerate() {
            let (prober, look) = (self.clone(), Arc::clone(&look));
            looks.spawn(async move { (place, prober.test_address(server, address, &look).await) });
        }
        let mut seen = mxfleet_util::results_of(looks).await;
        seen.sort_by_key(|(place, _)| *place);
        let mut servers: Vec<_> = seen.into_iter().map(|(_, seen)| seen).collect();
        report::downgrade_partial_failures(&mut servers);
        Ok(servers)
    }

    async fn test_address(
        &self,
        server: String,
        address: Result<SocketAddr, RouteFailure>,
        look: &TestPlan,
    ) -> ServerReport {
        let requester = look.request.requester;
        let address = match address {
            Ok(address) if self.may_be_seen(address.ip(), requester) => address,
            // The address belongs to our own network, which visitors must not see.
            Ok(_) => return ServerReport::untestable(server, "its address is not public"),
            Err(why) => return ServerReport::untestable(server, &why.to_string()),
        };
        // The test connects as a delivery does, but shows every extension of the server.
        let smtp = SmtpOptions { without: Default::default(), ..look.smtp };
        let hop = Hop {
            name: server.clone(),
            address,
            server: address,
            tls: look.tls.clone(),
            smtp,
            alias_of: None,
            is_smarthost: false,
        };
        let is_postmaster = look.request.local_part.is_none();
        let judge = |response: &Response| judge::judge(response, is_postmaster);
        let question = RecipientProbe { recipient: &look.recipient, judge: &judge };
        let findings = match look.request.tool {
            Tool::Mx => self.examine(&hop, &question).await,
            Tool::Smtp => {
                let lines = self.client.transcript(&hop, &question, self.test_timeout).await;
                lines.into_iter().map(Finding::from).collect()
            }
            Tool::Ping => ping::ping(source_for(&self.cluster, address), address).await,
            Tool::Traceroute => {
                let from = source_for(&self.cluster, address);
                traceroute::trace(from, address, |ip| self.may_be_seen(ip, requester)).await
            }
        };
        ServerReport { server, address: Some(address), findings }
    }

    /// Returns whether `requester` may see and test `ip`. Visitors are restricted to public
    /// addresses.
    fn may_be_seen(&self, ip: IpAddr, requester: Requester) -> bool {
        let ip = ip.to_canonical();
        requester == Requester::Operator
            || is_public(ip)
            || (self.allow_loopback && ip.is_loopback())
    }

    async fn examine(&self, hop: &Hop, question: &RecipientProbe<'_>) -> Vec<Finding> {
        let (sender, mut receiver) = mpsc::channel(FINDINGS_MAX);
        self.client.examine(hop, question, self.test_timeout, &sender).await;
        drop(sender);
        let mut findings = Vec::new();
        while let Some(finding) = receiver.recv().await {
            findings.push(finding.into());
        }
        findings
    }

    /// Returns why a sender that requires a valid certificate cannot use the MX host `host`, or
    /// `None` if it can.
    pub(crate) async fn tls_problem(&self, host: &str) -> Option<String> {
        let addresses = match self.dns.addresses(host).await {
            Ok(addresses) => addresses,
            Err(error) => return Some(error.to_string()),
        };
        // Only public addresses are tested, because a customer chooses the host name. IPv4 sorts
        // first, and nearly all senders have it.
        let public = addresses.into_iter().filter(|ip| self.may_be_seen(*ip, Requester::Visitor));
        let Some(ip) = public.min() else { return Some("it has no public address".to_owned()) };
        let address = SocketAddr::new(ip, self.router.mx_port());
        let hop = Hop {
            name: host.to_owned(),
            address,
            server: address,
            tls: TlsPolicy::Require,
            smtp: SmtpOptions::default(),
            alias_of: None,
            is_smarthost: false,
        };
        match timeout(QUERY_TIMEOUT, self.client.connect(&hop)).await {
            Ok(Ok(connection)) => {
                connection.quit().await;
                None
            }
            Ok(Err(failure)) => Some(failure.to_string()),
            Err(_) => Some(format!("no answer within {} seconds", QUERY_TIMEOUT.as_secs())),
        }
    }

    /// Returns whether `domain` publishes `code` in a TXT record, which proves control of the
    /// domain.
    ///
    /// # Errors
    ///
    /// Fails if the DNS lookup of the TXT records fails.
    pub async fn has_dns_proof(&self, domain: &str, code: &str) -> Result<bool, RouteFailure> {
        let texts = self.dns.txt_records(&Proof::name_for(domain)).await?;
        Ok(texts.iter().any(|text| text.trim() == proof_text(code)))
    }

    /// Returns the router, which finds the servers of domains and recognizes the fleet among them.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the DNS resolver and the router, which together find where MX records lead.
    pub fn resolvers(&self) -> (&Dns, &Router) {
        (&self.dns, &self.router)
    }

    /// Returns the DNS resolver that tests use.
    pub fn dns(&self) -> &Dns {
        &self.dns
    }
}

/// Returns the domain for RCPT in a test of `name`: the name itself, or a made-up subdomain for a
/// wildcard.
pub fn tested_domain(name: &str) -> String {
    match mxfleet_state::domains::wildcard_parent(name) {
        Some(parent) => format!("mxfleet-test.{parent}"),
        None => name.to_owned(),
    }
}

impl QueryHandler for Prober {
    const TOPIC: Topic = Topic::PROBE;
    type Query = TestRequest;
    type Answer = Report;

    async fn answer(&self, request: TestRequest) -> Result<Report, String> {
        let _look = match request.requester {
            Requester::Operator => None,
            Requester::Visitor => match self.looks.try_acquire() {
                Ok(look) => Some(look),
                Err(_) => {
                    return Err("too many tests are running; try again in a minute".to_owned());
                }
            },
        };
        // After this time nobody waits for the result, so the test is canceled.
        match timeout(self.patience(), self.test_domain(request)).await {
            Ok(looked) => looked.map_err(|error| error.to_string()),
            Err(_) => Err(format!("timed out after {} seconds", self.patience().as_secs())),
        }
    }
}

/// Returns the text of the TXT record that proves control of a domain with `code`.
pub fn proof_text(code: &str) -> String {
    format!("test={code}")
}
