//! Between stages 2 and 4: is a message from its sender's domain? SPF (RFC 7208) of MAIL FROM, DKIM
//! (RFC 6376) and DMARC.
//!
//! Customers' servers can rely on the result, and it decides whether a bounce would reach the real
//! sender (stage 9a). No message is rejected for it. After an error or a timeout there is no
//! result. An operator can restrict the checks to mail for which the bounce policy may need them
//! (`filter.authentication`).
//!
//! The text is not kept: [`Evidence`] has the header and running hashes of the body.

mod arrival;
mod author;
mod dmarc;
mod evidence;
mod keys;
mod spf;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mail_auth::dkim::DkimError;
use mail_auth::hickory_resolver::config::{ResolverConfig, ResolverOpts};
use mail_auth::hickory_resolver::net::NetError;
use mail_auth::{DkimResult, Error, MessageAuthenticator, Parameters};
use mxfleet_cluster::{Cluster, settings};

use crate::config::Limits;
use crate::resolver::Dns;
use crate::smtp::authentication::{Dmarc, Finding, Signature};
use crate::smtp::{Address, Authentication, Recipient, ReversePath};
use crate::telemetry::metrics::METRICS;

use arrival::must_check;
pub use evidence::{Evidence, Sealed};
use keys::Keys;
use spf::Subject;

/// After a DNS server has not answered, no message is checked for this time, so that not every
/// message waits for a timeout.
const SILENCE: Duration = Duration::from_secs(30);
/// Timeout of the lookup that finds out whether the DNS servers answer.
const WORD_WITHIN: Duration = Duration::from_secs(2);

/// The client that sent the message.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    /// Its address.
    pub ip: IpAddr,
    /// Its name in EHLO or HELO.
    pub helo: &'a str,
}

/// Checks messages. There is one per node.
#[derive(Clone)]
pub struct Authenticator {
    /// Verifies signatures. It looks nothing up.
    verifier: MessageAuthenticator,
    dns: Dns,
    cluster: Cluster,
    hostname: Arc<str>,
    limits: Arc<Limits>,
    /// Until when the DNS servers are considered down.
    silent_until: Arc<Mutex<Option<Instant>>>,
}

impl Authenticator {
    /// An authenticator that identifies itself as `hostname`.
    pub fn new(
        cluster: Cluster,
        dns: Dns,
        hostname: &str,
        limits: Arc<Limits>,
    ) -> Result<Self, NetError> {
        let verifier =
            MessageAuthenticator::new(ResolverConfig::default(), ResolverOpts::default())?;
        let silent_until = Arc::default();
        Ok(Self { verifier, dns, cluster, hostname: hostname.into(), limits, silent_until })
    }

    /// Start checking a message that arrives, if the result is needed before it fails.
    pub fn arrival(&self, sender: &ReversePath, recipients: &[Recipient]) -> Option<Evidence> {
        let view = self.cluster.view();
        // Only customers' servers read the result.
        let checks_all = view.filters().authentication
            && recipients.iter().any(|to| view.domains().get(to.address.domain()).is_some());
        let Some(sender) = sender else {
            return (checks_all && !self.is_silent()).then(|| self.evidence_of(""));
        };
        let is_customer = view.domains().get(sender.domain()).is_some();
        let non_customers = view.settings().get(settings::bounce::NON_CUSTOMER);
        let reports_later = view.return_paths().is_used()
            && recipients.iter().any(|to| view.return_paths().uses_verp(to.address.domain()));
        let needed =
            checks_all || must_check(is_customer, non_customers, reports_later, recipients);
        (needed && !self.is_silent()).then(|| self.evidence(sender))
    }

    /// Start checking a message that arrived earlier; `None` while the DNS servers are down.
    pub fn later(&self, sender: &Address) -> Option<Evidence> {
        (!self.is_silent()).then(|| self.evidence(sender))
    }

    /// Start checking a message from `sender`.
    pub fn evidence(&self, sender: &Address) -> Evidence {
        self.evidence_of(sender.domain())
    }

    fn evidence_of(&self, domain: &str) -> Evidence {
        let limits = &self.limits;
        Evidence::new(
            domain,
            limits.authentication_header_bytes_max,
            limits.authentication_signatures_max,
        )
    }

    /// The result after the text is complete. Returns within `authentication_timeout`.
    pub async fn check(
        &self,
        evidence: Evidence,
        client: Client<'_>,
        sender: &Address,
    ) -> Authentication {
        let within = self.limits.authentication_timeout;
        let author = evidence.author();
        let spf = tokio::time::timeout(within, self.spf(client, sender));
        let dkim = tokio::time::timeout(within, self.dkim(evidence));
        let (spf, dkim) = tokio::join!(spf, dkim);
        if (spf.is_err() || dkim.is_err()) && !self.is_silent() {
            // The sender's DNS servers may be slow on purpose, so only ours count.
            tokio::spawn(self.clone().listen());
        }
        let spf = spf.unwrap_or(Finding::TempError);
        let dkim = dkim.unwrap_or_else(|_| vec![unknown(Finding::TempError)]);
        count("spf", spf);
        dkim.iter().for_each(|signature| count("dkim", signature.result));
        let dmarc = self.dmarc(author, sender.domain(), spf, &dkim).await;
        let by = self.cluster.view().authserv_id().unwrap_or(&self.hostname).to_owned();
        Authentication { by, spf, dkim, dmarc }
    }

    /// Whether SPF confirms that `client` may send for `sender`, before there is a text.
    pub async fn confirms(&self, client: Client<'_>, sender: &Address) -> bool {
        let within = self.limits.authentication_timeout;
        tokio::time::timeout(within, self.spf(client, sender)).await == Ok(Finding::Pass)
    }

    /// The name of a client in reverse DNS, if it leads back to the client.
    pub async fn client_name(&self, client: IpAddr) -> Option<String> {
        if client.is_loopback() || self.is_silent() {
            return None;
        }
        // A lookup that takes too long goes on, so that the next message finds its result.
        let dns = self.dns.clone();
        let lookup = tokio::spawn(async move { dns.confirmed_name(client).await });
        match tokio::time::timeout(self.limits.authentication_timeout, lookup).await {
            // Brackets in a name could look like another address to those who read the header.
            Ok(name) => name.ok().flatten().filter(|name| {
                name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
            }),
            Err(_) => {
                tokio::spawn(self.clone().listen());
                None
            }
        }
    }

    /// Find out whether our DNS servers answer at all.
    async fn listen(self) {
        let is_word = tokio::time::timeout(WORD_WITHIN, self.dns.responds()).await == Ok(true);
        let was_silent = self.silence().is_some();
        if !is_word && !was_silent {
            tracing::warn!(
                "the DNS servers do not answer; SPF and DKIM are not checked until they do"
            );
        }
        *self.silence() = (!is_word).then(|| Instant::now() + SILENCE);
    }

    /// Whether our DNS servers are down. One lookup from time to time finds out whether they answer
    /// again, so that messages do not wait for that.
    fn is_silent(&self) -> bool {
        let mut silence = self.silence();
        let Some(until) = *silence else { return false };
        if Instant::now() >= until {
            *silence = Some(Instant::now() + SILENCE);
            tokio::spawn(self.clone().listen());
        }
        true
    }

    fn silence(&self) -> MutexGuard<'_, Option<Instant>> {
        self.silent_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn spf(&self, client: Client<'_>, sender: &Address) -> Finding {
        let subject = Subject {
            ip: client.ip,
            helo: client.helo,
            local_part: sender.local_part(),
            domain: sender.domain(),
        };
        spf::check(&self.dns, subject, self.limits.authentication_lookups_max).await
    }

    /// DMARC for the author's domain, if all mail is checked.
    async fn dmarc(
        &self,
        author: Option<String>,
        sender: &str,
        spf: Finding,
        dkim: &[Signature],
    ) -> Option<Dmarc> {
        if !self.cluster.view().filters().authentication {
            return None;
        }
        let without_record = |result, from| Dmarc { result, policy: None, from };
        let dmarc = if let Some(author) = author {
            let identity = dmarc::Identity { sender, spf, dkim };
            let checked = dmarc::check(&self.dns, &author, identity);
            let within = self.limits.authentication_timeout;
            let late = |_| without_record(Finding::TempError, author.clone());
            tokio::time::timeout(within, checked).await.unwrap_or_else(late)
        } else {
            without_record(Finding::PermError, String::new())
        };
        count("dmarc", dmarc.result);
        Some(dmarc)
    }

    /// The results of the signatures.
    async fn dkim(&self, evidence: Evidence) -> Vec<Signature> {
        let Some(sealed) = evidence.seal() else { return vec![unknown(Finding::Neutral)] };
        let Some(message) = sealed.message() else { return Vec::new() };
        let keys = Keys::of(&message, &self.dns).await;
        let message = Parameters::new(&message).with_txt_cache(&keys);
        let checked = self.verifier.verify_dkim(message).await;
        let found = checked.iter().map(|output| {
            let result = match output.result() {
                DkimResult::Pass => Finding::Pass,
                // The body was changed.
                DkimResult::Neutral(Error::Dkim(DkimError::FailedBodyHashMatch))
                | DkimResult::Fail(_) => Finding::Fail,
                DkimResult::Neutral(_) => Finding::Neutral,
                DkimResult::PermError(_) => Finding::PermError,
                DkimResult::TempError(_) => Finding::TempError,
                DkimResult::None => Finding::None,
            };
            let domain = output.signature().map(|signature| signature.d.to_ascii_lowercase());
            Signature { result, domain: domain.unwrap_or_default() }
        });
        // Invalid signatures, of which there may be many, come first and have no domain.
        let mut found: Vec<Signature> = found.collect();
        found.sort_by_key(|signature| signature.domain.is_empty());
        found.truncate(self.limits.authentication_signatures_max);
        found
    }
}

impl std::fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authenticator").field("hostname", &self.hostname).finish_non_exhaustive()
    }
}

/// A signature with only a result.
fn unknown(result: Finding) -> Signature {
    Signature { result, domain: String::new() }
}

fn count(method: &str, finding: Finding) {
    METRICS.authentication_checks_total.with_label_values(&[method, finding.as_str()]).inc();
}
