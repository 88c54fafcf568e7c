//! The purpose of the fleet: it relays mail, and learns which recipients do not exist.

use crate::support::fleet::Fleet;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, message};

#[test]
fn every_host_refuses_a_recipient_after_ten_rejections_and_relays_other_mail() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if !to.contains("jane") => Action::Reply("550 5.1.1 User unknown".into()),
        _ => Action::Default,
    });
    let mut fleet = Fleet::start(3);
    fleet.nodes[0].serve("acme.test", &server.route());
    fleet.await_same_state();
    let text = message::text(1, 600);
    for node in fleet.nodes.iter().cycle().take(10) {
        assert_eq!(node.client().deliver("a@sender.test", &["nobody@acme.test"], &text).code, 250);
    }
    for node in &fleet.nodes {
        eventually("the refusal", SOON, || {
            let replies = node.client().envelope("a@sender.test", &["nobody@acme.test"]);
            replies[1].line()
                == "550 5.7.1 <nobody@acme.test>... too many failures for this recipient"
        });
        assert_eq!(node.client().deliver("a@sender.test", &["jane@acme.test"], &text).code, 250);
    }
    assert!(server.await_count(3, SOON).iter().all(|message| message.text.ends_with(&text)));
}
