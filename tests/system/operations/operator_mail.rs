//! Mail to the operators of a fleet: swaks sends it, and a Postfix outside the fleet receives it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use crate::support::dns::{NameServer, Software};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::process::{attempt_with, output};
use crate::support::sink::Sink;
use crate::support::{Rng, SOON, eventually};
use serde_json::Value;

const TEXT: &str = "From: Jane <ops@acme.test>\r\nTo: <support@relay.example>\r\n\
    Subject: =?utf-8?Q?St=C3=B6rung?=\r\nMessage-ID: <1@acme.test>\r\n\
    Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n\r\n\
    mail is stück\r\n.a dot\r\n";

/// acme.test is a customer whose SPF record allows this machine; the operators are at ops.test.
struct World {
    operators: Postfix,
    customer: Sink,
    names: NameServer,
    /// Python needs a moment for each copy.
    parsed: RefCell<HashMap<String, Value>>,
}

impl World {
    fn new() -> Self {
        let operators = Postfix::start("ops.test", &["ops"]);
        let zones = [
            ("acme.test", "@ TXT \"v=spf1 ip4:127.0.0.1 -all\""),
            ("ops.test", "@ MX 10 mail\nmail A 127.0.0.1"),
            ("evil.test", "@ MX 0 .\n@ TXT \"v=spf1 ip4:127.0.0.1 -all\""),
        ];
        let names = NameServer::start(Software::Bind, &zones);
        Self { operators, customer: Sink::start(), names, parsed: RefCell::default() }
    }

    fn setup(&self, setup: Setup) -> Setup {
        let mx_port = Some(self.operators.address().port());
        let limits = vec![("probe_pause_min", "\"200ms\"".to_owned())];
        Setup { dns: Some(self.names.address()), mx_port, limits, ..setup }
    }

    fn serve(&self, node: &Node) {
        node.serve("acme.test", &self.customer.route());
        for (name, value) in [
            ("service.domain", "relay.example"),
            ("service.operators", "ops@ops.test"),
            ("queue.retry_min", "200ms"),
        ] {
            node.admin(&["settings", "set", name, value]);
        }
    }

    /// The operators' copy, parsed by Python and raw.
    fn copies(&self) -> Vec<(Value, String)> {
        let mail = self.operators.mailbox().mail().into_iter();
        mail.map(|bytes| {
            let text = String::from_utf8(bytes).unwrap();
            let mut known = self.parsed.borrow_mut();
            let copy = known.entry(text.clone()).or_insert_with(|| parsed(&text)).clone();
            (copy, text)
        })
        .collect()
    }

    fn await_copy(&self, subject: &str) -> (Value, String) {
        let mut found = None;
        eventually(&format!("a copy of {subject}"), SOON, || {
            let is_it = |(copy, _): &(Value, String)| copy["subject"] == subject;
            found = self.copies().into_iter().find(is_it);
            found.is_some()
        });
        found.unwrap()
    }
}

fn parsed(copy: &str) -> Value {
    const SCRIPT: &str = r#"
import email, email.policy, json, sys
m = email.message_from_bytes(sys.stdin.buffer.read(), policy=email.policy.default)
def defects(part):
    yield from (str(d) for d in part.defects)
    if part.is_multipart():
        for inner in part.get_payload():
            yield from defects(inner)
parts = m.get_payload() if m.is_multipart() else []
print(json.dumps({
    "type": m.get_content_type(), "subject": m["Subject"], "from": m["From"], "to": m["To"],
    "reply_to": m["Reply-To"], "auto": m["Auto-Submitted"], "path": m["Return-Path"],
    "parts": [p.get_content_type() for p in parts],
    "words": parts[0].get_content() if parts else None,
    "inner": parts[1].get_payload(0)["Message-ID"] if len(parts) > 1 else None,
    "defects": list(defects(m)),
}))
"#;
    let done = attempt_with(&["python3", "-c", SCRIPT].map(str::to_owned), copy);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    serde_json::from_slice(&done.stdout).unwrap()
}

/// Send with swaks.
fn swaks(node: &Node, from: &str, to: &str, subject: &str) {
    let server = node.smtp();
    let header = format!("From: <{from}>\nTo: <{to}>\nSubject: {subject}\n\nmail is stuck\n");
    output(
        "swaks",
        &[
            "--server",
            &server.ip().to_string(),
            "--port",
            &server.port().to_string(),
            "--from",
            from,
            "--to",
            to,
            "--data",
            &header,
        ],
    );
}

#[test]
fn operators_get_the_message_as_an_attachment() {
    let world = World::new();
    let node = Node::with(&world.setup(Setup::default()));
    world.serve(&node);
    let reply = node.client().deliver("ops@acme.test", &["SUPPORT@relay.example"], TEXT.as_bytes());
    assert_eq!(reply.code, 250, "{reply:?}");
    let id = reply.line().rsplit(' ').next().unwrap().to_owned();

    let (copy, text) = world.await_copy("[support] Störung");
    assert_eq!(copy["parts"], serde_json::json!(["text/plain", "message/rfc822"]), "{text}");
    for (field, expected) in [
        ("type", "multipart/mixed"),
        ("from", "SUPPORT@relay.example"),
        ("to", "ops@ops.test"),
        ("reply_to", "ops@acme.test"),
        ("auto", "auto-generated"),
        ("path", "<>"),
        ("inner", "<1@acme.test>"),
    ] {
        assert_eq!(copy[field], expected, "{field}: {text}");
    }
    assert_eq!(copy["defects"], serde_json::json!([]), "{text}");
    assert!(text.contains(&TEXT.replace("\r\n", "\n")), "as it came: {text}");
    let words = copy["words"].as_str().unwrap();
    assert!(words.contains(&format!("as {id}.")), "{words}");

    swaks(&node, "ops@acme.test", "noc@mx1.relay.example", "second");
    world.await_copy("[noc] second");
    node.await_empty_queue(SOON);
    assert_eq!(world.customer.count(), 0, "the author gets no mail");
}

#[test]
fn mail_of_any_sender_is_forwarded_but_not_in_a_loop() {
    let world = World::new();
    let node = Node::with(&world.setup(Setup::default()));
    world.serve(&node);
    let deliver = |from: &str, text: &str| {
        let reply = node.client().deliver(from, &["security@relay.example"], text.as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
    };
    deliver("ops@evil.test", &TEXT.replace("St=C3=B6rung", "forged"));
    deliver("", "From: ops@acme.test\r\nSubject: null\r\n\r\nx\r\n");
    for subject in ["forged", "null"] {
        world.await_copy(&format!("[security] {subject}"));
    }
    // A forwarded message that returns is not forwarded again.
    let copies = world.copies().len();
    deliver("", "Delivered-To: Security@relay.example\r\nSubject: back\r\n\r\nx\r\n");
    node.await_empty_queue(SOON);
    assert_eq!((world.copies().len(), world.customer.count()), (copies, 0));
    node.await_log("dsn=5.4.6, status=bounced");
    assert_eq!(node.metric("mxfleet_operator_mail_received_total{role=\"security\"}"), 3.0);
}

#[test]
fn without_operators_their_mail_is_deferred_and_nothing_else_is_relayed() {
    let world = World::new();
    let node = Node::with(&world.setup(Setup::default()));
    node.serve("acme.test", &world.customer.route());
    node.admin(&["settings", "set", "service.domain", "relay.example"]);
    let rcpt = |to: &str| {
        let mut client = node.client();
        client.command("MAIL FROM:<s@elsewhere.test>");
        let answered = client.command(&format!("RCPT TO:<{to}>")).line();
        let explained = node.json(&["explain", "rcpt", to, "--from", "s@elsewhere.test"]);
        assert_eq!(explained["reply"], answered.as_str(), "{to}");
        (answered, explained["check"].as_str().unwrap().to_owned())
    };
    let (answer, check) = rcpt("support@relay.example");
    assert!(answer.starts_with("450 4.3.5 <support@relay.example>: no operators"), "{answer}");
    assert_eq!(check, "role_address");
    for to in ["Postmaster", "postmaster@mx1.relay.example", "postmaster@relay.example"] {
        assert!(rcpt(to).0.starts_with("250"), "{to} is always taken, and waits in our queue");
    }
    for (value, words) in [
        ("boss@acme.test", "is in a domain of customer acme"),
        ("boss@relay.example", "is in the service's own domain"),
        ("boss", "at most 8 mail addresses"),
    ] {
        let done = node.try_admin(&["settings", "set", "service.operators", value]);
        let printed = String::from_utf8_lossy(&done.stderr).into_owned();
        assert!(!done.status.success() && printed.contains(words), "{value}: {printed}");
    }
    node.admin(&["settings", "set", "service.operators", "ops@ops.test"]);
    for to in ["support@relay.example", "Trouble@MX1.relay.example", "Postmaster"] {
        let (answer, check) = rcpt(to);
        assert!(answer.starts_with("250") && check == "role_address", "{to}: {answer} {check}");
    }
    for to in
        ["user@relay.example", "ops@ops.test", "support+x@relay.example", "a@mx1.relay.example"]
    {
        let (answer, check) = rcpt(to);
        assert!(answer.starts_with("550 5.7.1") && check == "served_domain", "{to}: {answer}");
    }
    assert_eq!(rcpt("postmaster@acme.test").1, "all", "a customer's is the customer's");
    node.admin(&["settings", "set", "service.operators", ""]);
    assert!(rcpt("support@relay.example").0.starts_with("450"));
}

#[test]
fn trouble_reports_arrive_with_one_node_of_three_and_after_a_cold_start() {
    let world = World::new();
    let setup = |name: &str| world.setup(on_loopback(name));
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    world.serve(&fleet.nodes[0]);
    fleet.await_same_state();
    for (number, node) in fleet.nodes.iter().enumerate() {
        swaks(node, "ops@acme.test", "trouble@relay.example", &format!("whole {number}"));
        world.await_copy(&format!("[trouble] whole {number}"));
    }
    fleet.nodes[0].kill();
    fleet.nodes[1].kill();
    let last = &mut fleet.nodes[2];
    swaks(last, "ops@acme.test", "trouble@relay.example", "no quorum");
    world.await_copy("[trouble] no quorum");
    last.kill();
    last.restart();
    swaks(last, "ops@acme.test", "trouble@relay.example", "cold start");
    world.await_copy("[trouble] cold start");
    last.await_empty_queue(SOON);
    assert_eq!(last.metric("mxfleet_operator_mail_received_total{role=\"trouble\"}"), 1.0);
}

#[test]
fn a_stranger_cannot_flood_the_operators_and_a_contact_still_reaches_them() {
    let world = World::new();
    let node = Node::with(&world.setup(Setup::default()));
    world.serve(&node);
    let mut client = node.client();
    let mut accepted = 0;
    let deferred = (0..2000).find_map(|n| {
        let text = format!("From: x{n}@evil.test\r\nSubject: everything is down {n}\r\n\r\nx\r\n");
        let reply = client.deliver("", &["trouble@relay.example"], text.as_bytes());
        accepted += usize::from(reply.code == 250);
        (reply.code != 250).then_some(reply)
    });
    let deferred = deferred.expect("there is a limit");
    assert!(deferred.is(450, "4.7.1") && accepted <= 100, "{accepted}: {deferred:?}");
    node.await_empty_queue(SOON);
    let copies = world.copies().len();
    assert!(copies <= accepted, "{copies} copies of {accepted} messages");

    // A customer's contact, authenticated by SPF, with a message that is too large to copy.
    let text = format!("{TEXT}{}", "0123456789\r\n".repeat(300_000));
    let reply = node.client().deliver("ops@acme.test", &["trouble@relay.example"], text.as_bytes());
    assert_eq!(reply.code, 250, "{reply:?}");
    let (copy, text) = world.await_copy("[trouble] Störung");
    assert!((900_000..1_100_000).contains(&text.len()), "{}", text.len());
    assert!(copy["words"].as_str().unwrap().contains("The first 1048576 of"), "{copy}");
}

/// Number of kills while messages are forwarded.
const KILLS: usize = 8;

/// The Message-IDs of the copies of each subject.
type Ids = BTreeMap<String, BTreeSet<String>>;

fn field<'t>(text: &'t str, name: &str) -> &'t str {
    text.lines().find_map(|line| line.strip_prefix(name)).unwrap()
}

fn assert_once(what: &str, ids: &Ids) {
    let twice: Vec<_> = ids.iter().filter(|(_, ids)| ids.len() > 1).collect();
    assert!(twice.is_empty(), "written twice: {what} {twice:?}");
}

#[test]
fn kills_while_forwarding_neither_lose_nor_repeat_operator_mail() {
    let world = World::new();
    let mut setup = world.setup(Setup::default());
    setup.limits.push(("role_messages_max", "100000".to_owned()));
    let mut node = Node::with(&setup);
    world.serve(&node);
    let mut rng = Rng::new(11);
    let mut sent = BTreeSet::new();
    let mut send = |node: &Node, round: &str, count: usize| {
        let mut client = node.client();
        for number in 0..count {
            let subject = format!("{round}n{number}");
            let text = TEXT.replace("=?utf-8?Q?St=C3=B6rung?=", &subject);
            let from = format!("{subject}@acme.test");
            let reply = client.deliver(&from, &["trouble@relay.example"], text.as_bytes());
            assert_eq!(reply.code, 250, "{reply:?}");
            sent.insert(subject);
        }
    };
    send(&node, "before", 5);
    node.await_empty_queue(SOON);
    for round in 0..KILLS {
        send(&node, &format!("r{round}"), 10);
        // The delay before the kill is random.
        std::thread::sleep(Duration::from_millis(rng.roll() % 80));
        node.kill();
        node.restart();
    }
    node.await_empty_queue(Duration::from_secs(120));
    send(&node, "after", 5);
    node.await_empty_queue(SOON);

    // A kill between the server's reply and its record repeats a message with the same ID, but not
    // an earlier one.
    let repeats_max = sent.len();
    world.operators.await_empty_queue();
    let mail = world.operators.mailbox().mail();
    assert!(mail.len() <= sent.len() + repeats_max, "{} copies", mail.len());
    let mut copies = Ids::new();
    for mail in mail {
        let text = String::from_utf8(mail).unwrap();
        let subject = field(&text, "Subject: [trouble] ").to_owned();
        copies.entry(subject).or_default().insert(field(&text, "Message-ID: ").to_owned());
    }
    assert_eq!(copies.keys().cloned().collect::<BTreeSet<_>>(), sent, "all are handed on");
    assert_once("copies", &copies);
}

#[test]
fn mail_for_the_postmaster_of_a_lost_host_arrives_after_the_takeover() {
    let world = World::new();
    let mut setups = ["mx1", "mx2", "mx3"].map(|name| world.setup(on_loopback(name)));
    setups[0].is_paused = true;
    let mut fleet = Fleet::with(&setups);
    world.serve(&fleet.nodes[0]);
    fleet.nodes[0].admin(&["settings", "set", "spool.copies", "require"]);
    let (to, text) = (["postmaster@mx1.relay.example"], b"Subject: orphan\r\n\r\nhello\r\n");
    assert_eq!(fleet.nodes[0].client().deliver("a@evil.test", &to, text).code, 250);
    fleet.nodes[0].kill();
    let retire = ["host", "retire", "mx1", "--force"];
    eventually("a leader", SOON, || fleet.nodes[1].try_admin(&retire).status.success());
    world.await_copy("[postmaster] orphan");
}
