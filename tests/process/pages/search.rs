//! All lists find the same addresses, on the pages and on the command line.

use crate::support::fixtures::access::run;
use crate::support::fixtures::quarantine::{quarantined, spam_filter};
use crate::support::node::Node;
use crate::support::pages::Visitor;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

/// A node that quarantines spam, and whose server rejects carol and defers full.
fn start() -> (Node, Sink) {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("carol") => Action::Reply("550 5.1.1 unknown".into()),
        Step::Rcpt(to) if to.contains("full") => Action::Reply("452 4.2.2 full".into()),
        _ => Action::Default,
    });
    let node = Node::start();
    run(&node, &format!("settings set filter.rspamd {}", spam_filter()));
    node.serve("acme.test", &server.route());
    for domain in ["notacme.test", "*.wild.test", "bäckerei.test"] {
        run(&node, &format!("domain add {domain} --customer acme --route {}", server.route()));
    }
    run(&node, "domain add alias.test --alias-of acme.test");
    (node, server)
}

fn send(node: &Node, to: &str, subject: &str, body: &str) -> u16 {
    let text = format!("From: billing@shop.test\r\nSubject: {subject}\r\n\r\n{body}\r\n");
    node.client().deliver("billing@shop.test", &[to], text.as_bytes()).code
}

#[test]
fn the_trace_the_queue_failed_mail_and_the_quarantine_find_the_same() {
    let (node, _server) = start();
    let domains = ["alias.test", "notacme.test", "eu.wild.test", "xn--bckerei-5wa.test"];
    for (user, body, code) in [("full", "x", 250), ("carol", "x", 250), ("jane", "spam", 550)] {
        for domain in domains {
            assert_eq!(send(&node, &format!("{user}+x@{domain}"), "Invoice", body), code);
        }
    }
    let count = |words: &[&str]| node.json(words).as_array().unwrap().len();
    let lists = [
        &["queue", "list"][..],
        &["queue", "list", "--failed"],
        &["queue", "list", "--quarantined"],
    ];
    let traced = |option, text: &str| {
        let found = node.try_admin(&["trace", option, text, "--output", "json"]).stdout;
        serde_json::from_slice::<serde_json::Value>(&found).unwrap()["rows"]
            .as_array()
            .unwrap()
            .len()
    };
    eventually("the mail", SOON, || lists.map(count) == [4; 3] && traced("--from", "shop") == 12);

    for (option, text, wanted) in [
        ("--from", "billing", 4),
        ("--from", "Billing <BILLING@shop.test>", 4),
        ("--from", "hop.test", 0),
        ("--to", "acme", 2),
        ("--from", "billing@", 4),
        ("--to", "acme.test", 1),
        ("--to", "@alias.test", 1),
        ("--to", "wild.test", 1),
        ("--to", "*.wild.test", 1),
        ("--to", "@wild.test", 0),
        ("--to", "Bäckerei.test", 1),
    ] {
        assert_eq!(
            lists.map(|list| count(&[list, &[option, text]].concat())),
            [wanted; 3],
            "{text}"
        );
        assert_eq!(traced(option, text), 3 * wanted, "{text}");
    }
    for (list, user) in lists.into_iter().zip(["full", "carol", "jane"]) {
        for text in [format!("Al <{user}@acme.test>"), format!("{user}+x@alias.test")] {
            assert_eq!((count(&[list, &["--to", &text]].concat()), traced("--to", &text)), (1, 1));
        }
        for domain in ["alias.test", "acme.test", "eu.wild.test", "*.wild.test"] {
            assert_eq!(count(&[list, &["--domain", domain]].concat()), 1, "{domain}");
        }
    }

    // A change takes a part only if it is asked to.
    for part in ["acme", "full@"] {
        let refused = node.try_admin(&["queue", "delete", "--to", part, "--yes"]);
        assert!(String::from_utf8_lossy(&refused.stderr).contains("--as-listed"), "{refused:?}");
    }
    assert_eq!(node.json(&["queue", "hold", "--to", "wild.test", "--yes"])["changed"], 0);
    assert_eq!(node.json(&["queue", "hold", "--to", "acme", "--as-listed", "--yes"])["changed"], 2);

    the_console_finds_it_too(&node);
}

fn the_console_finds_it_too(node: &Node) {
    let mut admin = Visitor::operator(node, "support");
    for text in ["alias", "@alias.test", "*.test"] {
        admin.search("/queue", "find", text).says("Deliver now to acme.test");
    }
    for text in ["Al <full@alias.test>", "full@alias"] {
        admin.search("/queue", "find", text).says("full+x@").lacks("notacme").lacks("carol");
    }
    admin.search("/queue", "find", "nobody@acme.test").lacks("full+x@").lacks("Deliver now");
    admin.search("/quarantine", "to", "bäckerei").says("jane+x@bäckerei.test");
    let id = quarantined(node, &[])[0]["id"].as_str().unwrap().to_owned();
    for (text, path) in [
        ("ACME", "/customers/acme"),
        ("eu.wild.test", "/domains/%2A.wild.test"),
        (node.name(), &format!("/hosts/{}", node.name())),
        (&id, &format!("/mail/{id}")),
    ] {
        assert_eq!(admin.search("/search", "q", text).path, path);
    }
    let full_name = format!("{}.relay.example", node.name());
    admin.search("/search", "q", &full_name).says(&format!("Hosts {}", node.name()));
    admin
        .search("/search", "q", "Al <jane@acme.test>")
        .says("Check this recipient")
        .says("Domains acme.test");
}

#[test]
fn the_blacklist_names_and_removes_the_entry_that_applies() {
    let (node, _server) = start();
    run(&node, "settings set blacklist.threshold 1");
    for to in ["carol@acme.test", "carol@notacme.test", "carol@eu.wild.test"] {
        assert_eq!(send(&node, to, "Hello", "x"), 250);
    }
    let list = |options: &[&str]| {
        let rows = node.json(&[&["blacklist", "list"], options].concat());
        Vec::from_iter(rows.as_array().unwrap().iter().map(|row| row["address"].to_string()))
    };
    eventually("the blacklist", SOON, || list(&[]).len() == 3);
    assert_eq!(list(&["--after", "carol@acme.test"]), list(&[])[1..]);
    assert_eq!(list(&["--domain", "eu.wild.test"]), list(&["--find", "wild.test"]));

    let (mut admin, mut customer) =
        (Visitor::operator(&node, "support"), Visitor::customer(&node, "acme"));
    for text in ["acme.test", "alias", "@alias.test", "Carol <carol+shop@alias.test>"] {
        assert_eq!(list(&["--find", text]), ["\"carol@acme.test\""], "{text}");
        for visitor in [&mut admin, &mut customer] {
            visitor.search("/blacklist", "find", text).says("carol@acme.test").lacks("notacme");
        }
    }
    let domain = admin.get("/domains/acme.test");
    admin.follow(&domain, "Blacklisted recipients").says("carol@acme.test").lacks("notacme");

    let entry = node.json(&["blacklist", "show", "carol+shop@alias.test"]);
    assert_eq!((&entry["address"], &entry["listed"]), (&"carol@acme.test".into(), &true.into()));
    let page = admin.search("/recipients", "address", "carol+shop@acme.test");
    page.says("Entry that applies carol@acme.test").lacks("not blacklisted");
    admin.post(&page.form("Remove from", &[])).says("Mail to this recipient is accepted");
    assert_eq!(list(&[]).len(), 2);
}

#[test]
fn the_quarantine_has_pages_subjects_and_days_and_releases_several_messages() {
    let (node, server) = start();
    for number in 0..28 {
        let subject = if number < 2 { "Your Invoice" } else { "Pills" };
        assert_eq!(send(&node, &format!("user{number}@acme.test"), subject, "spam"), 550);
    }
    eventually("the quarantine", SOON, || quarantined(&node, &[]).len() == 28);
    assert_eq!(quarantined(&node, &["--subject", "invoice"]).len(), 2);
    let mut customer = Visitor::customer(&node, "acme");
    let first = customer.get("/quarantine");
    first.says("1 to 25 of 28").lacks("Your Invoice");
    customer.follow(&first, "Next").says("26 to 28 of 28").says("Your Invoice").lacks("Next");
    customer.search("/quarantine", "day", "2020-01-01").says("No quarantined mail matches");
    customer.search("/quarantine", "day", "soon").says("Enter a date");
    let days =
        [0, 1].map(|back| jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24 * back));
    let days =
        days.map(|day| customer.get(&format!("/quarantine?day={}&to=user0", day.strftime("%F"))));
    assert_eq!(days.iter().filter(|page| page.text().contains("Your Invoice")).count(), 1);
    // A script gives the limits of the day in the reader's time zone.
    let local = "/quarantine?to=user0&day=2020-01-01&since=2020-01-01T05:00&until=2099-01-01T05:00";
    customer.get(local).says("Your Invoice");

    let invoices = customer.search("/quarantine", "subject", "INVOICE");
    let boxes = invoices.html.split("form=\"chosen\" name=\"").skip(1);
    let boxes =
        boxes.map(|rest| format!("&{}=yes", rest.split('"').next().unwrap().replace(' ', "+")));
    let question = customer
        .get(&format!("/quarantine?subject=invoice&review=yes{}", String::from_iter(boxes)));
    question.says("Release 2 messages?");
    assert_eq!(server.count(), 0);
    customer.post(&question.form("Release", &[])).says("2 messages were released");
    let mut to = Vec::from_iter(server.await_count(2, SOON).iter().map(|it| it.to().concat()));
    to.sort();
    assert_eq!(to, ["user0@acme.test", "user1@acme.test"]);
}
