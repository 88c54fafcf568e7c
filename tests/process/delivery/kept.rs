//! Mail that fails is kept, and can be read, delivered again or deleted.

use std::sync::atomic::Ordering;

use crate::support::fixtures::broken_directory::{TEXT, server};
use crate::support::fixtures::customer_page::{post, see};
use crate::support::fleet::assert_fails;
use crate::support::node::{Node, Setup};
use crate::support::process::stderr;
use crate::support::{SOON, eventually, free_address};

fn kept(node: &Node, options: &[&str]) -> Vec<String> {
    let rows = node.json(&[&["queue", "list", "--failed"], options].concat());
    rows.as_array().unwrap().iter().map(|row| row["id"].as_str().unwrap().to_owned()).collect()
}

/// Send a message, and wait until it is kept. Returns its queue ID.
fn fail(node: &Node, to: &[&str], text: &[u8]) -> String {
    let reply = node.client().deliver("carol@partner.test", to, text).line();
    let find = || kept(node, &[]).into_iter().find(|id| reply.contains(id));
    eventually("the failure", SOON, || find().is_some());
    find().unwrap()
}

fn await_gone(node: &Node, id: &str, why: &str) {
    eventually(why, SOON, || stderr(&node.try_admin(&["queue", "show", id])).contains(why));
}

#[test]
fn bounced_mail_is_kept_too_and_never_bounces_twice() {
    let (node, (sink, broken)) = (Node::start(), server());
    node.serve("acme.test", &sink.route());
    node.admin(&["settings", "set", "bounce.non_customer", "send"]);
    broken.store(true, Ordering::SeqCst);
    let first = fail(&node, &["jane@acme.test"], TEXT);
    node.await_log("from=<>");
    node.admin(&["queue", "retry", "--failed", &first]);
    eventually("the second failure", SOON, || kept(&node, &[]).len() == 1);
    assert!(node.admin(&["queue", "list", "--failed"]).contains("kept, bounced"));
    broken.store(false, Ordering::SeqCst);
    node.admin(&["queue", "retry", "--failed", "--domain", "acme.test"]);
    sink.await_count(1, SOON);
    node.await_log("status=sent");
    let log = std::fs::read_to_string(node.delivery_log()).unwrap();
    assert_eq!(log.matches("from=<>").count(), 1, "{log}");
}

#[test]
fn kept_mail_is_delivered_again_once_and_the_trace_links_both_attempts() {
    let (mut node, (sink, broken)) = (Node::start(), server());
    node.serve("acme.test", &sink.route());
    broken.store(true, Ordering::SeqCst);
    let text = format!("Subject: large\r\n\r\n{}", ".a line with a dot\r\n".repeat(60_000));
    let first = fail(&node, &["jane@acme.test"], text.as_bytes());
    node.terminate();
    node.begin();
    node.await_ready();
    assert_eq!(node.queued(), 0);
    let printed = node.admin(&["queue", "show", &first, "--text"]);
    assert!(printed.ends_with(&text));
    eventually("the audit record", SOON, || {
        node.json(&["cluster", "audit"]).to_string().contains(&format!("{first} --text"))
    });

    // A retry before the repair causes no bounce, and does not count against the recipient.
    node.admin(&["settings", "set", "bounce.non_customer", "send"]);
    node.admin(&["queue", "retry", "--failed", &first]);
    eventually("the second failure", SOON, || kept(&node, &[]).len() == 1);
    let second = kept(&node, &[]).remove(0);
    await_gone(&node, &first, &format!("queued again as message {second}"));
    eventually("the link", SOON, || node.admin(&["trace", &second]).contains(&first));
    eventually("the counts", SOON, || node.json(&["blacklist", "stats"])["unreported"] == 0);
    assert!(node.json(&["blacklist", "show", "jane@acme.test"])["rejections"][1].is_null());
    let freed = node.try_admin(&["blacklist", "remove", "jane@acme.test"]);
    assert!(stderr(&freed).contains("queue retry --failed --to jane@acme.test"));

    broken.store(false, Ordering::SeqCst);
    assert_eq!(node.json(&["queue", "retry", "--failed", "--since", "2100-01-01"])["changed"], 0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| node.admin(&["queue", "retry", "--failed", "--since", "1h"]));
        }
    });
    node.await_empty_queue(SOON);
    assert_eq!((sink.count(), kept(&node, &[]).len()), (1, 0));
    assert!(sink.received()[0].text == printed.as_bytes());
}

#[test]
fn a_customer_reaches_only_its_own_recipients_of_a_message() {
    let (node, (sink, broken)) = (Node::start(), server());
    node.serve("acme.test", &sink.route());
    node.serve("bolt.test", &sink.route());
    node.serve("down.test", &free_address().to_string());
    broken.store(true, Ordering::SeqCst);
    let id = fail(&node, &["jane@acme.test", "bob@bolt.test", "x@down.test"], TEXT);
    let is_kept = |domain| !kept(&node, &["--domain", domain]).is_empty();
    eventually("both failures", SOON, || is_kept("acme.test") && is_kept("bolt.test"));
    broken.store(false, Ordering::SeqCst);
    node.admin(&["domain", "set", "bolt.test", "--customer", "acme", "--route", &sink.route()]);
    let link = node.json(&["customer", "link", "acme"]);
    let page = format!("{}/mail/failures", link["link"].as_str().unwrap());
    let shown = see(&node, &page);
    assert!(shown.contains("jane@acme.test") && !shown.contains("bob@bolt.test"));
    assert_eq!([(); 2].map(|()| post(&node, &page, &format!("id={id}")).0), [303, 404]);
    assert_eq!(sink.await_count(1, SOON)[0].to(), ["jane@acme.test"]);
    assert_eq!(node.json(&["queue", "retry", "--failed", "--all"])["unchanged"], 1);

    assert_fails(&node.try_admin(&["queue", "bounce", "--failed", &id]), "only `list`");
    assert_fails(&node.try_admin(&["queue", "delete", "--failed", "--yes"]), "--all");
    assert_eq!(node.json(&["queue", "delete", "--failed", "--all", "--yes"])["changed"], 1);
    assert!(node.admin(&["queue", "list", "--domain", "down.test"]).contains(&id));
    assert_eq!((sink.count(), is_kept("bolt.test")), (1, false));
}

#[test]
fn a_row_or_a_condition_selects_what_is_delivered_and_the_answer_names_the_new_id() {
    let (node, (sink, broken)) = (Node::start(), server());
    node.serve("acme.test", &sink.route());
    broken.store(true, Ordering::SeqCst);
    let id = fail(&node, &["jane@acme.test", "bob@acme.test"], TEXT);
    node.admin(&["settings", "set", "bounce.non_customer", "send"]);
    let bounced = fail(&node, &["eve@acme.test"], TEXT);
    broken.store(false, Ordering::SeqCst);

    let link = node.json(&["customer", "link", "acme"]);
    let page = format!("{}/mail/failures", link["link"].as_str().unwrap());
    assert!(see(&node, &page).contains(r#"name="recipient" value="bob@acme.test""#));
    assert_eq!(post(&node, &page, &format!("id={id}&recipient=bob%40acme.test")).0, 303);
    assert_eq!(sink.await_count(1, SOON)[0].to(), ["bob@acme.test"]);

    let done = node.json(&["queue", "retry", "--failed", "--not-bounced"]);
    let new_id = done["new_ids"][&id].as_str().unwrap();
    assert_eq!(sink.await_count(2, SOON)[1].to(), ["jane@acme.test"]);
    eventually("its trace", SOON, || node.admin(&["trace", new_id]).contains("delivered"));
    assert_eq!(kept(&node, &[]), [bounced.as_str()]);

    let partly = node.try_admin(&["queue", "retry", "--failed", &id, &bounced]);
    assert_fails(&partly, &format!("queued again as message {new_id}"));
    assert_eq!(sink.await_count(3, SOON)[2].to(), ["eve@acme.test"]);
}

#[test]
fn mail_that_keeps_failing_must_wait_unless_an_operator_names_it() {
    let (node, (sink, _)) = (Node::start(), server());
    node.serve("acme.test", &sink.route());
    fail(&node, &["guess@acme.test"], TEXT);
    for changed in [1, 1, 1, 0] {
        assert_eq!(node.json(&["queue", "retry", "--failed"])["changed"], changed);
        eventually("the next failure", SOON, || kept(&node, &[]).len() == 1);
    }
    let (id, link) = (kept(&node, &[]).remove(0), node.json(&["customer", "link", "acme"]));
    let page = format!("{}/mail/failures", link["link"].as_str().unwrap());
    assert_eq!(post(&node, &page, &format!("id={id}")).0, 409);
    assert_eq!(node.json(&["queue", "retry", "--failed", &id])["changed"], 1);
    eventually("the next failure", SOON, || kept(&node, &[]).len() == 1);
    assert_eq!(node.json(&["queue", "retry", "--failed"])["changed"], 1);
}

#[test]
fn kept_mail_is_evicted_erased_or_expires() {
    let limits = vec![("kept_bytes_max", "4500".to_owned())];
    let (node, (sink, _)) = (Node::with(&Setup { limits, ..Setup::default() }), server());
    node.serve("acme.test", &sink.route());
    let [oldest, _, newest] =
        [1, 2, 3].map(|n| fail(&node, &[&format!("guess{n}@acme.test")], TEXT));
    await_gone(&node, &oldest, "evicted");
    assert_eq!(node.metric("mxfleet_kept_evicted_total"), 1.0);
    node.admin(&["forget", "Guess2+x@acme.test", "--yes"]);
    assert_eq!(kept(&node, &[]), [newest.as_str()]);
    node.admin(&["settings", "set", "queue.keep_failed", "1ms"]);
    await_gone(&node, &newest, "its time has ended");
    node.admin(&["settings", "set", "queue.keep_failed", "0"]);
    node.client().deliver("", &["guess4@acme.test"], TEXT);
    node.await_empty_queue(SOON);
    assert_eq!(node.json(&["queue", "summary"])["kept"], 0);
}

#[test]
fn expired_mail_is_kept() {
    let node = Node::start();
    node.serve("acme.test", &free_address().to_string());
    node.admin(&["settings", "set", "queue.lifetime", "1s"]);
    fail(&node, &["jane@acme.test"], TEXT);
}

#[test]
fn kept_mail_reaches_the_next_customer_only_after_a_hand_over() {
    let (node, (former, broken), (next, _)) = (Node::start(), server(), server());
    node.serve("acme.test", &former.route());
    broken.store(true, Ordering::SeqCst);
    fail(&node, &["jane@acme.test"], TEXT);
    node.admin(&["customer", "add", "bolt", "--contact", "it@office.test"]);
    node.admin(&["domain", "set", "acme.test", "--unknown-replies", "left acme"]);
    let transfer = ["domain", "set", "acme.test", "--customer", "bolt"];
    assert_fails(&node.try_admin(&transfer), "must name the route");
    node.admin(&[&transfer[..], &["--route", &next.route()]].concat());
    assert!(!node.admin(&["export"]).contains("left acme"));
    let link = node.admin(&["customer", "link", "bolt"]);
    let is_shown =
        || see(&node, &format!("{}/mail/failures", link.trim())).contains("jane@acme.test");
    assert!(!is_shown());
    node.admin(&["domain", "hand-over", "acme.test"]);
    assert!(is_shown());
    node.admin(&["queue", "retry", "--failed", "--domain", "acme.test"]);
    next.await_count(1, SOON);
}
