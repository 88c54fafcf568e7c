//! Recipients that customers' servers reject are counted exactly once, despite crashes, and then
//! rejected by every node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{Rng, SOON, eventually};

const SECOND: Duration = Duration::from_secs(1);
const TEXT: &[u8] = b"Subject: to nobody\r\n\r\nhello\r\n";

/// Senders of rejected mail by recipient: what the fleet must have counted.
type Model = Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>;

/// A customer's server that rejects recipients whose names begin with `unknown`.
fn strict_server() -> (Sink, Model) {
    let model = Model::default();
    let seen = Arc::clone(&model);
    let senders: Mutex<HashMap<_, String>> = Mutex::default();
    let sink = Sink::scripted(move |step| {
        let mut senders = senders.lock();
        let connection = crate::support::sink::connection();
        match step {
            Step::Mail(sender) => {
                senders.insert(connection, inside(sender));
                Action::Default
            }
            Step::Rcpt(recipient) if inside(recipient).starts_with("unknown") => {
                let sender = senders[&connection].clone();
                seen.lock().entry(inside(recipient)).or_default().insert(sender);
                Action::Reply("550 5.1.1 User unknown".to_owned())
            }
            _ => Action::Default,
        }
    });
    (sink, model)
}

fn inside(argument: &str) -> String {
    argument.trim_start_matches('<').split('>').next().unwrap().to_owned()
}

/// A fleet of three nodes with this customer's server.
fn fleet(sink: &Sink, settings: &[(&str, &str)]) -> Fleet {
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &sink.route());
    for (name, value) in settings {
        fleet.nodes[0].admin(&["settings", "set", name, value]);
    }
    fleet.await_same_state();
    fleet
}

fn rcpt(node: &Node, to: &str) -> (u16, String) {
    let replies = node.client().envelope("a@sender.test", &[to]);
    (replies[1].code, replies[1].text.clone())
}

fn show(node: &Node, address: &str) -> Value {
    node.json(&["blacklist", "show", address])
}

fn counted(node: &Node, address: &str) -> usize {
    show(node, address)["rejections"].as_array().unwrap().len()
}

/// Send this number of messages that are rejected, spread over the nodes, and wait for each count.
fn fail(fleet: &Fleet, to: &str, times: std::ops::Range<usize>) {
    for n in times {
        let node = &fleet.nodes[n % 3];
        let reply = node.client().deliver(&format!("s{n}@sender.test"), &[to], TEXT);
        assert_eq!(reply.code, 250, "{reply:?}");
        if n % 10 < 9 {
            eventually("a rejection that counts", SOON, || counted(node, to) == n % 10 + 1);
        }
    }
}

/// Wait until every node has this reply code for RCPT.
fn await_answer(fleet: &Fleet, to: &str, code: u16) {
    for node in &fleet.nodes {
        eventually(&format!("{code} for {to}"), SOON, || rcpt(node, to).0 == code);
    }
}

#[test]
fn ten_rejections_list_a_recipient_on_every_node_and_ten_more_list_it_again() {
    let (sink, _) = strict_server();
    let fleet = fleet(&sink, &[("blacklist.window", "60s"), ("blacklist.hold", "8s")]);
    let (to, given) = ("unknown-x@acme.test", "Unknown-X@ACME.test");
    for _ in 0..2 {
        fail(&fleet, to, 0..9);
        for node in &fleet.nodes {
            eventually("nine everywhere", SOON, || counted(node, to) == 9);
            assert_eq!(rcpt(node, given).0, 250, "nine are not enough");
        }
        fail(&fleet, to, 9..10);
        await_answer(&fleet, given, 550);
        let expected = "5.7.1 <Unknown-X@ACME.test>... too many failures for this recipient";
        assert_eq!(rcpt(&fleet.nodes[1], given).1, expected);
        let entry = show(&fleet.nodes[2], given);
        let until: jiff::Timestamp = entry["until"].as_str().unwrap().parse().unwrap();
        assert_eq!(entry["listed"], true);
        let rejections = entry["rejections"].as_array().unwrap();
        let nodes: BTreeSet<_> = rejections.iter().map(|r| r["node"].as_str().unwrap()).collect();
        assert_eq!(nodes, BTreeSet::from(["mx1", "mx2", "mx3"]));
        assert!(rejections.iter().all(|r| r["reply"] == "550 5.1.1 User unknown"), "{entry:#}");
        // Further attempts of rejected senders neither count nor extend the listing.
        eventually("the end of the hold", SOON, || {
            let before = jiff::Timestamp::now();
            let refused = rcpt(&fleet.nodes[0], given).0 == 550;
            assert!(refused || jiff::Timestamp::now() >= until, "listed until {until}");
            // The time is shown in whole seconds.
            assert!(!refused || before < until + SECOND, "still refused after {until}");
            !refused
        });
        assert_eq!(show(&fleet.nodes[0], to)["listed"], false);
    }
}

#[test]
fn a_listing_by_any_node_reaches_every_node() {
    let (sink, _) = strict_server();
    let fleet = fleet(&sink, &[("blacklist.threshold", "1")]);
    for (n, node) in fleet.nodes.iter().enumerate() {
        let to = format!("unknown-{n}@acme.test");
        assert_eq!(node.client().deliver("a@sender.test", &[&to], TEXT).code, 250);
        await_answer(&fleet, &to, 550);
    }
}

#[test]
fn other_recipients_are_unaffected_and_operators_can_pardon_and_exempt() {
    let (sink, _) = strict_server();
    let fleet = fleet(&sink, &[]);
    let to = "unknown-y@acme.test";
    fail(&fleet, to, 0..10);
    await_answer(&fleet, to, 550);
    let [first, second, third] = &fleet.nodes[..] else { panic!("three nodes") };

    let mut client = first.client();
    let replies = client.envelope("a@sender.test", &["one@acme.test", to, "two@acme.test"]);
    let codes: Vec<_> = replies.iter().map(|reply| reply.code).collect();
    assert_eq!(codes, [250, 250, 550, 250]);
    client.command("DATA");
    client.send(b"Subject: x\r\n\r\nhello\r\n.\r\n");
    assert_eq!(client.reply().code, 250);
    let got = sink.await_count(1, SOON);
    assert_eq!(got[0].to(), ["one@acme.test", "two@acme.test"]);

    let notified = first.notifications(&["--to", to, "--from", "s3@sender.test"]);
    assert_eq!(notified, ["failed not_authentic"]);
    let suppressed = "mxfleet_dsns_total{kind=\"failed\",outcome=\"suppressed\",\
                      reason=\"not_authentic\"}";
    assert_eq!(first.metric(suppressed), 4.0);

    let explained = second.json(&["explain", "rcpt", to]);
    assert_eq!((&explained["accepted"], &explained["check"]), (&false.into(), &"blacklist".into()));
    let listed = third.json(&["blacklist", "list"]);
    assert_eq!(listed[0]["address"], to);
    let stats = third.json(&["blacklist", "stats"]);
    assert_eq!((&stats["tracked"], &stats["listed"]), (&1.into(), &1.into()));
    assert!(first.metric("mxfleet_blacklist_hits_total") >= 1.0);

    second.admin(&["blacklist", "remove", to]);
    await_answer(&fleet, to, 250);
    assert_eq!(counted(first, to), 0);

    third.admin(&["blacklist", "allow", to, "--reason", "a friend"]);
    fail_uncounted(&fleet, to, 10);
    let entry = show(first, to);
    assert_eq!(
        (&entry["listed"], &entry["allowed"]["reason"]),
        (&false.into(), &"a friend".into())
    );
    assert_eq!(rcpt(second, to).0, 250);
    first.admin(&["blacklist", "disallow", to]);
    assert_eq!(show(first, to)["allowed"], Value::Null);
    for node in &fleet.nodes {
        eventually("the end of the exemption", SOON, || show(node, to)["allowed"].is_null());
        assert_eq!(rcpt(node, to).0, 250, "what happened while it was exempt was not counted");
    }
    fail(&fleet, to, 0..10);
    await_answer(&fleet, to, 550);
}

#[test]
fn a_domains_own_thresholds_apply_to_earlier_rejections_too() {
    let (sink, _) = strict_server();
    let fleet = fleet(&sink, &[]);
    let to = "unknown-z@acme.test";
    let [first, second, third] = &fleet.nodes[..] else { panic!("three nodes") };
    fail(&fleet, to, 0..4);
    for node in &fleet.nodes {
        eventually("four everywhere", SOON, || counted(node, to) == 4);
    }
    let set = |node: &Node, words: &[&str]| {
        let mut all = vec!["domain", "set", "acme.test"];
        all.extend(words);
        node.admin(&all);
    };
    set(second, &["--blacklist-threshold", "4"]);
    await_answer(&fleet, to, 550);
    set(third, &["--blacklist", "off"]);
    await_answer(&fleet, to, 250);
    fail_uncounted(&fleet, to, 6);
    assert_eq!(counted(first, to), 4, "nothing is counted in a domain whose blacklist is off");
    set(first, &["--blacklist", "on", "--blacklist-hold", "1s"]);
    await_answer(&fleet, to, 250);
    let row = second.json(&["domain", "show", "acme.test"]);
    let own = ["blacklist", "blacklist_threshold", "blacklist_window", "blacklist_hold"];
    let own = own.map(|name| row[name].clone());
    assert_eq!(own, [true.into(), 4.into(), Value::Null, "1s".into()]);
    set(first, &["--blacklist-threshold", "0", "--blacklist-hold", "0s"]);
    let row = first.json(&["domain", "show", "acme.test"]);
    assert!(row["blacklist_threshold"].is_null() && row["blacklist_hold"].is_null(), "{row:#}");
    let refused = first.try_admin(&["domain", "set", "acme.test", "--blacklist-window", "1y"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is not a duration"), "{refused:?}");
}

/// Send messages that are rejected, without waiting for the count.
fn fail_uncounted(fleet: &Fleet, to: &str, times: usize) {
    for n in 0..times {
        let node = &fleet.nodes[n % 3];
        assert_eq!(node.client().deliver("b@sender.test", &[to], TEXT).code, 250);
    }
    await_all_reported(fleet);
}

fn await_all_reported(fleet: &Fleet) {
    for node in &fleet.nodes {
        node.await_empty_queue(SOON);
        eventually("events that are counted", SOON, || {
            node.json(&["blacklist", "stats"])["unreported"] == 0
        });
    }
}

#[test]
fn kills_while_reporting_count_no_rejection_twice() {
    const ROUNDS: usize = 6;
    const ADDRESSES: usize = 8;
    /// Fewer than the threshold, so that each rejection counts.
    const EACH: usize = 9;
    let (sink, model) = strict_server();
    let mut fleet = fleet(&sink, &[]);
    let mut rng = Rng::new(7);
    for round in 0..ROUNDS {
        let servers: Vec<_> = fleet.nodes.iter().map(Node::smtp).collect();
        let sending = std::thread::spawn(move || send(round, ADDRESSES * EACH, &servers));
        // A kill at a random moment, while mail arrives.
        std::thread::sleep(Duration::from_millis(rng.below(400) as u64));
        let victim = if round % 2 == 0 { fleet.await_leader() } else { rng.below(3) };
        fleet.nodes[victim].kill();
        std::thread::sleep(Duration::from_millis(rng.below(300) as u64));
        fleet.nodes[victim].restart();
        sending.join().unwrap();
    }
    await_all_reported(&fleet);
    fleet.await_same_state();
    let model = model.lock().clone();
    let refused: usize = model.values().map(BTreeSet::len).sum();
    println!("{refused} refusals of {} addresses", model.len());
    assert!(model.len() == ROUNDS * ADDRESSES && refused > ROUNDS * ADDRESSES * EACH / 2);
    let mut counted = 0;
    for (address, senders) in &model {
        let entry = show(&fleet.nodes[0], address);
        let count = entry["rejections"].as_array().unwrap().len();
        assert!(count <= senders.len(), "{} messages: {entry:#}", senders.len());
        counted += count;
    }
    assert!(counted > refused / 2, "a kill loses only the buffer of one host: {counted}");
}

/// Send messages with different senders to the nodes that run.
fn send(round: usize, count: usize, servers: &[std::net::SocketAddr]) {
    for n in 0..count {
        let to = format!("unknown-{round}-{}@acme.test", n % (count / 9));
        let from = format!("s{round}-{n}@sender.test");
        // A client does not know the outcome when the node dies; the model does.
        let Ok(mut client) = crate::support::smtp::Smtp::open(servers[n % servers.len()]) else {
            continue;
        };
        if client.reply().code == 220 && client.command("EHLO client.test").code == 250 {
            client.deliver(&from, &[&to], TEXT);
        }
    }
}
