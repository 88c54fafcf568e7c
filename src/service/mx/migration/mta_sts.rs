//! Checks customers' MTA-STS policies (RFC 8461). Senders deliver only to the MX hosts that a
//! policy names, so a customer must change the policy before its MX records.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, StatusCode};
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::http_client;
use mxfleet_base::system::public_address::AllowedAddresses;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The time limit for fetching a policy. RFC 8461 section 3.3 suggests a minute, but a survey
/// covers many domains.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a policy (RFC 8461 section 3.3).
const BYTES_MAX: usize = 64 << 10;
const PORT: u16 = 443;

/// A client that fetches customers' MTA-STS policies over HTTPS.
#[derive(Clone)]
pub(in crate::mx) struct PolicyReader {
    pub(in crate::mx) dns: Dns,
    pub(in crate::mx) tls: Arc<ClientConfig>,
    pub(in crate::mx) allowed: AllowedAddresses,
}

impl PolicyReader {
    /// Returns whether the MTA-STS policy of `domain` allows mail to all `hosts`. An unreadable
    /// policy counts as a refusal, because many senders still cache an earlier, unknown version.
    /// Returns `None` if DNS does not answer whether the domain has a policy, as most have none.
    pub(super) async fn allows(&self, domain: &str, hosts: &[String]) -> Option<bool> {
        // A policy is for one domain, and the subdomains of a wildcard are not known.
        if mxfleet_state::domains::wildcard_parent(domain).is_some() {
            return Some(true);
        }
        let texts = self.dns.txt_records(&format!("_mta-sts.{domain}")).await.ok()?;
        let has_policy = texts.iter().any(|text| text.trim_start().starts_with("v=STSv1"));
        if !has_policy {
            return Some(true);
        }
        Some(match timeout(TIMEOUT, self.fetch(domain)).await {
            Ok(Ok(policy)) => hosts.iter().all(|host| allows(&policy, host)),
            Ok(Err(error)) => {
                tracing::debug!(domain, "cannot read the MTA-STS policy: {error:#}");
                false
            }
            Err(_) => false,
        })
    }

    async fn fetch(&self, domain: &str) -> anyhow::Result<String> {
        let host = format!("mta-sts.{domain}");
        let mut addresses = self.dns.addresses(&host).await?;
        addresses.retain(|ip| self.allowed.contains(*ip));
        anyhow::ensure!(!addresses.is_empty(), "{host} has no public address");
        let addresses: Vec<_> = addresses.into_iter().map(|ip| SocketAddr::new(ip, PORT)).collect();
        let stream = TcpStream::connect(&addresses[..]).await?;
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        let stream = connector.connect(ServerName::try_from(host.clone())?, stream).await?;
        let request =
            Request::get("/.well-known/mta-sts.txt").header("host", host).body(Full::default())?;
        let (response, _connection) = http_client::send(stream, request).await?;
        let status = response.status();
        anyhow::ensure!(status == StatusCode::OK, "the web server responds with {status}");
        let body = Limited::new(response.into_body(), BYTES_MAX).collect().await;
        let body = body.map_err(|error| anyhow::anyhow!(error))?;
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    }
}

/// Returns whether `policy` allows mail to `host`, or is not enforced.
fn allows(policy: &str, host: &str) -> bool {
    let fields = policy.lines().filter_map(|line| line.split_once(':'));
    let fields: Vec<(&str, &str)> = fields.map(|(key, value)| (key.trim(), value.trim())).collect();
    let matches = |pattern: &str| match pattern.strip_prefix("*.") {
        Some(parent) => {
            host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => host.eq_ignore_ascii_case(pattern.trim_end_matches('.')),
    };
    let is_enforced = fields.contains(&("mode", "enforce"));
    !is_enforced || fields.iter().any(|(key, value)| *key == "mx" && matches(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_enforced_policy_allows_only_the_hosts_that_it_names() {
        let policy = "version: STSv1\r\nmode: enforce\r\nmx: MX-A.relay.test\r\nmx: *.mail.test\r\n\
                      max_age: 604800\r\n";
        for (host, expected) in [
            ("mx-a.relay.test", true),
            ("mx-c.relay.test", false),
            ("x.mail.test", true),
            ("x.y.mail.test", false),
            ("mail.test", false),
        ] {
            assert_eq!(allows(policy, host), expected, "{host}");
            assert!(allows(&policy.replace("enforce", "testing"), host), "{host}");
        }
    }
}
