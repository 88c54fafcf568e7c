//! The HTTP API with tokens of each role.

use serde_json::{Value, json};

use crate::support::SOON;
use crate::support::fixtures::access::call;
use crate::support::node::{Node, http_get};
use crate::support::sink::Sink;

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
        (&admin, "cluster/token", json!({ "name": "mx9", "life_seconds": 1 }), 403),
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
