//! A host whose state is not current cannot know who was removed.

use serde_json::json;

use super::{api, curl, customer_link, log_in, operator, page};
use crate::support::fleet::Fleet;
use crate::support::node::http_get;
use crate::support::{SOON, eventually, free_address};

#[test]
fn a_host_without_a_quorum_lets_people_read_and_nobody_change() {
    let mut fleet = Fleet::start(3);
    let [one, _, three] = &fleet.nodes[..] else { panic!("three nodes") };
    one.serve("acme.test", &free_address().to_string());
    let (token, link) = operator(one, "jane", "admin");
    let (cookie, theirs) = (log_in(three, &link), customer_link(three, &token, "acme"));
    let (_, unused) = operator(three, "joe", "support");
    let reply = three.client().deliver("carol@partner.test", &["info@acme.test"], b"\r\nx\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    fleet.nodes[0].kill();
    fleet.nodes[1].kill();
    let three = &fleet.nodes[2];
    let is_cut_off = || http_get(three.http(), "/readyz").unwrap().1.contains("no contact");
    eventually("the loss of the quorum", SOON, is_cut_off);

    let delete = api(three, &token, "queue/delete", &json!({ "host": "mx3", "all": true }));
    assert!(delete.status == 503 && delete.header("retry-after").is_some(), "{delete:?}");
    assert_eq!(api(three, &token, "trace", &json!({ "host": "mx3" })).status, 503);
    assert_eq!(api(three, &token, "customer/list", &json!({})).status, 200);
    assert_eq!(curl(three.http(), &format!("{theirs}/deliver"), &["-d", ""]).status, 503);
    let found = page(three, &cookie, "/mail?to=info@acme.test");
    assert!(found.status == 200 && found.body.contains("carol@partner.test"), "{found:?}");
    assert_eq!(curl(three.console(), &unused, &[]).status, 503);
    let other = format!("/login/{}", "0".repeat(40));
    assert_eq!(curl(three.console(), &other, &[]).status, 503, "it may be a new link");
    assert_eq!(three.queued(), 1);

    fleet.nodes[0].begin();
    let three = &fleet.nodes[2];
    eventually("a quorum", SOON, || api(three, &token, "trace", &json!({})).status == 200);
    log_in(three, &unused);
}
