//! The console's tables of customers and domains, and its forms, in Chromium.

use serde_json::{Value, json};

use crate::support::browser::{Browser, SCREENS, Screen, inspect, picture};
use crate::support::node::Node;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

const HOSTILE: &str = "<img src=x onerror=alert(1)>\"'&";

/// A browser that is logged in to the console of a node.
struct Desk<'a> {
    node: &'a Node,
    browser: Browser,
    screen: Screen,
}

impl<'a> Desk<'a> {
    fn open(node: &'a Node, role: &str, screen: Screen) -> Self {
        let desk = Self { node, browser: Browser::open(screen), screen };
        let operator = node.json(&["operator", "add", &format!("a-{role}"), "--role", role]);
        desk.go(operator["link"].as_str().unwrap());
        desk
    }

    fn go(&self, path: &str) {
        self.browser.go(&format!("http://{}{path}", self.node.console()));
    }

    fn follow(&self, path: &str) {
        self.browser.click(&format!("main a[href='{path}']"));
    }

    /// Replace the values of fields.
    fn enter(&self, fields: &[(&str, &str)]) {
        for (id, value) in fields {
            let value = json!(value);
            self.browser.evaluate(&format!("document.getElementById('{id}').value = {value}"));
        }
    }

    fn submit(&self, fields: &[(&str, &str)]) {
        self.enter(fields);
        self.browser.click("main form button");
    }

    fn value(&self, id: &str) -> Value {
        self.browser.evaluate(&format!("return document.getElementById('{id}').value"))
    }

    /// The texts of all elements that match.
    fn texts(&self, selector: &str) -> Vec<String> {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let texts = self.browser.evaluate(&format!("return {all}.map(e => e.textContent)"));
        serde_json::from_value(texts).unwrap()
    }

    #[track_caller]
    fn shows(&self, words: &str) {
        let text = self.browser.text("main");
        assert!(text.contains(words), "no {words:?} on {}: {text}", self.browser.address());
        assert!(!text.contains("`mxfleet") && self.browser.count("main img") == 0, "{text}");
    }

    /// Exactly these fields are marked, each with these words beside it.
    #[track_caller]
    fn refuses(&self, errors: &[(&str, &str)]) {
        self.shows("othing was saved");
        assert_eq!(
            self.browser.count("[aria-invalid]"),
            errors.len(),
            "{:?}",
            self.texts(".error")
        );
        for (id, words) in errors {
            let error = self.browser.text(&format!("#{id}-notes .error"));
            assert!(error.contains(words) && !error.contains(" --"), "{id}: {error}");
        }
        // The browser logs the status of the page.
        assert!(!self.browser.complaints().is_empty());
    }

    fn inspect(&self, name: &str) {
        inspect(&self.browser);
        picture(&self.browser, self.screen, &format!("console-{name}"));
    }
}

#[test]
fn an_admin_with_a_browser_adds_changes_and_removes_a_customer_and_its_domains() {
    let (server, node) = (Sink::start(), Node::start());
    let desk = Desk::open(&node, "admin", SCREENS[1]);
    node.serve("taken.test", &server.route());
    desk.go("/customers");
    desk.follow("/add-customer");
    desk.submit(&[("id", "No!"), ("name", HOSTILE), ("contacts", "ops"), ("domain", "a b")]);
    desk.refuses(&[("id", "lowercase"), ("contacts", "not a mail address"), ("route", "Fill in")]);
    assert_eq!((desk.value("name"), desk.value("domain")), (HOSTILE.into(), "a b".into()));
    desk.inspect("add-customer");
    desk.submit(&[("id", "new"), ("contacts", "ops@acme.test"), ("route", "mail.acme.test:0")]);
    desk.refuses(&[("domain", "not a domain name")]);
    desk.submit(&[("domain", "taken.test")]);
    desk.refuses(&[("route", "not a port")]);
    desk.submit(&[("route", "mail.acme.test")]);
    desk.refuses(&[("domain", "already")]);
    assert!(!node.try_admin(&["customer", "show", "new"]).status.success(), "it is half done");
    desk.submit(&[("domain", "Acme.test")]);
    assert_eq!(desk.texts("h1"), [HOSTILE]);
    desk.shows("no contact can be notified");
    desk.inspect("customer");
    desk.go("/customers/new");
    assert_eq!(desk.browser.count(".alert"), 0, "a result is shown once");

    desk.follow("/domains/acme.test");
    desk.follow("/domains/acme.test/edit");
    desk.submit(&[("route", HOSTILE), ("queue_lifetime", "soon")]);
    desk.refuses(&[("route", "neither a host name"), ("queue_lifetime", "not a duration")]);
    desk.submit(&[("route", "mail.acme.test:25"), ("queue_lifetime", "99d")]);
    desk.refuses(&[("queue_lifetime", "1 hour to 30 days")]);
    node.admin(&["domain", "set", "acme.test", "--filter", "tag", "--connections-max", "3"]);
    desk.submit(&[("route", &server.route()), ("queue_lifetime", "14d"), ("blacklist", "off")]);
    desk.refuses(&[("filter", "It is now: tag")]);
    desk.inspect("edit-domain");
    assert_eq!(node.json(&["domain", "show", "acme.test"])["route"], "mail.acme.test:25");
    desk.submit(&[]);
    desk.shows("The changes were saved");
    let row = node.json(&["domain", "show", "acme.test"]);
    let saved = ["route", "queue_lifetime", "blacklist", "filter", "connections_max"];
    assert_eq!(
        json!(saved.map(|name| &row[name])),
        json!([server.route(), "14d", false, "tag", 3])
    );
    assert_eq!(node.client().deliver("a@b.test", &["jane@acme.test"], b"To: j\r\n\r\n").code, 250);
    server.await_count(1, SOON);

    desk.go("/add-domain?customer=taken");
    desk.submit(&[("name", "bücher.test"), ("alias_of", "acme.test")]);
    desk.refuses(&[("alias_of", "belongs to customer new")]);
    desk.submit(&[("customer", "new")]);
    desk.shows("alias of acme.test");
    desk.shows("bücher.test");
    desk.go("/add-domain?customer=nobody");
    desk.submit(&[("name", "*.acme.test"), ("route", "mx")]);
    desk.refuses(&[("customer", "There is no customer nobody")]);
    desk.submit(&[("customer", "new")]);
    assert_eq!(desk.texts("h1"), ["*.acme.test"]);
    remove_all(&desk);
    let audit = node.admin(&["cluster", "audit"]);
    assert!(audit.contains("a-admin at") && audit.contains("customer remove new"), "{audit}");
}

fn remove_all(desk: &Desk<'_>) {
    desk.go("/customers/new/edit");
    desk.submit(&[("name", "Acme"), ("contacts", "a@other.test\nb@other.test")]);
    let row = desk.node.json(&["customer", "show", "new"]);
    assert_eq!(row["contacts"], json!(["a@other.test", "b@other.test"]));
    for (step, status) in [("suspend", "suspended"), ("resume", "active")] {
        desk.follow(&format!("/customers/new/{step}"));
        desk.submit(&[]);
        assert_eq!(desk.node.json(&["customer", "show", "new"])["status"], status);
    }
    for blocked in ["/customers/new/remove", "/domains/acme.test/remove"] {
        desk.go(blocked);
        desk.shows(" first");
        assert_eq!(desk.browser.count("main button"), 0);
    }
    for name in ["BÜCHER.test", "*.acme.test", "acme.test"] {
        desk.go(&format!("/domains/{name}/remove"));
        desk.submit(&[]);
        desk.shows("was removed");
    }
    desk.follow("/customers/new/remove");
    desk.submit(&[]);
    assert_eq!(desk.texts("tbody th"), ["taken"]);
}

/// 60 customers with two domains each, and `zulu`, whose server defers a message.
fn add_customers(node: &Node, route: &str) {
    for number in 0..60 {
        let id = format!("c{number:02}");
        node.call(&json!({ "call": "customer_add", "id": id, "name": HOSTILE }));
        for name in [format!("{id}.test"), format!("*.{id}.test")] {
            node.call(
                &json!({ "call": "domain_add", "name": name, "customer": id, "route": "mx" }),
            );
        }
    }
    node.admin(&["customer", "suspend", "c07"]);
    node.serve("zulu.test", route);
    assert_eq!(node.client().deliver("a@b.test", &["jane@zulu.test"], b"To: j\r\n\r\n").code, 250);
}

#[test]
fn the_tables_in_a_browser_lead_to_the_failing_server_and_offer_only_what_the_role_allows() {
    let server = Sink::scripted(|step| match step {
        Step::Connect => Action::Reply(format!("421 4.3.0 {HOSTILE}")),
        _ => Action::Default,
    });
    let node = Node::start();
    // The status must not change while the test waits for its turn at the browser.
    node.admin(&["settings", "set", "incident.after", "1d"]);
    add_customers(&node, &server.route());
    for (role, screen) in [("support", SCREENS[0]), ("read-only", SCREENS[1])] {
        let desk = Desk::open(&node, role, screen);
        eventually("the deferral", SOON, || {
            desk.go("/customers?sort=status");
            desk.texts("tbody .status")[..3] == ["mail deferred", "suspended", "ok"]
        });
        desk.inspect("customers");
        desk.follow("/customers/zulu");
        desk.shows(&format!("421 4.3.0 {HOSTILE}"));
        desk.follow("/domains/zulu.test");
        desk.shows(&format!("421 4.3.0 {HOSTILE}"));
        desk.inspect("domain");
        assert_eq!(desk.browser.count("main form"), usize::from(role == "support"));
        assert_eq!(desk.browser.count("main a:is([href$=edit], [href^='/audit'])"), 0);
        if role == "support" {
            desk.submit(&[]);
            desk.shows("We are trying to deliver 1 message now");
        }

        desk.go("/domains");
        desk.submit(&[("status", "ok")]);
        desk.browser.click("a[rel=next]");
        desk.shows("51 to 100 of 118");
        desk.inspect("domains");
        desk.submit(&[("find", "jane@shop.c59.test")]);
        assert_eq!(desk.texts("tbody th"), ["*.c59.test"]);
        desk.go("/customers?status=problem");
        assert_eq!(desk.texts("tbody th"), ["zulu"]);
        desk.submit(&[("find", "jane@Shop.c59.test")]);
        assert!(desk.browser.address().ends_with("/customers/c59"));

        // A form that the role is not offered has no effect either.
        desk.browser.evaluate(
            "document.querySelector('main').innerHTML = '<form method=post \
             action=/domains/zulu.test/edit><input name=route value=mx><button>x</button></form>'",
        );
        desk.submit(&[]);
        desk.shows("does not allow");
        assert_eq!(node.json(&["domain", "show", "zulu.test"])["route"], server.route());
        for path in ["/add-customer", "/add-domain", "/add-notice", "/customers/zulu/suspend"] {
            desk.go(path);
            desk.shows("does not allow");
        }
    }
}

#[test]
fn an_admin_with_a_browser_announces_maintenance_and_posts_updates_and_resolves_a_notice() {
    let node = Node::start();
    node.serve("acme.test", "mail.acme.test");
    let desk = Desk::open(&node, "admin", SCREENS[0]);
    let in_days = |days: i64| {
        let at = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(24 * days);
        at.strftime("%Y-%m-%dT%H:%M").to_string()
    };
    desk.go("/domains/acme.test/maintenance");
    desk.submit(&[("ends", &in_days(9))]);
    desk.refuses(&[("ends", "at most 7 days")]);
    desk.submit(&[("ends", &in_days(1))]);
    assert_eq!(desk.texts(".heading .status"), ["maintenance"]);
    desk.follow("/domains/acme.test/maintenance");
    desk.browser.click("button[name=over]");
    assert_eq!(desk.texts(".heading .status"), ["ok"]);

    // The longest text, of which a browser encodes each byte.
    let (text, starts) = ("ü".repeat(4990) + "\nSorry.", in_days(2));
    desk.go("/notices");
    desk.follow("/add-notice");
    desk.submit(&[("title", &"x".repeat(201)), ("text", &text), ("component", "nothing")]);
    desk.refuses(&[("component", "There is no host")]);
    desk.submit(&[("component", "acme.test"), ("starts", &starts), ("ends", &in_days(1))]);
    desk.refuses(&[("title", "200 bytes"), ("ends", "before the start")]);
    desk.inspect("add-notice");
    desk.submit(&[("title", HOSTILE), ("ends", &in_days(3))]);
    assert_eq!(desk.texts(".heading .status"), ["planned"]);
    desk.submit(&[]);
    desk.refuses(&[("text", "Fill in")]);
    desk.submit(&[("text", "It takes longer."), ("ends", &in_days(4))]);
    desk.inspect("notice");
    desk.browser.click("button[name=resolve]");
    let row = &node.json(&["notice", "list"])[0];
    let saved = ["title", "text", "starts", "state"].map(|name| &row[name]);
    assert_eq!(json!(saved), json!([HOSTILE, text, format!("{starts}:00Z"), "resolved"]));
    assert_eq!(row["updates"][0]["text"], "It takes longer.");
    desk.follow("/notices");
    assert_eq!(desk.texts("tbody th"), [HOSTILE]);
    desk.inspect("notices");
}
