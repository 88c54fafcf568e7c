//! What the audit log records, and what `forget` erases.

use serde_json::{Value, json};

use crate::support::fixtures::access::{run, text};
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

fn audit(node: &Node, kind: &str) -> Vec<Value> {
    node.json(&["cluster", "audit", "--all", "--kind", kind]).as_array().unwrap().clone()
}

#[test]
fn each_changed_row_has_one_record_with_all_differences() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let (file, start) = (node.folder().join("file.toml"), audit(&node, "change").len());
    let senders = json!((0..99).map(|n| format!("s{n}.test")).collect::<Vec<_>>());
    for host in [7, 8] {
        let row = |n| {
            format!(
                "[domains.'d{n}.test']\ncustomer = 'acme'\nroute = '127.0.0.{host}:9'\n\
                 recipients = ['jane']\nblocked_senders = {senders}\n"
            )
        };
        std::fs::write(&file, (0..150).map(row).collect::<String>()).unwrap();
        run(&node, &format!("apply --yes {}", file.display()));
    }
    let records = audit(&node, "change");
    assert_eq!(records.len(), start + 300);
    for (changed, added) in records.iter().zip(&records[150..300]) {
        assert!(text(changed, "what").ends_with(".test --route 127.0.0.8:9"), "{changed}");
        assert_eq!(changed["before"], "--route 127.0.0.7:9");
        assert_eq!(text(added, "what").matches("--block-sender").count(), 99);
    }
}

#[test]
fn an_outdated_version_changes_no_option_and_no_list() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let (show, list) = (|| node.json(&["domain", "show", "acme.test"]), node.folder().join("list"));
    std::fs::write(&list, "jane").unwrap();
    for option in ["--queue-lifetime 9d", "--return-path verp", "--mta-sts testing"] {
        let set = format!("--expect-version {} domain set acme.test", show()["version"]);
        run(&node, &format!("{set} {option}"));
        let late = format!("{set} --tls require --recipients {}", list.display());
        assert!(!node.try_admin(&late.split(' ').collect::<Vec<_>>()).status.success());
        assert!(audit(&node, "change")[0]["refused"].is_string());
    }
    assert!(show()["tls"] == "opportunistic" && show()["recipients"].is_null());
}

#[test]
fn forget_erases_every_spelling_of_an_address() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) => Action::Reply(format!("550 5.1.1 {to}: no such user")),
        _ => Action::Default,
    });
    let node = Node::start();
    node.serve("acme.test", &server.route());
    run(&node, "domain set acme.test --blacklist-threshold 2");
    run(&node, "domain add alias.test --alias-of acme.test");
    run(&node, "domain add gone.test --alias-of acme.test");
    for to in ["jane@gone.test", "Jane+lists@acme.test", "\"jane\"@alias.test", "john@acme.test"] {
        node.client().deliver("JANE+out@alias.test", &[to], b"\r\nhello\r\n");
    }
    node.await_empty_queue(SOON);
    eventually("a listing", SOON, || run(&node, "blacklist list").contains("jane"));
    run(&node, "domain remove gone.test --yes");
    run(&node, "trace --to jane+lists@acme.test");
    run(&node, "forget jane@alias.test --yes");
    let all = ["trace", "blacklist list", "cluster audit"]
        .map(|line| run(&node, &format!("{line} --output json")))
        .concat();
    assert!(all.contains("john@acme.test") && !all.to_lowercase().contains("jane"), "{all}");
}
