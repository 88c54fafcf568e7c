//! A page reports what an action has done, and a form that is sent twice is done once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::fixtures::access::run;
use crate::support::node::Node;
use crate::support::pages::{Page, Visitor};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

const TEXT: &[u8] = b"Subject: Hello\r\n\r\nHello\r\n";

#[test]
fn no_delivery_is_claimed_for_mail_that_waits_for_maintenance_or_is_held() {
    let (node, server) = (Node::start(), Sink::start());
    node.serve("acme.test", &server.route());
    let (mut admin, mut customer) =
        (Visitor::operator(&node, "admin"), Visitor::customer(&node, "acme"));
    run(&node, "domain maintenance acme.test --ends 2h");
    for _ in 0..2 {
        assert_eq!(node.client().deliver("a@shop.test", &["jane@acme.test"], TEXT).code, 250);
    }
    let queued = || node.json(&["queue", "list"]);
    node.await_log("the server is in maintenance until");

    let waiting = "No delivery was started. 2 messages are waiting for the end of maintenance.";
    admin.press("/queue", "Deliver now", &[]).says(waiting);
    admin.press("/domains/acme.test", "Deliver now", &[]).says(waiting);
    customer.press("/domains/acme.test", "Deliver queued", &[]).says(waiting);
    customer.get("/domains/acme.test").lacks("No delivery");
    let retried = node.json(&["queue", "retry", "--all"]);
    assert_eq!([&retried["changed"], &retried["in_maintenance"]], [0, 2]);

    let message = format!("/mail/{}", queued()[0]["id"].as_str().unwrap());
    eventually("the trace", SOON, || admin.get(&message).status == 200);
    admin.press(&message, "Hold", &[]).says("The message is on hold");
    admin.press("/queue", "Deliver now", &[]).says("1 message is on hold");
    admin.press(&message, "Release", &[]).says("no longer on hold");

    // The running maintenance ends when a later one replaces it.
    let later = (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(168)).strftime("%FT%R");
    let fields = [("starts", &*later.to_string()), ("hours", "1")];
    let page = customer.press("/options?domain=acme.test", "Replace", &fields);
    page.says("This replaces the maintenance from").says("which ends now");
    server.await_count(2, SOON);
}

#[test]
fn a_double_click_has_the_effect_and_the_answer_of_one_click() {
    let node = Node::start();
    let mut admin = Visitor::operator(&node, "admin");
    let notice = admin.get("/add-notice").form("Post notice", &[("title", "Slow"), ("text", "x")]);
    let typed = [("id", "acme"), ("contacts", "Anna <anna@friend.test>")];
    let customer = admin.get("/add-customer").form("Add customer", &typed);
    for (form, answer) in [(&notice, "The notice was posted"), (&customer, "customer was added")] {
        std::thread::scope(|scope| {
            for mut window in [admin.clone(), admin.clone()] {
                scope.spawn(move || _ = window.post(form).says(answer));
            }
        });
        admin.post(form).says(answer);
    }
    assert_eq!(node.json(&["notice", "list"]).as_array().unwrap().len(), 1);
    assert_eq!(node.json(&["customer", "show", "acme"])["contacts"][0], "anna@friend.test");

    // A form that is opened again is a new one, and a stranger gets nothing of an old one.
    assert_eq!(admin.press("/add-customer", "Add customer", &typed).status, 422);
    assert_eq!(Visitor::at(node.console(), "").post(&notice).status, 401);
}

#[test]
fn failed_mail_is_delivered_again_for_the_recipient_of_its_row_and_counts_once() {
    let is_broken = Arc::new(AtomicBool::new(true));
    let rejects = Arc::clone(&is_broken);
    let server = Sink::scripted(move |step| match step {
        Step::Rcpt(_) if rejects.load(Ordering::SeqCst) => {
            Action::Reply("550 5.1.1 unknown".into())
        }
        _ => Action::Default,
    });
    let node = Node::start();
    node.serve("acme.test", &server.route());
    for to in [&["jane@acme.test", "jane+x@acme.test"][..], &["joe@acme.test"]] {
        assert_eq!(node.client().deliver("a@shop.test", to, TEXT).code, 250);
    }
    let mut customer = Visitor::customer(&node, "acme");
    let failed = || node.json(&["queue", "list", "--failed"]).as_array().unwrap().len();
    eventually("the failures", SOON, || failed() == 2 && node.queued() == 0);
    is_broken.store(false, Ordering::SeqCst);

    let list = customer.get("/mail/failures");
    list.says("The mailbox does not exist").says("550 5.1.1 unknown");
    let row = list.html.split("<tr>").find(|row| row.contains(">jane@acme.test<")).unwrap();
    let row = Page { html: row.to_owned(), status: 200, path: String::new() };
    let form = row.form("Deliver again", &[]);
    for _ in 0..2 {
        customer.post(&form).says("1 message was queued again as message");
    }
    assert_eq!(server.await_count(1, SOON)[0].to(), ["jane@acme.test"]);

    let list = customer.search("/mail/failures", "to", "acme");
    let question = customer.follow(&list, "Deliver all 2 again");
    question.says("Deliver 2 messages again?");
    assert_eq!(failed(), 2);
    customer.post(&question.form("Deliver again", &[])).says("2 messages were queued again");
    server.await_count(3, SOON);
    let totals = "Accepted in 30 days 3 Delivered in 30 days 3 Not delivered in 30 days 0";
    let mut admin = Visitor::operator(&node, "admin");
    eventually("the figures", SOON, || {
        admin.get("/").text().contains("Accepted 3 Rejected 0 Delivered 3 Bounced or failed 0")
    });
    customer.get("").says(totals);
}

#[test]
fn a_link_that_an_operator_has_made_ends_with_the_session() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let mut admin = Visitor::operator(&node, "admin");
    let text = admin.press("/customers/acme", "Create a login link", &[]).text();
    let link = text.split(' ').find(|word| word.starts_with("/customer/")).unwrap();
    let mut window = Visitor::at(node.http(), link);
    assert_eq!(window.get("/quarantine").status, 200);
    admin.press("/", "Log out", &[]);
    assert_eq!(window.get("/quarantine").status, 404);
}

#[test]
fn every_error_is_a_page_of_ours() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let (mut admin, mut customer) =
        (Visitor::operator(&node, "admin"), Visitor::customer(&node, "acme"));
    for path in ["/customers/acme/foo", "/queue?find=a&find=b", "/logout", "/domains/%ff"] {
        admin.get(path).says("Go to the overview");
    }
    admin.get("/queue?retried=5").lacks("5 messages");
    assert_eq!(customer.get("/mail?to=a&to=b").says("Service status").status, 400);

    // Nothing happens on one tap, and no link leaves the customer's pages for good.
    let home = customer.get("");
    customer.follow(&home, "Support").says("Write to us").link("Quarantine");
    let question = customer.follow(&home, "Revoke this link");
    customer.get("/tools/ping?domain=acme.test&wait=true").says("Start test").lacks("From ");
    customer.post(&question.form("Revoke this link", &[])).says("The link is revoked");
}

#[test]
fn a_value_that_would_have_no_effect_is_refused_at_its_field() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let mut admin = Visitor::operator(&node, "admin");
    let page = admin.press("/domains/acme.test/edit", "Save", &[("queue_lifetime", "1h")]);
    page.says("Nothing was saved").says("has no effect below the setting queue.lifetime");
    assert!(page.html.contains("value=\"1h\" aria-invalid"));
    admin.get("/domains/acme.test").lacks("1h");
}
