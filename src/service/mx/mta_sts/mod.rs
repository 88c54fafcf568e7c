//! Hosts MTA-STS policies (RFC 8461) for customers' domains.
//!
//! Every host serves the policies, behind a reverse proxy that has their TLS certificates. The
//! replicated state holds the content and the ID of the policies, and the leader keeps both in sync
//! with DNS.

mod check;
mod record;
mod watch;

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::{format_time, wall_time};
use mxfleet_cluster::{Cluster, timers};
use mxfleet_state::domains::MtaStsMode;
use mxfleet_state::mta_sts::{MtaStsCommand, MtaStsPolicy, MtaStsWait};
use mxfleet_state::{Route, State, is_host_name};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

pub use self::check::{AliasRow, MtaStsRow};
pub(super) use self::record::record;

/// The prefix of the host name that serves a domain's policy (RFC 8461 section 3.2).
pub const HOST_PREFIX: &str = "mta-sts.";
/// How long a policy request waits for the newest replicated state, which never arrives without a
/// quorum.
const CATCH_UP_TIMEOUT: Duration = timers::ANSWER_TIMEOUT;
/// The time limit for a DNS lookup. Senders wait only a few seconds for a policy.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A shared handle to the MTA-STS policies that this host serves for customers' domains.
#[derive(Clone)]
pub struct Policies {
    cluster: Cluster,
    dns: Dns,
    /// When the last attempt to catch up with the fleet began, and whether it succeeded.
    caught_up: Arc<Mutex<(Instant, bool)>>,
}

/// Why a sender gets no MTA-STS policy. The sender then keeps using its cached policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoPolicy {
    #[error("This service has no MTA-STS policy for this host name.")]
    NotHosted,
    #[error("This server is cut off from the others, and its policy may be outdated.")]
    Outdated,
    #[error("The MX hosts of this domain are not known yet.")]
    UnknownHosts,
}

impl Policies {
    /// Creates the handle. `dns` should have a cache, because each request looks up the MX records
    /// of its domain.
    pub fn new(cluster: Cluster, dns: Dns) -> Self {
        Self { cluster, dns, caught_up: Arc::new(Mutex::new((Instant::now(), false))) }
    }

    /// Returns whether the fleet hosts a policy for `domain`, given in lowercase A-labels.
    pub async fn is_hosted(&self, domain: &str) -> bool {
        self.catch_up().await;
        self.cluster.view().mta_sts().policy(domain, wall_time()).is_some()
    }

    /// Returns the policy file of `domain`, as senders fetch it.
    ///
    /// A sender caches the policy under the ID that it has just found in DNS, and may keep it until
    /// the ID changes. So this host must not answer from a state that is older than that ID.
    ///
    /// # Errors
    ///
    /// Returns [`NoPolicy::NotHosted`] if the domain has no policy here, [`NoPolicy::Outdated`] if
    /// neither the leader nor DNS confirms that this host's state is recent enough, and
    /// [`NoPolicy::UnknownHosts`] if the domain's MX hosts are unknown.
    pub async fn policy_text(&self, domain: &str) -> Result<String, NoPolicy> {
        let is_current = self.catch_up().await;
        let state = self.cluster.view();
        let mut policy = state.mta_sts().policy(domain, wall_time()).ok_or(NoPolicy::NotHosted)?;
        if !is_current && !record::PublishedIds::read(&self.dns, &state).await.is_known_to(&state) {
            return Err(NoPolicy::Outdated);
        }
        if policy.mode == MtaStsMode::Off {
            return Ok(render(&policy));
        }
        // The MX hosts are looked up again, because the leader may not have seen the newest records
        // yet.
        match self.mx_hosts(domain).await {
            Some(hosts) => policy.patterns.extend(hosts),
            None if policy.is_complete => {}
            None if is_backup_mx(&state, domain) => return Err(NoPolicy::UnknownHosts),
            // The MX hosts are unknown. They are probably just our names, but mail must not depend
            // on a guess, so the policy is not enforced.
            None => policy.mode = MtaStsMode::Testing,
        }
        if policy.patterns.is_empty() { Err(NoPolicy::UnknownHosts) } else { Ok(render(&policy)) }
    }

    /// Waits for all changes that were committed before this call, and returns whether this host
    /// has them. Concurrent calls share one request to the leader, so that outside clients cannot
    /// flood it.
    async fn catch_up(&self) -> bool {
        let called = Instant::now();
        let mut last = self.caught_up.lock().await;
        if last.0 <= called {
            let begun = Instant::now();
            let is_current = self.cluster.is_current();
            *last = (begun, is_current && self.cluster.catch_up(CATCH_UP_TIMEOUT).await);
        }
        last.1
    }

    /// Returns the MX hosts that senders find for `domain` in order of preference, or `None` if DNS
    /// fails.
    async fn mx_hosts(&self, domain: &str) -> Option<Vec<String>> {
        let lookup = async {
            let mut records = self.dns.mx_records(domain).await.ok()?;
            if records.is_empty() && !self.dns.addresses(domain).await.ok()?.is_empty() {
                records.push((0, domain.to_owned())); // the implicit MX (RFC 5321 section 5.1)
            }
            records.sort_unstable();
            let hosts = records.into_iter().map(|(_, host)| host).filter(|host| is_host_name(host));
            Some(hosts.take(MtaStsCommand::HOSTS_MAX).collect())
        };
        timeout(LOOKUP_TIMEOUT, lookup).await.ok()?
    }
}

fn is_backup_mx(state: &State, domain: &str) -> bool {
    state.target_of(domain).is_some_and(|row| row.route == Route::Mx)
}

/// Formats a policy file as in RFC 8461 section 3.2.
fn render(policy: &MtaStsPolicy) -> String {
    let mut text = "version: STSv1\r\n".to_owned();
    // Writing to a string cannot fail.
    if policy.mode == MtaStsMode::Off {
        text.push_str("mode: none\r\n");
    } else {
        let _ = write!(text, "mode: {}\r\n", policy.mode);
        for pattern in &policy.patterns {
            let _ = write!(text, "mx: {pattern}\r\n");
        }
    }
    let _ = write!(text, "max_age: {}\r\n", policy.max_age_s);
    text
}

/// Describes an MTA-STS wait for operators. The text completes the sentence "The MX name waits for
/// ...".
pub fn describe_wait(state: &State, (wait, name): (MtaStsWait, &str)) -> String {
    match wait {
        MtaStsWait::Caches { until } => {
            format!("cached MTA-STS policies without {name} to expire on {}", format_time(until))
        }
        MtaStsWait::Record => format!(
            "the name servers to publish {} (see `mxfleet name zone`), and then for cached \
             MTA-STS policies without {name} to expire",
            record::zone_line(state).unwrap_or_default()
        ),
        MtaStsWait::Certificate => format!(
            "a valid certificate for {name}, which MTA-STS requires (`mxfleet name cert add`)"
        ),
    }
}

/// Returns the text that explains to a customer why its MX records must not change yet.
pub fn customer_wait_text(wait: MtaStsWait) -> String {
    let when = match wait {
        MtaStsWait::Caches { until } => format!("on {}", format_time(until)),
        MtaStsWait::Record | MtaStsWait::Certificate => "when it is ready".to_owned(),
    };
    format!(
        "Do not change your MX records yet. You are getting a new MX name, but senders that \
         follow your MTA-STS policy may not accept it so far. It appears here {when}."
    )
}
