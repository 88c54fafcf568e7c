//! A customer's server asks for its mail with ETRN.

use std::sync::atomic::Ordering;

use crate::support::SOON;
use crate::support::fixtures::etrn::{closed_server, defer};
use crate::support::fleet::Fleet;

#[test]
fn etrn_at_one_host_delivers_the_mail_of_all_hosts() {
    let (mut fleet, (server, is_open)) = (Fleet::start(2), closed_server());
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.nodes[0].admin(&["settings", "set", "queue.retry_min", "1h"]);
    fleet.await_same_state();
    fleet.nodes.iter().for_each(defer);
    is_open.store(true, Ordering::SeqCst);
    assert_eq!(fleet.nodes[1].client().command("ETRN acme.test").code, 250);
    server.await_count(2, SOON);
}
