//! The HTTP API as provisioning tools use it: they read, compare and write back.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::support::SOON;
use crate::support::node::Node;

struct Api {
    node: Node,
    token: String,
}

impl Api {
    /// A fleet with the rows of `everything.toml`.
    fn start() -> Self {
        let node = Node::start();
        node.admin(&["apply", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/everything.toml")]);
        let token = node.json(&["operator", "add", "tool", "--role", "admin"])["token"].clone();
        Self { node, token: token.as_str().unwrap().to_owned() }
    }

    /// The head in lowercase, and the body.
    fn send(&self, headers: &str, path: &str, body: &Value) -> (String, Value) {
        let (mut stream, body) =
            (TcpStream::connect(self.node.console()).unwrap(), body.to_string());
        stream.set_read_timeout(Some(SOON)).unwrap();
        let head = format!("Host: a\r\nConnection: close\r\nContent-Length: {}", body.len());
        write!(stream, "POST /api/v1/{path} HTTP/1.1\r\n{headers}{head}\r\n\r\n{body}").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.to_lowercase(), serde_json::from_str(body).unwrap())
    }

    fn with(&self, header: &str, path: &str, body: &Value) -> (u16, Value) {
        let (head, body) =
            self.send(&format!("Authorization: bearer {}\r\n{header}", self.token), path, body);
        assert!(head.contains("cache-control: no-store"), "{head}");
        (head[9..12].parse().unwrap(), body)
    }

    fn call(&self, path: &str, body: &Value) -> Value {
        let (status, answer) = self.with("", path, body);
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    fn domain(&self, name: &str) -> Value {
        self.call("domain/show", &json!({ "name": name }))
    }
}

#[test]
fn what_is_read_can_be_written_back_and_that_is_no_change() {
    let api = Api::start();
    let read = || {
        let (customer, audit) = (json!({ "id": "acme" }), json!({ "limit": 100 }));
        let listed = api.call("domain/list", &json!({ "contains": "acme.test" }));
        [
            api.domain("acme.test"),
            api.call("customer/show", &customer),
            listed,
            api.call("cluster/audit", &audit),
        ]
    };
    let before = read();
    for (path, body) in [
        ("domain/set", before[0].clone()),
        ("customer/set", before[1].clone()),
        ("domain/set", before[2][0].clone()),
        ("domain/set", api.domain("closed.test")),
        ("customer/suspend", json!({ "id": "acme" })),
        ("domain/recipients", json!({ "name": "acme.test", "add": ["jane"] })),
        ("domain/maintenance", json!({ "name": "acme.test", "over": true })),
        ("settings/set", json!({ "name": "queue.lifetime", "value": "10d" })),
        ("settings/set", json!({ "name": "blacklist.hold" })),
    ] {
        assert_eq!(api.call(path, &body)["changed"], 0, "{path}: {body}");
    }
    assert_eq!(read(), before);
}

#[test]
fn a_row_can_be_copied_and_null_restores_defaults() {
    let api = Api::start();
    let values = |name: &str| {
        let mut row = api.domain(name);
        let own = ["name", "version", "recipient_list", "second_recipient_list", "ownership"];
        row.as_object_mut().unwrap().retain(|field, _| !own.contains(&field.as_str()));
        row
    };
    let named = |mut row: Value, name: &str| {
        row["name"] = name.into();
        row
    };
    api.call("domain/add", &named(api.domain("acme.test"), "copy.test"));
    assert_eq!(values("copy.test"), values("acme.test"));
    api.call("domain/add", &json!({ "name": "plain.test", "customer": "bare", "route": "mx" }));
    assert_eq!(api.call("domain/set", &named(api.domain("plain.test"), "copy.test"))["changed"], 1);
    assert_eq!(values("copy.test"), values("plain.test"));
}

#[test]
fn lists_have_filters_and_pages() {
    let api = Api::start();
    for name in ["c.test", "a.test", "b.test"] {
        api.call("domain/add", &json!({ "name": name, "customer": "bare", "route": "mx" }));
    }
    let names = |path: &str, body: Value| -> Vec<Value> {
        let key = if path == "domain/list" { "name" } else { "id" };
        api.call(path, &body).as_array().unwrap().iter().map(|row| row[key].clone()).collect()
    };
    let page = |after: &str| json!({ "customer": "bare", "limit": 2, "after": after });
    assert_eq!(names("domain/list", page("")), ["a.test", "b.test"]);
    assert_eq!(names("domain/list", page("b.test")), ["c.test", "closed.test"]);
    assert_eq!(names("domain/list", json!({ "contains": "LOSE" })), ["closed.test"]);
    assert_eq!(names("customer/list", json!({ "after": "acme" })), ["bare"]);
}

#[test]
fn a_change_with_a_key_is_applied_once_and_the_id_of_a_proxy_is_ignored() {
    let api = Api::start();
    let new = json!({ "name": "new.test", "customer": "acme", "route": "mx", "recipients": ["a"] });
    let (key, proxy) = ("Idempotency-Key: order 7\r\n", "X-Request-Id: 6f1c-44e0\r\n");
    let statuses = [key, key, proxy].map(|header| api.with(header, "domain/add", &new).0);
    assert_eq!(statuses, [200, 200, 409]);
    let same = json!({ "name": "new.test", "route": "mx" });
    assert_eq!(api.with("X-Expected-Version: 1\r\n", "domain/set", &same).0, 409);
    assert!(api.send("", "domain/list", &json!({})).0.contains("www-authenticate: bearer"));
}

#[test]
fn maintenance_needs_either_an_end_or_over() {
    let api = Api::start();
    let with = |mut body: Value| {
        body["name"] = "acme.test".into();
        (
            api.with("", "domain/maintenance", &body).0,
            api.domain("acme.test")["maintenance"].is_null(),
        )
    };
    let ends_at = (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(1)).to_string();
    assert_eq!(with(json!({ "ends": ends_at })), (200, false));
    assert_eq!(with(json!({})), (422, false));
    assert_eq!(with(json!({ "over": true, "ends": ends_at })), (200, true));
}
