//! The regular reports to customers, on three hosts whose clocks are moved ahead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mail_parser::MessageParser;
use serde_json::json;

use crate::smtp::filters::EICAR;
use crate::support::browser::{Browser, SCREENS, assert_accessible, inspect, picture};
use crate::support::calendar::Calendar;
use crate::support::dkim::Signer;
use crate::support::dns::{NameServer, Software};
use crate::support::filters::{ClamAv, Rspamd, SPAM};
use crate::support::fixtures::quarantine::quarantined;
use crate::support::fleet::Fleet;
use crate::support::node::{Node, Setup, http_get};
use crate::support::pages::Visitor;
use crate::support::sink::{Action, Received, Sink, Step};
use crate::support::{SOON, eventually, scratch};

const TIMEOUT: Duration = Duration::from_secs(240);
const JANE: &str = "jane@acme.test";

/// The text and the HTML of a report.
fn parts(report: &Received) -> (String, String) {
    let message = MessageParser::default().parse(&report.text).unwrap();
    (message.body_text(0).unwrap().into_owned(), message.body_html(0).unwrap().into_owned())
}

fn reject(node: &Node, to: &str, text: &str) {
    assert_eq!(node.client().deliver("bounce@mailer.test", &[to], text.as_bytes()).code, 550);
}

fn spam(author: &str, subject: &str) -> String {
    format!("From: {author}\r\nSubject: {subject}\r\n\r\n{SPAM}\r\n")
}

/// Sends 200 spams to acme, with an invoice among them, then a virus, and spam to bolt.
fn send_junk(nodes: &[Node], invoice: &str) {
    for n in 0..200 {
        let subject = format!("<b>Offer</b> {n} für Sie: https://evil.test/{}", "W".repeat(n));
        reject(&nodes[n % 3], JANE, &spam(&format!("s{n}@spam{n}.test"), &subject));
        if n == 70 {
            reject(&nodes[1], JANE, invoice);
        }
    }
    let virus = format!(
        "From: hr@virus.test\r\nSubject: Salary\r\nContent-Type: application/octet-stream\r\n\
         MIME-Version: 1.0\r\nContent-Transfer-Encoding: base64\r\n\r\n{}\r\n",
        EICAR
    );
    reject(&nodes[2], JANE, &virus);
    reject(&nodes[2], "bob@bolt.test", &spam("info@club.test", "Newsletter"));
    eventually("the quarantine", SOON, || quarantined(&nodes[0], &["--limit", "999"]).len() == 203);
}

#[test]
fn in_a_browser_an_invoice_among_200_spams_arrives_after_two_clicks_from_the_report() {
    let (folder, signer, server) = (scratch(), Signer::new("rsa"), Sink::start());
    let (rspamd, clamav) = (Rspamd::start(folder.path()), ClamAv::start(folder.path()));
    let zones = [("shop.test", &*signer.record()), ("test", "mailer TXT \"v=spf1 +all\"")];
    let (dns, calendar) =
        (NameServer::start(Software::Bind, &zones), Calendar::at("2030-01-07T09:00Z"));
    let setup = |name| Setup { dns: Some(dns.address()), ..calendar.setup(name) };
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(setup));
    let (node, site) = (&fleet.nodes[0], format!("http://{}", fleet.nodes[1].http()));
    ["acme.test", "bolt.test"].iter().for_each(|domain| node.serve(domain, &server.route()));
    for (name, value) in [
        ("filter.rspamd", rspamd.url()),
        ("filter.milters", clamav.milter.to_string()),
        ("site.url", site.clone()),
        ("customer.report", "weekly".to_owned()),
    ] {
        node.admin(&["settings", "set", name, &value]);
    }
    fleet.await_same_state();
    let invoice =
        signer.by_dkimpy("shop.test", "simple", &spam("billing@shop.test", "Invoice 4711"));
    send_junk(&fleet.nodes, &invoice);

    calendar.go_to("2030-01-14T05:00Z", &fleet.nodes);
    let reports = server.await_count(2, TIMEOUT);
    let of = |contact| parts(reports.iter().find(|report| report.to() == [contact]).unwrap());
    let ((text, html), (other, _)) = (of("ops@acme.test"), of("ops@bolt.test"));
    assert!(text.split("From: ").nth(1).unwrap().contains("Invoice 4711"), "{text}");
    assert!(text.contains("Rejected: 202, of which 202") && text.contains("176 more"), "{text}");
    for never in ["bolt.test", "Newsletter", "Salary", "virus.test", "://evil", "may be missing"] {
        assert!(!text.contains(never) && !html.contains(never), "{never}: {text}");
    }
    assert!(other.contains("Newsletter") && !other.contains("acme.test"), "{other}");

    // A scanner opens all links, and three days pass.
    let links = html.split("href=\"").skip(1).map(|rest| rest.split('"').next().unwrap());
    for link in links.clone().chain(links) {
        let (status, page) = http_get(
            fleet.nodes[1].http(),
            &format!("/{}", link.strip_prefix(&site).unwrap().trim_start_matches('/')),
        )
        .unwrap();
        assert!(status == 200 && !page.contains("bolt.test"), "{link}: {status}");
    }
    calendar.go_to("2030-01-17T05:00Z", &fleet.nodes);
    assert_eq!((server.count(), quarantined(&fleet.nodes[0], &["--limit", "999"]).len()), (2, 203));
    assert_eq!(fleet.nodes[0].json(&["customer", "show", "acme"])["unsubscribed"], json!([]));

    let file = folder.path().join("report.html");
    std::fs::write(&file, &html).unwrap();
    for screen in SCREENS {
        let browser = Browser::open(*screen);
        browser.go(&format!("file://{}", file.display()));
        picture(&browser, *screen, "report");
        assert_eq!(browser.count("b, img, script, link"), 0);
        assert!(
            browser.evaluate("return document.documentElement.scrollWidth <= innerWidth") == true
        );
        browser.click("a[href*='?message=']");
        inspect(&browser);
        assert_accessible(&browser);
        picture(&browser, *screen, "report-message");
        if screen.width > 1000 {
            browser.click("button[name=allow]");
            assert!(browser.text("main").contains("this sender is allowed from now on"));
        }
    }
    assert!(String::from_utf8_lossy(&server.await_count(3, SOON)[2].text).contains("Invoice 4711"));
    fleet.nodes.iter().for_each(|node| node.await_empty_queue(SOON));
    assert_eq!(server.count(), 3);
}

/// Kills the leader when a third of the reports have arrived, and checks that each customer gets one.
fn send_1000_reports(leader_returns: bool) {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("gone@") => Action::Reply("550 5.1.1 unknown".into()),
        _ => Action::Default,
    });
    let calendar = Calendar::at("2030-01-09T09:00Z");
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(|name| calendar.setup(name)));
    let node = &fleet.nodes[0];
    node.serve("contacts.test", &server.route());
    node.admin(&["settings", "set", "site.url", "https://status.relay.example"]);
    node.admin(&["settings", "set", "host.lost_after", "10s"]);
    let row = |n| {
        let gone = if n % 100 == 0 { "'gone@contacts.test', " } else { "" };
        format!("[customers.c{n}]\ncontacts = [{gone}'c{n}@contacts.test']\nreport = 'weekly'\n")
    };
    let file = node.folder().join("customers.toml");
    std::fs::write(&file, String::from_iter((0..1000).map(row))).unwrap();
    node.admin(&["apply", file.to_str().unwrap()]);
    let leader = fleet.await_leader();

    calendar.go_to("2030-01-14T05:00Z", &fleet.nodes);
    server.await_count(333, TIMEOUT);
    fleet.nodes[leader].kill();
    if leader_returns {
        fleet.await_leader();
        fleet.nodes[leader].restart();
    } else {
        fleet.nodes.remove(leader);
    }
    let mut reports = BTreeMap::<String, Vec<Received>>::new();
    eventually("all reports", TIMEOUT, || {
        let mut contacts = BTreeSet::new();
        server.each(|report| _ = contacts.insert(report.to()[0].to_owned()));
        contacts.len() == 1000
    });
    eventually("the last batch", TIMEOUT, || {
        fleet
            .nodes
            .iter()
            .any(|it| std::fs::read_to_string(it.log()).unwrap().contains(" waiting=0"))
    });
    fleet.nodes.iter().for_each(|node| node.await_empty_queue(TIMEOUT));
    for report in server.received() {
        reports.entry(report.to()[0].to_owned()).or_default().push(report);
    }
    // As with any mail, a delivery whose result has died with its host is repeated, and marked.
    for (contact, all) in reports.iter().filter(|(_, all)| all.len() > 1) {
        println!("{contact} has {} copies", all.len());
        assert!(all.iter().all(|one| one.text == all[0].text), "{contact} has two reports");
        let id = fleet.nodes[0].json(&["trace", "--to", contact])["rows"][0]["id"].clone();
        let history = fleet.nodes[0].admin(&["trace", id.as_str().unwrap()]);
        assert!(history.contains("may have delivered it already"), "{history}");
    }
}

#[test]
fn a_thousand_customers_get_one_report_each_although_the_leader_is_killed_and_returns() {
    send_1000_reports(true);
}

#[test]
fn a_thousand_customers_get_one_report_each_although_the_leader_is_lost() {
    send_1000_reports(false);
}

/// Checks a report about a blacklisted recipient, and uses its links. Returns that to unsubscribe.
fn use_links(node: &Node, report: &Received) -> (Visitor, String) {
    let site = format!("http://{}", node.http());
    let (text, header) =
        (parts(report).0, String::from_utf8_lossy(&report.text).replace("\r\n ", " "));
    assert!(text.contains("Address: jane@acme.test") && text.contains("user unknown"), "{text}");
    for field in
        ["Auto-Submitted: auto-generated", "List-Unsubscribe-Post: List-Unsubscribe=One-Click"]
    {
        assert!(header.contains(field), "{header}");
    }

    // The link can deliver mail again and unblock, and cannot stop mail.
    let path = |text: &str, label: &str| {
        text.split_once(&format!("{label}{site}"))
            .unwrap()
            .1
            .split(['>', '\r'])
            .next()
            .unwrap()
            .to_owned()
    };
    let mut visitor = Visitor::at(node.http(), "");
    visitor.get(&path(&text, "unblock: ")).says(JANE).form("Unblock", &[]);
    visitor.press(&path(&text, "deliver again: "), "Deliver again", &[]).says("queued again");
    let maintenance =
        (path(&text, "customer page: ") + "/maintenance", "domain=&hours=24".to_owned());
    assert_eq!(visitor.post(&maintenance).status, 403);

    let one_click = (path(&header, "List-Unsubscribe: <"), "List-Unsubscribe=One-Click".to_owned());
    visitor.post(&one_click).says("boss@acme.test gets no more reports");
    assert_eq!(visitor.post(&(format!("{}0", one_click.0), String::new())).status, 404);
    (visitor, one_click.0)
}

#[test]
fn a_daily_report_needs_something_to_act_on_and_a_contact_can_unsubscribe_alone() {
    let is_gone = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let has_left = is_gone.clone();
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(to)
            if to.contains(JANE) && has_left.load(std::sync::atomic::Ordering::SeqCst) =>
        {
            Action::Reply("550 5.1.1 user unknown".into())
        }
        _ => Action::Default,
    });
    let calendar = Calendar::at("2030-01-01T09:00Z");
    // A lone host would distrust each jump of its clock for an hour.
    let fleet = Fleet::with(&["mx1", "mx2"].map(|name| calendar.setup(name)));
    let node = &fleet.nodes[0];
    let (site, contacts) = (format!("http://{}", node.http()), ["ops@acme.test", "boss@acme.test"]);
    node.serve("acme.test", &server.route());
    node.admin(&["settings", "set", "site.url", &site]);
    node.admin(&[
        "customer",
        "set",
        "acme",
        "--report",
        "daily",
        "--contact",
        contacts[0],
        "--contact",
        contacts[1],
    ]);
    let send = || node.client().deliver("carol@partner.test", &[JANE], b"Subject: x\r\n\r\n").code;
    let preview = || node.json(&["notification", "preview", "report"])["variables"].clone();
    let await_period = |day: &str| {
        calendar.go_to(&format!("{day}T05:00Z"), &fleet.nodes);
        eventually("the end of the period", TIMEOUT, || {
            preview()["first_day"] == format!("{day}T00:00:00Z")
        });
        fleet.nodes.iter().for_each(|node| node.await_empty_queue(SOON));
    };
    send();
    eventually("a known recipient", SOON, || {
        node.json(&["blacklist", "show", JANE])["trusted_until"].is_string()
    });
    node.await_empty_queue(SOON);
    await_period("2030-01-02");
    await_period("2030-01-09");
    assert_eq!(server.count(), 1);

    is_gone.store(true, std::sync::atomic::Ordering::SeqCst);
    eventually("the blacklist", TIMEOUT, || send() == 550);
    node.await_empty_queue(SOON);
    await_period("2030-01-10");
    let report =
        server.await_count(3, SOON).into_iter().find(|it| it.to() == [contacts[1]]).unwrap();
    let (mut visitor, unsubscribe) = use_links(node, &report);
    eventually("the new failure", SOON, || preview()["failed"] != json!([]));
    await_period("2030-01-11");
    assert_eq!((server.count(), server.received()[3].to()), (4, vec![contacts[0]]));
    visitor.press(&unsubscribe, "Subscribe again", &[]).says("is subscribed");
}
