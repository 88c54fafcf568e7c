//! Checks whether a client may send for a domain (SPF, RFC 7208).
//!
//! The library for DKIM is not used for this, because it accepts one of two records at random and
//! confuses nested includes. The tests use the OpenSPF suite.

mod macros;
mod record;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_openspf;

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ipnet::IpNet;

use crate::resolver::Dns;
use crate::smtp::authentication::Finding;
use macros::{MacroString, MacroValues};
use record::{Mechanism, Prefixes, SpfRecord};

/// The maximum number of terms that need DNS lookups, in all records of one check (RFC 7208 section
/// 4.6.4).
const LOOKUP_TERMS_MAX: u32 = 10;
/// The maximum number of lookups that may return no records (RFC 7208 section 4.6.4).
const VOID_LOOKUPS_MAX: u32 = 2;
/// The maximum number of mail servers in one `mx` term, and of reverse DNS names of a client.
const NAMES_MAX: usize = 10;
/// The time limit for resolving a client's reverse DNS names. The client controls their name
/// servers, and must not be able to turn another domain's "fail" into a timeout of the whole check.
const REVERSE_DNS_TIMEOUT: Duration = Duration::from_secs(1);

/// The input of an SPF check: the client, and the sender address that it uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct SpfQuery<'a> {
    pub(super) ip: IpAddr,
    pub(super) helo: &'a str,
    pub(super) local_part: &'a str,
    /// The sender's domain, as an A-label.
    pub(super) domain: &'a str,
}

/// Evaluates the SPF record of the sender's domain. The result is `permerror` if that takes more
/// than `queries_max` DNS queries.
pub(super) async fn check(dns: &Dns, subject: SpfQuery<'_>, queries_max: usize) -> Finding {
    let ip = subject.ip.to_canonical();
    let subject = SpfQuery { ip, ..subject };
    let (terms, voids) = (0, 0);
    let mut check = Check { dns, subject, queries_left: queries_max, terms, voids, names: None };
    check.check_host(subject.domain.to_owned()).await.unwrap_or_else(|error| error)
}

/// Expands the domain names in an SPF record without any DNS lookup, for the fuzz targets.
pub(super) fn expand_names(text: &str, subject: SpfQuery<'_>) -> Vec<String> {
    let Some(record) = record::parse(text) else { return Vec::new() };
    let specs = record.directives.iter().filter_map(|(_, mechanism)| match mechanism {
        Mechanism::Include(spec) | Mechanism::Exists(spec) => Some(spec),
        Mechanism::A(spec, _) | Mechanism::Mx(spec, _) | Mechanism::Ptr(spec) => spec.as_ref(),
        Mechanism::All | Mechanism::Ip(..) => None,
    });
    let SpfQuery { ip, helo, local_part, domain } = subject;
    let values =
        MacroValues { ip, helo, local_part, sender_domain: domain, domain, client_name: helo };
    let specs = specs.chain(&record.redirect).take(LOOKUP_TERMS_MAX as usize);
    specs.map(|spec| spec.expand(values)).collect()
}

struct Check<'a> {
    dns: &'a Dns,
    subject: SpfQuery<'a>,
    queries_left: usize,
    terms: u32,
    voids: u32,
    /// The client's confirmed reverse DNS names, or `None` until they are looked up.
    names: Option<Vec<String>>,
}

/// The result of one step of an SPF check. `Err` ends the whole check with that finding.
type StepResult<T> = Result<T, Finding>;

impl Check<'_> {
    /// Fetches and evaluates the SPF record of `domain`, like `check_host()` in RFC 7208 section 4.
    fn check_host(&mut self, domain: String) -> BoxFuture<'_, StepResult<Finding>> {
        Box::pin(async move {
            if !is_domain(&domain) {
                return Ok(Finding::None);
            }
            self.count_query()?;
            let texts = self.dns.txt_records(&domain).await.map_err(|_| Finding::TempError)?;
            let mut records = texts.iter().filter(|text| record::is_spf(text));
            let Some(text) = records.next() else { return Ok(Finding::None) };
            // A domain with more than one SPF record is ambiguous (RFC 7208 section 4.5).
            let None = records.next() else { return Err(Finding::PermError) };
            let Some(record) = record::parse(text) else { return Err(Finding::PermError) };
            drop(texts);
            self.evaluate(&domain, record).await
        })
    }

    async fn evaluate(&mut self, domain: &str, record: SpfRecord) -> StepResult<Finding> {
        for (finding, mechanism) in &record.directives {
            if self.matches(domain, mechanism).await? {
                return Ok(*finding);
            }
        }
        let Some(redirect) = &record.redirect else { return Ok(Finding::Neutral) };
        self.count_term()?;
        let target = self.expand(redirect, domain).await;
        match self.check_host(target).await? {
            Finding::None => Err(Finding::PermError),
            finding => Ok(finding),
        }
    }

    async fn matches(&mut self, domain: &str, mechanism: &Mechanism) -> StepResult<bool> {
        if !matches!(mechanism, Mechanism::All | Mechanism::Ip(..)) {
            self.count_term()?;
        }
        match mechanism {
            Mechanism::All => Ok(true),
            Mechanism::Ip(network, bits) => {
                Ok(self.is_client_in([*network], Prefixes(*bits, *bits)))
            }
            Mechanism::Include(spec) => {
                let included = self.expand(spec, domain).await;
                // An `include` matches only if the included record gives "pass" (RFC 7208 section
                // 5.2).
                match self.check_host(included).await? {
                    Finding::Pass => Ok(true),
                    Finding::None => Err(Finding::PermError),
                    _ => Ok(false),
                }
            }
            Mechanism::A(spec, prefixes) => {
                let host = self.target(spec.as_ref(), domain).await;
                let addresses = self.addresses(&host, self.subject.ip.is_ipv4()).await?;
                self.count_void(addresses.is_empty())?;
                Ok(self.is_client_in(addresses, *prefixes))
            }
            Mechanism::Mx(spec, prefixes) => {
                let host = self.target(spec.as_ref(), domain).await;
                self.is_exchanger_of(&host, *prefixes).await
            }
            Mechanism::Ptr(spec) => {
                let parent = self.target(spec.as_ref(), domain).await;
                Ok(self.client_names().await.iter().any(|name| is_in_domain(name, &parent)))
            }
            Mechanism::Exists(spec) => {
                let host = self.expand(spec, domain).await;
                let addresses = self.addresses(&host, true).await?;
                self.count_void(addresses.is_empty())?;
                Ok(!addresses.is_empty())
            }
        }
    }

    async fn is_exchanger_of(&mut self, domain: &str, prefixes: Prefixes) -> StepResult<bool> {
        let hosts = if is_domain(domain) {
            self.count_query()?;
            self.dns.mx_records(domain).await.map_err(|_| Finding::TempError)?
        } else {
            Vec::new()
        };
        self.count_void(hosts.is_empty())?;
        if hosts.len() > NAMES_MAX {
            return Err(Finding::PermError);
        }
        for (_, host) in hosts {
            let addresses = self.addresses(&host, self.subject.ip.is_ipv4()).await?;
            if self.is_client_in(addresses, prefixes) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the client's reverse DNS names that resolve back to its address (RFC 7208 section
    /// 5.5). A failed lookup counts as no name.
    async fn client_names(&mut self) -> Vec<String> {
        if let Some(names) = &self.names {
            return names.clone();
        }
        let names = tokio::time::timeout(REVERSE_DNS_TIMEOUT, self.look_up_names()).await;
        self.names.insert(names.unwrap_or_default()).clone()
    }

    async fn look_up_names(&mut self) -> Vec<String> {
        let ip = self.subject.ip;
        let mut found = match self.count_query() {
            Ok(()) => self.dns.ptr_records(ip).await.unwrap_or_default(),
            Err(_) => Vec::new(),
        };
        found.truncate(NAMES_MAX);
        let mut names = Vec::new();
        for name in found {
            let addresses = self.addresses(&name, ip.is_ipv4()).await.unwrap_or_default();
            if addresses.contains(&ip) {
                names.push(name);
            }
        }
        names
    }

    async fn addresses(&mut self, host: &str, is_ipv4: bool) -> StepResult<Vec<IpAddr>> {
        if !is_domain(host) {
            return Ok(Vec::new());
        }
        self.count_query()?;
        let found = self.dns.addresses_of_family(host, is_ipv4).await;
        found.map_err(|_| Finding::TempError)
    }

    fn is_client_in(&self, networks: impl IntoIterator<Item = IpAddr>, prefixes: Prefixes) -> bool {
        networks.into_iter().any(|address| {
            let bits = if address.is_ipv4() { prefixes.0 } else { prefixes.1 };
            IpNet::new(address, bits).is_ok_and(|network| network.contains(&self.subject.ip))
        })
    }

    async fn target(&mut self, spec: Option<&MacroString>, domain: &str) -> String {
        match spec {
            Some(spec) => self.expand(spec, domain).await,
            None => domain.to_owned(),
        }
    }

    async fn expand(&mut self, spec: &MacroString, domain: &str) -> String {
        let names = if spec.has_client_name() { self.client_names().await } else { Vec::new() };
        // For the macro `%{p}`, the domain itself is preferred, and then a subdomain (RFC 7208
        // section 7.3).
        let best = names.iter().min_by_key(|name| (*name != domain, !is_in_domain(name, domain)));
        let SpfQuery { ip, helo, local_part, domain: sender_domain } = self.subject;
        let client_name = best.map_or("unknown", String::as_str);
        spec.expand(MacroValues { ip, helo, local_part, sender_domain, domain, client_name })
    }

    fn count_term(&mut self) -> StepResult<()> {
        self.terms += 1;
        if self.terms > LOOKUP_TERMS_MAX { Err(Finding::PermError) } else { Ok(()) }
    }

    fn count_void(&mut self, is_void: bool) -> StepResult<()> {
        self.voids += u32::from(is_void);
        if self.voids > VOID_LOOKUPS_MAX { Err(Finding::PermError) } else { Ok(()) }
    }

    fn count_query(&mut self) -> StepResult<()> {
        self.queries_left = self.queries_left.checked_sub(1).ok_or(Finding::PermError)?;
        Ok(())
    }
}

/// Returns whether `name` has at least two labels, each of 1 to 63 bytes (RFC 7208 section 4.3).
fn is_domain(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    name.contains('.') && name.split('.').all(|label| (1..=63).contains(&label.len()))
}

/// Returns whether `name` is `domain` or one of its subdomains.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let (name, domain) = (name.to_ascii_lowercase(), domain.to_ascii_lowercase());
    name.strip_suffix(&domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}
