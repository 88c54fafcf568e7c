//! VERP: servers that accept all mail and bounce it later. Genuine bounces count once, forged ones
//! never.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::sink::{Received, Sink};
use crate::support::{Rng, SOON, eventually};

const ALLOWED: &str = "@ TXT \"v=spf1 ip4:127.0.0.1 -all\"";
const TEXT: &str = "From: <x@acme.test>\r\nSubject: a question\r\nMessage-ID: <1@acme.test>\r\n\r\n\
                    the body\r\n";

/// acme.test sends mail to bravo.test, which accepts everything and has VERP enabled.
struct World {
    node: Node,
    writers: Sink,
    taker: Sink,
    _names: NameServer,
}

impl World {
    fn new() -> Self {
        Self::with(Vec::new())
    }

    fn with(limits: Vec<(&'static str, String)>) -> Self {
        let (writers, taker) = (Sink::start(), Sink::start());
        let names = NameServer::start(Software::Bind, &[("acme.test", ALLOWED)]);
        let node = Node::with(&Setup { dns: Some(names.address()), limits, ..Setup::default() });
        node.serve("acme.test", &writers.route());
        node.serve("bravo.test", &taker.route());
        node.admin(&["domain", "set", "bravo.test", "--return-path", "verp"]);
        Self { node, writers, taker, _names: names }
    }

    /// The message that the server of bravo.test received for one recipient.
    fn taken(&self, from: &str, to: &str) -> Received {
        let before = self.taker.count();
        let reply = self.node.client().deliver(from, &[to], TEXT.as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
        self.taker.await_count(before + 1, SOON).pop().unwrap()
    }

    /// Send a bounce from that server. Returns the reply to the final dot, or the first rejection.
    fn report(&self, path: &str, text: &str) -> u16 {
        let code = self.node.client().deliver("", &[path], text.as_bytes()).code;
        self.node.await_empty_queue(SOON);
        code
    }

    fn rejections(&self, address: &str) -> usize {
        let shown = self.node.json(&["blacklist", "show", address]);
        shown["rejections"].as_array().map_or(0, Vec::len)
    }

    /// Wait until the fleet has counted this number of rejections of an address.
    fn await_rejections(&self, address: &str, count: usize) {
        eventually("rejections", SOON, || self.rejections(address) == count);
    }

    /// Rejections that this node has to report to the fleet; complete when the queue is empty.
    fn events(&self) -> f64 {
        self.node.metric("mxfleet_blacklist_events_total{kind=\"rejected\"}")
    }

    /// The result of the newest message to an address.
    fn last_reply(&self, to: &str) -> String {
        self.node.json(&["trace", "--to", to])["rows"][0]["reply"].as_str().unwrap().to_owned()
    }
}

/// A bounce in a common format.
fn unknown(recipient: &str) -> String {
    report_of(recipient, "failed", "5.1.1", "550 5.1.1 User unknown")
}

fn report_of(recipient: &str, action: &str, status: &str, diagnostic: &str) -> String {
    format!(
        "From: MAILER-DAEMON@mail.bravo.test\r\nSubject: Undelivered\r\nMIME-Version: 1.0\r\n\
         Content-Type: multipart/report; report-type=delivery-status; boundary=b\r\n\r\n\
         --b\r\nContent-Type: text/plain\r\n\r\nIt failed.\r\n\
         --b\r\nContent-Type: message/delivery-status\r\n\r\nReporting-MTA: dns; bravo.test\r\n\r\n\
         Final-Recipient: rfc822; {recipient}\r\nAction: {action}\r\nStatus: {status}\r\n\
         Diagnostic-Code: smtp; {diagnostic}\r\n\r\n--b--\r\n"
    )
}

#[test]
fn only_domains_with_verp_get_our_return_paths() {
    let world = World::new();
    let relayed = world.taken("someone@client.test", "user@bravo.test");
    let (local_part, domain) = relayed.from().split_once('@').unwrap();
    assert!(local_part.starts_with("rp-") && local_part.len() <= 64, "{local_part}");
    assert_eq!(domain, "mx1.relay.example");
    assert_eq!(relayed.original(), TEXT.as_bytes(), "nothing else has changed");
    assert_eq!(world.taken("", "user@bravo.test").from(), "", "the null sender stays");
    let shown = world.node.json(&["domain", "show", "bravo.test"]);
    assert_eq!(shown["return_path"], "verp");

    let to = ["a@bravo.test", "b@bravo.test", "c@bravo.test"];
    let before = world.taker.count();
    world.node.client().deliver("someone@client.test", &to, TEXT.as_bytes());
    let copies = world.taker.await_count(before + 3, SOON).split_off(before);
    let paths: BTreeSet<&str> = copies.iter().map(Received::from).collect();
    let mut reached: Vec<&str> = copies.iter().flat_map(|copy| copy.to()).collect();
    reached.sort_unstable();
    assert_eq!((paths.len(), reached), (3, to.to_vec()), "one for each recipient");

    world.node.admin(&["domain", "set", "bravo.test", "--return-path", "plain"]);
    assert_eq!(world.taken("someone@client.test", "user@bravo.test").from(), "someone@client.test");
    assert_eq!(world.report(relayed.from(), &unknown("user@bravo.test")), 250, "it is still good");
    world.await_rejections("user@bravo.test", 1);
    let bad = world.node.try_admin(&["domain", "set", "none.test", "--return-path", "verp"]);
    assert_eq!(bad.status.code(), Some(1));
}

#[test]
fn a_genuine_bounce_counts_once_and_others_never() {
    let world = World::new();
    let path = world.taken("someone@client.test", "jane@bravo.test").from().to_owned();
    for (text, result) in [
        (unknown("john@bravo.test"), "ignored: other_recipient"),
        (unknown("jane@acme.test"), "ignored: other_recipient"),
        ("Subject: hello\r\n\r\nnot a report\r\n".to_owned(), "ignored: not_a_report"),
        ("\0\u{1}\r\n\r\n".replace('\0', "\u{7f}"), "ignored: not_a_report"),
    ] {
        assert_eq!(world.report(&path, &text), 250);
        assert_eq!(world.last_reply(&path), format!("250 2.0.0 {result}"), "{text}");
    }
    let late = report_of("jane@bravo.test", "delayed", "4.2.2", "452 4.2.2 full");
    let fine = report_of("jane@bravo.test", "delivered", "2.0.0", "250 2.0.0 ok");
    for text in [late, fine] {
        assert_eq!(world.report(&path, &text), 250);
    }
    let to_jane = ["--to", "jane@bravo.test"];
    assert_eq!(world.node.notifications(&to_jane), Vec::<String>::new(), "it did not fail");
    assert_eq!(world.events(), 0.0);

    assert_eq!(world.report(&path.to_uppercase(), &unknown("Jane@bravo.test")), 250);
    world.await_rejections("jane@bravo.test", 1);
    assert_eq!(world.node.notifications(&to_jane), ["failed not_authentic"]);
    assert_eq!(world.report(&path, &unknown("jane@bravo.test")), 250);
    assert_eq!(world.last_reply(&path), "250 2.0.0 ignored: seen_before");
    assert_eq!(world.events(), 1.0);

    // Bounces with another reason do not count as rejections.
    let path = world.taken("someone@client.test", "full@bravo.test").from().to_owned();
    let full = report_of("full@bravo.test", "failed", "5.2.2", "552 5.2.2 mailbox full");
    assert_eq!(world.report(&path, &full), 250);
    assert_eq!(world.events(), 1.0);
    let to_full = ["--to", "full@bravo.test"];
    assert_eq!(world.node.notifications(&to_full), ["failed not_authentic"]);
    let series =
        |result| world.node.metric(&format!("mxfleet_dsns_received_total{{result=\"{result}\"}}"));
    let counted = ["unknown_user", "other_permanent", "no_failure", "seen_before"].map(series);
    assert_eq!(counted, [1.0, 1.0, 2.0, 1.0]);
}

#[test]
fn an_invalid_return_path_is_rejected_at_rcpt_and_logged() {
    let world = World::new();
    let path = world.taken("someone@client.test", "jane@bravo.test").from().to_owned();
    let (local_part, domain) = path.split_once('@').unwrap();
    let flipped = if local_part.ends_with('a') { "b" } else { "a" };
    let forged = format!("{}{flipped}@{domain}", &local_part[..local_part.len() - 1]);
    let mut client = world.node.client();
    client.command("MAIL FROM:<>");
    for bad in [&*forged, "rp-@mx1.relay.example", "rp-aaaa@mx1.relay.example"] {
        let reply = client.command(&format!("RCPT TO:<{bad}>"));
        assert!(
            reply.is(550, "5.7.1") && reply.text.contains("not signed by this fleet"),
            "{reply:?}"
        );
        assert!(world.last_reply(bad).contains("not signed by this fleet"));
    }
    let other = client.command("RCPT TO:<someone@mx1.relay.example>");
    assert!(other.text.contains("relaying denied"), "{other:?}");
    client.command("RSET");
    client.command("MAIL FROM:<someone@client.test>");
    // The customer's server may verify it this way.
    assert_eq!(client.command(&format!("RCPT TO:<{path}>")).code, 250);
    assert_eq!(client.command("RCPT TO:<jane@bravo.test>").code, 452, "in another transaction");
    let reply = client.command("DATA");
    assert!(reply.is(550, "5.7.1") && reply.text.contains("null sender"), "{reply:?}");
    client.command("RSET");
    client.command("MAIL FROM:<someone@client.test>");
    client.command("RCPT TO:<jane@bravo.test>");
    assert_eq!(client.command(&format!("RCPT TO:<{path}>")).code, 550);
    let explained = world.node.json(&["explain", "rcpt", &path]);
    assert_eq!(explained["accepted"], true, "{explained}");

    world.node.admin(&["settings", "set", "return_path.lifetime", "1s"]);
    let path = world.taken("someone@client.test", "jane@bravo.test").from().to_owned();
    eventually("it to expire", SOON, || {
        client.command("RSET");
        client.command("MAIL FROM:<>");
        let reply = client.command(&format!("RCPT TO:<{path}>"));
        reply.is(550, "5.7.1") && reply.text.contains("expired")
    });
    assert!(world.last_reply(&path).contains("it has expired"));
    assert_eq!(world.events(), 0.0);
}

#[test]
fn a_customer_gets_the_bounce_of_its_own_message() {
    let world = World::new();
    let path = world.taken("boss@acme.test", "jane@bravo.test").from().to_owned();
    assert!(path.starts_with("rp-"), "{path}");
    assert_eq!(world.report(&path, &unknown("jane@bravo.test")), 250);
    let report = world.writers.await_count(1, SOON).remove(0);
    assert_eq!((report.from(), report.to()), ("", vec!["boss@acme.test"]));
    let text = String::from_utf8(report.text).unwrap();
    for part in [
        "Final-Recipient: rfc822; jane@bravo.test\r\nAction: failed\r\nStatus: 5.1.1\r\n",
        "Diagnostic-Code: smtp; 550 5.1.1 User unknown\r\n",
        "Subject: a question\r\nMessage-ID: <1@acme.test>\r\n",
    ] {
        assert!(text.contains(part), "{part} is not in\n{text}");
    }
    assert!(!text.contains("rp-"), "what signs a return path is not shown around");
    assert_eq!(world.node.notifications(&["--from", "boss@acme.test"]), ["failed -"]);
    world.await_rejections("jane@bravo.test", 1);
    world.report(&path, &unknown("jane@bravo.test"));
    assert_eq!(world.writers.count(), 1);

    // Delivery notifications for success come from that server itself.
    let mut client = world.node.client();
    client.command("MAIL FROM:<boss@acme.test>");
    client.command("RCPT TO:<jane@bravo.test> NOTIFY=SUCCESS,FAILURE");
    client.command("DATA");
    client.send(format!("{TEXT}.\r\n").as_bytes());
    assert_eq!(client.reply().code, 250);
    assert_eq!(world.taker.await_count(2, SOON)[1].from(), "boss@acme.test");
}

#[test]
fn ten_bounces_list_a_recipient_whose_server_accepts_all_mail() {
    let world = World::new();
    for number in 1..=10 {
        let path = world.taken("someone@client.test", "jane@bravo.test").from().to_owned();
        assert_eq!(world.report(&path, &unknown("jane@bravo.test")), 250);
        world.await_rejections("jane@bravo.test", number);
    }
    let mut client = world.node.client();
    client.command("MAIL FROM:<someone@client.test>");
    let reply = client.command("RCPT TO:<jane@bravo.test>");
    assert_eq!(reply.line(), "550 5.7.1 <jane@bravo.test>... too many failures for this recipient");
}

/// Number of kills while bounces arrive.
const KILLS: usize = 5;

/// Send mail to mailboxes that the server lacks, each time also to one that it has. Returns the
/// former.
fn send_to_unknown(node: &Node, round: usize) -> Vec<String> {
    let mut client = node.client();
    let addresses: Vec<_> = (0..5).map(|number| format!("r{round}n{number}@bravo.test")).collect();
    for to in &addresses {
        let text = format!("Subject: also for {to}\r\n\r\nthe body\r\n");
        let reply = client.deliver("boss@acme.test", &[to, "user@bravo.test"], text.as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    addresses
}

/// The addresses whose rejection the running process has reported to the fleet, as far as known.
fn reported(node: &Node, addresses: &[String]) -> Vec<String> {
    // A bounce is logged after its rejection has entered the buffer, so the log is read first.
    let log = std::fs::read_to_string(node.delivery_log()).unwrap_or_default();
    if node.metric("mxfleet_blacklist_events_pending") > 0.0 {
        return Vec::new();
    }
    addresses.iter().filter(|to| log.contains(&format!("2.0.0 {to} of "))).cloned().collect()
}

/// Wait until the sender has a bounce about each address, and the good recipient each message.
fn await_mail(writers: &Sink, postfix: &Postfix, addresses: &[String]) {
    let has = |texts: &[Vec<u8>], part: &str| {
        texts.iter().any(|text| String::from_utf8_lossy(text).contains(part))
    };
    for address in addresses {
        // Postfix may postpone a bounce by a minute, if it has found the node down.
        eventually(&format!("a bounce about {address}"), 4 * SOON, || {
            let bounces: Vec<_> = writers.received().into_iter().map(|one| one.text).collect();
            has(&bounces, &format!("Final-Recipient: rfc822; {address}\r\nAction: failed"))
        });
        eventually(&format!("the good mail beside {address}"), SOON, || {
            has(&postfix.mailbox().mail(), &format!("Subject: also for {address}"))
        });
    }
}

/// A kill loses no mail, so each bounce reaches the sender. It may lose the rejections in the
/// buffer of the node, but no others (`ops/docs/design/blacklist.md`).
#[test]
fn kills_neither_lose_a_bounce_of_a_real_postfix_nor_count_it_twice() {
    let mut world =
        World::with(vec![("segment_bytes", "1048576".into()), ("disk_reserve_bytes", "1".into())]);
    let postfix = Postfix::that_takes_all("bravo.test", &["user"], world.node.smtp());
    world.node.admin(&["domain", "set", "bravo.test", "--route", &postfix.address().to_string()]);
    eventually("a key that signs return paths", SOON, || {
        std::fs::read_to_string(world.node.log()).unwrap().contains("signs return paths")
    });
    let (mut addresses, mut certain, mut rng) = (Vec::new(), Vec::new(), Rng::new(11));
    for round in 0..KILLS {
        addresses.extend(send_to_unknown(&world.node, round));
        // The delay before the kill is random.
        std::thread::sleep(Duration::from_millis(50 + rng.roll() % 500));
        certain.extend(reported(&world.node, &addresses));
        world.node.kill();
        // The log must have only the lines of one process, since each has its own buffer.
        std::fs::remove_file(world.node.delivery_log()).unwrap();
        world.node.restart();
    }
    // No kill follows these, so each must count.
    let last = send_to_unknown(&world.node, KILLS);
    addresses.extend_from_slice(&last);
    await_mail(&world.writers, &postfix, &addresses);
    world.node.await_empty_queue(SOON);
    eventually("the last reports", SOON, || {
        let reported = reported(&world.node, &addresses);
        certain.extend_from_slice(&reported);
        last.iter().all(|address| reported.contains(address))
    });
    for address in &addresses {
        let (count, least) = (world.rejections(address), usize::from(certain.contains(address)));
        assert!((least..=1).contains(&count), "{address} counts {count} times\n{}", postfix.log());
    }
}
