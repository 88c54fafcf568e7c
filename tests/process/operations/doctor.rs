//! What `doctor` and the summary of the queue report about one host.

use crate::support::node::{Node, Setup, http_get};
use crate::support::{SOON, eventually};

#[test]
fn doctor_names_what_an_installation_lacks_and_exits_with_3() {
    let mut node = Node::stopped(&Setup::default());
    let config = std::fs::read_to_string(node.config()).unwrap();
    let config = config.replace("[delivery]\n", "[delivery]\ninet_protocols = \"ipv6\"\n");
    let config = config.replace("deliveries.log", "missing/deliveries.log");
    std::fs::write(node.config(), config).unwrap();
    node.restart();
    node.serve("acme.test", "192.0.2.9:25");
    node.admin(&["domain", "set", "acme.test", "--client-certificate", "on"]);
    node.admin(&["operator", "add", "billing", "--role", "provisioning", "--expires", "2d"]);
    node.admin(&["operator", "add", "jane", "--role", "admin"]);
    let done = node.try_admin(&["doctor"]);
    let found = String::from_utf8(done.stdout).unwrap();
    assert_eq!(done.status.code(), Some(3), "{found}");
    for expected in [
        "mx1: the only certificate is self-signed",
        "mx1: acme.test has --client-certificate, but no certificate of this host is valid",
        "missing/deliveries.log cannot be opened: No such file",
        "mx1: it cannot deliver mail for acme.test",
        "mx1: nobody reads mail to postmaster@",
        "mx1: notifications and bounces have no DKIM signature",
        "fleet: the API token of billing expires",
    ] {
        assert!(found.contains(expected), "{expected}: {found}");
    }
    assert!(!found.contains("FAILING") && !found.contains("jane"), "{found}");
    assert!(node.is_ready());
}

#[test]
fn doctor_and_a_metric_name_a_stalled_worker_and_no_idle_one() {
    let node = Node::with(&Setup {
        wrapper: vec!["env".into(), "MXFLEET_FAILPOINT=stall=retention".into()],
        limits: vec![("worker_stall_timeout", "\"1s\"".into())],
        ..Setup::default()
    });
    // On a busy machine, other workers may exceed so short a timeout, but only for a moment.
    eventually("only the stalled worker in the metric", SOON, || {
        let (_, text) = http_get(node.metrics(), "/metrics").unwrap();
        let series = text.lines().filter_map(|line| line.strip_prefix("mxfleet_worker_stalled"));
        series.filter(|rest| rest.ends_with(" 1")).eq(["{worker=\"retention\"} 1"])
    });
    let found = String::from_utf8(node.try_admin(&["doctor"]).stdout).unwrap();
    assert!(found.contains("mx1: the worker retention has made no progress for"), "{found}");
    assert!(node.is_ready());
}

#[test]
fn a_summary_of_the_queue_lists_one_domain_or_customer_and_names_a_pause() {
    let node = Node::with(&Setup { is_paused: true, ..Setup::default() });
    for id in ["acme", "bolt"] {
        let domain = format!("{id}.test");
        node.admin(&["customer", "add", id, "--contact", "it@office.test"]);
        node.admin(&["domain", "add", &domain, "--customer", id, "--route", "127.0.0.2:25"]);
        let reply = node.client().deliver("a@b.test", &[&format!("jane@{domain}")], b"x\r\n");
        assert_eq!(reply.code, 250);
    }
    for scope in [["--domain", "Bolt.test"], ["--customer", "bolt"]] {
        let listed = node.admin(&[&["queue", "summary"], &scope[..]].concat());
        assert!(listed.contains("bolt.test") && !listed.contains("acme.test"), "{listed}");
        assert!(listed.contains("this host is paused"), "{listed}");
    }
    assert!(!node.try_admin(&["queue", "summary", "--customer", "nobody"]).status.success());
}
