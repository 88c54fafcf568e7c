//! The quarantine on three hosts: with real filters and a browser, and in a flood.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::filters::EICAR;
use crate::support::browser::{Browser, SCREENS, assert_accessible, inspect, picture};
use crate::support::dkim::{Signer, is_verified};
use crate::support::dns::{NameServer, Software};
use crate::support::filters::{ClamAv, Rspamd, SPAM};
use crate::support::fixtures::customer_page::post;
use crate::support::fixtures::quarantine::{await_quarantined, page_of, quarantined, spam_filter};
use crate::support::fleet::{Fleet, on_loopback};
use crate::support::load::{Load, Plan};
use crate::support::node::{Node, Setup};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, scratch};

const JANE: &str = "jane@acme.test";

/// Send a message through a mailing service. Returns the code of the reply.
fn send(node: &Node, to: &str, text: &str) -> u16 {
    node.client().deliver("bounce-8812@mailer.test", &[to], text.as_bytes()).code
}

fn spam(author: &str, subject: &str) -> String {
    format!("From: {author}\r\nSubject: {subject}\r\n\r\n{SPAM}\r\n")
}

/// Check the pages of a customer and of the support desk, and their buttons for malware.
fn look_at_pages(node: &Node, rejected: &str) {
    node.admin(&["operator", "add", "sue", "--role", "support"]);
    for screen in SCREENS {
        let browser = Browser::open(*screen);
        let look = |url: String, name: &str| {
            browser.go(&url);
            inspect(&browser);
            assert_accessible(&browser);
            picture(&browser, *screen, name);
            browser.text("main")
        };
        let own = look(format!("http://{}{}", node.http(), page_of(node, "acme")), "quarantine");
        assert!(own.contains("Ask support") && !own.contains("bolt.test"), "{own}");
        let (console, link) = (node.console(), node.json(&["operator", "link", "sue"]));
        browser.go(&format!("http://{console}{}", link["link"].as_str().unwrap()));
        let all = look(format!("http://{console}/quarantine"), "console-quarantine");
        assert!(!all.contains("Ask support") && all.contains("bolt.test"), "{all}");
        let found = look(format!("http://{console}/mail?result=rejected"), "rejected-mail");
        assert!(found.contains("sent by 127.0.0.1") && found.contains("score "), "{found}");
        let history = look(format!("http://{console}/mail/{rejected}"), "rejected-message");
        assert!(history.contains("it was rejected:"), "{history}");
        assert!(browser.text(".timeline .reply code").starts_with("550 "), "{history}");
    }
}

/// Search for the local day of the newest message. At any hour, the date in one of the two zones
/// differs from that in UTC.
fn search_by_local_day(browser: &Browser, quarantine: &str) {
    for zone in ["Etc/GMT-14", "Etc/GMT+12"] {
        browser.set_time_zone(zone);
        browser.go(quarantine);
        let newest = "return document.querySelector('tbody time')?.dateTime";
        let expected = browser.evaluate(newest);
        browser.evaluate(&format!("day.value = new Date({expected}).toLocaleDateString('sv')"));
        browser.click("form.search button");
        assert!(browser.address().contains("&until=2"), "{}", browser.address());
        assert_eq!(browser.evaluate(newest), expected, "{zone}: {}", browser.address());
    }
}

#[test]
fn a_customer_in_a_browser_releases_and_allows_a_rejected_invoice() {
    let (folder, signer, server) = (scratch(), Signer::new("rsa"), Sink::start());
    let (rspamd, clamav) = (Rspamd::start(folder.path()), ClamAv::start(folder.path()));
    let others = "mailer TXT \"v=spf1 +all\"\n_dmarc.bank TXT \"v=DMARC1; p=reject\"";
    let dns =
        NameServer::start(Software::Bind, &[("shop.test", &signer.record()), ("test", others)]);
    let setup = |name| Setup { dns: Some(dns.address()), ..on_loopback(name) };
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.nodes[0].serve("bolt.test", &server.route());
    fleet.nodes[0].admin(&["settings", "set", "filter.rspamd", &rspamd.url()]);
    fleet.nodes[0].admin(&["settings", "set", "filter.milters", &clamav.milter.to_string()]);
    fleet.await_same_state();

    let invoice =
        |subject| signer.by_dkimpy("shop.test", "simple", &spam("billing@shop.test", subject));
    let virus = format!(
        "From: hr@evil.test\r\nSubject: <b>{}\r\nContent-Type: application/octet-stream\r\n\
         MIME-Version: 1.0\r\nContent-Transfer-Encoding: base64\r\n\r\n{EICAR}\r\n",
        "W".repeat(900)
    );
    let [mx1, mx2, mx3] = &fleet.nodes[..] else { panic!("three nodes") };
    assert_eq!(send(mx1, JANE, &invoice("Invoice 1 for January")), 550);
    assert_eq!(send(mx3, JANE, &virus), 550);
    assert_eq!(send(mx3, JANE, &spam("security@bank.test", "Confirm your account")), 550);
    assert_eq!(send(mx3, "bob@bolt.test", &spam("info@club.test", "Newsletter")), 550);
    let [first, virus, _, foreign] = ["billing@shop.test", "evil.test", "bank.test", "club.test"]
        .map(|author| await_quarantined(mx2, author));
    look_at_pages(mx2, &first);

    let (browser, page) = (Browser::open(SCREENS[1]), page_of(mx2, "acme"));
    search_by_local_day(&browser, &format!("http://{}{page}", mx2.http()));
    browser.go(&format!("http://{}{}", mx2.http(), page.trim_end_matches("/quarantine")));
    browser.click("a[href$='/quarantine']");
    browser.fill("#from", "billing@shop.test");
    browser.click("form.search button");
    browser.click("button[name=allow]");
    assert!(browser.text("main").contains("this sender is allowed from now on"));
    let record = signer.record();
    let key: String = record.split('"').skip(1).step_by(2).collect();
    assert!(is_verified(&server.await_count(1, SOON)[0].text, "s._domainkey.shop.test", &key));
    assert_eq!(post(mx2, &page, &format!("id={virus}&recipient={JANE}")).0, 409);
    assert_eq!(post(mx2, &page, &format!("id={foreign}&recipient=bob@bolt.test")).0, 404);
    let audit = || mx2.admin(&["cluster", "audit"]);
    eventually("the audit record", SOON, || audit().contains(&format!("queue retry {first}")));

    fleet.await_same_state();
    let mx3 = &fleet.nodes[2];
    assert_eq!(send(mx3, JANE, &invoice("Invoice 2")), 250);
    assert_eq!(send(mx3, JANE, &spam("billing@shop.test", "Not signed")), 550);
    assert_eq!(send(mx3, "bob@bolt.test", &invoice("For another customer")), 550);
    server.await_count(2, SOON);
    fleet.nodes.iter().for_each(|node| node.await_empty_queue(SOON));
    assert_eq!(server.count(), 2);
}

/// Returns how long each of 200 good messages waits for its 250 during a flood of spam of 500 KB,
/// and the number of spam messages.
fn waits_in_flood(node: &Node) -> (Vec<Duration>, usize) {
    let text = format!("Subject: x\r\n\r\n{}spam\r\n", format!("{:998}\r\n", "x").repeat(500));
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let flood = || {
            let running = (0..).take_while(|_| !is_done.load(Ordering::SeqCst));
            running.filter(|_| send(node, JANE, &text) == 550).count()
        };
        let floods = [(); 4].map(|()| scope.spawn(flood));
        let plan = Plan { connections: 2, end: 200, ..Plan::to("bob@bolt.test") };
        let acked = Load::start(node.smtp(), &plan).finish();
        is_done.store(true, Ordering::SeqCst);
        let waits = acked.iter().map(|one| one.at - one.sent).collect();
        (waits, floods.map(|flood| flood.join().unwrap()).iter().sum())
    })
}

/// With `--no-capture`, this also prints how the quarantine delays good mail.
#[test]
fn a_flood_of_large_spam_stays_within_the_budget() {
    const BUDGET: u64 = 16 << 20;
    let limits = vec![("kept_bytes_max", BUDGET.to_string())];
    let setup = |name| Setup { limits: limits.clone(), ..on_loopback(name) };
    let (fleet, server) = (Fleet::with(&["mx1", "mx2", "mx3"].map(setup)), Sink::start());
    let node = &fleet.nodes[0];
    node.serve("acme.test", &server.route());
    node.serve("bolt.test", &server.route());
    node.admin(&["settings", "set", "filter.rspamd", &spam_filter()]);
    assert_eq!(send(node, "bob@bolt.test", "From: a@shop.test\r\n\r\nspam\r\n"), 550);
    let other = await_quarantined(node, "a@shop.test");
    for mode in ["off", "on"].repeat(3) {
        node.admin(&["domain", "set", "acme.test", "--quarantine", mode]);
        let (mut waits, spam) = waits_in_flood(node);
        waits.sort();
        let (median, slow) = (waits[waits.len() / 2], waits[waits.len() * 95 / 100]);
        println!("quarantine {mode}: {spam} spam; good mail: median {median:?}, p95 {slow:?}");
    }
    server.await_count(6 * 200, SOON);
    let bytes =
        || quarantined(node, &[]).iter().map(|it| it["bytes"].as_u64().unwrap()).sum::<u64>();
    eventually("the budget", SOON, || (BUDGET / 2..=BUDGET).contains(&bytes()));
    let skipped = node.metric("mxfleet_quarantine_skipped_total");
    println!("{} of {BUDGET} bytes are kept; {skipped} messages were skipped", bytes());
    assert_eq!(await_quarantined(node, "a@shop.test"), other);
}
