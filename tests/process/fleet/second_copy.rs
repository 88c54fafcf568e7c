//! A takeover preserves an operator's changes of the queue.

use crate::support::fixtures::copies::{Queue, lose, queued};
use crate::support::{SOON, eventually};

#[test]
fn what_an_operator_holds_or_deletes_stays_so_if_the_host_is_lost_at_once() {
    let mut queue = Queue::start(3);
    queue.send(0, 1..=3);
    let one = &queue.fleet.nodes[0];
    let list = one.json(&["queue", "list"]);
    let [held, deleted] = [1, 2].map(|at| list[at]["id"].as_str().unwrap().to_owned());
    eventually("the deletion", SOON, || {
        one.try_admin(&["queue", "delete", &deleted]).status.success()
    });
    one.admin(&["queue", "hold", &held]);
    lose(&mut queue, 0, 1);
    let two = &queue.fleet.nodes[1];
    eventually("the takeover", SOON, || queued(&queue.nodes(&[1, 2])) == 2);
    assert_eq!(two.json(&["queue", "show", &held])["held"], true);
    eventually("its release", SOON, || {
        two.try_admin(&["queue", "release", &held]).status.success()
    });
    queue.deliver_once(&[1, 2], 2);
}
