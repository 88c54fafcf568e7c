//! A domain whose mailboxes are on two servers, and move between them.

use std::sync::{Arc, Barrier};

use serde_json::{Value, json};

use crate::support::fixtures::access::run;
use crate::support::fixtures::apply::{apply, changed, outcome};
use crate::support::fixtures::broken_directory::listed;
use crate::support::fixtures::callout::{self, rcpt, times};
use crate::support::fixtures::incidents::{self, TEXT, hurry, incident, send};
use crate::support::fleet::{Fleet, assert_fails};
use crate::support::node::Node;
use crate::support::pages::Visitor;
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, free_address};

const JANE: &str = "jane@acme.test";

fn serve(node: &Node, first: &str, second: &str) {
    node.serve("acme.test", first);
    run(node, &format!("domain set acme.test --second-route {second}"));
}

fn change(node: &Node, options: &str) {
    run(node, &format!("domain recipients acme.test --second {options}"));
}

fn moved(node: &Node, domain: &str) -> Value {
    node.json(&["domain", "recipients", domain, "--second"])
}

/// Waits for `count` messages, and returns their recipients in alphabetical order.
fn recipients(server: &Sink, count: usize) -> Vec<String> {
    let mail = server.await_count(count, SOON);
    let mut all = Vec::from_iter(mail.iter().flat_map(|one| one.to()).map(str::to_owned));
    all.sort();
    all
}

#[test]
fn a_message_for_both_routes_ends_once_for_each_recipient() {
    let (node, old, new) = (Node::start(), Sink::start(), Sink::start());
    serve(&node, &old.route(), &new.route());
    run(&node, "domain add acme.example --customer acme --alias-of acme.test");
    change(&node, "--add Jane --add sales-*");
    let to = [JANE, "bob@acme.test", "Jane+shop@acme.test", "sales-eu@acme.example"];
    assert_eq!(node.client().deliver("a@sender.test", &to, TEXT).code, 250);
    node.await_empty_queue(SOON);
    assert_eq!(recipients(&old, 1), ["bob@acme.test"]);
    assert_eq!(recipients(&new, 1), ["Jane+shop@acme.test", JANE, "sales-eu@acme.test"]);
    assert!(run(&node, "explain rcpt jane+x@acme.example").contains(&new.route()));
    assert!(run(&node, "explain rcpt bob@acme.example").contains(&old.route()));
    node.await_log(": removed");
    let log = std::fs::read_to_string(node.delivery_log()).unwrap();
    assert_eq!((log.matches("status=sent").count(), log.matches(": removed").count()), (4, 1));
}

#[test]
fn queued_mail_follows_its_mailbox_in_both_directions_and_across_a_restart() {
    let (mut node, first, second) = (Node::start(), free_address(), free_address());
    serve(&node, &first.to_string(), &second.to_string());
    change(&node, "--add ann --add bob");
    let to = ["ann@acme.test", "bob@acme.test", JANE, "joe@acme.test"];
    assert_eq!(node.client().deliver("a@sender.test", &to, TEXT).code, 250);
    to.iter().for_each(|to| _ = node.await_log(&format!("to=<{to}>")));
    node.restart();
    change(&node, "--add jane --remove ann");
    let at = |listen| Sink::with(SinkOptions { listen: Some(listen), ..SinkOptions::default() });
    let (old, new) = (at(first), at(second));
    node.deliver_all(SOON);
    assert_eq!(recipients(&old, 1), ["ann@acme.test", "joe@acme.test"]);
    assert_eq!(recipients(&new, 1), ["bob@acme.test", JANE]);
}

#[test]
fn mail_that_waits_for_a_dead_server_is_delivered_as_soon_as_its_mailbox_moves() {
    let (node, new) = (Node::start(), Sink::start());
    serve(&node, &free_address().to_string(), &new.route());
    let reply = node.client().deliver("a@sender.test", &[JANE, "bob@acme.test"], TEXT);
    assert_eq!(reply.code, 250);
    node.await_log("status=deferred");
    change(&node, "--add jane");
    assert_eq!(recipients(&new, 1), [JANE]);
    assert_eq!(node.queued(), 1, "bob's mail still waits");
}

#[test]
fn held_mail_stays_held_when_its_mailbox_moves() {
    let (node, new) = (Node::start(), Sink::start());
    serve(&node, &free_address().to_string(), &new.route());
    send(&node, JANE);
    node.await_log("status=deferred");
    run(&node, "queue hold --to jane@acme.test");
    change(&node, "--add jane --add bob");
    send(&node, "bob@acme.test");
    assert_eq!(recipients(&new, 1), ["bob@acme.test"]);
    run(&node, "queue release --to jane@acme.test");
    assert_eq!(recipients(&new, 2), ["bob@acme.test", JANE]);
}

#[test]
fn a_move_ends_the_blacklist_entry_and_kept_mail_follows() {
    let (node, new) = (Node::start(), Sink::start());
    let (old, _) = callout::server(|local| local == "bob");
    serve(&node, &old.route(), &new.route());
    run(&node, "settings set blacklist.threshold 1");
    for to in ["bob@acme.test", JANE, "gone@acme.test"] {
        send(&node, to);
    }
    eventually("both entries", SOON, || listed(&node).len() == 2);
    change(&node, "--add jane");
    assert_eq!(listed(&node), ["gone@acme.test"]);
    assert!(rcpt(&node, JANE).starts_with("250"));
    run(&node, "queue retry --failed --to jane@acme.test --as-listed");
    assert_eq!(recipients(&new, 1), [JANE]);
}

/// Starts a server that meets the test twice before it rejects a recipient.
fn late_server(meeting: &Arc<Barrier>) -> Sink {
    let server_side = Arc::clone(meeting);
    Sink::scripted(move |step| match step {
        Step::Rcpt(_) => {
            // The mailbox moves between the question and the answer.
            server_side.wait();
            server_side.wait();
            Action::Reply("550 5.1.1 User unknown".into())
        }
        _ => Action::Default,
    })
}

#[test]
fn a_late_rejection_by_the_old_server_counts_for_nothing() {
    let meeting = Arc::new(Barrier::new(2));
    let old = late_server(&meeting);
    let (node, new) = (Node::start(), Sink::start());
    serve(&node, &old.route(), &new.route());
    run(&node, "settings set blacklist.threshold 1");
    send(&node, JANE);
    meeting.wait();
    change(&node, "--add jane");
    meeting.wait();
    assert_eq!(recipients(&new, 1), [JANE]);
    assert!(node.await_log("User unknown").contains("status=deferred"));
    assert_eq!(node.json(&["blacklist", "show", JANE])["rejections"], json!([]));
}

#[test]
fn a_rejection_counts_for_nothing_on_a_host_that_has_not_heard_of_the_move() {
    let meeting = Arc::new(Barrier::new(2));
    let (old, new) = (late_server(&meeting), Sink::start());
    let mut fleet = Fleet::start(3);
    let leader = fleet.await_leader();
    serve(&fleet.nodes[leader], &old.route(), &new.route());
    fleet.await_same_state();
    let mut behind = fleet.nodes.remove((leader + 1) % 3);
    send(&behind, JANE);
    meeting.wait();
    // The host sleeps through the move, and the others are silent until it has the rejection.
    behind.process().signal("STOP");
    change(&fleet.nodes[0], "--add jane");
    fleet.nodes.iter_mut().for_each(|node| node.process().signal("STOP"));
    behind.process().signal("CONT");
    meeting.wait();
    assert!(behind.await_log("User unknown").contains("status=deferred"));
    fleet.nodes.iter_mut().for_each(|node| node.process().signal("CONT"));
    assert_eq!(recipients(&new, 1), [JANE]);
}

#[test]
fn an_unknown_user_beside_a_delivery_fails_once_and_without_delay() {
    let (node, (old, _)) = (Node::start(), callout::server(|local| local == "bob"));
    serve(&node, &old.route(), "198.51.100.2:25");
    assert_eq!(node.client().deliver("a@sender.test", &[JANE, "bob@acme.test"], TEXT).code, 250);
    node.await_log(": removed");
    let log = std::fs::read_to_string(node.delivery_log()).unwrap();
    let count = |status| log.matches(&format!("status={status}")).count();
    assert_eq!(["sent", "bounced", "deferred"].map(count), [1, 1, 0], "{log}");
    assert_eq!(recipients(&old, 1), ["bob@acme.test"]);
}

#[test]
fn callouts_ask_the_server_of_the_mailbox_and_forget_their_answers_when_it_moves() {
    let (old, asked_old) = callout::server(|local| local == "bob");
    let (new, asked_new) = callout::server(|local| local == "jane");
    let node = Node::start();
    callout::callout(&node, &old);
    run(&node, &format!("domain set acme.test --second-route {}", new.route()));
    assert!(rcpt(&node, JANE).starts_with("550"));
    change(&node, "--add jane");
    assert!(rcpt(&node, JANE).starts_with("250"));
    assert!(rcpt(&node, "bob@acme.test").starts_with("250"));
    assert_eq!([times(&asked_old, "jane"), times(&asked_new, "jane")], [1, 1]);
    assert_eq!(times(&asked_new, "bob"), 0);
    change(&node, "--remove jane");
    rcpt(&node, JANE);
    eventually("a new callout", SOON, || times(&asked_old, "jane") == 2);
}

#[test]
fn an_outage_of_one_route_delays_nothing_on_the_other_and_names_its_server() {
    let mut fleet = Fleet::with(&[incidents::setup("mx1")]);
    let (node, old, down) = (fleet.nodes.remove(0), Sink::start(), free_address());
    hurry(&node);
    serve(&node, &old.route(), &down.to_string());
    change(&node, "--add jane");
    send(&node, JANE);
    let row = || node.json(&["domain", "show", "acme.test"]);
    eventually("the incident", SOON, || row()["second_incident"]["problem"] == "down");
    assert_eq!(incident(&node, "acme.test"), None);
    let page = Visitor::customer(&node, "acme").get("/domains/acme.test");
    page.says("second route").says(&down.to_string());
    assert_eq!(node.client().deliver("a@sender.test", &[JANE, "bob@acme.test"], TEXT).code, 250);
    assert!(node.await_log("to=<bob@acme.test>").contains("status=sent"));
    // The notification about the incident takes the first route, too.
    let mut arrived = recipients(&old, 1);
    arrived.retain(|to| to != "ops@acme.test");
    assert_eq!(arrived, ["bob@acme.test"]);
    eventually("only jane's mail waits", SOON, || node.queued() == 2);
}

#[test]
fn promotion_waits_for_all_active_mailboxes_and_keeps_the_queued_mail() {
    let (node, down) = (Node::start(), free_address());
    let (old, _) = callout::server(|local| local == "bob");
    serve(&node, &old.route(), &down.to_string());
    change(&node, "--add jane");
    send(&node, JANE);
    send(&node, "bob@acme.test");
    let promote =
        |options: &[&str]| node.try_admin(&[&["domain", "promote", "acme.test"], options].concat());
    // A recipient is known at the latest when a later rejection has counted.
    old.await_count(1, SOON);
    send(&node, "gone@acme.test");
    let is_counted =
        || node.json(&["blacklist", "show", "gone@acme.test"])["rejections"] != json!([]);
    eventually("the reports", SOON, is_counted);
    assert_fails(&promote(&[]), "not on the second route: bob");
    change(&node, "--add bob");
    assert!(promote(&[]).status.success());
    let row = node.json(&["domain", "show", "acme.test"]);
    assert_eq!((&row["route"], &row["second_route"]), (&json!(down.to_string()), &json!(null)));
    let new = Sink::with(SinkOptions { listen: Some(down), ..SinkOptions::default() });
    send(&node, "joe@acme.test");
    node.deliver_all(SOON);
    assert_eq!(recipients(&new, 2), [JANE, "joe@acme.test"]);
    assert_fails(&promote(&[]), "has no second route");
}

#[test]
fn a_recipient_that_only_the_second_list_names_stays_valid_when_it_leaves_that_list() {
    let node = Node::start();
    node.serve("acme.test", "198.51.100.1:25");
    let file = node.folder().join("list.txt");
    std::fs::write(&file, "joe\n").unwrap();
    run(&node, &format!("domain set acme.test --recipients {}", file.display()));
    let by_file = format!("set acme.test --second-recipients {}", file.display());
    for (local, leaving) in [
        ("ann", "recipients acme.test --second --remove ann"),
        ("bob", &by_file),
        ("eve", "set acme.test --second-route default"),
        ("jane", "promote acme.test"),
    ] {
        run(&node, "domain set acme.test --second-route 198.51.100.2:25");
        change(&node, &format!("--add {local}"));
        let (code, printed) = outcome(
            &node.try_admin(&Vec::from_iter(["domain"].into_iter().chain(leaving.split(' ')))),
        );
        assert!(code == 0 && !printed.contains("cannot be delivered"), "{printed}");
        assert!(rcpt(&node, &format!("{local}@acme.test")).starts_with("250"), "{leaving}");
    }
    assert!(rcpt(&node, "nobody@acme.test").starts_with("550"));
}

#[test]
fn each_route_has_its_own_replies_and_can_be_selected() {
    let [old, new] = ["old", "new"].map(|name| {
        Sink::scripted(move |step| match step {
            Step::Rcpt(_) => Action::Reply(format!("452 4.2.2 {name} is full")),
            _ => Action::Default,
        })
    });
    let node = Node::start();
    serve(&node, &old.route(), &new.route());
    change(&node, "--add jane");
    assert_eq!(node.client().deliver("a@sender.test", &[JANE, "bob@acme.test"], TEXT).code, 250);
    let has = |queue: &str, reply: &str| {
        run(&node, "queue summary").lines().any(|row| row.starts_with(queue) && row.contains(reply))
    };
    eventually("both replies", SOON, || has("acme.test", "old is") && has("second:", "new is"));
    assert_fails(&node.try_admin(&["queue", "delete", "--domain", "acme.test"]), " 1 message to");
    Visitor::operator(&node, "admin").get("/domains/acme.test").says("Queued 1 message");
    let mut customer = Visitor::customer(&node, "acme");
    customer
        .press("/domains/acme.test", "Deliver queued mail now", &[])
        .says("deliver 1 message now");
    assert!(!run(&node, "queue summary --domain second:acme.test").contains("old is"));
    assert!(!run(&node, "queue summary --domain first:acme.test").contains("new is"));
    run(&node, "queue delete --domain first:acme.test --yes");
    assert!(!has("acme.test", "old is") && has("second:", "new is"));
}

#[test]
fn a_customers_total_counts_a_message_once_for_all_its_routes_and_domains() {
    let (node, down) = (Node::start(), free_address());
    serve(&node, &down.to_string(), &free_address().to_string());
    run(&node, &format!("domain add shop.test --customer acme --route {down}"));
    change(&node, "--add jane");
    let to = [JANE, "bob@acme.test", "ann@shop.test"];
    assert_eq!(node.client().deliver("a@sender.test", &to, TEXT).code, 250);
    node.await_log("status=deferred");
    Visitor::customer(&node, "acme").get("").says("Queued now 1 ");
}

#[test]
fn an_invalid_route_or_list_changes_nothing() {
    let node = Node::start();
    node.serve("acme.test", "198.51.100.1:25");
    let file = node.folder().join("moved.txt");
    let set = |lines: &str, more: &[&str]| {
        std::fs::write(&file, lines).unwrap();
        let words = ["domain", "set", "acme.test", "--second-recipients", file.to_str().unwrap()];
        node.try_admin(&[&words, more].concat())
    };
    let (before, route) = (run(&node, "export"), ["--second-route", "198.51.100.2:25"]);
    assert_fails(&set("jane\n", &[]), "has no second route");
    assert_fails(&set("jane\nbob@other.test\n", &route), "line 2");
    assert_fails(&set("jane\n", &["--second-route", "mx"]), "mx");
    assert_fails(&set("jane\n", &["--second-route", &node.smtp().to_string()]), "would loop");
    assert_fails(
        &set("jane@acme.test smtp:[new]\nbob@acme.test smtp:[old]\n", &route),
        "several transports",
    );
    assert_eq!(run(&node, "export"), before);
    assert!(set("\u{feff}Jane@acme.test\r\n\r\n# later\r\nbob\r\n", &route).status.success());
    assert_fails(&set("", &[]), "--allow-empty");
    assert_eq!(moved(&node, "acme.test"), json!(["bob", "jane"]));
    assert!(set("", &["--allow-empty"]).status.success());
}

#[test]
fn export_and_apply_carry_the_list_and_a_panel_cannot_change_it() {
    let node = Node::start();
    serve(&node, "198.51.100.1:25", "198.51.100.2:25");
    change(&node, "--add jane");
    let file = run(&node, "export");
    assert!(file.contains("second_recipients = [\"jane\"]"), "{file}");
    let other = Node::start();
    changed(&other, &file);
    assert_eq!(run(&other, "export"), file);

    let panel = |fields: &str| {
        let text = format!("[customers.b]\n[domains.'b.test']\ncustomer = 'b'\n{fields}\n# end\n");
        outcome(&apply(&node, &text, &["--source", "p", "--restricted", "--route", "198.51.100.1"]))
    };
    assert_eq!(panel("").0, 0);
    run(&node, "domain set b.test --second-route 198.51.100.2:25");
    run(&node, "domain recipients b.test --second --add ann");
    for field in ["second_route = '198.51.100.9'", "second_recipients = ['bob']"] {
        let (code, printed) = panel(field);
        assert!(code != 0 && printed.contains("--restricted does not allow second_"), "{printed}");
    }
    assert_eq!(panel("").0, 0);
    assert_eq!(moved(&node, "b.test"), json!(["ann"]));
    assert_fails(
        &node.try_admin(&["domain", "promote", "b.test"]),
        "would set the old route again",
    );
    run(&node, "domain recipients b.test --second --add *");
    assert_eq!(panel("").0, 0);
    let back = ["domain", "recipients", "b.test", "--second", "--remove", "joe"];
    assert_fails(&node.try_admin(&back), "only by the pattern *");
    assert_eq!(node.json(&["explain", "rcpt", "joe@b.test"])["is_second_route"], true);
}

#[test]
fn customers_and_operators_move_mailboxes_on_their_pages() {
    let node = Node::start();
    serve(&node, "198.51.100.1:25", "198.51.100.2:25");
    let mut customer = Visitor::customer(&node, "acme");
    let options = customer.get("/options");
    let options = customer.follow(&options, "Move mailboxes of acme.test");
    let mut submit = |mailboxes, route| {
        customer.post(&options.form("Move", &[("mailboxes", mailboxes), ("route", route)]))
    };
    submit("jane@acme.test\r\nbob\r\n", "second").says("198.51.100.2:25: bob, jane");
    submit("ann\r\n<b>@bolt.test", "second").says("<b>@bolt.test");
    submit("bob", "first");
    assert_eq!(moved(&node, "acme.test"), json!(["jane"]));
    let (mut operator, page) =
        (Visitor::operator(&node, "admin"), "/recipients?address=jane@acme.test");
    operator.press(page, "Move to the first route", &[]).says("The mailbox has moved");
    assert_eq!(moved(&node, "acme.test"), json!([]));
    Visitor::operator(&node, "support").get(page).lacks("Move to the");
}
