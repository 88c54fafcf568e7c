//! The trace of three hosts, one drained and one killed, agrees with the customer's server.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

/// Messages to all hosts together; 10,000 are asked for before a release.
fn messages() -> usize {
    std::env::var("MXFLEET_TRACE_MESSAGES").map_or(600, |count| count.parse().unwrap())
}

/// How long a drain, or the delivery of a queue, may take.
const LONG: Duration = Duration::from_secs(600);
/// Messages in one search.
const BLOCK: usize = 100;

/// What the customer's server does with a recipient.
fn kind(number: usize) -> &'static str {
    ["good", "late", "gone", "stuck"][number % 4]
}

fn address(number: usize) -> String {
    format!("m{number:06}-{}@acme.test", kind(number))
}

/// The replies to each recipient, in order.
type Record = Arc<Mutex<HashMap<String, Vec<u16>>>>;

/// A server that defers `late` once, and `stuck` until it is open.
fn customer(record: &Record, is_open: &Arc<AtomicBool>) -> Sink {
    let (record, is_open) = (Arc::clone(record), Arc::clone(is_open));
    Sink::scripted(move |step| {
        let Step::Rcpt(argument) = step else { return Action::Default };
        let start = argument.find('<').unwrap() + 1;
        let to = argument[start..argument.find('>').unwrap()].to_owned();
        let mut record = record.lock();
        let before = record.entry(to.clone()).or_default();
        let (code, reply) = match () {
            () if to.contains("-gone@") => (550, "550 5.1.1 no such user"),
            () if to.contains("-late@") && before.is_empty() => (450, "450 4.2.1 later"),
            () if to.contains("-stuck@") && !is_open.load(Ordering::SeqCst) => {
                (450, "450 4.2.1 later")
            }
            () => (250, "250 2.1.5 ok"),
        };
        before.push(code);
        Action::Reply(reply.to_owned())
    })
}

/// Send the messages of one host. Returns their queue IDs with their numbers.
fn send(node: &Node, first: usize) -> Vec<(usize, String)> {
    let mut client = node.client();
    let numbers = (first..messages()).step_by(3);
    let send = |number| {
        let reply =
            client.deliver("carol@partner.test", &[&address(number)], b"From: c\r\n\r\nx\r\n");
        assert_eq!(reply.code, 250, "{reply:?}");
        (number, reply.text.rsplit(' ').next().unwrap().to_owned())
    };
    numbers.map(send).collect()
}

/// The numbers of attempts with this result in a history. A holder that only knows the result
/// from the owner counts 0.
fn attempts(history: &Value, status: &str) -> Vec<u64> {
    let hosts = history["histories"].as_array().unwrap().iter();
    let attempts = hosts
        .flat_map(|host| host["history"]["recipients"][0]["attempts"].as_array().unwrap().iter());
    // The mark of a possible duplicate is no attempt.
    let is_mark = |attempt: &Value| attempt["reply"].to_string().contains("may have delivered");
    let wanted = attempts.filter(|attempt| attempt["status"] == status && !is_mark(attempt));
    wanted.map(|attempt| attempt["count"].as_u64().unwrap()).collect()
}

#[test]
fn every_recipient_has_the_history_that_its_server_saw() {
    let (record, is_open) = (Record::default(), Arc::<AtomicBool>::default());
    let server = customer(&record, &is_open);
    let mut fleet = Fleet::start(3);
    for name in ["queue.retry_min", "queue.retry_max"] {
        fleet.nodes[0].admin(&["settings", "set", name, "1s"]);
    }
    fleet.nodes[0].serve("acme.test", &server.route());
    for node in &fleet.nodes {
        eventually("the domain", SOON, || {
            node.try_admin(&["domain", "show", "acme.test"]).status.success()
        });
    }
    let sent: Vec<Vec<(usize, String)>> = std::thread::scope(|scope| {
        let senders = fleet.nodes.iter().enumerate();
        let senders: Vec<_> =
            senders.map(|(first, node)| scope.spawn(move || send(node, first))).collect();
        senders.into_iter().map(|sender| sender.join().unwrap()).collect()
    });
    fleet.nodes[1].kill();
    fleet.nodes[1].restart();
    fleet.nodes[2].admin(&["host", "drain", "mx1"]);
    eventually("the drained host is empty", LONG, || {
        fleet.nodes[2].json(&["host", "show", "mx1"])["state"] == "retired"
    });
    is_open.store(true, Ordering::SeqCst);
    for node in &fleet.nodes {
        node.await_empty_queue(LONG);
    }

    let mut rows = HashMap::new();
    for block in 0..messages().div_ceil(BLOCK) {
        let found = fleet.nodes[2].try_admin(&[
            "--output",
            "json",
            "trace",
            "--limit",
            "1000",
            "--to",
            &format!("m{block:04}"),
        ]);
        let found: Value = serde_json::from_slice(&found.stdout).unwrap();
        assert_eq!(found["problems"], Value::Array(Vec::new()));
        for row in found["rows"].as_array().unwrap() {
            rows.insert(row["id"].as_str().unwrap().to_owned(), row.clone());
        }
    }
    let (mut missing, record) = (0, record.lock());
    for (host, sent) in sent.iter().enumerate() {
        for (number, id) in sent {
            // The killed host may lack what happened in its last second.
            let may_lack = host == 1;
            let status = rows.get(id).map_or("", |row| row["status"].as_str().unwrap());
            let expected = if kind(*number) == "gone" { "failed" } else { "delivered" };
            if may_lack && ["", "unknown"].contains(&status) {
                missing += 1;
                continue;
            }
            assert_eq!(status, expected, "{}: {:?}", address(*number), rows.get(id));
            // Of every kind and from every host.
            if number % 19 == 0 {
                let history = fleet.nodes[2].json(&["trace", id]);
                let deferred: u64 = attempts(&history, "deferred").iter().sum();
                let replies = record[&address(*number)].iter();
                let known = replies.filter(|code| **code == 450).count() as u64;
                assert!(deferred == known || (may_lack && deferred < known), "{history:#}");
                let last = attempts(&history, expected);
                assert!(last.iter().sum::<u64>() == 1 || (may_lack && last == [0]), "{history:#}");
            }
        }
    }
    println!("{} messages, {missing} without a recorded result", messages());
    assert!(missing < messages() / 6, "only the last second is missing: {missing}");
}
