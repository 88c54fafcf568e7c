//! When the directory of a customer breaks, its server rejects every recipient. No recipient with
//! recent deliveries is listed, and an alert is raised.

use std::sync::atomic::Ordering;

use crate::support::fixtures::broken_directory::{TEXT, server, user};
use crate::support::node::{Node, Setup};
use crate::support::{SOON, eventually};

#[test]
fn listings_in_a_new_domain_end_after_the_repair_before_a_message_is_rejected() {
    let (sink, broken) = server();
    let limits = vec![("blacklist_doubt_delay", "\"500ms\"".to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &sink.route());
    node.admin(&["settings", "set", "blacklist.threshold", "1"]);
    broken.store(true, Ordering::SeqCst);
    let listed = || node.json(&["blacklist", "list"]).as_array().unwrap().clone();
    let all = [user(0), "guess@acme.test".to_owned(), user(1), user(2)];
    node.client().deliver("a@sender.test", &all.each_ref().map(String::as_str), TEXT);
    eventually("the listings", SOON, || listed().len() == 4);
    broken.store(false, Ordering::SeqCst);
    eventually("the corrections", 6 * SOON, || listed().len() == 1);
    assert_eq!(listed()[0]["address"], "guess@acme.test");
    assert_eq!(node.metric("mxfleet_blacklist_hits_total"), 0.0);
}
