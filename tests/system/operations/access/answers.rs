//! Pages of the console that answer the next question: whose problem is it, and what helps?

use super::{curl, customer_link, log_in, operator, page};
use crate::support::dns::{NameServer, Software};
use crate::support::fixtures::incidents::{hurry, incident, send, setup};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, Setup};
use crate::support::{SOON, eventually, free_address};

/// Wait until these domains of `acme` have an incident, and return the page of the customer and the
/// cookie of an admin.
fn fail(node: &Node, domains: &[&str], route: &str) -> (String, String) {
    hurry(node);
    node.admin(&["customer", "add", "acme", "--contact", "ops@desk.test"]);
    for domain in domains {
        node.admin(&["domain", "add", domain, "--customer", "acme", "--route", route]);
        send(node, &format!("jane@{domain}"));
    }
    eventually("the incidents", SOON, || domains.iter().all(|one| incident(node, one).is_some()));
    let (token, link) = operator(node, "jane", "admin");
    (curl(node.http(), &customer_link(node, &token, "acme"), &[]).body, log_in(node, &link))
}

#[test]
fn a_server_of_many_domains_has_one_row_on_the_side_of_its_customer() {
    let (fleet, route) = (Fleet::with(&[setup("mx1")]), free_address().to_string());
    let node = &fleet.nodes[0];
    let (customer, cookie) = fail(node, &["a.test", "b.test", "c.test", "d.test"], &route);
    assert!(customer.contains("refused") && !customer.contains("os error"), "{customer}");
    let overview = page(node, &cookie, "/").body;
    assert_eq!(overview.matches("Customer's side").count(), 1, "{overview}");
    assert!(overview.contains("4 messages") && overview.contains("1 more domain"), "{overview}");
    let (before, _) = overview.split_once(&format!("\"><strong>{route}: server down")).unwrap();
    let link = before.rsplit('"').next().unwrap().replace("&amp;", "&");
    assert!(page(node, &cookie, &link).body.contains("d.test"), "{link}");
}

#[test]
fn an_address_that_we_do_not_allow_is_on_our_side() {
    let names = NameServer::start(Software::Bind, &[("acme.test", "mail A 10.11.12.13\n")]);
    let dns = Some(names.address());
    let fleet = Fleet::with(&[Setup { dns, production_routes: true, ..setup("mx1") }]);
    let node = &fleet.nodes[0];
    let (customer, cookie) = fail(node, &["acme.test"], "mail.acme.test:25");
    assert!(customer.contains("no public address"), "{customer}");
    assert!(!customer.contains("allowed_networks"), "{customer}");
    let overview = page(node, &cookie, "/").body;
    assert!(overview.contains("acme.test: address not allowed"), "{overview}");
    assert!(overview.contains("Our side") && !overview.contains("Customer's side"), "{overview}");
    let host = page(node, &cookie, "/hosts/mx1").body;
    assert!(host.contains("is self-signed") && host.contains("free for mail"), "{host}");
    let checked = page(node, &cookie, "/hosts/mx1?doctor=all").body;
    assert!(checked.contains("delivery.allowed_networks"), "{checked}");
}
