//! A caching DNS resolver that behaves like the system's, so that one broken name server among
//! several, or a new `/etc/resolv.conf`, needs no attention.

mod answer;
mod background;
mod cache;
mod exchange;
pub mod fuzzing;
pub(crate) mod name;
mod servers;
mod system;
#[cfg(test)]
mod tests;
mod watched;
mod wire;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RecordType};
use tokio::sync::Semaphore;

use crate::config::Limits;
use crate::telemetry::metrics::METRICS;

pub use answer::NEGATIVE_TTL_MIN;
use answer::{Answer, ttl};
use cache::{Cache, Cached, Key, LookupResult};
use servers::{NameServers, QueryFailure};
use system::Hosts;
use watched::WatchedFile;
use wire::RecordData;

/// The maximum number of queries for one lookup, if the name server does not follow CNAME records
/// itself.
const QUERIES_MAX: usize = 8;
/// The maximum number of an address's PTR names that are checked with a forward lookup.
const PTR_NAMES_MAX: usize = 5;
/// How long to wait for IPv6 addresses after IPv4 addresses were found. Some name servers never
/// answer questions for them.
const AAAA_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a failed lookup is cached. RFC 9520 section 3.2 requires at least one second.
const FAILURE_TTL: Duration = Duration::from_secs(1);
/// How long a failure is cached if the name itself is slow to resolve. Mail to a healthy server
/// must not wait each time for the name of a backup server.
const SLOW_FAILURE_TTL: Duration = Duration::from_secs(60);
/// How long to wait for a slow name after its cached failure has expired. The lookup continues in
/// the background.
const RETRY_TIMEOUT: Duration = Duration::from_millis(300);
/// The time limit for the root NS query that tests whether the name servers answer at all.
const ROOT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long name servers are not asked again after they did not answer for the IPv6 addresses of a
/// host, or for the name of an address.
const UNANSWERED_TTL: Duration = Duration::from_secs(60);

/// The error of a DNS lookup for which no name server gave a usable answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("lookup of {name} failed: {why}")]
pub struct LookupError {
    pub name: String,
    /// A description of how the name servers failed.
    pub why: String,
    /// Whether no name server has replied at all.
    pub is_silence: bool,
    /// Whether the lookup was slow because of this particular name, while our name servers were
    /// responding.
    pub is_slow_name: bool,
}

/// A DNS stub resolver. Clones share the cache and the list of name servers.
#[derive(Debug, Clone)]
pub struct Dns {
    servers: Arc<NameServers>,
    hosts: Arc<WatchedFile<Hosts>>,
    cache: Option<Arc<Cache>>,
    /// Whether a cache miss queries the name servers. If not, the lookup fails at once.
    asks: bool,
    /// The permits for lookups that continue after their caller has stopped waiting.
    background: Arc<Semaphore>,
    timeout: Duration,
}

impl Dns {
    /// Creates a resolver that uses `name_servers`, or those in `/etc/resolv.conf` if the list is
    /// empty.
    pub fn new(name_servers: &[SocketAddr], limits: &Limits) -> Self {
        // Each metric series is created now, so that it exists before the first lookup.
        for kind in ["mx", "a", "aaaa"] {
            for result in ["found", "none", "failed"] {
                METRICS.dns_lookup_duration_seconds.with_label_values(&[kind, result]);
            }
        }
        Self {
            servers: Arc::new(NameServers::new(name_servers)),
            hosts: Arc::new(WatchedFile::new("/etc/hosts", system::parse_hosts)),
            cache: Some(Arc::new(Cache::new(limits.dns_cache_bytes_max))),
            asks: true,
            background: Arc::new(Semaphore::new(limits.dns_background_lookups_max)),
            timeout: limits.dns_timeout,
        }
    }

    /// Returns a copy of this resolver that bypasses the cache.
    pub fn uncached(&self) -> Self {
        Self { cache: None, ..self.clone() }
    }

    /// Returns a resolver without a cache that queries only `name_server`.
    pub fn with_server(&self, name_server: SocketAddr) -> Self {
        Self { servers: Arc::new(NameServers::new(&[name_server])), ..self.uncached() }
    }

    /// Returns a copy of this resolver that answers only from its cache. Other lookups fail at
    /// once.
    pub fn cache_only(&self) -> Self {
        Self { asks: false, ..self.clone() }
    }

    /// Switches to `name_servers`, or to those in `/etc/resolv.conf` if the list is empty.
    pub fn configure(&self, name_servers: &[SocketAddr]) {
        self.servers.configure(name_servers);
    }

    /// Returns whether any name server replies, even with an error, to a root NS query, which all
    /// can answer at once.
    pub async fn is_responsive(&self) -> bool {
        let root = Query::query(Name::root(), RecordType::NS);
        let answer = self.servers.ask(&root, ROOT_TIMEOUT).await;
        answer.map_or_else(|why| !why.is_silence(), |_| true)
    }

    /// Returns a counter that increases whenever a name server replies.
    pub fn reply_count(&self) -> u64 {
        self.servers.replies()
    }

    /// Waits up to `wait_max` for `lookup`. After a timeout, the lookup continues in the background
    /// to fill the cache, unless `dns_background_lookups_max` is reached.
    pub async fn wait_at_most<T: Send + 'static>(
        &self,
        wait_max: Duration,
        lookup: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let Ok(permit) = Arc::clone(&self.background).try_acquire_owned() else {
            return tokio::time::timeout(wait_max, Box::pin(lookup)).await.ok();
        };
        let lookup = tokio::spawn(async move {
            let _permit = permit;
            lookup.await
        });
        tokio::time::timeout(wait_max, lookup).await.ok()?.ok()
    }

    /// Returns whether a name exists in DNS, with records of any type (RFC 8020).
    ///
    /// # Errors
    ///
    /// Fails if no name server gives a usable answer in time. NXDOMAIN is not an error.
    pub async fn exists(&self, name: &str) -> Result<bool, LookupError> {
        Ok(!self.records(name, RecordType::A).await?.is_missing)
    }

    /// Returns the preference and host name of each MX record of `domain`. The list is empty if
    /// there are no records or the domain does not exist. A null MX record (RFC 7505) has an empty
    /// name.
    ///
    /// # Errors
    ///
    /// Fails if no name server gives a usable answer in time, as with SERVFAIL.
    pub async fn mx_records(&self, domain: &str) -> Result<Vec<(u16, String)>, LookupError> {
        Ok(self.records(domain, RecordType::MX).await?.select(|data| match data {
            RecordData::Exchanger(preference, host) => Some((*preference, host.clone())),
            _ => None,
        }))
    }

    /// Returns the TXT records of a name, if any, with the strings of each record joined.
    ///
    /// # Errors
    ///
    /// Fails if no name server gives a usable answer in time, or the answer is too large.
    pub async fn txt_records(&self, name: &str) -> Result<Vec<String>, LookupError> {
        Ok(self.records(name, RecordType::TXT).await?.select(text))
    }

    /// Looks up TXT records without the cache, and returns them with their TTL. Returns `None` if
    /// the lookup fails.
    pub async fn uncached_txt_records(&self, name: &str) -> Option<(Vec<String>, Duration)> {
        let (answer, ttl) = self.ask((name::parse(name).ok()?, RecordType::TXT)).await.ok()?;
        Some((answer.select(text), ttl))
    }

    /// Returns the names in the PTR records of an address.
    ///
    /// # Errors
    ///
    /// Fails if no name server gives a usable answer in time. A missing record is not an error.
    pub async fn ptr_records(&self, ip: IpAddr) -> Result<Vec<String>, LookupError> {
        let answer = self.records(&name::to_text(&Name::from(ip)), RecordType::PTR).await?;
        Ok(answer.select(|data| match data {
            RecordData::Name(name) => Some(name.clone()),
            _ => None,
        }))
    }

    /// Returns a PTR name of `ip` that resolves back to `ip` (forward-confirmed reverse DNS). A PTR
    /// record alone can claim any name.
    ///
    /// # Errors
    ///
    /// Fails if the PTR lookup fails, or if no name is confirmed and a forward lookup has failed.
    /// The error is cached for a minute.
    pub async fn confirmed_name(&self, ip: IpAddr) -> Result<Option<String>, LookupError> {
        let ip = ip.to_canonical();
        let (servers, key) = (self.servers.list(), (Name::from(ip), RecordType::PTR));
        let Some(cache) = self.cache.as_ref().filter(|_| self.asks) else {
            return self.confirm_name(ip).await;
        };
        if let Some(Cached::Valid(Err(error))) = cache.get(&servers, &key) {
            return Err(error);
        }
        // The failure is cached, so that the next message of this client does not wait for it
        // again.
        let keep =
            |error: &LookupError| cache.insert(servers, key, Err(error.clone()), UNANSWERED_TTL);
        self.confirm_name(ip).await.inspect_err(keep)
    }

    async fn confirm_name(&self, ip: IpAddr) -> Result<Option<String>, LookupError> {
        let mut failure = None;
        let mut names = self.ptr_records(ip).await?;
        names.truncate(PTR_NAMES_MAX);
        for name in names {
            match self.addresses_of_family(&name, ip.is_ipv4()).await {
                Ok(found) if found.contains(&ip) => return Ok(Some(name)),
                Ok(_) => {}
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Returns either the IPv4 or the IPv6 addresses of a host.
    ///
    /// # Errors
    ///
    /// Fails if no name server gives a usable answer in time. An unknown host is not an error.
    pub async fn addresses_of_family(
        &self,
        host: &str,
        is_ipv4: bool,
    ) -> Result<Vec<IpAddr>, LookupError> {
        let kind = if is_ipv4 { RecordType::A } else { RecordType::AAAA };
        Ok(self.records(host, kind).await?.addresses())
    }

    /// Returns the addresses of `host`, which may itself be an IP address. IPv6 addresses that
    /// arrive late are omitted.
    ///
    /// # Errors
    ///
    /// Fails if no address was found, and the A or the AAAA lookup has failed.
    pub async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![ip]);
        }
        Ok(self.aliases_and_addresses(host).await?.1)
    }

    /// Returns the addresses of `host` from `/etc/hosts`, or else from DNS, as other programs on
    /// this machine would.
    ///
    /// # Errors
    ///
    /// Fails if `host` is not in `/etc/hosts`, and a DNS failure leaves it without any address.
    pub async fn addresses_with_hosts_file(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        match self.static_addresses(host) {
            Some(addresses) => Ok(addresses),
            None => self.addresses(host).await,
        }
    }

    /// Resolves `host` without DNS, if it is an IP address or is listed in `/etc/hosts`.
    pub fn static_addresses(&self, host: &str) -> Option<Vec<IpAddr>> {
        let listed = || self.hosts.get().get(host.trim_end_matches('.')).cloned();
        host.parse().map(|ip| vec![ip]).ok().or_else(listed)
    }

    /// Returns the CNAME targets and the addresses of a host. Either list may be empty.
    ///
    /// # Errors
    ///
    /// Fails if no address was found, and the A or the AAAA lookup has failed.
    pub async fn aliases_and_addresses(
        &self,
        host: &str,
    ) -> Result<(Vec<String>, Vec<IpAddr>), LookupError> {
        let (v6, v4) = (self.records(host, RecordType::AAAA), self.records(host, RecordType::A));
        tokio::pin!(v6, v4);
        let (v6, v4) = tokio::select! {
            v6 = &mut v6 => (v6, v4.await),
            v4 = &mut v4 => {
                let is_enough = v4.as_ref().is_ok_and(|found| !found.addresses().is_empty());
                let wait_max = if is_enough { AAAA_TIMEOUT } else { self.timeout };
                let late = |_| Ok(self.cache_empty_answer(host, RecordType::AAAA));
                (tokio::time::timeout(wait_max, v6).await.unwrap_or_else(late), v4)
            }
        };
        let (v6, v4) = match (v6, v4) {
            (Err(why), Err(_)) => return Err(why),
            // If the lookup for one IP version has failed, an empty result for the other does not
            // prove that there is no address.
            (Ok(one), Err(why)) | (Err(why), Ok(one)) if one.addresses().is_empty() => {
                return Err(why);
            }
            (v6, v4) => (v6.unwrap_or_default(), v4.unwrap_or_default()),
        };
        Ok(([&v6.aliases[..], &v4.aliases].concat(), [v6.addresses(), v4.addresses()].concat()))
    }

    /// Caches and returns an empty answer for a query that was not answered in time.
    fn cache_empty_answer(&self, host: &str, kind: RecordType) -> Arc<Answer> {
        if let (true, Some(cache), Ok(name)) = (self.asks, &self.cache, name::parse(host)) {
            cache.insert(self.servers.list(), (name, kind), Ok(Arc::default()), UNANSWERED_TTL);
        }
        Arc::default()
    }

    /// Returns the records of type `kind` at `name` and the aliases that lead to them, from the
    /// cache if possible.
    async fn records(&self, name: &str, kind: RecordType) -> LookupResult {
        // An invalid name counts as nonexistent. An error would let a forger force `temperror` with
        // an overlong name.
        let Ok(parsed) = name::parse(name) else {
            return Ok(Arc::new(Answer { is_missing: true, ..Answer::default() }));
        };
        let key = (parsed, kind);
        match self.cache.as_ref().and_then(|cache| cache.get(&self.servers.list(), &key)) {
            Some(Cached::Valid(answer)) => answer,
            _ if !self.asks => {
                let (name, why) = (name.to_owned(), QueryFailure::default().to_string());
                Err(LookupError { name, why, is_silence: true, is_slow_name: false })
            }
            Some(Cached::Expired(Err(error))) if error.is_slow_name => {
                let lookup = self.look_up_to_end(name, key);
                tokio::time::timeout(RETRY_TIMEOUT, lookup).await.unwrap_or(Err(error))
            }
            Some(Cached::Expired(_)) | None => self.look_up_to_end(name, key).await,
        }
    }

    /// Runs [`Self::look_up`] so that it still fills the cache if the caller stops waiting.
    /// Otherwise a name whose server is slower than the caller's deadline would never be found.
    fn look_up_to_end<'a>(&'a self, name: &'a str, key: Key) -> BoxFuture<'a, LookupResult> {
        Box::pin(async move {
            let (dns, name) = (self.clone(), name.to_owned());
            // The future is boxed, because it is large and would otherwise be copied even for
            // cached answers.
            let lookup = Box::pin(async move { dns.look_up(&name, key).await });
            let background = self.cache.is_some().then_some(&self.background);
            background::run_to_completion(lookup, background).await
        })
    }

    /// Queries the name servers, and caches the answer or the failure.
    async fn look_up(&self, name: &str, key: Key) -> LookupResult {
        let (servers, kind) = (self.servers.list(), key.1);
        let asked = Instant::now();
        let found = self.ask(key.clone()).await;
        let result = match &found {
            Ok((answer, _)) if answer.records.is_empty() => "none",
            Ok(_) => "found",
            Err(_) => "failed",
        };
        let label = match kind {
            RecordType::MX => "mx",
            RecordType::A => "a",
            RecordType::AAAA => "aaaa",
            _ => "other",
        };
        let duration = METRICS.dns_lookup_duration_seconds.with_label_values(&[label, result]);
        duration.observe(asked.elapsed().as_secs_f64());
        let (answer, valid_for) = match found {
            Ok((answer, ttl)) => (Ok(Arc::new(answer)), ttl),
            Err(why) => {
                let is_address = matches!(kind, RecordType::A | RecordType::AAAA);
                let is_slow = is_address && asked.elapsed() > self.timeout / 4;
                let (name, is_silence) = (name.to_owned(), why.is_silence());
                let is_slow_name = is_slow && (!is_silence || self.is_responsive().await);
                let error = LookupError { name, why: why.to_string(), is_silence, is_slow_name };
                (Err(error), if is_slow_name { SLOW_FAILURE_TTL } else { FAILURE_TTL })
            }
        };
        if let Some(cache) = &self.cache {
            cache.insert(servers, key, answer.clone(), valid_for);
        }
        answer
    }

    /// Queries the name servers, and follows any CNAME that they leave unresolved. Returns the
    /// answer and its TTL.
    async fn ask(&self, key: Key) -> Result<(Answer, Duration), QueryFailure> {
        let deadline = Instant::now() + self.timeout;
        let (mut name, kind) = key;
        let (mut found, mut valid) = (Answer::default(), Duration::MAX);
        for _ in 0..QUERIES_MAX {
            let within = deadline.saturating_duration_since(Instant::now());
            let response = self.servers.ask(&Query::query(name.clone(), kind), within).await?;
            valid = valid.min(ttl(&response));
            let target = found.add(response, name::to_text(&name), kind);
            let Some(Ok(target)) = target.as_deref().map(name::parse) else { break };
            name = target;
        }
        Ok((found, valid))
    }
}

fn text(data: &RecordData) -> Option<String> {
    match data {
        RecordData::Text(text) => Some(text.clone()),
        _ => None,
    }
}
