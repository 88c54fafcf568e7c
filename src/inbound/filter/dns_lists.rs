//! DNS blocklists and allowlists of clients (RFC 5782).
//!
//! A list that is abandoned, or whose quota is used up, may begin at any moment to give the same
//! answer for every address (a wildcard answer). So an answer counts only if addresses that no list
//! contains do not get it too. A list that fails its health test is ignored, so that nobody waits
//! for it. Only a test disables a list, never the lookup of a client.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::settings::{DnsList, Zone};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::{Instant, timeout_at};

/// How long a client waits for all DNS lists together. Lists that do not answer in time are
/// ignored.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a list that works is used before it is tested again.
const RETEST_AFTER: Duration = Duration::from_mins(10);
/// How long a list that fails is ignored before it is tested again.
const IGNORED_FOR: Duration = Duration::from_mins(1);
/// How long an answer is ignored after a list gave it for every address. DNS caches keep such a
/// wildcard answer after the list has recovered.
const WILDCARD_IGNORED_FOR: Duration = Duration::from_mins(15);
/// The maximum number of answers that are cached for `RETEST_AFTER` as genuine listings. Each takes
/// about 100 bytes.
const CONFIRMED_MAX: usize = 10_000;
/// The maximum number of answers that are used from one lookup. Spamhaus has about ten different
/// return codes.
const ANSWERS_MAX: usize = 32;
/// The test address that every DNS list must contain (RFC 5782 section 5).
const LISTED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
/// The test address that no DNS list may contain (RFC 5782 section 5).
const NOT_LISTED: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const NO_ANSWER: &str = "it does not answer";
/// Maximum length of a list's explanation.
const REASON_BYTES_MAX: usize = 200;

/// Looks up clients in DNS blocklists and allowlists. Clones share the state of the lists.
#[derive(Clone)]
pub(super) struct DnsLists {
    dns: Dns,
    known: Arc<Mutex<HashMap<Zone, ZoneHealth>>>,
    /// When each answer for a client was last confirmed as a genuine listing, not a wildcard
    /// answer.
    confirmed: Arc<Cache<(Zone, IpAddr, Ipv4Addr), Instant>>,
}

/// The health of one DNS list's zone.
#[derive(Default)]
struct ZoneHealth {
    /// Whether the zone passed its last health test, and when the next test is due.
    tested: Option<(bool, Instant)>,
    is_being_tested: bool,
    /// The answers that the zone gives for every address, each with the time until which it is
    /// ignored.
    for_everybody: Vec<(Ipv4Addr, Instant)>,
}

/// The zone of a DNS list, with its label for logs and metrics.
#[derive(Clone)]
struct LabeledZone {
    zone: Zone,
    label: String,
}

impl DnsLists {
    pub(super) fn new(dns: Dns) -> Self {
        Self { dns, known: Arc::default(), confirmed: Arc::new(Cache::new(CONFIRMED_MAX)) }
    }

    /// Returns why `client` is regarded as a source of spam, if the weights of the lists that
    /// contain it add up to `threshold` or more.
    pub(super) async fn check(
        &self,
        client: IpAddr,
        lists: &[DnsList],
        threshold: u64,
    ) -> Option<String> {
        let (until, sites) = (Instant::now() + TIMEOUT, labeled_zones(lists));
        let entries = join_all(sites.iter().map(|site| self.entries(client, site, until))).await;
        let contains = |list: &&DnsList| {
            let of_zone = sites.iter().zip(&entries).filter(|(site, _)| site.zone == list.zone);
            of_zone.flat_map(|(_, entries)| entries).any(|entry| list.matches_answer(*entry))
        };
        let found: Vec<&DnsList> = lists.iter().filter(contains).collect();
        let sum: i64 = found.iter().map(|list| i64::from(list.weight)).sum();
        if sum < i64::try_from(threshold).unwrap_or(i64::MAX) {
            return None;
        }
        let zone = &found.iter().find(|list| list.weight > 0)?.zone;
        let texts =
            timeout_at(until, self.dns.txt_records(&query_name(client, zone.expose()))).await;
        let reason = texts.ok().and_then(Result::ok).and_then(|texts| texts.into_iter().next());
        let mut why = format!("your address {client} is listed at {}", zone.provider());
        if let Some(reason) = reason {
            let reason = zone.redact(&reason);
            let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
            let _ = write!(why, ": {reason}"); // cannot fail
        }
        Some(why)
    }

    /// Tests `lists` now. Returns the name of each list that does not work, with the reason.
    pub(super) async fn problems(&self, lists: &[DnsList]) -> Vec<(String, &'static str)> {
        let tests = labeled_zones(lists).into_iter().map(async |site| {
            let problem = self.test(&site, Instant::now() + TIMEOUT).await?;
            Some((site.label, problem))
        });
        join_all(tests).await.into_iter().flatten().collect()
    }

    /// Returns the codes under which a zone lists `client`. The result is empty if the zone does
    /// not work.
    async fn entries(&self, client: IpAddr, site: &LabeledZone, until: Instant) -> Vec<Ipv4Addr> {
        if !self.works(site, until).await {
            return Vec::new();
        }
        let Some(entries) = self.confirmed_answers(client, site, until).await else {
            self.test_in_background(site);
            return Vec::new();
        };
        let result = if entries.is_empty() { "not_listed" } else { "listed" };
        METRICS.dns_list_lookups_total.with_label_values(&[site.label.as_str(), result]).inc();
        entries
    }

    /// Returns a zone's answers for `client`, except those that it gives for every address. Returns
    /// `None` if a lookup fails.
    async fn confirmed_answers(
        &self,
        client: IpAddr,
        site: &LabeledZone,
        until: Instant,
    ) -> Option<Vec<Ipv4Addr>> {
        let zone = &site.zone;
        let mut answers = look_up(&self.dns, client, zone, until).await?;
        self.drop_wildcard_answers(zone, &mut answers);
        let key = |answer: &Ipv4Addr| (zone.clone(), client, *answer);
        let is_recent = |at: Instant| at.elapsed() < RETEST_AFTER;
        if answers.iter().all(|answer| self.confirmed.get(&key(answer)).is_some_and(is_recent)) {
            return Some(answers);
        }
        self.learn_wildcard_answers(zone, until).await?;
        if self.drop_wildcard_answers(zone, &mut answers) {
            self.test_in_background(site); // so that operators learn of it
        }
        answers.iter().for_each(|answer| self.confirmed.insert(key(answer), Instant::now()));
        Some(answers)
    }

    /// Records the answers that `zone` gives for addresses that no list contains. One address is
    /// random, so that no name server has it cached.
    async fn learn_wildcard_answers(&self, zone: &Zone, until: Instant) -> Option<()> {
        let [second, third, fourth, ..] = random_u64().to_le_bytes();
        let random = IpAddr::from([127, second.clamp(1, 254), third, fourth]);
        let dns = self.dns.uncached();
        let (fixed, random) = tokio::join!(
            look_up(&dns, NOT_LISTED, zone, until),
            look_up(&dns, random, zone, until)
        );
        let found: Vec<Ipv4Addr> = fixed.iter().chain(&random).flatten().copied().collect();
        let (now, mut known) = (Instant::now(), self.known.lock());
        let answers = &mut known.entry(zone.clone()).or_default().for_everybody;
        answers.retain(|(answer, until)| *until > now && !found.contains(answer));
        answers.splice(..0, found.iter().map(|answer| (*answer, now + WILDCARD_IGNORED_FOR)));
        answers.truncate(4 * ANSWERS_MAX);
        fixed.and(random).map(drop)
    }

    /// Removes the answers that `zone` gives for every address. Returns whether any were removed.
    fn drop_wildcard_answers(&self, zone: &Zone, answers: &mut Vec<Ipv4Addr>) -> bool {
        let before = answers.len();
        if before > 0 {
            let (now, known) = (Instant::now(), self.known.lock());
            let all = known.get(zone).map_or(&[][..], |known| &known.for_everybody);
            answers.retain(|one| !all.iter().any(|(answer, until)| answer == one && *until > now));
        }
        answers.len() < before
    }

    /// Returns whether a list passed its last health test. Waits only for the first test; later
    /// tests run in the background.
    async fn works(&self, site: &LabeledZone, until: Instant) -> bool {
        let tested = self.known.lock().get(&site.zone).and_then(|known| known.tested);
        let Some((works, due)) = tested else { return self.test(site, until).await.is_none() };
        if due <= Instant::now() {
            self.test_in_background(site);
        }
        works
    }

    fn test_in_background(&self, site: &LabeledZone) {
        let mut known = self.known.lock();
        let is_running = &mut known.entry(site.zone.clone()).or_default().is_being_tested;
        if !std::mem::replace(is_running, true) {
            let (lists, site) = (self.clone(), site.clone());
            tokio::spawn(async move { lists.test(&site, Instant::now() + TIMEOUT).await });
        }
    }

    /// Tests a list and records the result. Returns the problem, or `None` if the list works.
    async fn test(&self, site: &LabeledZone, until: Instant) -> Option<&'static str> {
        let (zone, dns) = (&site.zone, self.dns.uncached());
        let (listed, others) = tokio::join!(
            look_up(&dns, LISTED, zone, until),
            self.learn_wildcard_answers(zone, until)
        );
        let problem = match others.and(listed) {
            None => Some(NO_ANSWER),
            Some(answers) if answers.is_empty() => Some("it lacks the test address 127.0.0.2"),
            Some(mut answers) => {
                self.drop_wildcard_answers(zone, &mut answers);
                answers.is_empty().then_some("it contains every address")
            }
        };
        METRICS.dns_list_failing.with_label_values(&[&site.label]).set(problem.is_some().into());
        let due = Instant::now() + if problem.is_none() { RETEST_AFTER } else { IGNORED_FOR };
        let mut known = self.known.lock();
        let known = known.entry(zone.clone()).or_default();
        known.is_being_tested = false;
        let worked = known.tested.replace((problem.is_none(), due)).is_none_or(|(works, _)| works);
        if let Some(problem) = problem.filter(|_| worked) {
            tracing::warn!("the DNS list {} is ignored: {problem}", site.label);
        }
        problem
    }
}

/// Returns the distinct zones of `lists`, labeled by provider. A provider's second and later zones
/// get a number.
fn labeled_zones(lists: &[DnsList]) -> Vec<LabeledZone> {
    let mut sites: Vec<LabeledZone> = Vec::new();
    for DnsList { zone, .. } in lists {
        if sites.iter().all(|site| site.zone != *zone) {
            let provider = zone.provider();
            let label = match sites.iter().filter(|site| site.zone.provider() == provider).count() {
                0 => provider.to_owned(),
                before => format!("{provider} #{}", before + 1),
            };
            sites.push(LabeledZone { zone: zone.clone(), label });
        }
    }
    sites
}

/// Returns the answers of a zone for an address, or `None` after an error. The error is dropped
/// because its text contains the zone, which may be secret.
async fn look_up(dns: &Dns, client: IpAddr, zone: &Zone, until: Instant) -> Option<Vec<Ipv4Addr>> {
    let name = query_name(client, zone.expose());
    let answers = timeout_at(until, dns.addresses_of_family(&name, true)).await.ok()?.ok()?;
    // Answers outside 127.0.0.0/8 come from parked domains, and 127.255.255.0/24 means an error.
    let entries = answers.iter().filter_map(|answer| match answer {
        IpAddr::V4(ip) if ip.is_loopback() && ip.octets()[..3] != [127, 255, 255] => Some(*ip),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    });
    let entries: Vec<Ipv4Addr> = entries.take(ANSWERS_MAX).collect();
    (answers.is_empty() || !entries.is_empty()).then_some(entries)
}

/// Returns the DNS name under which `zone` would list `client` (RFC 5782 sections 2.1 and 2.4).
fn query_name(client: IpAddr, zone: &str) -> String {
    let mut name = String::new();
    match client.to_canonical() {
        IpAddr::V4(ip) => {
            for byte in ip.octets().into_iter().rev() {
                let _ = write!(name, "{byte}."); // cannot fail
            }
        }
        IpAddr::V6(ip) => {
            for byte in ip.octets().into_iter().rev() {
                let _ = write!(name, "{:x}.{:x}.", byte & 15, byte >> 4); // as above
            }
        }
    }
    name + zone
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use mxfleet_base::config::Limits;
    use mxfleet_state::settings::Value as _;
    use test_servers::dns::{Respond, serve_by};

    use super::*;

    /// The time only advances while everything waits.
    #[tokio::test(start_paused = true)]
    async fn lists_that_are_silent_or_corrupted_delay_one_client_by_one_wait() {
        let answers: [Respond; 2] = [|_, _, _| None, |_, _, _| Some(vec![0xff; 40])];
        for answer in answers {
            let (server, asked) = serve_by(HashMap::new(), answer).await;
            let lists = DnsLists::new(Dns::new(&[server], &Limits::default()));
            let two = <Vec<DnsList>>::read("a.test,b.test").unwrap();
            let start = Instant::now();
            assert_eq!(lists.check("192.0.2.9".parse().unwrap(), &two, 1).await, None);
            assert!(start.elapsed() <= TIMEOUT, "{:?}", start.elapsed());
            let (start, first) = (Instant::now(), asked.load(Ordering::Relaxed));
            assert!(first > 0);
            for host in 1..=200 {
                let client = IpAddr::from([192, 0, 2, host]);
                assert_eq!(lists.check(client, &two, 1).await, None);
            }
            assert_eq!(start.elapsed(), Duration::ZERO, "nobody else waits");
            assert_eq!(asked.load(Ordering::Relaxed), first);
        }
    }

    #[test]
    fn an_address_is_looked_up_in_reverse() {
        let of = |client: &str| query_name(client.parse().unwrap(), "list.test");
        assert_eq!(of("192.0.2.99"), "99.2.0.192.list.test");
        assert_eq!(of("::ffff:192.0.2.99"), "99.2.0.192.list.test");
        assert_eq!(
            of("2001:db8:1:2:3:4:567:89ab"),
            "b.a.9.8.7.6.5.0.4.0.0.0.3.0.0.0.2.0.0.0.1.0.0.0.8.b.d.0.1.0.0.2.list.test"
        );
    }
}
