//! Mail is filtered before it is accepted: DNS lists of BIND, Rspamd, and ClamAV with its milter.

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

use crate::support::dns::{NameServer, Software};
use crate::support::filters::{ClamAv, GTUBE, Rspamd};
use crate::support::load::{Load, Plan, tally};
use crate::support::node::{Node, Setup};
use crate::support::proxy::{Fault, Proxy};
use crate::support::sink::Sink;
use crate::support::smtp::{Reply, Smtp};
use crate::support::{SOON, eventually, message, scratch};

/// The EICAR test file in Base64, so that no scanner objects to this source.
pub const EICAR: &str = "WDVPIVAlQEFQWzRcUFpYNTQoUF4pN0NDKTd9JEVJQ0FSLVNUQU5EQVJELUFOVElWSVJVUy1\
                     URVNULUZJTEUhJEgrSCo=";

/// A client with this address of the loopback network.
pub fn client_from(node: &Node, address: &str) -> Smtp {
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &format!("{address}:0").parse::<SocketAddr>().unwrap()).unwrap();
    connect(&socket, &node.smtp()).unwrap();
    let mut client = Smtp::over(TcpStream::from(socket));
    assert_eq!(client.reply().code, 220);
    assert_eq!(client.command("EHLO client.test").code, 250);
    client
}

fn contains(text: &[u8], words: &str) -> bool {
    String::from_utf8_lossy(text).contains(words)
}

fn deliver(mut client: Smtp, to: &str) -> Reply {
    client.deliver("jane@elsewhere.test", &[to], b"Subject: x\r\n\r\nhello\r\n")
}

#[test]
fn clients_on_a_blocklist_are_rejected_and_broken_lists_are_ignored() {
    let listed = "2.0.0.127 A 127.0.0.2\n9.0.0.127 A 127.0.0.4\n9.0.0.127 TXT \"sent spam\"";
    let zones = [("block.test", listed), ("all.test", "* A 127.0.0.2"), ("empty.test", "")];
    let dns = NameServer::start(Software::Bind, &zones);
    let node = Node::with(&Setup { dns: Some(dns.address()), ..Setup::default() });
    let server = Sink::start();
    node.serve("acme.test", &server.route());
    let lists = "all.test,empty.test,missing.test,block.test";
    node.admin(&["settings", "set", "filter.dns_lists", lists]);
    let to = "info@acme.test";
    assert_eq!(deliver(client_from(&node, "127.0.0.8"), to).code, 250);
    let refused = deliver(client_from(&node, "127.0.0.9"), to);
    let why = "your address 127.0.0.9 is listed at block.test: sent spam";
    assert!(refused.is(550, "5.7.1") && refused.line().contains(why), "{refused:?}");
    let explained = node.admin(&["explain", "rcpt", to, "--client", "127.0.0.9"]);
    assert!(explained.contains("dns_list") && explained.contains(why), "{explained}");
    assert_eq!(node.metric("mxfleet_dns_list_failing{list=\"all.test\"}"), 1.0);
    assert_eq!(node.metric("mxfleet_dns_list_failing{list=\"block.test\"}"), 0.0);

    node.admin(&["domain", "set", "acme.test", "--filter", "tag"]);
    assert_eq!(deliver(client_from(&node, "127.0.0.9"), to).code, 250);
    node.admin(&[
        "domain",
        "set",
        "acme.test",
        "--filter",
        "reject",
        "--allow-sender",
        "127.0.0.9",
    ]);
    assert_eq!(deliver(client_from(&node, "127.0.0.9"), to).code, 250);
    node.admin(&["domain", "set", "acme.test", "--block-sender", "elsewhere.test"]);
    let refused = deliver(client_from(&node, "127.0.0.8"), to);
    assert!(refused.line().contains("does not accept mail from this sender"), "{refused:?}");
    let received = server.await_count(3, SOON);
    let marked = received.iter().filter(|found| contains(&found.text, "\nX-Spam-Flag: YES\r\n"));
    assert_eq!(marked.count(), 1);
}

#[test]
fn a_dns_list_that_fails_under_load_is_ignored_and_no_mail_is_lost() {
    dns_fails_under_load(|dns| dns.signal("STOP"));
    dns_fails_under_load(NameServer::corrupt);
}

fn dns_fails_under_load(fail: impl FnOnce(&mut NameServer)) {
    let zones = [("block.test", "2.0.0.127 A 127.0.0.2"), ("test", "")];
    let mut dns = NameServer::start(Software::Bind, &zones);
    let node = Node::with(&Setup { dns: Some(dns.address()), ..Setup::default() });
    let server = Sink::start();
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "filter.dns_lists", "block.test"]);
    let plan = Plan { connections: 4, pause: Duration::from_millis(50), ..Plan::to("a@acme.test") };
    let load = Load::start(node.smtp(), &plan);
    eventually("checked mail", SOON, || load.count() > 20);
    let failing = || node.metric("mxfleet_dns_list_failing{list=\"block.test\"}");
    assert_eq!(failing(), 0.0);
    fail(&mut dns);
    eventually("a list that is ignored", SOON, || failing() == 1.0);
    let acked = load.count();
    eventually("mail without the list", SOON, || load.count() > acked + 100);
    assert!(load.refused().is_empty(), "{:?}", load.refused());
    let acked = load.stop();
    server.await_count(acked.len(), SOON);
    let tally = tally(&acked, &server, |_| 600);
    assert!(tally.lost.is_empty() && tally.duplicated.is_empty(), "{tally:?}");
}

#[test]
fn customers_servers_can_rely_on_the_results_of_spf_and_dmarc() {
    let zones = [
        ("good.test", "@ TXT \"v=spf1 ip4:127.0.0.0/8 -all\"\n_dmarc TXT \"v=DMARC1; p=reject\""),
        ("bad.test", "@ TXT \"v=spf1 -all\"\n_dmarc TXT \"v=DMARC1; p=quarantine\""),
        ("test", ""),
    ];
    let dns = NameServer::start(Software::Bind, &zones);
    let node = Node::with(&Setup { dns: Some(dns.address()), ..Setup::default() });
    let server = Sink::start();
    node.serve("acme.test", &server.route());
    let results = [
        ("good.test", "spf=pass smtp.mailfrom=good.test", "dmarc=pass (p=reject) header.from=good"),
        (
            "bad.test",
            "spf=fail smtp.mailfrom=bad.test",
            "dmarc=fail (p=quarantine) header.from=bad",
        ),
    ];
    for (place, (domain, spf, dmarc)) in results.into_iter().enumerate() {
        let text = format!("From: Jane <jane@{domain}>\r\nSubject: x\r\n\r\nhello\r\n");
        let from = format!("jane@{domain}");
        let reply = node.client().deliver(&from, &["info@acme.test"], text.as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
        let received = server.await_count(place + 1, SOON);
        let text = String::from_utf8_lossy(&received[place].text).into_owned();
        assert!(text.starts_with("Authentication-Results: "), "{text}");
        assert!(text.contains(spf) && text.contains(dmarc), "{text}");
    }
}

#[test]
fn spam_and_malware_are_rejected_in_the_session_and_other_mail_is_unchanged() {
    let folder = scratch();
    let (mut rspamd, clamav) = (Rspamd::start(folder.path()), ClamAv::start(folder.path()));
    let (server, node) = (Sink::start(), Node::start());
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "filter.rspamd", &rspamd.url()]);
    node.admin(&["settings", "set", "filter.milters", &clamav.milter.to_string()]);
    let to = ["info@acme.test"];
    // The second one is larger than what the spool keeps in memory.
    for (number, bytes) in [(1, 600), (2, 300_000)] {
        let text = message::text(number, bytes);
        let reply = node.client().deliver(&message::sender(number), &to, &text);
        assert_eq!(reply.code, 250, "{reply:?}");
        let received = server.await_count(usize::try_from(number).unwrap(), SOON);
        assert!(received.last().unwrap().text.ends_with(&text), "it is unchanged");
    }
    let spam = format!("Subject: x\r\n\r\n{GTUBE}\r\n");
    let malware = format!(
        "Subject: x\r\nMIME-Version: 1.0\r\nContent-Type: application/octet-stream\r\n\
         Content-Transfer-Encoding: base64\r\n\r\n{EICAR}\r\n"
    );
    for (text, check) in [(spam.as_str(), "Gtube"), (malware.as_str(), "infected")] {
        let refused = node.client().deliver("jane@elsewhere.test", &to, text.as_bytes());
        assert!(refused.is(550, "5.7.1"), "{check}: {refused:?}");
        let found = node.admin(&["trace", "--to", to[0], "--status", "rejected"]);
        assert!(found.contains(check), "{found}");
    }
    node.admin(&["domain", "set", "acme.test", "--filter", "tag"]);
    let refused = node.client().deliver("jane@elsewhere.test", &to, malware.as_bytes());
    assert!(refused.is(550, "5.7.1"), "malware is never accepted and marked: {refused:?}");
    node.admin(&["domain", "set", "acme.test", "--filter", "default"]);
    node.await_empty_queue(SOON);

    rspamd.stop();
    let reply = node.client().deliver("jane@elsewhere.test", &to, spam.as_bytes());
    assert!(reply.is(451, "4.7.1"), "{reply:?}");
    node.admin(&["settings", "set", "filter.on_failure", "accept"]);
    let start = Instant::now();
    for _ in 0..5 {
        let reply = node.client().deliver("jane@elsewhere.test", &to, spam.as_bytes());
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    assert!(start.elapsed() < Duration::from_secs(60), "only the first message waits");
    let received = server.await_count(7, SOON);
    let unfiltered = "\nX-Spam-Status: Unknown, rspamd";
    assert!(received[2..].iter().all(|found| contains(&found.text, unfiltered)));
    assert_eq!(node.metric("mxfleet_filter_failing{filter=\"rspamd\"}"), 1.0);
    node.admin(&["domain", "set", "acme.test", "--filter-failure", "defer"]);
    let reply = node.client().deliver("jane@elsewhere.test", &to, spam.as_bytes());
    assert!(reply.is(451, "4.7.1"), "{reply:?}");
}

#[test]
fn filters_that_fail_under_load_lose_no_mail_and_delay_each_client_once() {
    let folder = scratch();
    let (rspamd, clamav) = (Rspamd::start(folder.path()), ClamAv::start(folder.path()));
    let (server, node) = (Sink::start(), Node::start());
    node.serve("acme.test", &server.route());
    let proxies = [rspamd.address, clamav.milter].map(Proxy::start);
    let (rspamd, clamav) = (proxies[0].address, proxies[1].address.to_string());
    node.admin(&["settings", "set", "filter.timeout", "2s"]);
    node.admin(&["settings", "set", "filter.on_failure", "accept"]);
    node.admin(&["settings", "set", "filter.rspamd", &format!("http://{rspamd}")]);
    node.admin(&["settings", "set", "filter.milters", &clamav]);
    let plan =
        Plan { connections: 4, pause: Duration::from_millis(150), ..Plan::to("a@acme.test") };
    let load = Load::start(node.smtp(), &plan);
    for fault in [Fault::Silence, Fault::Corruption, Fault::Close] {
        for (proxy, name) in proxies.iter().zip(["rspamd", &clamav]) {
            let failing = format!("mxfleet_filter_failing{{filter=\"{name}\"}}");
            let checks = |result: &str| {
                let labels = format!("filter=\"{name}\",result=\"{result}\"");
                node.metric(&format!("mxfleet_filter_checks_total{{{labels}}}"))
            };
            let failed = checks("failed");
            proxy.set(fault);
            eventually("a pause", SOON, || node.metric(&failing) == 1.0);
            let (skipped, acked) = (checks("skipped"), load.count());
            eventually("mail without a filter", SOON, || load.count() > acked + 20);
            assert!(checks("skipped") > skipped, "{fault:?}: {name} is not asked");
            proxy.set(Fault::None);
            eventually("a recovery", SOON, || node.metric(&failing) == 0.0);
            let waited = checks("failed") - failed;
            // The clients of that moment, and one for each pause.
            assert!(waited <= 2.0 * plan.connections as f64, "{fault:?}: {waited} waited");
        }
    }
    // A message that a filter has at the moment of its failure may have caused it.
    let refused = load.refused();
    let is_deferred = |reply: &Reply| reply.is(451, "4.7.1 a filter could not check");
    assert!(
        refused.iter().all(is_deferred) && refused.len() <= 6 * plan.connections,
        "{refused:?}"
    );
    let acked = load.stop();
    server.await_count(acked.len(), SOON);
    let tally = tally(&acked, &server, |_| 600);
    assert!(tally.lost.is_empty() && tally.duplicated.is_empty(), "{tally:?}");
}
