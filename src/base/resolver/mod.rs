//! Looks up names in DNS. It behaves like the system's resolver, so that one broken name server of
//! several, or a new `/etc/resolv.conf`, needs no attention.

mod answer;
mod background;
mod cache;
mod exchange;
pub mod fuzzing;
pub(crate) mod name;
mod servers;
mod system;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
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

use answer::{Answer, ttl};
use cache::{Cache, Cached, Key, Outcome};
use servers::{Failure, Servers};
use system::Hosts;
use watched::Watched;
use wire::Data;

/// Queries for one lookup, if the name server does not follow aliases.
const QUERIES_MAX: usize = 8;
/// Names of an address that are compared with it.
const CONFIRMED_MAX: usize = 5;
/// How long to wait for IPv6 addresses after IPv4 addresses were found. Some name servers never
/// answer questions for them.
const AAAA_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a failed lookup is not repeated. RFC 9520 section 3.2 requires at least this.
const FAILED_FOR: Duration = Duration::from_secs(1);
/// The same if the lookup took long because of this name: mail to a healthy server must not wait
/// each time for the name of a spare one.
const FAILED_SLOWLY_FOR: Duration = Duration::from_secs(60);
/// How long to wait for such a name after that. The lookup continues in the background.
const RETRY_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for a question that shows whether name servers answer at all.
const ROOT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long name servers are not asked again after they did not answer for the IPv6 addresses of a
/// host, or for the name of an address.
const ASSUMED_FOR: Duration = Duration::from_secs(60);

/// The name servers in `/etc/resolv.conf`, or the one on this host.
pub fn system_name_servers() -> Vec<SocketAddr> {
    system::name_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
}

/// No name server has an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("lookup of {name} failed: {why}")]
pub struct LookupError {
    pub name: String,
    /// What the name servers did instead.
    pub why: String,
    /// Whether no name server has replied at all.
    pub is_silence: bool,
    /// Whether the lookup took long because of this name.
    pub is_slow_name: bool,
}

/// A DNS resolver.
#[derive(Debug, Clone)]
pub struct Dns {
    servers: Arc<Servers>,
    hosts: Arc<Watched<Hosts>>,
    cache: Option<Arc<Cache>>,
    /// Whether name servers are asked for what the cache does not have.
    asks: bool,
    /// A permit for each lookup that may go on when nobody waits for it.
    background: Arc<Semaphore>,
    timeout: Duration,
}

impl Dns {
    /// Create a resolver that uses these name servers, or those in `/etc/resolv.conf`.
    pub fn new(name_servers: &[SocketAddr], limits: &Limits) -> Self {
        // Make each series exist before the first lookup.
        for kind in ["mx", "a", "aaaa"] {
            for result in ["found", "none", "failed"] {
                METRICS.dns_lookup_duration_seconds.with_label_values(&[kind, result]);
            }
        }
        Self {
            servers: Arc::new(Servers::new(name_servers)),
            hosts: Arc::new(Watched::new("/etc/hosts", system::hosts)),
            cache: Some(Arc::new(Cache::new(limits.dns_cache_bytes_max))),
            asks: true,
            background: Arc::new(Semaphore::new(limits.dns_background_lookups_max)),
            timeout: limits.dns_timeout,
        }
    }

    /// The same resolver without a cache.
    pub fn uncached(&self) -> Self {
        Self { cache: None, ..self.clone() }
    }

    /// A resolver without a cache that asks only this name server.
    pub fn only(&self, name_server: SocketAddr) -> Self {
        Self { servers: Arc::new(Servers::new(&[name_server])), ..self.uncached() }
    }

    /// The same resolver with only its cache: other lookups fail at once.
    pub fn offline(&self) -> Self {
        Self { asks: false, ..self.clone() }
    }

    /// Use these name servers from now on, or those in `/etc/resolv.conf`.
    pub fn configure(&self, name_servers: &[SocketAddr]) {
        self.servers.configure(name_servers);
    }

    /// Whether name servers reply, if only with an error, to a question that any of them can answer
    /// at once.
    pub async fn responds(&self) -> bool {
        let root = Query::query(Name::root(), RecordType::NS);
        let answer = self.servers.ask(&root, ROOT_TIMEOUT).await;
        answer.map_or_else(|why| !why.is_silence(), |_| true)
    }

    /// A number that grows whenever a name server replies.
    pub fn replies(&self) -> u64 {
        self.servers.replies()
    }

    /// The result of a lookup, unless it takes longer than `wait_max`. Then it goes on, so that the
    /// cache has its result the next time, unless `dns_background_lookups_max` others do.
    pub async fn within<T: Send + 'static>(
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

    /// Whether a name exists, with records of any type (RFC 8020).
    pub async fn exists(&self, name: &str) -> Result<bool, LookupError> {
        Ok(!self.records(name, RecordType::A).await?.is_missing)
    }

    /// The MX records of a domain: preference and name. Empty if there are none or the domain does
    /// not exist. The name is empty in a null MX record (RFC 7505).
    pub async fn exchangers(&self, domain: &str) -> Result<Vec<(u16, String)>, LookupError> {
        Ok(self.records(domain, RecordType::MX).await?.select(|data| match data {
            Data::Exchanger(preference, host) => Some((*preference, host.clone())),
            _ => None,
        }))
    }

    /// The TXT records of a name, each as one text. Empty if there are none.
    pub async fn texts(&self, name: &str) -> Result<Vec<String>, LookupError> {
        Ok(self.records(name, RecordType::TXT).await?.select(text))
    }

    /// The same without the cache, and how long the answer is valid; `None` if the lookup fails.
    pub async fn fresh_texts(&self, name: &str) -> Option<(Vec<String>, Duration)> {
        let (answer, ttl) = self.ask((name::parse(name).ok()?, RecordType::TXT)).await.ok()?;
        Some((answer.select(text), ttl))
    }

    /// The names of an address.
    pub async fn names_of(&self, ip: IpAddr) -> Result<Vec<String>, LookupError> {
        let answer = self.records(&name::text(&Name::from(ip)), RecordType::PTR).await?;
        Ok(answer.select(|data| match data {
            Data::Name(name) => Some(name.clone()),
            _ => None,
        }))
    }

    /// The name of an address whose own addresses contain it. Anybody can claim another name.
    pub async fn confirmed_name(&self, ip: IpAddr) -> Result<Option<String>, LookupError> {
        let ip = ip.to_canonical();
        let (servers, key) = (self.servers.list(), (Name::from(ip), RecordType::PTR));
        let Some(cache) = self.cache.as_ref().filter(|_| self.asks) else {
            return self.confirm_name(ip).await;
        };
        if let Some(Cached::Valid(Err(error))) = cache.get(&servers, &key) {
            return Err(error);
        }
        // The next message of this client does not wait for the same failure.
        let keep =
            |error: &LookupError| cache.insert(servers, key, Err(error.clone()), ASSUMED_FOR);
        self.confirm_name(ip).await.inspect_err(keep)
    }

    async fn confirm_name(&self, ip: IpAddr) -> Result<Option<String>, LookupError> {
        let mut failure = None;
        let mut names = self.names_of(ip).await?;
        names.truncate(CONFIRMED_MAX);
        for name in names {
            match self.addresses_of_family(&name, ip.is_ipv4()).await {
                Ok(found) if found.contains(&ip) => return Ok(Some(name)),
                Ok(_) => {}
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// The IPv4 or IPv6 addresses of a host.
    pub async fn addresses_of_family(
        &self,
        host: &str,
        is_ipv4: bool,
    ) -> Result<Vec<IpAddr>, LookupError> {
        let kind = if is_ipv4 { RecordType::A } else { RecordType::AAAA };
        Ok(self.records(host, kind).await?.addresses())
    }

    /// The addresses of a host. IPv6 addresses that are late are omitted.
    pub async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![ip]);
        }
        Ok(self.leads_to(host).await?.1)
    }

    /// The same, but `/etc/hosts` comes first, as for other programs on this host.
    pub async fn configured_addresses(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        match self.written_addresses(host) {
            Some(addresses) => Ok(addresses),
            None => self.addresses(host).await,
        }
    }

    /// The addresses of a host that need no name server: it is an address, or in `/etc/hosts`.
    pub fn written_addresses(&self, host: &str) -> Option<Vec<IpAddr>> {
        let listed = || self.hosts.get().get(host.trim_end_matches('.')).cloned();
        host.parse().map(|ip| vec![ip]).ok().or_else(listed)
    }

    /// The aliases and addresses of a host. Empty if there are none.
    pub async fn leads_to(&self, host: &str) -> Result<(Vec<String>, Vec<IpAddr>), LookupError> {
        let (v6, v4) = (self.records(host, RecordType::AAAA), self.records(host, RecordType::A));
        tokio::pin!(v6, v4);
        let (v6, v4) = tokio::select! {
            v6 = &mut v6 => (v6, v4.await),
            v4 = &mut v4 => {
                let is_enough = v4.as_ref().is_ok_and(|found| !found.addresses().is_empty());
                let wait_max = if is_enough { AAAA_TIMEOUT } else { self.timeout };
                let late = |_| Ok(self.assume_none(host, RecordType::AAAA));
                (tokio::time::timeout(wait_max, v6).await.unwrap_or_else(late), v4)
            }
        };
        let (v6, v4) = match (v6, v4) {
            (Err(why), Err(_)) => return Err(why),
            // If one lookup failed, an empty result is unreliable.
            (Ok(one), Err(why)) | (Err(why), Ok(one)) if one.addresses().is_empty() => {
                return Err(why);
            }
            (v6, v4) => (v6.unwrap_or_default(), v4.unwrap_or_default()),
        };
        Ok(([&v6.aliases[..], &v4.aliases].concat(), [v6.addresses(), v4.addresses()].concat()))
    }

    /// Remember for a while that there are no such records.
    fn assume_none(&self, host: &str, kind: RecordType) -> Arc<Answer> {
        if let (true, Some(cache), Ok(name)) = (self.asks, &self.cache, name::parse(host)) {
            cache.insert(self.servers.list(), (name, kind), Ok(Arc::default()), ASSUMED_FOR);
        }
        Arc::default()
    }

    /// The records of this type, and the aliases that lead to them.
    async fn records(&self, name: &str, kind: RecordType) -> Outcome {
        // An error would let a forger choose `temperror` by a name that is too long.
        let Ok(parsed) = name::parse(name) else {
            return Ok(Arc::new(Answer { is_missing: true, ..Answer::default() }));
        };
        let key = (parsed, kind);
        match self.cache.as_ref().and_then(|cache| cache.get(&self.servers.list(), &key)) {
            Some(Cached::Valid(answer)) => answer,
            _ if !self.asks => {
                let (name, why) = (name.to_owned(), Failure::default().to_string());
                Err(LookupError { name, why, is_silence: true, is_slow_name: false })
            }
            Some(Cached::Expired(Err(error))) if error.is_slow_name => {
                let lookup = self.look_up_to_end(name, key);
                tokio::time::timeout(RETRY_TIMEOUT, lookup).await.unwrap_or(Err(error))
            }
            Some(Cached::Expired(_)) | None => self.look_up_to_end(name, key).await,
        }
    }

    /// [`Self::look_up`], which goes on for the cache if the caller stops waiting. Otherwise a name
    /// whose server is slower than the caller's deadline would never be found.
    fn look_up_to_end<'a>(&'a self, name: &'a str, key: Key) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let (dns, name) = (self.clone(), name.to_owned());
            // In a box, because this large future would be copied for each cached answer, too.
            let lookup = Box::pin(async move { dns.look_up(&name, key).await });
            let background = self.cache.is_some().then_some(&self.background);
            background::finish(lookup, background).await
        })
    }

    /// Ask the name servers, and cache the result.
    async fn look_up(&self, name: &str, key: Key) -> Outcome {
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
                let is_slow_name = is_slow && (!is_silence || self.responds().await);
                let error = LookupError { name, why: why.to_string(), is_silence, is_slow_name };
                (Err(error), if is_slow_name { FAILED_SLOWLY_FOR } else { FAILED_FOR })
            }
        };
        if let Some(cache) = &self.cache {
            cache.insert(servers, key, answer.clone(), valid_for);
        }
        answer
    }

    /// Ask the name servers, also for the target of an alias if they return only the alias.
    async fn ask(&self, key: Key) -> Result<(Answer, Duration), Failure> {
        let deadline = Instant::now() + self.timeout;
        let (mut name, kind) = key;
        let (mut found, mut valid) = (Answer::default(), Duration::MAX);
        for _ in 0..QUERIES_MAX {
            let within = deadline.saturating_duration_since(Instant::now());
            let response = self.servers.ask(&Query::query(name.clone(), kind), within).await?;
            valid = valid.min(ttl(&response));
            let target = found.add(response, name::text(&name), kind);
            let Some(Ok(target)) = target.as_deref().map(name::parse) else { break };
            name = target;
        }
        Ok((found, valid))
    }
}

fn text(data: &Data) -> Option<String> {
    match data {
        Data::Text(text) => Some(text.clone()),
        _ => None,
    }
}
