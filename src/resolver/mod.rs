//! Looks up names in DNS. It behaves like the system's resolver, so that one broken name server of
//! several, or a new `/etc/resolv.conf`, needs no attention.

mod answer;
mod cache;
mod exchange;
pub(crate) mod name;
mod servers;
mod system;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod watched;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RData, RecordType};

use crate::config::Limits;
use crate::system::random::random_u64;
use crate::telemetry::metrics::METRICS;

use answer::ttl;
use cache::{Cache, Cached, Key};
use servers::{Failure, Servers};
use system::Hosts;
use watched::Watched;

/// Aliases that are followed, if the name server does not follow them.
const ALIASES_MAX: usize = 8;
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
/// How long records count as absent after name servers did not answer for them: IPv6 addresses of a
/// host, and names of an address.
const ASSUMED_FOR: Duration = Duration::from_secs(60);

/// No name server has an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("lookup of {name} failed: {why}")]
pub struct LookupError {
    /// The name.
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
            cache: Some(Arc::default()),
            timeout: limits.dns_timeout,
        }
    }

    /// The same resolver without a cache.
    pub fn uncached(&self) -> Self {
        Self { cache: None, ..self.clone() }
    }

    /// Use these name servers from now on, or those in `/etc/resolv.conf`.
    pub fn configure(&self, name_servers: &[SocketAddr]) {
        self.servers.configure(name_servers);
    }

    /// Whether a name server replies, if only with an error.
    pub async fn responds(&self) -> bool {
        // A name that is in no cache.
        let name = format!("{:016x}.arpa", random_u64());
        self.records(&name, RecordType::A).await.map_or_else(|error| !error.is_silence, |_| true)
    }

    /// The MX records of a domain: preference and name. Empty if there are none or the domain does
    /// not exist. The name is empty in a null MX record (RFC 7505).
    pub async fn exchangers(&self, domain: &str) -> Result<Vec<(u16, String)>, LookupError> {
        let records = self.records(domain, RecordType::MX).await?;
        let exchangers = records.iter().filter_map(|data| match data {
            RData::MX(mx) => Some((mx.preference, name::text(&mx.exchange))),
            _ => None,
        });
        Ok(exchangers.collect())
    }

    /// The TXT records of a name, each as one text. Empty if there are none.
    pub async fn texts(&self, name: &str) -> Result<Vec<String>, LookupError> {
        let records = self.records(name, RecordType::TXT).await?;
        let texts = records.iter().filter_map(|data| match data {
            RData::TXT(txt) => Some(String::from_utf8_lossy(&txt.txt_data.concat()).into_owned()),
            _ => None,
        });
        Ok(texts.collect())
    }

    /// The names of an address.
    pub async fn names_of(&self, ip: IpAddr) -> Result<Vec<String>, LookupError> {
        let records = self.records(&name::text(&Name::from(ip)), RecordType::PTR).await?;
        let names = records.iter().filter_map(|data| match data {
            RData::PTR(ptr) => Some(name::text(&ptr.0)),
            _ => None,
        });
        Ok(names.collect())
    }

    /// The name of an address whose own addresses contain it. Anybody can claim another name.
    pub async fn confirmed_name(&self, ip: IpAddr) -> Option<String> {
        let ip = ip.to_canonical();
        let Ok(names) = self.names_of(ip).await else {
            // The next message of this client does not wait for the same failure.
            self.assume_none(&name::text(&Name::from(ip)), RecordType::PTR);
            return None;
        };
        let mut has_failed = false;
        for name in names.into_iter().take(CONFIRMED_MAX) {
            match self.addresses_of_family(&name, ip.is_ipv4()).await {
                Ok(found) if found.contains(&ip) => return Some(name),
                Ok(_) => {}
                Err(_) => has_failed = true,
            }
        }
        if has_failed {
            self.assume_none(&name::text(&Name::from(ip)), RecordType::PTR);
        }
        None
    }

    /// The IPv4 or IPv6 addresses of a host.
    pub async fn addresses_of_family(
        &self,
        host: &str,
        is_ipv4: bool,
    ) -> Result<Vec<IpAddr>, LookupError> {
        let kind = if is_ipv4 { RecordType::A } else { RecordType::AAAA };
        Ok(addresses(&self.records(host, kind).await?))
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
        match self.hosts.get().get(host.trim_end_matches('.')) {
            Some(addresses) => Ok(addresses.clone()),
            None => self.addresses(host).await,
        }
    }

    /// The aliases and addresses of a host. Empty if there are none.
    pub async fn leads_to(&self, host: &str) -> Result<(Vec<String>, Vec<IpAddr>), LookupError> {
        let (v6, v4) = (self.records(host, RecordType::AAAA), self.records(host, RecordType::A));
        tokio::pin!(v6, v4);
        let (v6, v4) = tokio::select! {
            v6 = &mut v6 => (v6, v4.await),
            v4 = &mut v4 => {
                let is_enough = v4.as_ref().is_ok_and(|found| !addresses(found).is_empty());
                let patience = if is_enough { AAAA_TIMEOUT } else { self.timeout };
                let late = |_| Ok(self.assume_none(host, RecordType::AAAA));
                (tokio::time::timeout(patience, v6).await.unwrap_or_else(late), v4)
            }
        };
        let records = match (v6, v4) {
            (Err(why), Err(_)) => return Err(why),
            // If one lookup failed, an empty result is unreliable.
            (Ok(one), Err(why)) | (Err(why), Ok(one)) if addresses(&one).is_empty() => {
                return Err(why);
            }
            (v6, v4) => [v6.unwrap_or_default(), v4.unwrap_or_default()].concat(),
        };
        let aliases = records.iter().filter_map(|data| match data {
            RData::CNAME(alias) => Some(name::text(&alias.0)),
            _ => None,
        });
        Ok((aliases.collect(), addresses(&records)))
    }

    /// Remember for a while that there are no such records.
    fn assume_none(&self, host: &str, kind: RecordType) -> Vec<RData> {
        if let (Some(cache), Ok(name)) = (&self.cache, name::parse(host)) {
            cache.insert(&self.servers.list(), (name, kind), Ok(Vec::new()), ASSUMED_FOR);
        }
        Vec::new()
    }

    /// The records of this type, and the aliases that lead to them. Empty if there are none.
    async fn records(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, LookupError> {
        let parsed = name::parse(name).map_err(|error| LookupError {
            name: name.to_owned(),
            why: error.to_string(),
            is_silence: false,
            is_slow_name: false,
        })?;
        let key = (parsed, kind);
        match self.cache.as_ref().and_then(|cache| cache.get(&self.servers.list(), &key)) {
            Some(Cached::Valid(answer)) => answer,
            Some(Cached::Expired(Err(error))) if error.is_slow_name => {
                let (dns, name) = (self.clone(), name.to_owned());
                let lookup = tokio::spawn(async move { dns.look_up(&name, key).await });
                match tokio::time::timeout(RETRY_TIMEOUT, lookup).await {
                    Ok(Ok(answer)) => answer,
                    Ok(Err(_)) | Err(_) => Err(error),
                }
            }
            // In a box, because this large future would be copied for each cached answer, too.
            Some(Cached::Expired(_)) | None => Box::pin(self.look_up(name, key)).await,
        }
    }

    /// Ask the name servers, and cache the result.
    async fn look_up(&self, name: &str, key: Key) -> Result<Vec<RData>, LookupError> {
        let (servers, kind) = (self.servers.list(), key.1);
        let asked = Instant::now();
        let found = self.ask(key.clone()).await;
        let result = match &found {
            Ok((records, _)) if records.is_empty() => "none",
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
            Ok((records, ttl)) => (Ok(records), ttl),
            Err(why) => {
                let is_address = matches!(kind, RecordType::A | RecordType::AAAA);
                let is_slow = is_address && asked.elapsed() > self.timeout / 4;
                let (name, is_silence) = (name.to_owned(), why.is_silence());
                let is_slow_name = is_slow && (!is_silence || self.answers_others().await);
                let error = LookupError { name, why: why.to_string(), is_silence, is_slow_name };
                (Err(error), if is_slow_name { FAILED_SLOWLY_FOR } else { FAILED_FOR })
            }
        };
        if let Some(cache) = &self.cache {
            cache.insert(&servers, key, answer.clone(), valid_for);
        }
        answer
    }

    /// Whether name servers reply to a question that any of them can answer at once.
    async fn answers_others(&self) -> bool {
        let root = Query::query(Name::root(), RecordType::NS);
        let answer = self.servers.ask(&root, ROOT_TIMEOUT).await;
        answer.map_or_else(|why| !why.is_silence(), |_| true)
    }

    /// Ask the name servers, also for the target of an alias if they return only the alias.
    async fn ask(&self, key: Key) -> Result<(Vec<RData>, Duration), Failure> {
        let deadline = Instant::now() + self.timeout;
        let (mut name, kind) = key;
        let (mut found, mut valid) = (Vec::new(), Duration::MAX);
        for _ in 0..ALIASES_MAX {
            let within = deadline.saturating_duration_since(Instant::now());
            let answer = self.servers.ask(&Query::query(name.clone(), kind), within).await?;
            valid = valid.min(ttl(&answer));
            let (records, target) = answer::select(&answer, name, kind);
            found.extend(records);
            match target {
                Some(target) => name = target,
                None => break,
            }
        }
        Ok((found, valid))
    }
}

fn addresses(records: &[RData]) -> Vec<IpAddr> {
    let addresses = records.iter().filter_map(|data| match data {
        RData::A(address) => Some(IpAddr::V4(address.0)),
        RData::AAAA(address) => Some(IpAddr::V6(address.0)),
        _ => None,
    });
    addresses.collect()
}
