//! The customer page refuses invalid requests and links.

use crate::support::fixtures::customer_page::{ask, post, see};
use crate::support::node::{Node, http_get};
use crate::support::pages::has_foreign_script;
use crate::support::process::stderr;
use crate::support::{SOON, eventually};

#[test]
fn invalid_requests_and_links_get_a_plain_message() {
    let node = Node::start();
    node.serve("acme.test", "mail.acme.test:25");
    let page = see(&node, "/customer");
    assert!(page.contains("Login links cannot be sent") && !page.contains("<form"), "{page}");
    let (status, page) = post(&node, "/customer", "of=acme.test");
    assert_eq!((status, page.contains("is not configured")), (503, true), "{page}");
    let printed = node.json(&["customer", "link", "acme"]);
    assert!(printed["link"].as_str().unwrap().starts_with("/customer/"), "{printed}");
    let good = printed["link"].as_str().unwrap().to_owned();
    let done = node.try_admin(&["customer", "link", "acme"]);
    assert!(stderr(&done).contains("prepend the address of a status page"), "{}", stderr(&done));
    let done = node.try_admin(&["customer", "link", "nobody"]);
    assert_eq!(done.status.code(), Some(1), "{}", stderr(&done));
    assert!(stderr(&done).contains("there is no customer nobody"), "{}", stderr(&done));
    node.admin(&["settings", "set", "site.url", "https://status.relay.example"]);
    assert!(see(&node, "/customer").contains("<form"));
    is_refused(&node, &good);
    let (status, _, page) = ask(node.http(), "POST /customer", "of=acme.test");
    assert_eq!(status, 200, "{page}");
    // The tools' turns hold for the form, too.
    for _ in 0..5 {
        post(&node, "/customer", "of=acme.test");
    }
    let (status, page) = post(&node, "/customer", "of=acme.test");
    assert_eq!((status, page.contains("Please try again in a minute.")), (429, true), "{page}");
    node.admin(&["settings", "set", "customer.link_lifetime", "1s"]);
    eventually("the end of the link", SOON, || http_get(node.http(), &good).unwrap().0 == 404);
}

/// Everything that is asked badly, with a link that is good.
fn is_refused(node: &Node, good: &str) {
    let zeros = format!("/customer/{}", "0".repeat(40));
    let none = "This link is invalid or has expired.";
    let long = format!("of={}", "x".repeat(10_000));
    for (head, body, status, words) in [
        (format!("GET {zeros}"), "", 404, none),
        (format!("GET {}x", good), "", 404, none),
        (format!("GET {}", good.to_uppercase().replace("/CUSTOMER", "/customer")), "", 404, none),
        ("GET /customer/%3Cscript%3E".into(), "", 404, none),
        ("GET /customer/..%2f..%2fetc".into(), "", 404, none),
        (format!("GET {zeros}/tools/mx?domain=acme.test"), "", 404, none),
        (format!("GET {zeros}/unblock"), "", 404, none),
        (format!("POST {zeros}/unblock"), "address=a%40acme.test", 404, none),
        (format!("POST {zeros}/end"), "", 404, none),
        (
            format!("GET {good}/tools/mx?domain=127.0.0.1"),
            "",
            404,
            "This is not one of your domains.",
        ),
        (format!("GET {good}/tools/ping"), "", 404, "This is not one of your domains."),
        (format!("GET {good}/tools/shell?domain=acme.test"), "", 404, "Tool not found."),
        (format!("GET {good}/unblock"), "", 303, ""),
        (format!("POST {good}"), "", 405, "This page does not accept forms."),
        (format!("POST {good}/unblock"), "", 400, "Please fill in the form."),
        (format!("POST {good}/unblock"), &long, 413, "The form is too long."),
        ("POST /customer".into(), "", 400, "Please fill in the form."),
        ("POST /customer".into(), &long, 413, "The form is too long."),
        ("POST /customer".into(), "of=%3Cscript%3E", 422, "not a valid domain or email address"),
        ("POST /customer".into(), "of=a%0d%0ab%40c.test", 422, "not a valid domain"),
    ] {
        let (got, header, page) = ask(node.http(), &head, body);
        assert_eq!(got, status, "{head}: {page}");
        assert!(page.contains(words) && !has_foreign_script(&page), "{head}: {page}");
        for guard in ["cache-control: no-store", "referrer-policy: no-referrer", "default-src"] {
            assert!(header.contains(guard), "{head}: {header}");
        }
        assert!(!header.contains("set-cookie"), "{header}");
    }
}
