//! Nobody can make more requests than its quota allows, or use up that of somebody else.

use serde_json::json;

use super::{Answer, api, curl, customer_link, log_in, operator, page, text};
use crate::support::free_address;
use crate::support::node::{Node, Setup};

/// Repeat a request until it is refused. Returns how many were answered before.
fn until_refused(request: impl Fn() -> Answer) -> usize {
    let mut answers = (0..100).map(|count| (count, request()));
    let (count, refusal) = answers.find(|(_, answer)| answer.status == 429).expect("a refusal");
    let seconds: u64 = refusal.header("retry-after").unwrap().parse().unwrap();
    assert!((1..=60).contains(&seconds), "{refusal:?}");
    count
}

fn node_with(limits: &[(&'static str, u32)]) -> Node {
    let limits = limits.iter().map(|(name, value)| (*name, value.to_string())).collect();
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &free_address().to_string());
    node.serve("bolt.test", &free_address().to_string());
    node
}

#[test]
fn the_tokens_and_links_of_a_customer_share_a_quota() {
    let node = node_with(&[
        ("customer_requests_per_minute_max", 12),
        ("customer_changes_per_minute_max", 1),
        ("searches_per_minute_max", 1),
    ]);
    let [acme, bolt] = ["acme", "bolt"].map(|id| operator(&node, id, &format!("customer:{id}")).0);
    let link = text(&node.json(&["customer", "link", "acme"]), "link");
    let site = |path: &str, options: &[&str]| curl(node.http(), &format!("{link}{path}"), options);

    assert!(until_refused(|| api(&node, &acme, "trace", &json!({}))) >= 1);
    assert_eq!(site("/mail?since=today", &[]).status, 429);
    assert!(until_refused(|| site("/lifetime", &["-d", "domain=acme.test&days=10"])) >= 1);
    assert!(until_refused(|| api(&node, &acme, "domain/list", &json!({}))) >= 1);
    until_refused(|| site("", &[]));

    assert_eq!(api(&node, &bolt, "trace", &json!({})).status, 200);
    let supports = customer_link(&node, &operator(&node, "jane", "support").0, "acme");
    assert_eq!(curl(node.http(), &format!("{supports}/mail?since=today"), &[]).status, 200);
    assert!(site("/end", &["-d", ""]).status < 400, "a link that is abused can be revoked");
}

#[test]
fn operators_and_strangers_are_limited_each_by_itself() {
    let node =
        node_with(&[("operator_requests_per_minute_max", 5), ("failed_logins_per_minute_max", 3)]);
    let [(billing, _), (_, jane), (token, link)] =
        ["billing", "jane", "joe"].map(|name| operator(&node, name, "admin"));
    let list = |token: &str| api(&node, token, "customer/list", &json!({}));
    assert!(until_refused(|| list(&billing)) >= 5);
    let cookie = log_in(&node, &jane);
    assert!(until_refused(|| page(&node, &cookie, "/hosts")) >= 5);

    let guess = format!("/login/{}", "0".repeat(40));
    assert!(until_refused(|| list("guess")) >= 3);
    assert!(until_refused(|| curl(node.console(), &guess, &[])) >= 3);
    assert_eq!(curl(node.console(), &guess, &["--interface", "127.9.0.1"]).status, 401);
    assert_eq!(list(&token).status, 200, "strangers cannot lock out their network");
    log_in(&node, &link);
}
