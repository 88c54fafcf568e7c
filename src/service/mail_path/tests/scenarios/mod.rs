//! Runs the scenarios in `tests/data/delivery`: replies and times go in; attempts, verdicts and
//! incidents come out. Everything is real except the servers and the clock.
//!
//! A line that is indented is output. `GOLDEN=1 tests/run scenarios` writes it anew, so that a
//! change of behavior can be reviewed as a diff. The other lines are comments (`#`) and commands:
//!
//! | Command | Meaning |
//! | --- | --- |
//! | `domain NAME SERVER,... [tls] [xclient]` | Add a domain, which may require TLS or XCLIENT |
//! | `known ADDRESS` | The fleet learns that this mailbox has received mail |
//! | `set NAME VALUE` | Change a setting |
//! | `send [from=NAME] [spf=RESULT] [dmarc=fail] [utf8] RECIPIENT...` | Accept a message from `NAME@x.test`, which passes SPF by default. A name that begins with `bulk` is at `bulk.test` |
//! | `SERVER STAGE [WORD]: ACTION` | What a server does from now on: see `server.rs` |
//! | `SERVER offers EXTENSION`, `SERVER down`, `SERVER works` | The last one ends all faults |
//! | `hold` | Put all queued mail on hold |
//! | `wait DURATION` | Let time pass |
//! | `restart` | Stop the node and start it again |

mod days;
mod output;
mod server;

use std::sync::mpsc;

use mxfleet_base::smtp::authentication::{Checked, Dmarc, DmarcPolicy, Finding};
use mxfleet_base::smtp::{Authentication, Notify};
use mxfleet_base::system::{clock, simulated};
use mxfleet_delivery::queue::DestinationView;
use mxfleet_delivery::schedule;
use mxfleet_state::domains::DomainOptions;
use mxfleet_state::recipients::RecipientObservation;
use mxfleet_util::duration::parse_duration;

use self::output::Output;
use self::server::{Activity, Server};
use super::*;

/// The longest step of time while a client waits for a silent server.
const SILENT_STEP: Duration = Duration::from_secs(5);

struct Scenario {
    world: World,
    servers: BTreeMap<String, Server>,
    activity: Arc<Activity>,
    output: Output,
}

impl Scenario {
    async fn new() -> Self {
        // With one connection at a time, events have one order.
        let limits = Limits { outbound_connections_max: 1, ..Limits::default() };
        let mut world = World::with(&[], limits).await;
        world.set("queue.retry_min", "5m").await;
        let (servers, activity) = Default::default();
        Self { world, servers, activity, output: Output::new() }
    }

    async fn run(&mut self, line: &str) {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["domain", name, servers, ref options @ ..] => self.add(name, servers, options).await,
            ["known", address] => self.learn(address).await,
            ["set", name, value] => self.world.set(name, value).await,
            ["send", ref words @ ..] => self.send(words).await,
            ["hold"] => {
                for id in self.world.deliveries.ids(None) {
                    self.world.deliveries.hold(id, OPERATOR).await.unwrap();
                }
            }
            ["wait", time] => self.wait(parse_duration(time).unwrap()).await,
            [name, ..] => self.servers.get_mut(name).unwrap().change(&line[name.len() + 1..]),
            [] => {}
        }
        self.settle().await;
    }

    async fn restart(mut self) -> Self {
        let limits = self.world.deliveries.limits().clone();
        self.world = self.world.restart(limits).await;
        self.output.begin_new_log();
        self.settle().await;
        self
    }

    async fn learn(&self, address: &str) {
        let (address, at) = (address.to_owned(), wall_time());
        let observations =
            vec![RecipientObservation::Accepted { address, at, owner: Default::default() }];
        let change = self.world.cluster.change("test", at, Command::Observations(observations));
        change.await.unwrap().unwrap();
    }

    async fn add(&mut self, name: &str, servers: &str, options: &[&str]) {
        let address = |name: &str| {
            let new = || Server::start(name, Arc::clone(&self.activity));
            let address = self.servers.entry(name.to_owned()).or_insert_with(new).address;
            self.output.name_server(address, name);
            address.to_string()
        };
        let route: Vec<String> = servers.split(',').map(address).collect();
        let requires_tls = options.contains(&"tls");
        let domain = Domain {
            options: DomainOptions {
                tls: if requires_tls { TlsPolicy::Require } else { TlsPolicy::Opportunistic },
                xclient: options.contains(&"xclient"),
                ..DomainOptions::default()
            },
            ..domain(name, &route.join(","))
        };
        self.world.propose(Command::Domain(DomainCommand::Add(domain))).await;
    }

    async fn send(&mut self, words: &[&str]) {
        let (to, options): (Vec<&str>, Vec<&str>) = words.iter().partition(|w| w.contains('@'));
        let from = options.iter().find_map(|word| word.strip_prefix("from=")).unwrap_or("sam");
        let smtputf8 = options.contains(&"utf8");
        let domain = if from.starts_with("bulk") { "bulk.test" } else { "x.test" };
        let sender = format!("{from}{}@{domain}", if smtputf8 { "\u{fc}" } else { "" });
        let mut envelope = Envelope { smtputf8, ..envelope(&to) };
        envelope.mail_from = Some(Address::parse(&sender, true).unwrap());
        for to in &mut envelope.recipients {
            to.is_unknown =
                !self.world.cluster.view().recipients().is_known(&to.key(), wall_time());
            // Bounces would fill the output.
            to.notify = Some(Notify::NEVER);
        }
        envelope.origin.ip = Some([192, 0, 2, 1].into());
        let spf = options.iter().find_map(|word| word.strip_prefix("spf=")).unwrap_or("pass");
        let (result, policy) = (Finding::Fail, Some(DmarcPolicy::Reject));
        let dmarc = Dmarc { result, policy, from: "bank.test".into() };
        envelope.authentication = Some(Authentication {
            by: "mx1.relay.test".into(),
            checked: Checked::Sender,
            spf: serde_json::from_value(spf.into()).unwrap(),
            dkim: Vec::new(),
            dmarc: options.contains(&"dmarc=fail").then_some(dmarc),
        });
        let number = self.output.messages() + 1;
        let id = self.world.send_as(envelope, &format!("Subject: #{number}\r\n\r\ntext\r\n")).await;
        self.output.name_message(id);
    }

    /// Go from one event to the next.
    async fn wait(&mut self, time: Duration) {
        let end = clock::now() + time;
        while clock::now() < end {
            let (wake, connections) = self
                .world
                .deliveries
                .with_schedule(|schedule| (schedule.next_wake(), schedule.counts().connections));
            let soon = (connections > 0).then(|| clock::now() + SILENT_STEP);
            let next = [wake, soon].into_iter().flatten().fold(end, Instant::min);
            tokio::time::advance(next.saturating_duration_since(clock::now())).await;
            self.world.deliveries.start_due();
            self.settle().await;
        }
    }

    /// Wait until nothing more happens unless time passes, and collect the output.
    async fn settle(&mut self) {
        let (began, mut quiet) = (Instant::now(), 0);
        while quiet < 3 {
            assert!(began.elapsed() < Duration::from_mins(1), "{}", self.world.log());
            tokio::task::spawn_blocking(|| std::thread::sleep(Duration::from_micros(200)))
                .await
                .unwrap();
            // On a busy machine the sleep may be over before it is awaited. Then only this lets
            // tokio look at its timers and sockets.
            tokio::task::yield_now().await;
            let queue = &self.world.deliveries;
            let running: u32 =
                queue.with_schedule(|all| schedule::summary(all).map(|row| row.running).sum());
            let busy = queue.with_schedule(|all| all.counts().connections);
            let silent = self.activity.silent();
            quiet = if running as usize == silent && busy == silent { quiet + 1 } else { 0 };
        }
        // The next attempt must find the results of this one, although no real time passes.
        self.world.spool.flush().await.unwrap();
        self.output.collect(&self.world, &self.activity);
    }
}

fn in_simulated_time<T>(work: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(async {
        // While a blocking task runs, tokio does not advance its clock by itself.
        let (_running, ended) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv());
        simulated::start(wall_us());
        work.await
    })
}

/// The text of a scenario with new output.
async fn play(text: &str) -> String {
    let (mut scenario, mut played) = (Scenario::new().await, String::new());
    for line in text.lines().filter(|line| !line.starts_with(' ')) {
        match line {
            "restart" => scenario = scenario.restart().await,
            _ if line.is_empty() || line.starts_with('#') => {}
            _ => scenario.run(line).await,
        }
        played.extend([line, "\n", &scenario.output.take()]);
    }
    played
}

#[test]
fn delivery_follows_the_scenarios() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/delivery");
    let paths: Vec<_> = folder.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(paths.len() > 10);
    let mut differences = String::new();
    for path in paths {
        let recorded = std::fs::read_to_string(&path).unwrap();
        let played = in_simulated_time(play(&recorded));
        if std::env::var_os("GOLDEN").is_some() {
            std::fs::write(path, played).unwrap();
        } else if played != recorded {
            let mut pairs = recorded.lines().chain([""]).zip(played.lines().chain([""])).zip(1..);
            let ((old, new), line) = pairs.find(|((old, new), _)| old != new).unwrap();
            differences += &format!("{}:{line}:\n-{old}\n+{new}\n", path.display());
        }
    }
    assert!(differences.is_empty(), "{differences}If you intend this, run the test with GOLDEN=1.");
}
