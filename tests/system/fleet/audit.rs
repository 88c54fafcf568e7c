//! The audit log on a running fleet, and the removal of a compromised host.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::support::fleet::{Fleet, assert_fails, join, on_loopback, token};
use crate::support::node::{Node, http_get};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

/// The whole response of the console to a request with this header.
fn ask(node: &Node, request: &str, header: &str) -> String {
    let mut stream = TcpStream::connect(node.console()).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    let end = "Content-Length: 0\r\nConnection: close\r\n\r\n";
    write!(stream, "{request} HTTP/1.1\r\nHost: console\r\n{header}\r\n{end}").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// The headers with the API token and with the session of a new operator.
fn operator(node: &Node, name: &str, role: &str) -> (String, String) {
    let added = node.json(&["operator", "add", name, "--role", role]);
    let login = ask(node, &format!("GET {}", added["link"].as_str().unwrap()), "Accept: */*");
    let cookie = login.split_once("set-cookie: ").expect(&login).1.split(';').next().unwrap();
    let token = added["token"].as_str().unwrap();
    (format!("Authorization: Bearer {token}"), format!("Cookie: {cookie}"))
}

fn link(node: &Node) -> String {
    let link = node.json(&["customer", "link", "acme"])["link"].as_str().unwrap().to_owned();
    link[link.find("/customer/").unwrap()..].to_owned()
}

fn audit(node: &Node, options: &[&str]) -> Vec<Value> {
    node.json(&[&["cluster", "audit"], options].concat()).as_array().unwrap().clone()
}

fn log(node: &Node) -> String {
    std::fs::read_to_string(node.log()).unwrap()
}

#[test]
fn logins_and_searches_are_recorded_on_all_hosts_and_can_be_exported() {
    let (sink, fleet) = (Sink::start(), Fleet::start(2));
    let [one, two] = &fleet.nodes[..] else { panic!("two nodes") };
    one.serve("acme.test", &sink.route());
    one.client().deliver("carol@partner.test", &["jane@acme.test"], b"Subject: x\r\n\r\nx\r\n");
    one.await_log("status=sent");
    let ((api, sue), (_, boss)) = (operator(one, "sue", "support"), operator(one, "boss", "admin"));
    assert!(ask(one, "GET /mail?to=jane@acme.test", &sue).contains("carol@partner.test"));
    assert!(ask(one, "POST /api/v1/trace", &api).contains("carol@partner.test"));
    http_get(one.http(), &format!("{}/mail?from=carol", link(one))).unwrap();
    for _ in 0..3 {
        one.call(&json!({ "call": "trace", "client": "192.0.2.9" }));
    }
    assert!(ask(one, "GET /audit", &sue).starts_with("HTTP/1.1 403"));
    assert!(ask(one, "GET /audit.csv", &sue).starts_with("HTTP/1.1 403"));
    ask(one, "POST /logout", &sue);
    ask(one, "POST /api/v1/trace", &format!("Authorization: Bearer {}", "0".repeat(40)));
    eventually("the failure", SOON, || !audit(two, &["--kind", "failed-login"]).is_empty());

    let texts = |options: &[&str]| -> Vec<String> {
        let text = |row: &Value| format!("{}: {}", row["actor"], row["what"]).replace('"', "");
        audit(two, options).iter().rev().map(text).collect()
    };
    let logins = ["sue at mx1 (console): login", "sue at mx1 (console): logout"];
    assert_eq!(texts(&["--kind", "login", "--actor", "SUE"]), logins);
    let searches = texts(&["--kind", "search"]);
    let [console, api, customer, repeated] = &searches[..] else { panic!("{searches:#?}") };
    assert!(console.starts_with("sue at mx1 (console): trace --to jane@acme.test"), "{console}");
    assert_eq!(api, "sue at mx1 (API): trace (mail to acme.test)");
    assert!(customer.contains("customer acme") && customer.contains("--from carol"), "{customer}");
    assert!(repeated.contains("trace --client 192.0.2.9"), "{repeated}");
    for node in [one, two] {
        eventually("the search in the log", SOON, || log(node).contains("--to jane@acme.test"));
    }

    let all = audit(one, &["--all"]);
    assert_eq!(audit(one, &["--before", &all[2]["id"].to_string(), "--limit", "2"]), all[3..5]);
    let file = ask(one, "GET /audit.csv?kind=search", &boss);
    let rows = csv::Reader::from_reader(file.split_once("\r\n\r\n").unwrap().1.as_bytes());
    let rows = rows.into_records().map(Result::unwrap);
    let mut rows: Vec<_> = rows.map(|row| format!("{}: {}", &row[3], &row[5])).collect();
    rows.reverse();
    assert_eq!(rows, searches);
    let page = ask(one, "GET /audit?kind=search&find=carol", &boss);
    assert!(page.contains("--from carol") && !page.contains("192.0.2.9"), "{page}");

    one.admin(&["forget", "jane@acme.test", "--yes"]);
    assert!(audit(one, &["--contains", "jane@"]).is_empty());
    assert_eq!(audit(one, &["--contains", "--to ***@acme.test"]).len(), 1);
}

#[test]
fn a_search_without_a_quorum_is_logged_at_once_and_recorded_later() {
    let mut fleet = Fleet::start(2);
    fleet.nodes[1].kill();
    fleet.nodes[0].try_admin(&["trace", "--host", "mx1", "--to", "jane@acme.test"]);
    eventually("the log", SOON, || log(&fleet.nodes[0]).contains("--to jane@acme.test"));
    assert!(audit(&fleet.nodes[0], &["--kind", "search"]).is_empty());
    fleet.nodes[1].begin();
    fleet.nodes[1].await_ready();
    eventually("the record", 3 * SOON, || audit(&fleet.nodes[1], &["--kind", "search"]).len() == 1);
}

fn remove_the_running_leader(hosts: usize) {
    let mut fleet = Fleet::start(hosts);
    let leader = fleet.await_leader();
    let (stolen, other) = (&fleet.nodes[leader], &fleet.nodes[(leader + 1) % hosts]);
    stolen.serve("acme.test", "127.0.0.1:1");
    let (api, session) = operator(stolen, "thief", "admin");
    let (link, join_token) = (link(stolen), token(stolen, "mx9"));
    let works = || {
        let is_ok = |request, header| ask(other, request, header).starts_with("HTTP/1.1 200");
        let page = http_get(other.http(), &link).unwrap().0 == 200;
        [is_ok("POST /api/v1/customer/list", &api), is_ok("GET /hosts", &session), page]
    };
    eventually("the thief's access", SOON, || works() == [true; 3]);
    let remove = ["cluster", "remove", stolen.name(), "--compromised"];
    assert_fails(&stolen.try_admin(&remove), "on another host");
    other.admin(&remove);
    assert_eq!(works(), [false; 3]);
    assert!(!stolen.try_admin(&["settings", "set", "site.title", "x"]).status.success());
    let new = Node::stopped(&on_loopback("mx9"));
    assert_fails(&join(&new, other.cluster(), &join_token), "token");
    eventually("a new CA", SOON, || other.try_admin(&["cluster", "rotate-ca"]).status.success());
    assert_eq!(other.json(&["host", "list"]).as_array().unwrap().len(), hosts - 1);
}

#[test]
fn a_compromised_leader_is_removed_while_it_runs_and_all_access_is_revoked() {
    remove_the_running_leader(3);
}

#[test]
fn the_other_host_of_two_continues_after_the_removal_of_a_compromised_one() {
    remove_the_running_leader(2);
}
