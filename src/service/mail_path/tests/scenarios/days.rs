//! Five generated days of junk and good mail. `tests/system/ordinary_day` checks the same rule for
//! minutes, with a fleet and beside Postfix.

use mxfleet_delivery::schedule::retry::splitmix64;
use mxfleet_util::testing::sample_or_full;
use test_servers::corpus;

use super::*;

const DOMAINS: u64 = 4;
const MESSAGES: u32 = 160;
const LENGTH: Duration = Duration::from_hours(5 * 24);

struct Days {
    scenario: Scenario,
    seed: u64,
    rolls: u64,
    /// The commands and their output.
    history: String,
}

impl Days {
    fn below(&mut self, bound: u64) -> u64 {
        self.rolls += 1;
        splitmix64(self.seed << 32 | self.rolls) % bound
    }

    fn pick<T: ToString>(&mut self, all: &[T]) -> String {
        all[usize::try_from(self.below(all.len() as u64)).unwrap()].to_string()
    }

    /// Run a command, and check that it has alarmed nobody. Returns its output.
    async fn run(&mut self, command: &str) -> String {
        self.scenario.run(command).await;
        let output = self.scenario.output.take();
        self.history.extend([command, "\n", &output]);
        let is_alarm = |line: &str| line.contains(" incident ") || line.ends_with(": stalled");
        self.check(!output.lines().any(is_alarm), "a server that works is blamed");
        output
    }

    fn check(&self, holds: bool, otherwise: &str) {
        assert!(holds, "{}\nseed {}: {otherwise}", self.history, self.seed);
    }

    /// Add a domain whose server rejects junk at any stage, with any words. That of the first
    /// domain defers some junk instead, for all five days.
    async fn add_domain(&mut self, number: u64) {
        self.run(&format!("domain d{number}.test s{number}")).await;
        self.run(&format!("known jane@d{number}.test")).await;
        let replies = [corpus::rejections_of_relays(), corpus::rejections_of_messages()].concat();
        let stages = ["mail", "rcpt", "final-dot"];
        let rare = match number {
            0 => self.pick(&corpus::deferrals()),
            _ => self.pick(&replies),
        };
        let rules = [
            format!("rcpt guess: {}", self.pick(&corpus::unknown_users())),
            format!("{} from=spam: {}", self.pick(&stages), self.pick(&corpus::UNEXPLAINED)),
            format!("{} from=bulk: {}", self.pick(&stages), self.pick(&corpus::UNEXPLAINED)),
            format!("{} from=rare: {rare}", self.pick(&stages)),
            format!("final-dot from=forger: {}", corpus::FAILS_DMARC),
        ];
        for rule in rules {
            self.run(&format!("s{number} {rule}")).await;
        }
    }

    async fn send(&mut self, number: u32) {
        let domain = self.below(DOMAINS);
        let junk = match self.below(20) {
            0..6 => return self.send_good(domain).await,
            6..10 => format!("from=bot{number} spf=none guess{number}"),
            10..16 => format!("from=spam{number} spf=none jane"),
            16 | 17 => format!("from=bulk{number} jane"),
            18 => format!("from=forger{number} dmarc=fail jane"),
            _ => format!("from=rare{number} spf=none jane"),
        };
        self.run(&format!("send {junk}@d{domain}.test")).await;
    }

    async fn send_good(&mut self, domain: u64) {
        let (from, to) = (self.below(3), self.pick(&["jane", "joe"]));
        let output = self.run(&format!("send from=good{from} {to}@d{domain}.test")).await;
        let number = self.scenario.output.messages();
        let sent = format!("#{number} {to}@d{domain}.test at s{domain}: sent");
        self.check(output.contains(&sent), "good mail waits");
    }
}

async fn live(seed: u64) {
    let mut days = Days { scenario: Scenario::new().await, seed, rolls: 0, history: String::new() };
    for number in 0..DOMAINS {
        days.add_domain(number).await;
    }
    for number in 0..MESSAGES {
        days.send(number).await;
        // Most messages come in bursts.
        let pause = if days.below(8) == 0 { 8 * LENGTH / MESSAGES } else { Duration::from_secs(9) };
        days.run(&format!("wait {}s", pause.as_secs())).await;
    }
    // A pause of whole hours ends at the instant of a retry, but only a delivery that comes after a
    // rejection shows that the server accepts this relay.
    days.run("wait 1s").await;
    for domain in 1..DOMAINS {
        days.send_good(domain).await;
        days.run("wait 1h").await;
        let queued = days.scenario.world.deliveries.destinations(|to| to.domain() != "d0.test");
        let is_left =
            |row: &DestinationView| row.domain == format!("d{domain}.test") && row.messages > 0;
        days.check(
            !queued.iter().any(is_left),
            "rejected junk has outlasted a delivery and a retry",
        );
    }
    let texts = days.history.lines().filter_map(|line| line.split_once(" receives "));
    // Postfix, too, sends a deferred text again.
    let texts: Vec<_> =
        texts.filter(|(server, _)| !server.ends_with("s0")).map(|it| it.1).collect();
    let messages = texts.iter().collect::<HashSet<_>>().len();
    days.check(texts.len() == messages, "the servers get too many texts");
}

#[test]
fn in_five_ordinary_days_good_mail_never_waits_and_junk_alarms_nobody() {
    (1..=sample_or_full(1, 40)).for_each(|seed| in_simulated_time(live(seed)));
}
