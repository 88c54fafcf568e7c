//! Customers' servers that fail: the fleet names them, notifies their customers, and keeps their
//! mail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::dns::NameServer;
use crate::support::fixtures::incidents::{hurry, incident, see, send, setup, subjects};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, Setup, http_get};
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

#[test]
fn failing_servers_are_named_everywhere_and_their_customers_notified() {
    let dns = NameServer::for_credible_senders();
    let setup = |name| Setup { dns: Some(dns.address()), ..setup(name) };
    let fleet = Fleet::with(&["mx1", "mx2"].map(setup));
    let node = &fleet.nodes[0];
    hurry(node);
    let (notifications, well, down) = (Sink::start(), Sink::start(), free_address());
    let blocks = Arc::new(AtomicBool::new(true));
    let is_blocking = Arc::clone(&blocks);
    let blocking = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if is_blocking.load(Ordering::SeqCst) => {
            Action::Reply("550 5.7.1 Client host blocked, call us".into())
        }
        _ => Action::Default,
    });
    node.serve("office.test", &notifications.route());
    node.serve("well.test", &well.route());
    for (name, route) in [("down", down.to_string()), ("blocking", blocking.route())] {
        let (inside, outside) = (format!("it@{name}.test"), format!("{name}@office.test"));
        node.admin(&["customer", "add", name, "--contact", &inside, "--contact", &outside]);
        let domain = format!("{name}.test");
        node.admin(&["domain", "add", &domain, "--customer", name, "--route", &route]);
    }
    let known = |node: &Node| node.try_admin(&["domain", "show", "blocking.test"]).status.success();
    eventually("the domains at every node", SOON, || fleet.nodes.iter().all(known));
    for node in &fleet.nodes {
        for to in ["jane@well.test", "jane@down.test", "jane@blocking.test"] {
            send(node, to);
        }
    }
    for node in &fleet.nodes {
        eventually("both incidents", SOON, || {
            incident(node, "down.test").as_deref() == Some("down server")
                && incident(node, "blocking.test").as_deref() == Some("rejects_relay server")
        });
        assert_eq!(incident(node, "well.test"), None);
        let (_, metrics) = http_get(node.metrics(), "/metrics").unwrap();
        let series = "{cause=\"server\",customer=\"down\",domain=\"down.test\",problem=\"down\"}";
        assert!(metrics.contains(series), "{metrics}");
    }
    let link = node.admin(&["customer", "link", "blocking"]);
    let (_, page) = http_get(node.http(), link.trim()).unwrap();
    assert!(page.contains("550 5.7.1 Client host blocked, call us"), "{page}");
    notifications.await_count(2, SOON);
    let expected = [
        "<blocking@office.test> Action required: your mail server rejects your mail",
        "<down@office.test> Action required: we cannot reach your mail server",
    ];
    assert_eq!(subjects(&notifications), expected);
    // If only one had failed, and the other delivered its mail, the server might block that one.
    eventually("the problem at both hosts", SOON, || {
        let row = node.json(&["domain", "show", "blocking.test"]);
        row["incident"]["failing_hosts"].as_array().is_some_and(|hosts| hosts.len() == 2)
    });
    blocks.store(false, Ordering::SeqCst);
    let back = Sink::with(SinkOptions { listen: Some(down), ..SinkOptions::default() });
    back.await_count(2, SOON);
    blocking.await_count(2, SOON);
    notifications.await_count(4, SOON);
    let ended = "<down@office.test> Your mail server is working again";
    assert!(
        subjects(&notifications).iter().any(|subject| subject == ended),
        "{:?}",
        subjects(&notifications)
    );
    assert_eq!(incident(node, "down.test"), None);
}

#[test]
fn the_all_clear_counts_all_failed_mail_of_small_new_domains() {
    let dns = NameServer::for_credible_senders();
    let setup = |name| Setup { dns: Some(dns.address()), ..setup(name) };
    let mut fleet = Fleet::with(&["mx1", "mx2"].map(setup));
    let (node, office) = (&fleet.nodes[0], Sink::start());
    hurry(node);
    let rejects = Arc::new(AtomicBool::new(true));
    let is_rejecting = Arc::clone(&rejects);
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if is_rejecting.load(Ordering::SeqCst) => {
            Action::Reply("553 pling plong".into())
        }
        _ => Action::Default,
    });
    node.serve("office.test", &office.route());
    node.admin(&["customer", "add", "acme", "--contact", "it@office.test"]);
    for domain in ["one.test", "two.test"] {
        node.admin(&["domain", "add", domain, "--customer", "acme", "--route", &server.route()]);
    }
    fleet.await_same_state();
    let node = &fleet.nodes[0];
    let failing_hosts = |domain: &str| {
        let row = node.json(&["domain", "show", domain]);
        row["incident"]["failing_hosts"].as_array().map_or(0, Vec::len)
    };
    let fail = |domain: &str| {
        for through in [0, 1, 0, 0] {
            send(&fleet.nodes[through], &format!("jane@{domain}"));
        }
        eventually("an incident", SOON, || failing_hosts(domain) == 1);
        (0..2).for_each(|_| send(&fleet.nodes[1], &format!("jane@{domain}")));
        eventually("the problem at both hosts", SOON, || failing_hosts(domain) == 2);
    };
    let text_with = |words: &str| {
        let texts = office.received().into_iter().map(|it| String::from_utf8(it.text).unwrap());
        texts.map(|text| text.replace("\r\n", " ")).find(|text| text.contains(words))
    };
    fail("one.test");
    eventually("the notification", SOON, || text_with("Action required").is_some());
    // The limit of one notification an hour keeps silent about this domain.
    fail("two.test");
    rejects.store(false, Ordering::SeqCst);
    for domain in ["two.test", "one.test"] {
        for host in [1, 0] {
            send(&fleet.nodes[host], &format!("jane@{domain}"));
            eventually("the repair", SOON, || failing_hosts(domain) <= host);
        }
    }
    eventually("the all-clear", SOON, || text_with("working again").is_some());
    let text = text_with("working again").unwrap();
    assert!(text.contains("keep 12 messages"), "{text}");
}

#[test]
fn an_outage_is_remembered_with_the_mail_of_all_hosts_counted_once() {
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let down = free_address();
    hurry(&fleet.nodes[0]);
    fleet.nodes[0].serve("acme.test", &down.to_string());
    fleet.nodes[0].serve("bolt.test", &down.to_string());
    let [acme, bolt] = ["acme", "bolt"].map(|id| fleet.nodes[0].admin(&["customer", "link", id]));
    fleet.await_same_state();
    let outages = |node: &Node, link: &str| {
        let page = see(node, &format!("{}/domains/acme.test", link.trim()));
        let card = page.split_once("Outages of your server").map_or("", |(_, rest)| rest);
        card.split("</section>").next().unwrap().to_owned()
    };
    let shows = |node: &Node, messages: &str, is_ongoing: bool| {
        // Pages are limited in rate.
        std::thread::sleep(std::time::Duration::from_millis(200));
        let table = outages(node, &acme);
        table.contains(&format!(">{messages}<")) && table.contains("ongoing") == is_ongoing
    };
    for (node, messages) in fleet.nodes.iter().zip([3, 4, 5]) {
        (0..messages).for_each(|_| send(node, "jane@acme.test"));
    }
    let (first, second) = (&fleet.nodes[0], &fleet.nodes[1]);
    eventually("the outage", SOON, || shows(first, "12 messages", true));
    first.admin(&["host", "drain", "mx3"]);
    eventually("the transfer", SOON, || first.queued() + second.queued() == 12);
    (0..2).for_each(|_| send(second, "jane@acme.test"));
    eventually("the later mail", SOON, || shows(first, "14 messages", true));
    let back = Sink::with(SinkOptions { listen: Some(down), ..SinkOptions::default() });
    back.await_count(14, SOON);
    eventually("its end", SOON, || shows(second, "14 messages", false));
    let table = outages(second, &acme);
    assert_eq!(table.matches("server down").count(), 1, "{table}");
    assert!(table.contains(&down.port().to_string()), "the reply is kept: {table}");
    assert_eq!(outages(first, &bolt), "", "it is not bolt's domain");
    first.admin(&["domain", "set", "acme.test", "--customer", "bolt", "--route", &back.route()]);
    assert!(outages(first, &bolt).contains("No outage was recorded"));
}

#[test]
fn each_customer_is_notified_once_of_a_new_address() {
    let (node, office) = (Node::start(), Sink::start());
    node.admin(&["host", "set", "mx1", "--outbound", "192.0.2.1"]);
    for id in ["acme", "bolt"] {
        let domain = format!("{id}.test");
        node.admin(&["customer", "add", id, "--contact", &format!("it@{domain}")]);
        node.admin(&["domain", "add", &domain, "--customer", id, "--route", &office.route()]);
    }
    node.admin(&["settings", "set", "delivery.address_notice", "100s"]);
    node.admin(&["host", "set", "mx1", "--outbound", "192.0.2.1", "--outbound", "192.0.2.9"]);
    office.await_count(2, SOON);
    node.admin(&["host", "set", "mx1", "--outbound", "192.0.2.9", "--outbound", "192.0.2.10"]);
    let texts = office.await_count(4, SOON).into_iter().map(|mail| mail.text);
    let is_second = |text| String::from_utf8(text).unwrap().contains("192.0.2.10");
    assert_eq!(texts.map(is_second).collect::<Vec<_>>(), [false, false, true, true]);
    let subject = "<it@acme.test> We will deliver your mail from new addresses";
    assert_eq!(subjects(&office)[..2], [subject; 2]);
}
