//! Customers whose domains are on one server do not affect each other.

use serde_json::Value;

use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::shared_servers::{make_fail, node_without_probes, send};
use crate::support::node::{Node, Setup, http_get};
use crate::support::postfix::Postfix;
use crate::support::{SOON, eventually, free_address};

fn incident(node: &Node, domain: &str) -> Value {
    node.json(&["domain", "show", domain])["incident"].clone()
}

#[test]
fn a_domain_that_postfix_rejects_does_not_affect_another() {
    let postfix = Postfix::that_rejects_other_domains("good.test", &["jane"]);
    let dns = NameServer::for_credible_senders();
    let node = node_without_probes(Setup { dns: Some(dns.address()), ..Setup::default() });
    node.serve("good.test", &postfix.address().to_string());
    node.serve("gone.test", &postfix.address().to_string());
    // Postfix only defers, so it takes a retry to show that this lasts.
    node.admin(&["settings", "set", "queue.retry_min", "1s"]);
    (0..3).for_each(|n| send(&node, n, &format!("user{n}@gone.test")));
    eventually("the incident", SOON, || incident(&node, "gone.test")["problem"] == "rejects_relay");
    send(&node, 0, "jane@good.test");
    let line = node.await_log("to=<jane@good.test>");
    assert!(line.contains("status=sent"), "{line}");
    assert_eq!(incident(&node, "good.test"), Value::Null);
}

#[test]
fn each_customer_sees_its_own_name_for_a_server_that_is_down() {
    let zones = ["secret.test", "other.test"].map(|zone| (zone, "mail A 127.0.0.1"));
    let (names, port) = (NameServer::start(Software::Bind, &zones), free_address().port());
    let pause = || "\"200ms\"".to_owned();
    let limits = vec![("probe_pause_min", pause()), ("probe_pause_max", pause())];
    let node = Node::with(&Setup { dns: Some(names.address()), limits, ..Setup::default() });
    node.admin(&["settings", "set", "incident.after", "1s"]);
    for (domain, _) in zones {
        node.serve(domain, &format!("mail.{domain}:{port}"));
        make_fail(&node, domain);
    }
    for (own, other) in [("secret", "other"), ("other", "secret")] {
        let domain = format!("{own}.test");
        eventually("the incident", SOON, || incident(&node, &domain)["problem"] == "down");
        let link = node.admin(&["customer", "link", own]);
        let get = |path: &str| http_get(node.http(), &format!("{}{path}", link.trim())).unwrap().1;
        node.await_log(&format!("to=<jane@{domain}>"));
        let log = std::fs::read_to_string(node.delivery_log()).unwrap();
        let log =
            log.lines().filter(|line| line.contains(&format!("to=<jane@{domain}>"))).collect();
        let incident = incident(&node, &domain).to_string();
        for text in [get(""), get(&format!("/mail?to={domain}")), log, incident] {
            assert!(text.contains(&format!("mail.{domain}[127.0.0.1]")), "{text}");
            assert!(!text.contains(&format!("mail.{other}.test")), "{text}");
        }
    }
}
