//! Many customers' servers that each get something wrong. Every message arrives once, and mail for
//! normal servers does not wait for them.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::support::is_long_run;
use crate::support::load::{Acked, Load, Plan};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, SinkOptions, Step};

/// Messages for each server, and the pause after each.
const PACE: (u64, Duration) = (12, Duration::from_millis(10));
/// In a long run they take ten minutes.
const LONG_PACE: (u64, Duration) = (2400, Duration::from_millis(250));

type Script = Box<dyn Fn(&Step<'_>) -> Action + Send + Sync>;

/// Replies to the final dot that mean success.
const TAKEN: &[&str] = &[
    "250 2.0.0 taken",
    "250",
    "250OK id=1",
    "250\tok",
    "200 ok",
    "220 taken",
    "251 will forward",
    "252 ok",
    "250-taken\r\n250 ok",
    "250-taken\r\n200 ok",
    "250 ok\r",
    "250 2.0.0 ok \u{0} \u{1b}[31m",
    "250 4.2.0 ok",
];

/// EHLO keywords that are unusual or false.
const KEYWORDS: &[&[&str]] = &[
    &["HELP"],
    &["SIZE"],
    &["SIZE 0", "8BITMIME"],
    &["SIZE abc", "PIPELINING", "DSN", "AUTH=LOGIN PLAIN"],
    &["8bitmime", "pipelining", "size 99999999"],
    &["STARTTLS", "PIPELINING"],
    &["X-EXPS GSSAPI", "XEXCH50", "CHUNKING", "BINARYMIME"],
];

fn reply(text: impl Into<String>) -> Action {
    Action::Reply(text.into())
}

/// What happens at a step, for every `nth` time.
fn sometimes(nth: usize, at: fn(&Step<'_>) -> bool, act: fn() -> Action) -> Script {
    let count = AtomicUsize::new(0);
    Box::new(move |step| match at(step) {
        true if count.fetch_add(1, Ordering::SeqCst).is_multiple_of(nth) => act(),
        _ => Action::Default,
    })
}

/// Rejects every sender and recipient once, as greylisting does.
fn greylisting(text: &'static str) -> Script {
    let seen = Mutex::new(HashSet::new());
    let mail = Mutex::new(String::new());
    Box::new(move |step| match step {
        Step::Mail(from) => {
            (*from).clone_into(&mut mail.lock());
            Action::Default
        }
        Step::Rcpt(_) if seen.lock().insert(mail.lock().clone()) => reply(text),
        _ => Action::Default,
    })
}

fn rejects_parameter(word: &'static str, text: &'static str) -> Script {
    Box::new(move |step| match step {
        Step::Mail(argument) if argument.contains(word) => reply(text),
        _ => Action::Default,
    })
}

fn scripts() -> Vec<Script> {
    let pause = || {
        std::thread::sleep(Duration::from_millis(300));
        Action::Default
    };
    vec![
        sometimes(3, |step| matches!(step, Step::Connect), || reply("421 4.3.2 too busy")),
        sometimes(2, |step| matches!(step, Step::Connect), || Action::Drop),
        sometimes(1, |step| matches!(step, Step::Connect), || reply("220-hello\r\n220 there")),
        sometimes(1, |step| matches!(step, Step::Connect), pause),
        sometimes(4, |step| matches!(step, Step::Hello(_)), || reply("421 4.3.2 not now")),
        sometimes(4, |step| matches!(step, Step::Mail(_)), || reply("451 4.3.0 try later")),
        sometimes(5, |step| matches!(step, Step::Mail(_)), || Action::Drop),
        sometimes(3, |step| matches!(step, Step::Rcpt(_)), || reply("452 4.5.3 too many")),
        sometimes(4, |step| matches!(step, Step::Rcpt(_)), || reply("450 4.2.1 busy")),
        sometimes(5, |step| matches!(step, Step::Rcpt(_)), || Action::Drop),
        sometimes(1, |step| matches!(step, Step::Rcpt(_)), || reply("251 will forward")),
        sometimes(4, |step| matches!(step, Step::Data), || reply("451 4.3.0 no space")),
        sometimes(4, |step| matches!(step, Step::Data), || Action::Drop),
        sometimes(1, |step| matches!(step, Step::Data), || reply("354-go\r\n354 on")),
        sometimes(4, |step| matches!(step, Step::Dot), || reply("451 4.7.1 scanner is busy")),
        sometimes(4, |step| matches!(step, Step::Dot), || reply("421 4.7.0 closing")),
        sometimes(1, |step| matches!(step, Step::Dot), pause),
        greylisting("450 4.2.0 Greylisted, see http://postgrey.example"),
        greylisting("451 Please try again later"),
        rejects_parameter("SIZE=", "501 5.5.4 Syntax error in parameters"),
        rejects_parameter("BODY=", "555 5.5.4 Unsupported option: BODY"),
        rejects_parameter(" ", "503 5.5.1 parameters are not supported"),
    ]
}

/// The servers by the domain that they serve. Those of `good*.test` are normal.
fn servers() -> BTreeMap<String, Sink> {
    let mut servers = BTreeMap::new();
    let mut add = |kind: &str, options: SinkOptions| {
        let name = format!("{kind}{}.test", servers.len());
        servers.insert(name, Sink::with(options));
    };
    for text in TAKEN {
        let script: Script = Box::new(move |step| match step {
            Step::Dot => reply(*text),
            _ => Action::Default,
        });
        add("reply", SinkOptions { script: Some(script), ..SinkOptions::default() });
    }
    for script in scripts() {
        add("script", SinkOptions { script: Some(script), ..SinkOptions::default() });
    }
    for keywords in KEYWORDS {
        add("keywords", SinkOptions { keywords: keywords.to_vec(), ..SinkOptions::default() });
    }
    (0..3).for_each(|_| add("good", SinkOptions::default()));
    servers
}

#[test]
fn every_message_arrives_once_at_forty_servers_that_misbehave() {
    let servers = servers();
    if is_long_run() {
        // As many servers, so that the machine has the same load.
        let normal = (0..servers.len()).map(|n| (format!("good{n}.test"), Sink::start()));
        println!("among normal servers, mail takes {:?}", deliver(&normal.collect()));
    }
    println!("among the others, mail for normal servers takes {:?}", deliver(&servers));
}

/// Send mail for all servers, and check that each message arrives once. Returns the median and the
/// 99th percentile of the time between the 250 reply and the arrival at a normal server.
fn deliver(servers: &BTreeMap<String, Sink>) -> (Duration, Duration) {
    let limits =
        vec![("probe_pause_min", "\"100ms\"".into()), ("probe_pause_max", "\"500ms\"".into())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    for (name, value) in [("queue.retry_min", "300ms"), ("queue.retry_max", "1s")] {
        node.admin(&["settings", "set", name, value]);
    }
    let (end, pause) = if is_long_run() { LONG_PACE } else { PACE };
    let mut loads = Vec::new();
    for (domain, server) in servers {
        node.serve(domain, &server.route());
        let plan = Plan { connections: 1, end, pause, ..Plan::to(&format!("user@{domain}")) };
        loads.push(Load::start(node.smtp(), &plan));
    }
    let accepted: Vec<Vec<Acked>> = loads.into_iter().map(Load::finish).collect();
    node.await_empty_queue(Duration::from_secs(90));
    let log = std::fs::read_to_string(node.delivery_log()).unwrap();
    let mut delays = Vec::new();
    for ((domain, server), mut accepted) in servers.iter().zip(accepted) {
        let mut arrived = Vec::new();
        server.each(|received| arrived.push((received.number().unwrap(), received.at)));
        arrived.sort_unstable();
        let numbers: Vec<u64> = arrived.iter().map(|(number, _)| *number).collect();
        assert_eq!(numbers, (0..end).collect::<Vec<_>>(), "{domain}: {}", lines(&log, domain));
        if domain.starts_with("good") {
            let is_deferred = lines(&log, domain).contains("status=deferred");
            assert!(!is_deferred, "{domain} waited for others");
            accepted.sort_unstable_by_key(|acked| acked.number);
            let pairs = accepted.iter().zip(&arrived);
            delays.extend(pairs.map(|(acked, (_, at))| at.saturating_duration_since(acked.at)));
        }
    }
    delays.sort_unstable();
    (delays[delays.len() / 2], delays[delays.len() * 99 / 100])
}

fn lines(log: &str, domain: &str) -> String {
    let part = format!("@{domain}>");
    log.lines().filter(|line| line.contains(&part)).collect::<Vec<_>>().join("\n")
}
