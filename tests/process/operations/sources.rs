//! `apply` from cron: sources, the guard, skipped rows, and accounts that come back.

use serde_json::json;

use crate::support::fixtures::apply::{apply, outcome};
use crate::support::node::Node;
use crate::support::sink::{Sink, SinkOptions};
use crate::support::{SOON, eventually, free_address};

const USERS: &str = "['a', 'b', 'c', 'd', 'e', 'f']";
const RESTRICTED: [&str; 3] = ["--restricted", "--route", "192.0.2.1:25"];

fn accounts(numbers: std::ops::Range<usize>, route: &str) -> String {
    let account = |n| {
        format!(
            "[customers.d{n}]\ncontacts = ['d{n}@else.test']\n[domains.'d{n}.test']\n\
             customer = 'd{n}'\nroute = '{route}'\nrecipients = {USERS}\n"
        )
    };
    numbers.map(account).collect()
}

/// Accounts as a panel sends them.
fn unrouted(numbers: std::ops::Range<usize>) -> String {
    accounts(numbers, "").replace("route = ''\n", "")
}

/// Applies a file with the options of a panel's key.
#[track_caller]
fn panel(node: &Node, text: &str, code: i32) -> String {
    sync(node, &format!("{text}\n# end\n"), &[&RESTRICTED[..], &["--keep-going"]].concat(), code)
}

/// Apply a file as the source `panel`, which must end with this exit code. Returns the output.
#[track_caller]
fn sync(node: &Node, text: &str, options: &[&str], code: i32) -> String {
    let options = [&["--source", "panel", "--prune", "--yes"], options].concat();
    let (found, printed) = outcome(&apply(node, text, &options));
    assert_eq!(found, code, "{printed}");
    printed
}

fn rcpt(node: &Node, to: &str) -> u16 {
    node.client().envelope("carol@partner.test", &[to])[1].code
}

/// Twenty accounts. All mailboxes of the `active` ones have received a message.
fn hoster(active: std::ops::Range<usize>) -> (Node, Sink, String) {
    let (node, sink) = (Node::start(), Sink::start());
    let file = accounts(0..20, &sink.route());
    sync(&node, &file, &[], 0);
    let text = format!("\r\n{}", "0123456789\r\n".repeat(10_000));
    for n in active.clone() {
        let to = ["a", "b", "c", "d", "e", "f"].map(|user| format!("{user}@d{n}.test"));
        let to = to.each_ref().map(String::as_str);
        assert_eq!(node.client().deliver("carol@partner.test", &to, text.as_bytes()).code, 250);
    }
    eventually("the deliveries", SOON, || {
        let found = node.try_admin(&["trace", "--status", "delivered", "--limit", "500"]);
        outcome(&found).1.matches("carol@partner.test").count() == 6 * active.len()
    });
    (node, sink, file)
}

#[test]
fn any_change_that_would_reject_much_mail_is_refused() {
    let (node, sink, file) = hoster(10..20);
    let before = node.admin(&["export"]);
    for (bad, why) in [
        (String::new(), "60 of 60 working addresses"),
        (accounts(0..18, &sink.route()), "the domain is removed"),
        (file.replace(", 'f'", ""), "mail to f@d10.test would be rejected: no such recipient"),
        (file.replace("contacts", "status = 'suspended'\ncontacts"), "is suspended"),
        (file.replace("route", "message_size_max = '100KiB'\nroute"), "too large"),
        (
            file.replace("customers.d", "customers.e").replace("customer = 'd", "customer = 'e"),
            "to other customers",
        ),
        (format!("{file}[senders]\nblocked = ['partner.test']\n"), "60 of 60 recent messages"),
    ] {
        let printed = sync(&node, &bad, &["--keep-going"], 1);
        assert!(printed.contains(why), "{printed}");
    }
    assert_eq!(node.admin(&["export"]), before);
    // Idle accounts may go in any number, and so may one with mail.
    sync(&node, &accounts(10..19, &sink.route()), &[], 0);
    assert_eq!(rcpt(&node, "a@d19.test"), 550);
}

#[test]
fn consent_covers_only_what_it_names() {
    let (node, sink, _) = hoster(16..20);
    let [short, shorter] = [18, 17].map(|end| accounts(0..end, &sink.route()));
    let printed = sync(&node, &short, &["--force", "d19.test"], 1);
    assert!(printed.contains("d18.test") && !printed.contains("d19.test"), "{printed}");
    let code = printed.split(' ').find(|word| word.starts_with("run-")).unwrap();
    sync(&node, &shorter, &["--force", code], 1);
    sync(&node, &short, &["--force", code], 0);
    sync(&node, &shorter, &["--force", "d17.test"], 0);
}

#[test]
fn refused_rows_stay_as_they_are_and_stop_no_others() {
    let (node, sink, _) = hoster(0..12);
    let file = accounts(0..22, &sink.route())
        .replacen(USERS, "['a']", 1)
        .replacen(USERS, "['new', 'x@elsewhere.test']", 1)
        .replacen(USERS, "['new']\ncolor = 1", 1)
        .replace("d20@else.test", "nobody");
    sync(&node, &file, &[], 1);
    sync(&node, &format!("{file}[domains"), &["--keep-going"], 1);
    assert_eq!(rcpt(&node, "a@d21.test"), 550);
    let printed = sync(&node, &file, &["--keep-going"], 3);
    for name in ["d0.test: mail to b@", "d1.test: ", "d2.test: ", "d20: ", "d20.test: "] {
        assert!(
            printed.lines().any(|it| it.starts_with("skipped") && it.contains(name)),
            "{printed}"
        );
    }
    let to = ["f@d0.test", "f@d1.test", "f@d2.test", "a@d21.test", "new@d2.test"];
    assert_eq!(to.map(|to| rcpt(&node, to)), [250, 250, 250, 250, 550]);
}

#[test]
fn a_short_file_prunes_nothing_even_if_only_one_account_had_mail() {
    let (node, sink, _) = hoster(19..20);
    sync(&node, &accounts(0..2, &sink.route()), &["--keep-going"], 1);
    sync(&node, &accounts(0..15, &sink.route()), &["--keep-going"], 3);
    assert_eq!(["a@d16.test", "a@d19.test"].map(|to| rcpt(&node, to)), [250; 2]);
}

#[test]
fn the_mail_of_a_few_pilot_domains_shows_nothing_about_the_others() {
    let (node, sink, _) = hoster(0..2);
    sync(&node, &accounts(0..50, &sink.route()), &[], 0);
    assert!(sync(&node, &accounts(0..4, &sink.route()), &[], 1).contains("46 of 50 domains"));
}

#[test]
fn a_large_loss_of_one_customer_does_not_stop_a_small_one_of_another() {
    let (node, _sink, file) = hoster(0..4);
    node.admin(&["domain", "add", "alias.test", "--alias-of", "d9.test"]);
    let file = file.replacen(USERS, "['a']", 1).replacen("'f'", "'new'", 1);
    let printed = sync(&node, &file.replace("= 'd9'", "= 'd8'"), &["--keep-going"], 3);
    assert!(printed.contains("add alias.test to the file"), "{printed}");
    assert_eq!(["f@d0.test", "new@d1.test"].map(|to| rcpt(&node, to)), [250; 2]);
}

#[test]
fn a_source_changes_only_its_own_rows() {
    let (node, file) = (Node::start(), accounts(0..2, "mx"));
    let other = |options: &[&str]| outcome(&apply(&node, &accounts(7..8, "mx"), options)).0;
    sync(&node, &file, &[], 0);
    assert_eq!(other(&["--prune", "--yes"]), 0);
    assert_eq!(other(&["--source", "git"]), 1);
    assert_eq!(other(&["--source", "git", "--adopt", "--prune", "--yes"]), 0);
    node.admin(&["domain", "add", "hand.test", "--customer", "d1", "--route", "mx"]);
    assert!(sync(&node, &accounts(0..8, "mx"), &[], 1).contains("belongs to the source git"));
    assert_eq!(outcome(&apply(&node, &node.admin(&["export"]), &["--dry-run", "--prune"])).0, 0);
    apply(&node, &accounts(7..9, "mx"), &["--source", "git"]);
    assert_eq!(other(&["--source", "git", "--prune", "--yes"]), 0);
    let (file, new) = (unrouted(0..2), "[domains.'new.test']\ncustomer = ");
    for beyond in [
        "[settings]\n'queue.lifetime' = '9d'".to_owned(),
        "[customers.d8]".to_owned(),
        "[senders]\nallowed = ['spam.test']".to_owned(),
        "[customers.d7]\ncontacts = ['thief@else.test']".to_owned(),
        "[domains.'d7.test']\ncustomer = 'd0'".to_owned(),
        "[domains.'d8.test']\ncustomer = 'd0'".to_owned(),
        "[domains.'hand.test']\nrecipients = []".to_owned(),
        "[domains.'new.test']\nalias_of = 'd7.test'".to_owned(),
        "[domains.'new.test']\nalias_of = 'hand.test'".to_owned(),
        format!("{new}'d7'"),
        format!("{new}'d0'\nallow_overlap = true"),
        format!("{new}'d0'\nrecipients_file = '/dev/null'"),
    ] {
        let printed = panel(&node, &format!("{file}{beyond}"), 3);
        assert!(printed.contains("--restricted") || printed.contains("conflict"), "{printed}");
    }
    assert!(sync(&node, &file, &RESTRICTED, 1).contains("incomplete"));
    let open_relay = sync(&node, &format!("{file}# end"), &["--restricted", "--route", "MX"], 1);
    assert!(open_relay.contains("does not allow the route `mx`"), "{open_relay}");
    panel(&node, &unrouted(0..1), 0);
    let to = ["a@d0.test", "a@d1.test", "a@d7.test", "a@hand.test"];
    assert_eq!(to.map(|to| rcpt(&node, to)), [250, 550, 250, 250]);
}

#[test]
fn a_forbidden_field_skips_its_row_and_prunes_nothing() {
    let node = Node::start();
    panel(&node, &unrouted(0..3), 0);
    let file = unrouted(0..4)
        .replace("customer = 'd0'", "customer = 'd0'\nroute = 'mx'")
        .replace("customer = 'd1'", "customer = 'd1'\nconnections_max = 1")
        .replace("[customers.d2]", "[customers.d2]\nstatus = 'active'");
    let printed = panel(&node, &file, 3);
    for (row, field) in [("d0.test", "route"), ("d1.test", "connections_max"), ("d2", "status")] {
        let refusal = format!("{row}: --restricted does not allow {field},");
        assert!(printed.contains(&refusal), "{printed}");
    }
    for n in 0..4 {
        assert_eq!(node.json(&["domain", "show", &format!("d{n}.test")])["route"], RESTRICTED[2]);
    }
}

#[test]
fn a_panel_does_not_get_back_a_name_that_an_admin_has_taken() {
    let (node, file) = (Node::start(), unrouted(0..4));
    node.serve("acme.test", "mx");
    node.admin(&["domain", "add", "*.acme.test", "--customer", "acme", "--route", "mx"]);
    let row = |name: &str| format!("[domains.'{name}']\ncustomer = 'd0'\n");
    let all = format!("{file}{}{}", row("pay.acme.test"), row("shop.d0.test"));
    let consent = all.replace("'pay.acme.test']", "'pay.acme.test']\nallow_overlap = true");
    sync(&node, &consent, &RESTRICTED[1..], 0);
    // What the panel has pruned by mistake comes back, with the admin's consent.
    panel(&node, &file, 0);
    // The tombstone of this wildcard must not help later.
    panel(&node, &format!("{all}{}", row("*.d0.test")), 0);
    panel(&node, &format!("{file}{}", row("shop.d0.test")), 0);
    for name in ["pay.acme.test", "shop.d0.test"] {
        node.admin(&["domain", "remove", name]);
    }
    node.admin(&["domain", "set", "d1.test", "--customer", "d2", "--route", "127.0.0.1:9"]);
    let before = node.admin(&["export"]);
    let printed = panel(&node, &format!("{all}{}", row("*.d0.test")), 3);
    assert_eq!(printed.matches("skipped").count(), 4, "{printed}");
    assert_eq!(node.admin(&["export"]), before);
    let records = node.json(&["cluster", "audit", "--contains", "pay.acme.test"]);
    let actors = records.as_array().unwrap().iter().map(|it| it["actor"].as_str().unwrap());
    let of_sources: Vec<_> = actors.filter_map(|it| it.strip_prefix("source panel")).collect();
    let of_key = of_sources.iter().filter(|rest| rest.starts_with(" at ")).count();
    assert_eq!((of_sources.len(), of_key), (4, 3), "{records}");
}

#[test]
fn an_account_that_is_back_has_its_options_and_its_mail_but_a_new_owner_has_neither() {
    let (mut node, address) = (Node::start(), free_address());
    let file = accounts(0..3, &address.to_string());
    sync(&node, &file, &[], 0);
    for name in ["d1.test", "d2.test"] {
        node.admin(&["domain", "set", name, "--queue-lifetime", "9d", "--block-sender", "x.test"]);
        assert_eq!(node.client().deliver("", &[&format!("a@{name}")], b"\r\n").code, 250);
    }
    let before = node.admin(&["export"]);
    sync(&node, &file.replace("customer = 'd1'", "customer = 'd0'"), &[], 0);
    sync(&node, &accounts(0..2, &address.to_string()), &[], 0);
    node.restart();
    sync(&node, &file.replace("recipients", "# recipients"), &[], 0);
    assert_eq!(node.admin(&["export"]), before);

    sync(&node, &accounts(0..1, &address.to_string()), &[], 0);
    sync(&node, &file.replace("d2@else.test", "stranger@else.test"), &[], 0);
    assert_eq!(node.json(&["domain", "show", "d2.test"])["blocked_senders"], json!([]));
    let sink = Sink::with(SinkOptions { listen: Some(address), ..SinkOptions::default() });
    node.retry_all();
    assert_eq!(sink.await_count(1, SOON)[0].to(), ["a@d1.test"]);
    assert!(node.admin(&["queue", "summary"]).contains("d2.test#"));
}
