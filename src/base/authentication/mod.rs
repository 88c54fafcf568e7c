//! Checks whether a message comes from its sender's domain, with SPF (RFC 7208) for MAIL FROM, DKIM
//! (RFC 6376) and DMARC.
//!
//! Customers' servers can rely on the result, and it decides whether a bounce would reach the real
//! sender, and whether the filter `dmarc` acts. After an error or a timeout the result is
//! `temperror`. An operator can restrict the checks to mail for which the bounce policy may need
//! them (`filter.authentication`).
//!
//! The checks do not buffer the message: [`Evidence`] has only the header and running hashes of the
//! body.

mod arrival;
mod author;
mod dkim;
mod dmarc;
mod dns_outage;
mod evidence;
pub mod fuzzing;
mod header;
mod spf;
mod tags;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use arrival::must_check;
use dns_outage::DnsOutageDetector;
pub use evidence::Evidence;
use evidence::ParsedHeader;
use futures_util::future::join_all;
use mxfleet_state::{State, StateView, settings};
use spf::SpfQuery;
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::Limits;
use crate::resolver::Dns;
use crate::share::{Party, Pool, Resource};
use crate::smtp::authentication::{Checked, Dmarc, DmarcPolicy, Finding};
use crate::smtp::{Address, Authentication, Recipient, ReversePath};
use crate::telemetry::metrics::METRICS;

/// The SMTP client that sent the message that is being authenticated.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    /// The client's IP address, which SPF checks.
    pub ip: IpAddr,
    /// The name that the client gave in EHLO or HELO.
    pub helo: &'a str,
}

/// The service that checks messages with SPF, DKIM and DMARC. Each node has one.
#[derive(Clone)]
pub struct Authenticator {
    silence: DnsOutageDetector,
    view: Arc<dyn StateView>,
    hostname: Arc<str>,
    limits: Arc<Limits>,
    /// The permits for parallel DNS lookups. A message needs one for each lookup beyond two at a
    /// time.
    spare_lookups: Pool,
}

impl Authenticator {
    /// Creates an authenticator, which identifies itself as `hostname` if the fleet has no
    /// authserv-id.
    pub fn new(view: impl StateView, dns: Dns, hostname: &str, limits: Arc<Limits>) -> Self {
        let spare_lookups =
            Pool::new(Resource::DnsLookups, limits.authentication_parallel_lookups_max);
        let silence = DnsOutageDetector::new(dns);
        Self { silence, view: Arc::new(view), hostname: hostname.into(), limits, spare_lookups }
    }

    /// Starts checking an arriving message. Returns `None` if the check can wait until a delivery
    /// fails.
    pub fn begin_on_arrival(
        &self,
        sender: &ReversePath,
        recipients: &[Recipient],
    ) -> Option<Evidence> {
        let state = self.view.state();
        let checks_all = state.filters().authentication && is_for_customer(&state, recipients);
        let Some(sender) = sender else {
            return checks_all.then(|| self.evidence_of(""));
        };
        let is_customer = state.row_of(sender.domain()).is_some();
        let non_customers = state.settings().get(settings::bounce::NON_CUSTOMER);
        let reports_later = state.domains().any_uses_verp()
            && recipients.iter().any(|to| state.domains().uses_verp(to.domain_or_wildcard()));
        let needed =
            checks_all || must_check(is_customer, non_customers, reports_later, recipients);
        needed.then(|| self.evidence(sender))
    }

    /// Returns an empty result for an unchecked message that goes to a customer. Without our
    /// `Authentication-Results` field, the first one that the customer's server finds would be the
    /// sender's.
    pub fn unchecked_result(&self, recipients: &[Recipient]) -> Option<Authentication> {
        is_for_customer(&self.view.state(), recipients).then(|| self.no_results())
    }

    fn no_results(&self) -> Authentication {
        let by = self.view.state().authserv_id().unwrap_or(&self.hostname).to_owned();
        let (spf, dkim, dmarc) = (Finding::None, Vec::new(), None);
        Authentication { by, checked: Checked::Nothing, spf, dkim, dmarc }
    }

    /// Starts checking a message that arrived earlier. Returns `None` while the DNS servers are
    /// down.
    pub fn begin_for_stored(&self, sender: &Address) -> Option<Evidence> {
        (!self.silence.is_down()).then(|| self.evidence(sender))
    }

    /// Starts checking a message from `sender`. The caller feeds the text to the returned
    /// [`Evidence`].
    pub fn evidence(&self, sender: &Address) -> Evidence {
        self.evidence_of(sender.domain())
    }

    fn evidence_of(&self, domain: &str) -> Evidence {
        // The limit is doubled, because a stored header also has our Received field and the changes
        // of filters.
        let header_bytes_max = 2 * self.limits.header_bytes_max;
        Evidence::new(domain, header_bytes_max, self.limits.authentication_signatures_max)
    }

    /// Returns the client's name in reverse DNS, as [`Self::client_name`] does. If the header is
    /// complete, the lookups for [`Self::check`] are made at the same time.
    pub async fn resolve_client_and_prefetch(
        &self,
        evidence: &mut Evidence,
        client: Client<'_>,
        sender: Option<&Address>,
    ) -> Option<String> {
        let name = self.client_name(client.ip);
        let mut spare = self.spare_lookups.portion(Party::of_client(client.ip));
        let Some(header) = evidence.header().filter(|_| spare.grow_to(1)) else {
            return name.await;
        };
        let (name, found) = tokio::join!(name, self.look_up(header, client, sender));
        header.found = Some(found);
        name
    }

    /// Checks SPF, and looks up the DKIM keys and the DMARC policy, all within one timeout.
    async fn look_up(
        &self,
        header: &mut ParsedHeader,
        client: Client<'_>,
        sender: Option<&Address>,
    ) -> (Finding, dmarc::RecordCache) {
        let domain = &spf_domain(client, sender);
        let local_part = sender.map_or("postmaster", Address::local_part);
        let subject = SpfQuery { ip: client.ip, helo: client.helo, local_part, domain };
        let (dns, until, mut records) =
            (self.silence.dns(), self.deadline(), dmarc::RecordCache::default());
        let spare = || self.spare_lookups.portion(Party::of_client(client.ip));
        let keys = header.signed.look_up_keys(&dns, until, spare());
        let policy = async {
            let mut spare = spare();
            if let Some(author) = &header.author
                && self.view.state().filters().authentication
                && spare.grow_to(1)
            {
                records.look_up(&dns, author, until).await;
            }
        };
        let (spf, (), ()) = tokio::join!(self.spf(&dns, subject, until), keys, policy);
        if Instant::now() >= until {
            self.silence.start_test();
        }
        (spf, records)
    }

    /// Returns the SPF, DKIM and DMARC results of a message whose text is complete. The independent
    /// lookups share one `authentication_timeout`, and the rest of DMARC gets another.
    pub async fn check(
        &self,
        evidence: Evidence,
        client: Client<'_>,
        sender: Option<&Address>,
    ) -> Authentication {
        let mut header = evidence.finish();
        let (spf, records) = match header.found.take() {
            Some(found) => found,
            None => self.look_up(&mut header, client, sender).await,
        };
        let ParsedHeader { author, candidates, signed, .. } = header;
        let (dns, domain, dkim) = (self.silence.dns(), spf_domain(client, sender), signed.verify());
        count("spf", spf);
        dkim.iter().for_each(|signature| count("dkim", signature.result));
        let identity = dmarc::SpfDkimResults { sender: &domain, spf, dkim: &dkim };
        let dmarc = match author {
            _ if !self.view.state().filters().authentication => None,
            Some(author) => Some(self.dmarc(&dns, &author, identity, records).await),
            None => Some(self.dmarc_without_author(&dns, candidates, identity).await),
        };
        dmarc.iter().for_each(|dmarc| count("dmarc", dmarc.result));
        let checked = if sender.is_some() { Checked::Sender } else { Checked::Helo(domain) };
        Authentication { checked, spf, dkim, dmarc, ..self.no_results() }
    }

    /// Returns whether SPF confirms that `client` may send for `sender`.
    pub async fn passes_spf(&self, client: Client<'_>, sender: &Address) -> bool {
        self.check_spf(client, sender).await == Finding::Pass
    }

    /// Returns the SPF result of `client` for `sender`. The message text is not needed.
    pub async fn check_spf(&self, client: Client<'_>, sender: &Address) -> Finding {
        let (local_part, domain) = (sender.local_part(), sender.domain());
        let subject = SpfQuery { ip: client.ip, helo: client.helo, local_part, domain };
        self.spf(&self.silence.dns(), subject, self.deadline()).await
    }

    /// Returns a client's name in reverse DNS, if that name resolves back to the client's address.
    pub async fn client_name(&self, client: IpAddr) -> Option<String> {
        if client.is_loopback() {
            return None;
        }
        let dns = self.silence.dns();
        let own = dns.clone();
        let lookup = Box::pin(async move { own.confirmed_name(client).await.ok().flatten() });
        let Some(name) = dns.wait_at_most(self.limits.authentication_timeout, lookup).await else {
            self.silence.start_test();
            return None;
        };
        // Names with unusual characters are dropped: brackets could look like another address to a
        // reader of the header.
        name.filter(|name| {
            name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
        })
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.limits.authentication_timeout
    }

    async fn spf(&self, dns: &Dns, subject: SpfQuery<'_>, until: Instant) -> Finding {
        let checked = spf::check(dns, subject, self.limits.authentication_lookups_max);
        timeout_at(until, checked).await.unwrap_or(Finding::TempError)
    }

    async fn dmarc(
        &self,
        dns: &Dns,
        author: &str,
        identity: dmarc::SpfDkimResults<'_>,
        known: dmarc::RecordCache,
    ) -> Dmarc {
        let checked = dmarc::check(dns, author, identity, known);
        timeout(self.limits.authentication_timeout, checked).await.unwrap_or_else(|_| {
            self.silence.start_test();
            Dmarc { result: Finding::TempError, policy: None, from: author.to_owned() }
        })
    }

    /// Checks DMARC for a message without a single From domain. The strictest policy among the
    /// failing `candidates` applies, so that a second author cannot evade the policy of the first
    /// (RFC 9989 section 11.5).
    async fn dmarc_without_author(
        &self,
        dns: &Dns,
        candidates: Option<BTreeSet<String>>,
        identity: dmarc::SpfDkimResults<'_>,
    ) -> Dmarc {
        let checks = candidates
            .iter()
            .flatten()
            .map(|one| self.dmarc(dns, one, identity, dmarc::RecordCache::default()));
        let failed = join_all(checks).await.into_iter().filter(|one| one.result == Finding::Fail);
        let policy = match candidates {
            Some(_) => failed.filter_map(|one| one.policy).max(),
            None => Some(DmarcPolicy::Reject),
        };
        Dmarc { result: Finding::PermError, policy, from: String::new() }
    }
}

/// Returns the domain that SPF checks: the sender's, or the client's HELO name if there is no
/// sender (RFC 7208 section 2.4). An invalid name becomes empty, which gives the result `none`
/// (section 4.3).
fn spf_domain(client: Client<'_>, sender: Option<&Address>) -> String {
    let helo = || author::to_ascii(client.helo).unwrap_or_default();
    sender.map_or_else(helo, |sender| sender.domain().to_owned())
}

/// Returns whether any recipient belongs to a customer. Only customers' servers read our
/// authentication results.
fn is_for_customer(state: &State, recipients: &[Recipient]) -> bool {
    recipients.iter().any(|to| state.domains().get(to.domain_or_wildcard()).is_some())
}

fn count(method: &str, finding: Finding) {
    METRICS.authentication_checks_total.with_label_values(&[method, finding.as_str()]).inc();
}
