//! A dictionary attack through a fleet on a real Postfix: valid mail arrives, unknown recipients
//! are listed, and nobody gets a bounce.
//!
//! `MXFLEET_DICTIONARY=100000 cargo test --release --test system dictionary` sets the number of
//! addresses; the default is 2,000.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};

/// One recipient in this number exists.
const ONE_IN: usize = 20;
/// Rejections that list a recipient.
const THRESHOLD: usize = 2;
const CLIENTS: usize = 6;
const SENDER: &str = "spammer@elsewhere.test";
const TEXT: &[u8] = b"From: spammer@elsewhere.test\r\nSubject: cheap\r\n\r\nbuy\r\n";
/// Timeout for steps that grow with the number of addresses.
const TIMEOUT: Duration = Duration::from_secs(900);

fn addresses() -> usize {
    let given = std::env::var("MXFLEET_DICTIONARY").ok().map(|text| text.parse().unwrap());
    given.unwrap_or(2_000)
}

/// Every twentieth address exists; the others are guesses.
fn address(n: usize) -> String {
    match n % ONE_IN {
        0 => format!("user{n}@acme.test"),
        _ => format!("guess{n}@acme.test"),
    }
}

/// One message per twenty addresses, to all nodes in rotation.
fn attack(fleet: &Fleet, count: usize) {
    let next = AtomicUsize::new(0);
    let servers: Vec<_> = fleet.nodes.iter().map(Node::smtp).collect();
    std::thread::scope(|scope| {
        for first in 0..CLIENTS {
            let (next, server) = (&next, servers[first % servers.len()]);
            scope.spawn(move || {
                let mut client = Smtp::greeted(server);
                loop {
                    let from = next.fetch_add(ONE_IN, Ordering::SeqCst);
                    if from >= count {
                        return;
                    }
                    let to: Vec<String> = (from..from + ONE_IN).map(address).collect();
                    let to: Vec<&str> = to.iter().map(String::as_str).collect();
                    let reply = client.deliver(SENDER, &to, TEXT);
                    assert_eq!(reply.code, 250, "{reply:?}");
                }
            });
        }
    });
}

fn settle(fleet: &Fleet) {
    for node in &fleet.nodes {
        node.await_empty_queue(TIMEOUT);
        eventually("events that are counted", TIMEOUT, || {
            node.json(&["blacklist", "stats"])["unreported"] == 0
        });
    }
}

/// The reply to RCPT for each recipient.
fn answers(node: &Node, count: usize) -> Vec<u16> {
    let mut client = node.client();
    let mut codes = Vec::with_capacity(count);
    for first in (0..count).step_by(100) {
        assert_eq!(client.command("RSET").code, 250);
        assert_eq!(client.command(&format!("MAIL FROM:<{SENDER}>")).code, 250);
        let batch = first..(first + 100).min(count);
        let lines = batch.clone().map(|n| format!("RCPT TO:<{}>\r\n", address(n)));
        client.send(lines.collect::<String>().as_bytes());
        codes.extend(batch.map(|_| client.reply().code));
    }
    codes
}

#[test]
fn valid_mail_arrives_unknown_recipients_are_listed_and_no_bounce_is_sent() {
    let count = addresses() / ONE_IN * ONE_IN;
    let (users, guesses) = (count / ONE_IN, count - count / ONE_IN);
    let known: Vec<String> = (0..count).step_by(ONE_IN).map(|n| format!("user{n}")).collect();
    let known: Vec<&str> = known.iter().map(String::as_str).collect();
    let postfix = Postfix::start("acme.test", &known);
    let limits = [("session_errors_max", "1000000".to_owned())];
    let setup = |name| Setup { limits: limits.to_vec(), ..on_loopback(name) };
    let fleet = Fleet::with(&[setup("mx1"), setup("mx2"), setup("mx3")]);
    let first = &fleet.nodes[0];
    first.serve("acme.test", &postfix.address().to_string());
    let threshold = THRESHOLD.to_string();
    first.admin(&["domain", "set", "acme.test", "--blacklist-threshold", &threshold]);
    for node in &fleet.nodes {
        eventually("the domain everywhere", SOON, || {
            node.json(&["domain", "list"])[0]["blacklist_threshold"] == THRESHOLD
        });
    }
    let start = Instant::now();
    for round in 0..THRESHOLD {
        let before = start.elapsed();
        attack(&fleet, count);
        println!("round {round}: {count} recipients accepted in {:?}", start.elapsed() - before);
        settle(&fleet);
        println!("round {round}: delivered or refused in {:?}", start.elapsed() - before);
    }
    for node in &fleet.nodes {
        eventually("all unknown ones listed", SOON, || {
            node.json(&["blacklist", "stats"])["listed"] == guesses
        });
        assert_eq!(node.metric("mxfleet_blacklist_freezes_total"), 0.0);
    }
    let codes = answers(first, count);
    let wrong = (0..count).filter(|n| (codes[*n] == 250) != (n % ONE_IN == 0));
    let wrong: Vec<_> = wrong.map(|n| (address(n), codes[n])).collect();
    assert_eq!(wrong, [], "each user is accepted, and no other");
    eventually("the users' mail", TIMEOUT, || postfix.mailbox().count() >= users * THRESHOLD);
    assert_eq!(postfix.mailbox().count(), users * THRESHOLD, "once each");

    // No sender is notified, and the trace is complete.
    let series = "mxfleet_dsns_total{kind=\"failed\",outcome=\"suppressed\",\
                  reason=\"not_authentic\"}";
    let mut suppressed = 0.0;
    for node in &fleet.nodes {
        suppressed += node.metric(series);
        assert_eq!(node.metric("mxfleet_trace_records_dropped_total"), 0.0);
        assert_eq!(node.queued(), 0, "no report waits either");
    }
    assert_eq!(suppressed, (guesses * THRESHOLD) as f64);
    assert!(!postfix.log().contains("too many errors"), "Postfix was not annoyed");
}

#[test]
fn postfix_gets_its_first_message_for_a_new_mailbox_through_an_attack() {
    let customer = Postfix::start("acme.test", &["new"]);
    let limits = vec![("guesses_queued_max", "10".to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &customer.address().to_string());
    let sender = Postfix::that_relays_to(node.smtp());
    let mut guesses = (0..).map(|number| format!("guess{number}@acme.test"));
    let mut attempt = || {
        let to: Vec<String> = guesses.by_ref().take(50).collect();
        let mut client = node.client();
        let replies = client.envelope(SENDER, &to.iter().map(String::as_str).collect::<Vec<_>>());
        assert!(replies.iter().all(|reply| [250, 450].contains(&reply.code)), "{replies:?}");
        if client.command("DATA").code == 354 {
            client.send(TEXT);
            assert_eq!(client.command(".").code, 250);
        }
        replies.iter().any(|reply| reply.code == 450)
    };
    // Only a burst fills the queue: the server catches up in the pauses of `eventually`.
    let mut is_deferred = || (0..20).any(|_| attempt());
    eventually("deferred guesses", SOON, &mut is_deferred);
    let reply = Smtp::greeted(sender.address()).deliver("a@first.test", &["new@acme.test"], TEXT);
    assert_eq!(reply.code, 250, "{reply:?}");
    eventually("an attempt of Postfix", SOON, || is_deferred() && sender.log().contains("status="));
    eventually("the message", 2 * SOON, || customer.mailbox().count() == 1);
    assert!(!sender.log().contains("status=bounced"), "{}", sender.log());
}
