//! The three hosts that each release has frozen. `tests/e2e/freeze` describes the files.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use super::{file, releases};
use crate::support::fixtures::copies::{count, deferring};
use crate::support::fleet::Fleet;
use crate::support::message::assert_same;
use crate::support::node::{Node, Setup};
use crate::support::process::{output, with_clock_shifted_by};
use crate::support::sink::{Received, Sink, SinkOptions};
use crate::support::{Lock, SOON, eventually, scratch};

const ARCHIVE: &str = "fleet.tar.xz";

/// Fields of answers that depend on the moment of the question, or are sentences for people.
const NOT_STORED: [&str; 4] = ["age_seconds", "due_seconds", "problems", "impossible"];

/// The unpacked files of a release, with their hosts and the customers' servers.
struct Frozen {
    fleet: Fleet,
    /// The server of all domains but one. It defers all mail until `open` is called.
    server: Sink,
    is_down: Arc<AtomicBool>,
    /// The server of the domain with return paths, for which a workaround is stored.
    picky: Sink,
    facts: Value,
    folder: tempfile::TempDir,
}

/// Run a check for each release that has frozen a fleet.
fn for_each_fleet(setup: &Setup, check: impl Fn(&mut Frozen)) {
    // The frozen state has the ports of the hosts and of the servers.
    let _ports = Lock::take("frozen-fleet");
    let mut releases = releases();
    releases.retain(|release| release.join(ARCHIVE).exists());
    assert!(!releases.is_empty());
    for release in releases {
        println!("{}", release.display());
        check(&mut Frozen::unpack(&release, setup));
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

/// Hosts whose clocks show the moment after they were frozen.
fn stopped_hosts(folder: &Path, facts: &Value, setup: &Setup) -> Fleet {
    let frozen = UNIX_EPOCH + Duration::from_secs(facts["time"].as_u64().unwrap());
    let wrapper = with_clock_shifted_by(&format!("-{}", frozen.elapsed().unwrap().as_secs()));
    let host = |(name, address): (&String, &Value)| {
        Node::stopped(&Setup {
            name: Some(name.clone()),
            cluster: Some(text(address).parse().unwrap()),
            data_dir: Some(folder.join(name)),
            wrapper: wrapper.clone(),
            ..setup.clone()
        })
    };
    Fleet { nodes: facts["hosts"].as_object().unwrap().iter().map(host).collect() }
}

impl Frozen {
    fn unpack(release: &Path, setup: &Setup) -> Self {
        let folder = scratch();
        // The times of files are shifted with the clock, so the stored ones would seem years old.
        let path = folder.path().to_str().unwrap();
        output("tar", &["--touch", "-xf", &file(release, ARCHIVE), "-C", path]);
        let facts = std::fs::read(folder.path().join("facts.json")).unwrap();
        let facts: Value = serde_json::from_slice(&facts).unwrap();
        let listen = |name| Some(text(&facts[name]).parse().unwrap());
        let is_down = Arc::new(AtomicBool::new(true));
        let server = Sink::with(SinkOptions { listen: listen("server"), ..deferring(&is_down) });
        let picky =
            Sink::with(SinkOptions { listen: listen("picky_server"), ..Default::default() });
        let fleet = stopped_hosts(folder.path(), &facts, setup);
        Self { fleet, server, is_down, picky, facts, folder }
    }

    fn start(&mut self) {
        self.fleet.nodes.iter_mut().for_each(Node::begin);
        self.fleet.nodes.iter_mut().for_each(Node::await_ready);
        self.fleet.await_leader();
        self.fleet.await_same_state();
    }

    fn open(&self) {
        self.is_down.store(false, Ordering::Relaxed);
    }

    fn host(&self, name: &Value) -> &Node {
        self.fleet.nodes.iter().find(|node| name == node.name()).unwrap()
    }

    /// The frozen messages of one kind, of which there must be some.
    fn messages(&self, is_wanted: impl Fn(&Value) -> bool) -> Vec<Value> {
        let all = list(&self.facts["messages"]).iter();
        let wanted: Vec<_> = all.filter(|message| is_wanted(message)).cloned().collect();
        assert!(!wanted.is_empty());
        wanted
    }

    /// The frozen commands that begin with these words, with their answers.
    fn answers(&self, words: &[&str]) -> Vec<(Vec<&str>, &Value)> {
        let all = list(&self.facts["answers"]).iter();
        let pairs =
            all.map(|one| (list(&one["command"]).iter().map(text).collect(), &one["answer"]));
        let wanted: Vec<(Vec<_>, _)> =
            pairs.filter(|pair: &(Vec<_>, _)| pair.0.starts_with(words)).collect();
        assert!(!wanted.is_empty());
        wanted
    }

    /// Deliver all but the held mail, and check that the server then has exactly these messages.
    fn deliver_exactly(&self, messages: &[Value], held: usize) {
        let nodes = &self.fleet.nodes;
        eventually("the deliveries", SOON, || {
            nodes.iter().for_each(Node::retry_all);
            let queued: u64 = nodes.iter().map(Node::queued).sum();
            self.server.count() >= messages.len() && queued == held as u64
        });
        let received = self.server.received();
        let mut found: Vec<_> = received.iter().map(|one| (one.from(), one.to())).collect();
        let mut expected: Vec<_> =
            messages.iter().map(|one| (text(&one["from"]), vec![text(&one["to"])])).collect();
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "each message once, and only to the recipient that waits");
        messages.iter().for_each(|message| self.assert_intact(message, &received));
    }

    fn assert_intact(&self, message: &Value, received: &[Received]) {
        let (id, to) = (text(&message["id"]), text(&message["to"]));
        let mut frozen = std::fs::read(self.folder.path().join(format!("mail/{id}.eml"))).unwrap();
        if message["place"] == "quarantined" {
            // A release takes back the verdict, and changes nothing else.
            let text = String::from_utf8(frozen).unwrap();
            let verdict = text.lines().find(|line| line.starts_with("X-Spam-Status: Yes")).unwrap();
            let released = "X-Spam-Status: No, released from the quarantine";
            frozen = text.replacen(verdict, released, 1).into();
        }
        assert_same(to, &received.iter().find(|one| one.to() == [to]).unwrap().text, &frozen);
    }

    /// Deliver the queued mail: first that which is not on hold, and after a release the rest.
    fn deliver_queues(&self) -> Vec<Value> {
        let queued = self.messages(|one| one["place"] == "queued");
        let held = self.messages(|one| one["is_held"] == true);
        let free: Vec<_> = queued.iter().filter(|one| !held.contains(one)).cloned().collect();
        self.open();
        self.deliver_exactly(&free, held.len());
        for message in &held {
            self.fleet.nodes[0].admin(&["queue", "release", text(&message["id"])]);
        }
        self.deliver_exactly(&queued, 0);
        queued
    }

    /// Send a bounce to its return path, and wait until the host has ended it.
    fn bounce(&self, bounce: &Value, result: &str) {
        let (node, path) = (self.host(&bounce["host"]), text(&bounce["return_path"]));
        let reply = node.client().deliver("", &[path], text(&bounce["text"]).as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
        let line = node.await_log(&format!("to=<{path}>"));
        assert!(line.contains(result), "{line}");
    }
}

/// Where `found` differs from a frozen answer. A later program may add fields.
fn difference(found: &Value, frozen: &Value) -> Option<String> {
    match (found, frozen) {
        (Value::Object(_), Value::Object(fields)) => {
            let mut stored = fields.iter().filter(|(name, _)| !NOT_STORED.contains(&name.as_str()));
            stored
                .find_map(|(name, old)| Some(format!("/{name}{}", difference(&found[name], old)?)))
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            let mut pairs = new.iter().zip(old).enumerate();
            pairs.find_map(|(index, (new, old))| Some(format!("/{index}{}", difference(new, old)?)))
        }
        _ => (found != frozen).then(|| format!(" is {found}, not {frozen}")),
    }
}

/// Remove the rows of statistics without mail, which come and go as time passes.
fn without_idle_rows(stats: &Value) -> Value {
    let has_mail = |row: &&Value| {
        let counts = ["accepted", "delivered", "failed", "removed"].map(|name| &row[name]);
        counts.iter().any(|count| **count != 0) || row["rejected"] != json!({})
    };
    let mut stats = stats.clone();
    stats["rows"] = list(&stats["rows"]).iter().filter(has_mail).cloned().collect();
    stats
}

/// 1.0.0-rc.3 answers with the history of a message, and yet that it has found nothing.
fn with_history_as_found(trace: &Value) -> Value {
    let mut trace = trace.clone();
    if !list(&trace["histories"]).is_empty() {
        trace["is_found"] = true.into();
    }
    trace
}

/// Wait for a frozen answer, as far as `view` shows it. A host that has just started may not reach
/// the others yet.
fn await_answer(node: &Node, command: &[&str], frozen: &Value, view: fn(&Value) -> Value) {
    let words = [&["--output", "json"], command].concat();
    eventually(&format!("the frozen answer of {} to {command:?}", node.name()), SOON, || {
        let found = serde_json::from_slice(&node.try_admin(&words).stdout);
        let Ok(found) = found else { return false };
        difference(&view(&found), &view(frozen)).inspect(|at| println!("{at}")).is_none()
    });
}

/// The trace of recipients whose delivery has ended. Those that still wait begin with `late`.
fn final_results(trace: &Value) -> Value {
    let ended = list(&trace["rows"]).iter().filter(|row| !text(&row["to"]).starts_with("late"));
    ended
        .map(|row| json!(["host", "at", "id", "to", "status", "reply"].map(|name| &row[name])))
        .collect()
}

fn rejections(node: &Node, bounce: &Value) -> usize {
    list(&node.json(&["blacklist", "show", text(&bounce["address"])])["rejections"]).len()
}

#[test]
fn the_hosts_of_each_release_keep_their_state_queues_copies_trace_and_statistics() {
    // An attempt would change the answers.
    for_each_fleet(&Setup { is_paused: true, ..Setup::default() }, |frozen| {
        frozen.start();
        let export = file(frozen.folder.path(), "export.toml");
        for node in &frozen.fleet.nodes {
            node.admin(&["apply", "--dry-run", "--prune", &export]);
            assert_eq!(node.admin(&["export"]), std::fs::read_to_string(&export).unwrap());
        }
        for ((command, answer), node) in
            frozen.answers(&[]).iter().zip(frozen.fleet.nodes.iter().cycle())
        {
            let view = match command[0] {
                "stats" => without_idle_rows,
                "trace" => with_history_as_found,
                _ => Value::clone,
            };
            await_answer(node, command, answer, view);
        }
        for node in &frozen.fleet.nodes {
            let copies = frozen.facts["copies"][node.name()].as_f64().unwrap();
            eventually("the copies", SOON, || node.metric("mxfleet_message_copies") == copies);
            // A repair would hide that a host has not read its own spool.
            assert_eq!([count(node, "stored"), count(node, "taken_over")], [0.0; 2]);
        }
    });
}

#[test]
fn the_queued_kept_and_quarantined_mail_of_each_release_is_delivered_once_and_intact() {
    for_each_fleet(&Setup::default(), |frozen| {
        frozen.start();
        let mut delivered = frozen.deliver_queues();
        let node = &frozen.fleet.nodes[0];
        for (place, option) in [("kept", "--failed"), ("quarantined", "--quarantined")] {
            for message in frozen.messages(|one| one["place"] == place) {
                node.admin(&["queue", "retry", option, text(&message["id"])]);
                delivered.push(message);
            }
            frozen.deliver_exactly(&delivered, 0);
            assert_eq!(node.json(&["queue", "list", option]), json!([]));
        }
        for node in &frozen.fleet.nodes {
            eventually("no copies", SOON, || node.metric("mxfleet_message_copies") == 0.0);
        }
    });
}

#[test]
fn the_kept_mail_of_each_release_gets_a_copy_and_survives_its_host_under_its_old_id() {
    for_each_fleet(&Setup::default(), |frozen| {
        frozen.start();
        let mut delivered = frozen.deliver_queues();
        let kept = frozen.messages(|one| one["place"] == "kept" || one["place"] == "quarantined");
        frozen.fleet.nodes[0].try_admin(&["cluster", "finalize"]);
        eventually("the copies", SOON, || {
            let copies = frozen.fleet.nodes.iter().map(|it| it.metric("mxfleet_spool_kept_copies"));
            copies.sum::<f64>() == kept.len() as f64
        });
        let lost = &kept[0]["host"];
        frozen.fleet.nodes.retain(|node| lost != node.name());
        let (node, retire) = (&frozen.fleet.nodes[0], ["host", "retire", text(lost), "--force"]);
        eventually("the retirement", SOON, || node.try_admin(&retire).status.success());
        for message in kept {
            let option = if message["place"] == "kept" { "--failed" } else { "--quarantined" };
            let retry = ["queue", "retry", option, text(&message["id"])];
            eventually("the takeover", SOON, || node.try_admin(&retry).status.success());
            delivered.push(message);
        }
        frozen.deliver_exactly(&delivered, 0);
    });
}

#[test]
fn a_drain_moves_the_kept_mail_of_each_release_or_says_that_it_waits_for_the_upgrade() {
    for_each_fleet(&Setup::default(), |frozen| {
        frozen.start();
        let mut delivered = frozen.deliver_queues();
        let kept = frozen.messages(|one| one["place"] == "kept" || one["place"] == "quarantined");
        let drained = text(&kept[0]["host"]);
        let other = frozen.fleet.nodes.iter().position(|node| node.name() != drained).unwrap();
        let node = &frozen.fleet.nodes[other];
        let row = || node.json(&["host", "show", drained]);
        node.admin(&["host", "drain", drained]);
        eventually("the reason or the end", SOON, || {
            let row = row();
            row["drain"]["waits_for"].to_string().contains("`mxfleet cluster finalize`")
                || row["retired_empty"] == true
        });
        node.try_admin(&["cluster", "finalize"]);
        eventually("the end", 3 * SOON, || row()["retired_empty"] == true);
        frozen.fleet.nodes.retain(|node| node.name() != drained);
        for option in ["--failed", "--quarantined"] {
            frozen.fleet.nodes[0].admin(&["queue", "retry", option, "--all"]);
        }
        delivered.extend(kept);
        frozen.deliver_exactly(&delivered, 0);
    });
}

/// The lost host never starts, so only what the release has stored on the others can replace it. It
/// is the one that had itself taken over mail.
#[test]
fn the_copies_and_trace_logs_of_each_release_replace_a_lost_host() {
    for_each_fleet(&Setup::default(), |frozen| {
        let lost = frozen.messages(|one| one["host"] != one["accepted_by"])[0]["host"].clone();
        frozen.fleet.nodes.retain(|node| lost != node.name());
        frozen.start();
        let (nodes, retire) = (&frozen.fleet.nodes, ["host", "retire", text(&lost), "--force"]);
        eventually("the retirement", SOON, || nodes[0].try_admin(&retire).status.success());
        let owned = frozen.messages(|one| one["place"] == "queued" && one["host"] == lost);
        eventually("the takeover", SOON, || {
            nodes.iter().map(|node| count(node, "taken_over")).sum::<f64>() == owned.len() as f64
        });
        for (command, answer) in frozen.answers(&["trace", "--since"]) {
            await_answer(&nodes[0], &command, answer, final_results);
        }
        frozen.deliver_queues();
    });
}

#[test]
fn the_local_store_and_the_return_paths_of_each_release_have_their_effect() {
    for_each_fleet(&Setup::default(), |frozen| {
        frozen.start();
        frozen.deliver_queues();
        let [processed, awaited] =
            ["processed", "awaited"].map(|kind| &frozen.facts["bounces"][kind]);
        let (node, before) = (frozen.host(&awaited["host"]), frozen.server.count());
        frozen.bounce(processed, "ignored: seen_before");
        frozen.bounce(awaited, &format!("{} of ", text(&awaited["address"])));
        node.await_empty_queue(SOON);
        let passed_on = frozen.server.await_count(before + 1, SOON).split_off(before);
        let [bounce] = &passed_on[..] else { panic!("not one bounce: {passed_on:?}") };
        // Only `returns` has the sender and the header of that message.
        assert_eq!((bounce.from(), bounce.to()), ("", vec!["boss@acme.test"]));
        let subject = format!("Subject: for {}\r\n", text(&awaited["address"]));
        assert!(String::from_utf8_lossy(&bounce.text).contains(&subject));
        eventually("the rejection", SOON, || rejections(node, awaited) == 1);
        assert_eq!(rejections(node, processed), 1);

        // This server now accepts SIZE, so only the stored workaround makes the host omit it.
        let reply = node.client().deliver("carol@partner.test", &["new@verp.test"], b"\r\nx\r\n");
        assert_eq!(reply.code, 250, "{reply:?}");
        let mail = frozen.picky.await_count(1, SOON).remove(0).mail;
        assert!(!mail.contains("SIZE=") && bounce.mail.contains("SIZE="), "{mail}");
    });
}
