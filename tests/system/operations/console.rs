//! The web console in Chromium, and the HTTP API with tokens of each role.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use serde_json::{Value, json};

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::fleet::Fleet;
use crate::support::node::{Node, http_get};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

fn deliver(node: &Node, to: &str) -> u16 {
    let text = b"From: Carol <carol@partner.test>\r\nSubject: x\r\n\r\nhello\r\n";
    node.client().deliver("carol@partner.test", &[to], text).code
}

#[test]
fn a_support_person_with_only_a_browser_answers_callers() {
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("jane") || to.contains("newhire") => {
            Action::Reply("550 5.1.1 no such user".into())
        }
        _ => Action::Default,
    });
    let fleet = Fleet::start(2);
    let [one, two] = &fleet.nodes[..] else { panic!("two nodes") };
    one.admin(&["settings", "set", "blacklist.threshold", "1"]);
    one.serve("acme.test", &server.route());
    eventually("the domain", SOON, || deliver(two, "info@acme.test") == 250);
    for to in ["jane@acme.test", "newhire@acme.test"] {
        assert_eq!(deliver(two, to), 250);
        eventually("the recipient is blocked", SOON, || deliver(two, to) != 250);
    }
    one.admin(&["operator", "add", "sue", "--role", "support"]);
    let link = || one.json(&["operator", "link", "sue"])["link"].as_str().unwrap().to_owned();

    // The other host's console has the same mail and operators.
    for screen in SCREENS {
        let browser = Browser::open(*screen);
        let url = |path: &str| format!("http://{}{path}", one.console());
        browser.go(&url(&link()));
        assert_eq!(browser.address(), url("/"));
        browser.click("header a[href='/mail']");
        browser.fill("#from", "carol@");
        browser.fill("#to", "info@acme.test");
        browser.fill("#since", "since yesterday");
        browser.click("form.search button");
        assert!(browser.text("main").contains("250"), "{}", browser.text("main"));
        inspect(&browser);
        picture(&browser, *screen, "console-mail");
        browser.click("main a[href^='/mail/']");
        let history = browser.text("main");
        assert!(history.contains("mx2 delivered it to") && history.contains("replied: 250"));
        inspect(&browser);

        browser.go(&url("/?to=jane@acme.test&since=today"));
        assert!(browser.text("main table").contains("rejected"));
        browser.go(&url("/blacklist?find=JANE"));
        assert!(!browser.text("main table").contains("newhire"));
        browser.click("main a[href^='/recipients?']");
        let why = browser.text("main");
        assert!(why.contains("is rejected") && why.contains("no such user"), "{why}");
        inspect(&browser);
        picture(&browser, *screen, "console-recipient");

        browser.go(&url("/customers"));
        inspect(&browser);
        browser.fill("#find", "acme.test");
        browser.click("main form button");
        let customer = browser.text("main");
        assert!(customer.contains(&server.route()) && customer.contains("Traffic"), "{customer}");
        inspect(&browser);
        picture(&browser, *screen, "console-customer");
        for path in ["/", "/queue", "/hosts", "/hosts/mx2"] {
            browser.go(&url(path));
            inspect(&browser);
        }
        browser.go(&url("/mail/bogus"));
        assert!(browser.text("main").contains("bogus is not a queue ID"));
    }
    let browser = Browser::open(SCREENS[1]);
    browser.go(&format!("http://{}{}", one.console(), link()));
    browser.go(&format!("http://{}/recipients?address=newhire@acme.test", one.console()));
    browser.click("button[value=unblock]");
    assert!(browser.text("main").contains("Mail to this recipient is accepted"));
    let audit = one.admin(&["cluster", "audit"]);
    assert!(audit.contains("sue at mx1 (console)"), "{audit}");

    one.admin(&["operator", "remove", "sue"]);
    browser.go(&format!("http://{}/queue", one.console()));
    assert!(browser.text("main").contains("Please log in"));
}

/// The status and JSON of a call.
fn call(server: SocketAddr, token: &str, path: &str, body: &Value) -> (u16, Value) {
    let (mut stream, body) = (TcpStream::connect(server).unwrap(), body.to_string());
    stream.set_read_timeout(Some(SOON)).unwrap();
    write!(
        stream,
        "POST /api/v1/{path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\
         Authorization: Bearer {token}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap())
}

#[test]
fn a_token_of_the_http_api_cannot_exceed_its_role() {
    let (server, node) = (Sink::start(), Node::start());
    let token = |name: &str, role: &str| {
        let added = node.json(&["operator", "add", name, "--role", role]);
        added["token"].as_str().unwrap().to_owned()
    };
    let ask = |token: &str, path: &str, body: Value| call(node.console(), token, path, &body);
    let admin = token("provisioning", "admin");
    for id in ["acme", "bolt"] {
        let contacts = [format!("ops@{id}.test")];
        let added = ask(&admin, "customer/add", json!({ "id": id, "contacts": contacts }));
        assert_eq!((added.0, &added.1["changed"]), (200, &1.into()), "{added:?}");
        let route = server.route();
        let domain = json!({ "name": format!("{id}.test"), "customer": id, "route": route });
        assert_eq!(ask(&admin, "domain/add", domain).0, 200);
    }
    let list = json!({ "name": "acme.test", "entries": ["info", "jane"] });
    assert_eq!(ask(&admin, "domain/recipients", list).0, 200);
    let (status, error) = ask(&admin, "customer/show", json!({ "id": "none" }));
    assert_eq!((status, &error["kind"]), (404, &"not_found".into()), "{error}");

    let (support, acme) = (token("sue", "support"), token("billing", "customer:acme"));
    let to = ["info@acme.test", "secret@bolt.test"];
    let reply = node.client().deliver("carol@partner.test", &to, b"From: carol\r\n\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    node.await_empty_queue(SOON);
    let (acme_only, name) = (json!({ "name": "acme.test" }), json!({ "name": "bolt.test" }));
    for (token, path, body, expected) in [
        (&support, "queue/summary", json!({}), 200),
        (&support, "customer/remove", json!({ "id": "acme" }), 403),
        (&support, "settings/set", json!({ "name": "queue.lifetime", "value": "1s" }), 403),
        (&support, "operator/list", json!({}), 403),
        (&admin, "settings/set", json!({ "name": "queue.lifetime", "value": "4d" }), 200),
        (&admin, "settings/set", json!({ "name": "filter.rspamd", "value": "http://a.test" }), 403),
        (&admin, "settings/set", json!({ "name": "filter.milters" }), 403),
        (&admin, "settings/set", json!({ "name": "filter.dns_lists", "value": "" }), 403),
        (&admin, "settings/set", json!({ "name": "site.url", "value": "http://a.test" }), 403),
        (&admin, "settings/set", json!({ "name": "mx.acme_directory" }), 403),
        (&admin, "settings/set", json!({ "name": "mx.dns_primary" }), 403),
        (&admin, "operator/add", json!({ "name": "x", "role": "admin" }), 403),
        (&admin, "cluster/token", json!({ "name": "mx9", "life_ms": 1000 }), 403),
        (&admin, "customer/set", json!({ "id": "acme", "contact": "x@acme.test" }), 422),
        (&admin, "customer/shw", json!({ "id": "acme" }), 404),
        (&acme, "domain/show", acme_only.clone(), 200),
        (&acme, "domain/show", name, 404),
        (&acme, "customer/list", json!({}), 403),
        (&acme, "customer/show", json!({ "id": "bolt" }), 404),
        (&acme, "queue/list", json!({ "limit": 9 }), 403),
        (&acme, "blacklist/remove", json!({ "address": "x@bolt.test" }), 404),
        (&"0".repeat(40), "domain/show", acme_only, 401),
    ] {
        let (status, answer) = ask(token, path, body);
        assert_eq!(status, expected, "{path}: {answer}");
    }
    let (_, own) = ask(&acme, "domain/list", json!({}));
    assert_eq!((own.as_array().unwrap().len(), &own[0]["name"]), (1, &"acme.test".into()));
    let (_, found) = ask(&acme, "trace", json!({ "from": "carol@partner.test" }));
    assert_eq!(found["rows"].as_array().unwrap().len(), 1, "{found}");
    assert_eq!(found["rows"][0]["to"], "info@acme.test");
    let change = json!({ "name": "acme.test", "add": ["newhire"], "remove": ["jane"] });
    assert_eq!(ask(&acme, "domain/recipients", change).0, 200);
    let (_, listed) = ask(&acme, "domain/recipients", json!({ "name": "acme.test" }));
    assert_eq!(listed, json!(["info", "newhire"]));
    let (status, description) = http_get(node.console(), "/api/openapi.json").unwrap();
    assert!(status == 200 && description.contains("/api/v1/domain/recipients"));
    for (path, expected) in [("/api/v1/domain/list", 405), ("/api/v2/domains/all", 404)] {
        let (status, error) = http_get(node.console(), path).unwrap();
        assert!(status == expected && error.contains("/api/openapi.json"), "{path}: {error}");
    }
    assert!(node.admin(&["cluster", "audit"]).contains("billing at mx1 (API)"));
}
