//! Limits unknown recipients while a domain's server is down (`--outage-recipients known`).
//!
//! The limit cannot wait for an incident: a dictionary attack needs only seconds, and a host
//! without mail for the domain would never notice. So unknown recipients are always counted. At the
//! limit the host connects to the server, and the count starts again only if the server greets it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Destination, Recipient};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::quota::SlidingWindow;
use mxfleet_delivery::check::ServerCheck;
use mxfleet_state::incidents::Finding;
use mxfleet_state::settings;
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::Callout;

const HOUR: Duration = Duration::from_hours(1);

/// The rate limits of the domains that had unknown recipients in the last hours. Does no I/O.
#[derive(Debug)]
pub(super) struct Outages {
    domains: HashMap<Destination, DomainState>,
    /// How long a server counts as down after a failed connection check.
    pause: Duration,
    swept: Instant,
}

#[derive(Debug, Default)]
struct DomainState {
    /// The unknown recipients that were accepted since the last successful check of the server.
    accepted: SlidingWindow,
    /// When the last check of the server ended, if that check failed.
    failed: Option<Instant>,
    /// The start time of the server check in progress, and the channel that announces its success.
    running: Option<(Instant, watch::Sender<bool>)>,
}

/// What happens to an unknown recipient.
#[derive(Debug)]
enum Admission {
    Accept,
    Defer,
    /// The recipient is accepted if a check of the server succeeds. If `is_new` is set, the caller
    /// must start that check.
    Check {
        since: Instant,
        works: watch::Receiver<bool>,
        is_new: bool,
    },
}

impl Outages {
    pub(super) fn new(pause: Duration, now: Instant) -> Self {
        Self { domains: HashMap::new(), pause, swept: now }
    }

    /// Decides about an unknown recipient of `domain`, which may have `most` per hour. `is_failing`
    /// means that deliveries fail, so that a greeting from the server would prove nothing.
    fn admit(
        &mut self,
        domain: &Destination,
        most: usize,
        is_failing: bool,
        now: Instant,
    ) -> Admission {
        if now.saturating_duration_since(self.swept) >= HOUR {
            self.swept = now;
            self.domains.retain(|_, one| {
                let has_failed =
                    one.failed.is_some_and(|at| now.saturating_duration_since(at) < HOUR);
                has_failed || one.running.is_some() || one.accepted.is_used(HOUR, now)
            });
        }
        let is_down = is_failing || self.is_down(domain, now);
        let watched = self.domains.entry(domain.clone()).or_default();
        if watched.accepted.take(most, HOUR, now) {
            return Admission::Accept;
        }
        if is_down && watched.running.is_none() {
            return Admission::Defer;
        }
        let is_new = watched.running.is_none();
        let (since, works) =
            watched.running.get_or_insert_with(|| (now, watch::Sender::new(false)));
        Admission::Check { since: *since, works: works.subscribe(), is_new }
    }

    fn finish_check(&mut self, domain: &Destination, works: bool, now: Instant) {
        let Some(watched) = self.domains.get_mut(domain) else { return };
        if let Some((_, waiting)) = watched.running.take() {
            waiting.send_replace(works);
        }
        match works {
            true => *watched = DomainState::default(),
            false => watched.failed = Some(now),
        }
    }

    fn is_down(&self, domain: &Destination, now: Instant) -> bool {
        let failed = self.domains.get(domain).and_then(|watched| watched.failed);
        failed.is_some_and(|at| now.saturating_duration_since(at) < self.pause)
    }
}

/// Returns the destination of a whole route. The subdomains of a wildcard share the limit.
fn whole_route(to: &Destination) -> Destination {
    match to {
        Destination::Subdomain(_, owner) => Destination::Relayed(to.domain().into(), *owner),
        Destination::Relayed(..) | Destination::Generated(..) | Destination::Second(_) => {
            to.clone()
        }
    }
}

impl Callout {
    /// Returns whether an unknown recipient may be accepted, because its server works or few others
    /// were accepted. Takes at most `callout_timeout`.
    pub(crate) async fn admits_unknown(&self, recipient: &Recipient) -> bool {
        let host = &self.inner.host;
        let most = host.cluster.view().settings().get(settings::outage::UNKNOWN_PER_HOUR);
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let to = self.destination(recipient);
        let is_failing = (self.inner.is_failing)(&to);
        let admission =
            self.inner.outages.lock().admit(&whole_route(&to), most, is_failing, Instant::now());
        match admission {
            Admission::Accept => true,
            Admission::Defer => false,
            Admission::Check { since, mut works, is_new } => {
                if is_new {
                    tokio::spawn(self.clone().check_server(to));
                }
                // The check continues after the deadline, so a server that greets slowly delays
                // only a few recipients.
                let deadline = since + host.limits.callout_timeout;
                let waited = timeout_at(deadline.into(), works.wait_for(|works| *works)).await;
                waited.is_ok_and(|found| found.is_ok())
            }
        }
    }

    /// Returns whether this host or the fleet has noticed that the server of a recipient is down.
    pub fn is_down(&self, recipient: &Recipient) -> bool {
        let (inner, now) = (&self.inner, Instant::now());
        let (cluster, to) = (&inner.host.cluster, self.destination(recipient));
        let has_failed = inner.outages.lock().is_down(&whole_route(&to), now);
        has_failed
            || inner.queue.lock().is_unreachable(&to.to_string(), now)
            || cluster
                .view()
                .incidents()
                .is_down(&to.route_name(), cluster.clock(wall_time()).agreed())
            || (inner.is_failing)(&to)
    }

    async fn check_server(self, to: Destination) {
        let host = &self.inner.host;
        let check =
            ServerCheck { router: host.router.clone(), client: Arc::new(host.client.clone()) };
        let works = match check.check(&to).await {
            Finding::Works { .. } | Finding::Greets { .. } => true,
            Finding::Fails(problem) => {
                let (domain, error) = (to.route_name(), problem.reply);
                tracing::info!(
                    domain,
                    error,
                    "the server is down; unknown recipients are deferred"
                );
                false
            }
        };
        self.inner.outages.lock().finish_check(&whole_route(&to), works, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(30);

    fn admit(outages: &mut Outages, count: usize, now: Instant) -> String {
        let letter = |_| match outages.admit(&"acme.test".into(), 2, false, now) {
            Admission::Accept => 'a',
            Admission::Defer => 'd',
            Admission::Check { is_new: true, .. } => 'C',
            Admission::Check { is_new: false, .. } => 'c',
        };
        (0..count).map(letter).collect()
    }

    #[test]
    fn the_count_starts_again_after_an_hour_or_when_the_server_works() {
        let now = Instant::now();
        let mut outages = Outages::new(PAUSE, now);
        assert_eq!(admit(&mut outages, 4, now), "aaCc");
        outages.finish_check(&"acme.test".into(), true, now);
        assert_eq!(admit(&mut outages, 3, now), "aaC");
        outages.finish_check(&"acme.test".into(), false, now);
        assert_eq!(admit(&mut outages, 2, now), "dd");
        assert!(matches!(outages.admit(&"bolt.test".into(), 2, true, now), Admission::Accept));
        assert_eq!(admit(&mut outages, 2, now + PAUSE), "Cc");
        outages.finish_check(&"acme.test".into(), false, now + HOUR);
        assert_eq!(admit(&mut outages, 3, now + HOUR), "aad");
        assert_eq!(outages.domains.len(), 1, "idle domains are removed");
    }
}
