//! The customer page: its link is mailed, every node serves it, and it shows only the customer's
//! data.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::customer_page::{post, see};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::maildir::Maildir;
use crate::support::node::{Node, Setup, http_get};
use crate::support::pages::has_foreign_script;
use crate::support::postfix::Postfix;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, free_address};

const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";
/// Until every node accepts mail again; it takes some 50 ms, and a second is promised.
const UNBLOCKED: Duration = Duration::from_secs(5);
const HOSTILE: &str = "<script>alert(1)</script> & sons";

/// The names of the fleet are in its own zone, the customers' records in theirs.
fn names() -> NameServer {
    let acme = "mail A 127.0.0.1\n@ MX 10 mx-a.relay.test.\n@ MX 20 mail.old.test.\n";
    let bolt = "@ MX 10 mx-a.relay.test.\n";
    NameServer::start(Software::Bind, &[("acme.test", acme), ("bolt.test", bolt)])
}

fn set(node: &Node, settings: &[(&str, &str)]) {
    for (name, value) in settings {
        node.admin(&["settings", "set", name, value]);
    }
}

/// Three nodes with debug logs, a name on each of two, and two customers: acme with
/// this server, and bolt.
fn fleet(dns: &NameServer, acme: SocketAddr, bolt: &Sink) -> Fleet {
    let setup = |name| Setup {
        dns: Some(dns.address()),
        wrapper: vec![
            "env".into(),
            "MXFLEET_LOG=debug,mxfleet=trace,axum=trace,hyper=trace".into(),
        ],
        ..on_loopback(name)
    };
    let fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let node = &fleet.nodes[0];
    let url = format!("http://{}", fleet.nodes[1].http());
    set(
        node,
        &[
            ("mx.zone", "relay.test"),
            ("service.address", "support@relay.test"),
            ("blacklist.threshold", "1"),
            ("site.url", &url),
        ],
    );
    for (host, address, name) in
        [("mx1", "127.0.0.11", "mx-a.relay.test"), ("mx2", "127.0.0.12", "mx-b.relay.test")]
    {
        node.admin(&["host", "set", host, "--address", address]);
        node.admin(&["name", "add", name, "--host", host, "--published"]);
    }
    node.serve("acme.test", &format!("mail.acme.test:{}", acme.port()));
    node.admin(&["customer", "set", "acme", "--name", HOSTILE]);
    let nobody = format!("mail.acme.test:{}", free_address().port());
    node.admin(&["domain", "add", "acme.org", "--customer", "acme", "--route", &nobody]);
    node.serve("bolt.test", &bolt.route());
    let known = |node: &Node| node.try_admin(&["domain", "show", "bolt.test"]).status.success();
    eventually("the domains at every node", SOON, || fleet.nodes.iter().all(known));
    fleet
}

fn rcpt(node: &Node, to: &str) -> u16 {
    node.client().envelope("a@sender.test", &[to])[1].code
}

/// Mail for somebody whom the customer's server does not know: refused by all nodes from then on.
fn list(fleet: &Fleet, node: usize, to: &str) {
    assert_eq!(fleet.nodes[node].client().deliver("a@sender.test", &[to], TEXT).code, 250);
    for node in &fleet.nodes {
        eventually(&format!("{to} is listed"), SOON, || rcpt(node, to) == 550);
    }
}

/// The path in the notification.
fn link_in(notification: &str) -> String {
    let at =
        notification.find("/customer/").unwrap_or_else(|| panic!("no link in\n{notification}"));
    notification[at..].split_whitespace().next().unwrap().to_owned()
}

fn link(node: &Node, customer: &str) -> String {
    link_in(node.json(&["customer", "link", customer])["link"].as_str().unwrap())
}

fn notifications(mailbox: &Maildir) -> Vec<String> {
    let notifications =
        mailbox.mail().into_iter().map(|notification| String::from_utf8(notification).unwrap());
    notifications.filter(|notification| notification.contains("Subject: Your login link")).collect()
}

fn audit(node: &Node) -> Vec<(String, String)> {
    let rows = node.json(&["cluster", "audit"]);
    let word = |row: &Value, key: &str| row[key].as_str().unwrap().to_owned();
    rows.as_array().unwrap().iter().map(|row| (word(row, "actor"), word(row, "what"))).collect()
}

#[test]
fn a_mailed_link_opens_the_customer_page_on_every_node() {
    let (dns, postfix, bolt) = (names(), Postfix::start("acme.test", &["ops"]), Sink::start());
    let mut fleet = fleet(&dns, postfix.address(), &bolt);
    let gone = "gone@acme.test";
    list(&fleet, 0, gone);
    let waits = fleet.nodes[1].client().deliver("a@sender.test", &["x@acme.org"], TEXT);
    assert_eq!(waits.code, 250);
    // Whatever is asked for, the answer is the same.
    let (status, page) = post(&fleet.nodes[1], "/customer", "of=Acme.test.");
    assert_eq!(status, 200, "{page}");
    let other = post(&fleet.nodes[1], "/customer", "of=nobody.test").1;
    assert_eq!(page.replace("Acme.test.", "nobody.test"), other);
    assert!(page.contains("we are sending a login link"), "{page}");
    let mailbox = postfix.mailbox();
    eventually("the notification", SOON, || !notifications(&mailbox).is_empty());
    let notification = notifications(&mailbox).remove(0);
    for part in [
        "Return-Path: <>",
        "Auto-Submitted: auto-generated",
        "From: \"Mail relay\" <support@relay.test>",
        "To: <ops@acme.test>",
        &format!("    http://{}/customer/", fleet.nodes[1].http()),
    ] {
        assert!(notification.contains(part), "{part:?} is not in\n{notification}");
    }
    let acme = link_in(&notification);
    let other = link(&fleet.nodes[2], "bolt");
    fleet.await_same_state();
    reads(&fleet, &acme, gone);
    stay_apart(&fleet, &acme, &other);
    assert_eq!(rcpt(&fleet.nodes[0], gone), 550);
    unblocks(&fleet, &acme);
    looks_while_suspended(&fleet, &acme);
    // Without a quorum all is shown as it was, and nothing is changed.
    for (node, name) in ["mx1", "mx2"].into_iter().enumerate() {
        fleet.nodes[node].kill();
        let page = see(&fleet.nodes[2], &acme);
        assert!(page.contains(&format!("{name} did not answer")), "{page}");
    }
    let (status, page) =
        post(&fleet.nodes[2], &format!("{acme}/unblock"), "address=gone%40acme.test");
    assert_eq!(status, 503, "{page}");
    assert!(page.contains("Nothing was changed") || page.contains("It is unknown"), "{page}");
    assert_eq!(rcpt(&fleet.nodes[2], gone), 450, "listed, but final only with a quorum");
    stays_secret(&fleet, &[&acme, &other]);
}

/// On every node.
fn reads(fleet: &Fleet, acme: &str, gone: &str) {
    for node in &fleet.nodes {
        let see = |path: &str| see(node, &format!("{acme}{path}"));
        let queued = "1 message, the oldest for";
        eventually("one that is queued", SOON, || see("/domains/acme.org").contains(queued));
        let page = ["", "/blacklist", "/mail/failures", "/options"].map(see).concat();
        for part in [
            "&lt;script&gt;alert(1)&lt;/script&gt; &amp; sons",
            "acme.org",
            gone,
            "User unknown",
            ">a@sender.test<",
            "mail deferred",
        ] {
            assert!(page.contains(part), "{part:?} is not in\n{page}");
        }
        assert!(!page.contains("bolt") && !has_foreign_script(&page), "{page}");
        assert!(!page.contains("acme.test. IN MX"), "its records work, so they stay: {page}");
    }
}

/// Neither sees, nor changes, what is the other's.
fn stay_apart(fleet: &Fleet, acme: &str, bolt: &str) {
    let paths = ["", "/domains/bolt.test", "/blacklist", "/mail/failures", "/options", "/setup"];
    let page = paths.map(|path| see(&fleet.nodes[0], &format!("{bolt}{path}"))).concat();
    assert!(page.contains("bolt.test") && !page.contains("acme"), "{page}");
    for (path, address) in [
        (bolt, "gone@acme.test"),
        (acme, "gone@bolt.test"),
        (acme, "nobody"),
        (acme, "x@nowhere.test"),
    ] {
        let (status, page) =
            post(&fleet.nodes[2], &format!("{path}/unblock"), &format!("address={address}"));
        assert_eq!(status, 404, "{address}: {page}");
    }
    for path in ["tools/mx?domain=acme.test", "domains/acme.test"] {
        assert_eq!(http_get(fleet.nodes[2].http(), &format!("{bolt}/{path}")).unwrap().0, 404);
    }
}

fn unblocks(fleet: &Fleet, acme: &str) {
    let (status, page) =
        post(&fleet.nodes[2], &format!("{acme}/unblock"), "address=gone%40acme.test");
    let unblocked = Instant::now();
    assert_eq!((status, page.contains("can receive mail again.")), (200, true), "{page}");
    for node in &fleet.nodes {
        let again = || rcpt(node, "gone@acme.test") == 250;
        eventually("mail for the unblocked recipient", UNBLOCKED, again);
    }
    println!("unblocked everywhere after {:?}", unblocked.elapsed());
    assert!(!see(&fleet.nodes[1], &format!("{acme}/blacklist")).contains("gone@acme.test"));
    let asked = audit(&fleet.nodes[0]);
    for what in ["blacklist remove gone@acme.test", "customer link acme, to its contacts"] {
        let is_it = |(actor, action): &(String, String)| {
            actor == "customer acme" && action.starts_with(what)
        };
        assert!(asked.iter().any(is_it), "{what:?}: {asked:?}");
    }
}

/// A suspended customer can open the page, but change nothing.
fn looks_while_suspended(fleet: &Fleet, acme: &str) {
    let (first, last) = (&fleet.nodes[0], &fleet.nodes[2]);
    list(fleet, 0, "gone@acme.test");
    first.admin(&["customer", "suspend", "acme"]);
    eventually("the suspension", SOON, || see(last, acme).contains("is suspended"));
    let page = see(last, &format!("{acme}/blacklist"));
    assert!(page.contains("mailto:support@relay.test") && !page.contains("Remove gone"), "{page}");
    let (status, page) = post(last, &format!("{acme}/unblock"), "address=gone%40acme.test");
    assert_eq!(status, 409, "{page}");
    assert!(page.contains("Nothing was changed: the customer is suspended"), "{page}");
    first.admin(&["customer", "resume", "acme"]);
    eventually("the end of it", SOON, || !see(last, acme).contains("is suspended"));
}

/// In no log, and in no metric.
fn stays_secret(fleet: &Fleet, links: &[&str]) {
    for node in &fleet.nodes {
        for file in [node.log(), node.delivery_log()] {
            let log = std::fs::read(&file).unwrap();
            for link in links {
                let secret = link.rsplit_once('/').unwrap().1;
                let found = memchr::memmem::find(&log, secret.as_bytes());
                assert_eq!(found, None, "{secret} is in {}", file.display());
            }
        }
    }
    let (_, metrics) = http_get(fleet.nodes[2].metrics(), "/metrics").unwrap();
    assert!(!metrics.contains("acme"), "{metrics}");
}

#[test]
fn notifications_are_limited_and_links_end_with_their_customer() {
    let (dns, postfix, bolt) = (names(), Postfix::start("acme.test", &["ops"]), Sink::start());
    let fleet = fleet(&dns, postfix.address(), &bolt);
    // Three by the contact's own address; by the domain one, since its link still works.
    for n in 0..6 {
        let of = if n % 2 == 0 { "of=OPS%40acme.test" } else { "of=acme.test" };
        let (status, page) = post(&fleet.nodes[n % 3], "/customer", of);
        assert_eq!(status, 200, "{page}");
        let known = |node: &Node| {
            let links = audit(node).into_iter().filter(|(_, what)| what.contains("by mail"));
            links.count() > n.min(2)
        };
        eventually("a link everywhere", SOON, || fleet.nodes.iter().all(known));
    }
    let mailbox = postfix.mailbox();
    eventually("four notifications", SOON, || notifications(&mailbox).len() == 4);
    let links: Vec<String> =
        notifications(&mailbox).iter().map(|notification| link_in(notification)).collect();
    assert!(links.iter().all(|link| see(&fleet.nodes[0], link).contains("Mail for")));
    // Operators may make more.
    let printed = link(&fleet.nodes[1], "acme");
    let gone = |node: &Node, link: &str| {
        let (status, page) = http_get(node.http(), link).unwrap();
        assert!([200, 404].contains(&status), "{page}");
        assert!(status == 200 || page.contains("This link is invalid or has expired."), "{page}");
        status == 404
    };
    for node in &fleet.nodes {
        eventually("the printed link", SOON, || !gone(node, &printed));
    }
    let (status, page) = post(&fleet.nodes[0], &format!("{printed}/end"), "");
    assert_eq!((status, page.contains("The link is revoked")), (200, true), "{page}");
    assert_eq!(post(&fleet.nodes[0], &format!("{printed}/end"), "").0, 404);
    assert!(!gone(&fleet.nodes[0], &links[0]));
    for node in &fleet.nodes {
        eventually("the end of the link", SOON, || gone(node, &printed));
    }
    let node = &fleet.nodes[0];
    for domain in ["acme.test", "acme.org"] {
        node.admin(&["domain", "remove", domain]);
    }
    node.admin(&["customer", "remove", "acme"]);
    for node in &fleet.nodes {
        eventually("the end of all links", SOON, || links.iter().all(|link| gone(node, link)));
    }
    eventually("notifications that are away", SOON, || fleet.nodes.iter().all(|n| n.queued() == 0));
    assert_eq!(notifications(&mailbox).len(), 4, "no further ones");
}

/// A server that knows nobody who is gone.
fn strict() -> Sink {
    Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("gone") => Action::Reply("550 5.1.1 User unknown".into()),
        _ => Action::Default,
    })
}

/// Something of everything for acme to see; its link.
fn busy(fleet: &Fleet, strict: &Sink) -> String {
    for n in 0..3 {
        list(fleet, n, &format!("gone-{n}@acme.test"));
    }
    let node = &fleet.nodes[1];
    let own = ["--route", &strict.route(), "--blacklist-threshold", "10"];
    let domain = ["domain", "add", "acme.example", "--customer", "acme"];
    node.admin(&[&domain[..], &own].concat());
    for to in ["gone-x@acme.example", "x@acme.org", "y@acme.org"] {
        assert_eq!(node.client().deliver("a@sender.test", &[to], TEXT).code, 250);
    }
    node.admin(&["host", "set", "mx3", "--address", "127.0.0.13"]);
    let plan = ["migration", "plan", "--retire", "mx-a.relay.test", "--introduce"];
    let terms = ["mx-c.relay.test=mx3", "--ends", "35d", "--text", "It moves."];
    node.admin(&[&plan[..], &terms].concat());
    node.admin(&["migration", "announce"]);
    node.admin(&["name", "point", "mx-c.relay.test", "mx3", "--published"]);
    let path = link(node, "acme");
    let shows = |page: &str, words| see(node, &format!("{path}{page}")).contains(words);
    eventually("a refusal that counts", SOON, || shows("/blacklist", "gone-x@acme.example"));
    eventually("queued mail", SOON, || shows("/domains/acme.org", "2 messages, the oldest"));
    path
}

#[test]
fn the_customer_pages_work_in_a_browser() {
    let (dns, strict, bolt) = (names(), strict(), Sink::start());
    let fleet = fleet(&dns, strict.address(), &bolt);
    let site = format!("http://{}", fleet.nodes[1].http());
    let url = format!("{site}{}", busy(&fleet, &strict));
    for screen in SCREENS {
        let browser = Browser::open(*screen);
        for (name, address, words) in [
            ("form", format!("{site}/customer"), "Send me a link"),
            ("domain", format!("{url}/domains/acme.test"), "Records to publish"),
            ("domains", url.clone(), "Some of your MX names are changing."),
            ("blacklist", format!("{url}/blacklist"), "not blacklisted yet"),
            ("failures", format!("{url}/mail/failures"), "User unknown"),
            ("setup", format!("{url}/setup"), "Your MX names"),
            ("test", format!("{url}/tools/mx?domain=acme.test"), "Postmaster"),
        ] {
            browser.go(&address);
            assert!(browser.text("main").contains(words), "{}", browser.text("main"));
            inspect(&browser);
            picture(&browser, *screen, &format!("customer-{name}"));
        }
    }
    changes_a_domain(&Browser::open(SCREENS[0]), &url);
    let browser = Browser::without_scripts(SCREENS[0]);
    browser.go(&format!("{url}/domains/acme.test"));
    let page = browser.text("main");
    assert!(page.contains("gone-2@acme.test") && !page.contains("Copy"), "{page}");
}

fn changes_a_domain(browser: &Browser, url: &str) {
    browser.go(url);
    assert_eq!(browser.text("h1"), format!("Mail for {HOSTILE}"));
    browser.click("table a[href$='/domains/acme.test']");
    browser.click("button[value='gone-1@acme.test']");
    let offer = browser.text("main");
    assert!(offer.contains("can receive mail again") && offer.contains("Deliver again"), "{offer}");
    assert!(offer.contains("gone-1@") && !offer.contains("gone-2@"), "{offer}");
    browser.go(&format!("{url}/domains/acme.test"));
    assert_eq!(browser.count("button[name=address]"), 2);
    browser.click("a[href$='/options?domain=acme.test']");
    browser.fill("#sender", "not a sender");
    browser.click("form:has(#sender) button");
    assert_eq!(browser.count("#sender[aria-invalid][value='not a sender']"), 1);
    assert!(browser.complaints().concat().contains("422"), "Chromium logs the status");
    inspect(browser);
    browser.go(&format!("{url}/options"));
    browser.fill("#sender", "friend.test");
    browser.click("form:has(#sender) button");
    browser.go(&format!("{url}/options?domain=acme.org"));
    browser.click("button[aria-label='Remove the rule for friend.test']");
    browser.go(&format!("{url}/options"));
    let rules = browser.text("table[aria-label=Senders]");
    assert!(rules.contains("acme.test") && !rules.contains("acme.org"), "{rules}");
}
