//! Templates, previews and tests of notifications to customers.

use std::path::Path;

use mail_parser::MessageParser;

use crate::support::fleet::{Fleet, assert_fails};
use crate::support::node::{Node, http_post};
use crate::support::sink::{Received, Sink};
use crate::support::{SOON, eventually, scratch};

const GERMAN: &str = "Subject: Ihr Zugang, {{ customer }}: bitte öffnen Sie den Link vor dem \
    {{ ends|date('%d.%m.%Y') }}\n\nGrüß Gott, \"{{ customer }}\"!\n.\n{{ link }}\n";

fn write(folder: &Path, text: &str) -> String {
    let file = folder.join("file");
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

/// Subject and text, as a mail program shows them.
fn read(notification: &Received) -> (String, String) {
    assert!(notification.text.is_ascii(), "any server accepts it");
    let message = MessageParser::default().parse(&notification.text).unwrap();
    (message.subject().unwrap().to_owned(), message.body_text(0).unwrap().replace("\r\n", "\n"))
}

fn set_up(node: &Node, sink: &Sink) {
    node.admin(&["settings", "set", "site.url", "https://status.relay.test"]);
    node.serve("acme.test", &sink.route());
    node.admin(&["customer", "set", "acme", "--name", "Müller & Söhne"]);
}

fn request_link(node: &Node) {
    http_post(node.http(), "/customer", "of=acme.test").unwrap();
}

#[test]
fn a_translated_notification_is_previewed_tested_and_sent_by_any_host() {
    let (fleet, sink, folder) = (Fleet::start(2), Sink::start(), scratch());
    let (one, two) = (&fleet.nodes[0], &fleet.nodes[1]);
    set_up(one, &sink);
    let file = write(folder.path(), GERMAN);
    let preview = one.admin(&["notification", "preview", "login-link", "--file", &file]);
    assert!(
        preview.contains("To: ops@acme.test\nSubject: Ihr Zugang, Müller & Söhne"),
        "{preview}"
    );
    assert!(
        one.admin(&["notification", "preview", "login-link"]).contains("Subject: Your login link")
    );
    one.admin(&["notification", "set", "login-link", &file]);
    eventually("the template", SOON, || {
        two.admin(&["notification", "show", "login-link"]) == GERMAN
    });

    assert_fails(&one.try_admin(&["notification", "test", "login-link"]), "set service.operators");
    one.admin(&["settings", "set", "service.notifications", "off"]);
    one.admin(&["notification", "test", "login-link", "--to", "operator@acme.test"]);
    let test = sink.await_count(1, SOON).remove(0);
    let (subject, body) = read(&test);
    assert_eq!(test.to(), ["operator@acme.test"]);
    assert!(subject.starts_with("[Test] Ihr Zugang") && body.contains("/EXAMPLE"), "{subject}");

    two.admin(&["settings", "set", "service.notifications", "on"]);
    request_link(two);
    let (subject, body) = read(&sink.await_count(2, SOON)[1]);
    assert!(
        subject.starts_with("Ihr Zugang, Müller & Söhne: bitte öffnen Sie den Link vor"),
        "{subject}"
    );
    let expected = "Grüß Gott, \"Müller & Söhne\"!\n.\nhttps://status.relay.test/customer/";
    assert!(body.starts_with(expected) && !body.contains("EXAMPLE"), "{body}");
}

#[test]
fn a_template_that_fails_for_a_customer_does_not_lose_its_notification() {
    let (node, sink, folder) = (Node::start(), Sink::start(), scratch());
    set_up(&node, &sink);
    let wrong = write(folder.path(), "Subject: s\n\n{{ link }}\n{{ kunde }}\n");
    let refused = node.try_admin(&["notification", "set", "login-link", &wrong]);
    assert_fails(&refused, "line 4: there is no variable kunde");
    let rare = "Subject: s\n\n{{ link }}\n{% if customer_id == 'acme' %}{{ link|date }}{% endif %}";
    node.admin(&["notification", "set", "login-link", &write(folder.path(), rare)]);
    assert_fails(&node.try_admin(&["notification", "preview", "login-link"]), "line 4: ");
    request_link(&node);
    let (subject, body) = read(&sink.await_count(1, SOON)[0]);
    assert_eq!(subject, "Your login link");
    let secret = body.split("/customer/").nth(1).unwrap().lines().next().unwrap();
    let log = || std::fs::read_to_string(node.log()).unwrap();
    eventually("the warning", SOON, || log().contains("the built-in text is sent"));
    assert!(!log().contains(secret), "{}", log());
}

#[test]
fn templates_are_exported_and_applied() {
    let (node, folder) = (Node::start(), scratch());
    node.serve("acme.test", "127.0.0.1:9");
    let plain = node.admin(&["export"]);
    let list = node.json(&["notification", "list"]);
    for row in list.as_array().unwrap() {
        let name = row["name"].as_str().unwrap();
        let built_in = node.admin(&["notification", "preview", name]);
        // Some have what TOML cannot take as it is.
        let comment = if name.starts_with("incident") { "{# ''' \\ \t #}\n" } else { "" };
        let template = comment.to_owned() + &node.admin(&["notification", "show", name]);
        node.admin(&["notification", "set", name, &write(folder.path(), &template)]);
        assert_eq!(node.admin(&["notification", "preview", name]), built_in);
    }
    let (set, exported) = (node.json(&["notification", "list"]), node.admin(&["export"]));
    assert!(
        exported.contains("[notifications.login-link]\ntemplate = '''\nSubject: "),
        "{exported}"
    );
    node.admin(&["apply", "--dry-run", &write(folder.path(), &exported)]);
    node.admin(&["notification", "reset", "migration"]);
    node.admin(&["apply", "--prune", "--yes", &write(folder.path(), &plain)]);
    assert_eq!(node.json(&["notification", "list"]), list);
    let wrong = write(folder.path(), &exported.replace("{{ link }}", "{{ lnik }}"));
    assert_fails(&node.try_admin(&["apply", &wrong]), "there is no variable lnik");
    node.admin(&["apply", &write(folder.path(), &exported)]);
    assert_eq!(node.json(&["notification", "list"]), set);
}

#[test]
fn no_template_ends_or_stalls_the_node() {
    let node = Node::start();
    let file = node.folder().join("template");
    let set = |body: &str| {
        std::fs::write(&file, format!("Subject: s\n\n{body}")).unwrap();
        node.try_admin(&["notification", "set", "migration", file.to_str().unwrap()])
    };
    let cyclic = "{% set a = namespace() %}{% set b = namespace() %}{% set a.x = a %}\
                  {% set b.x = b %}{{ a == b }}";
    let doubled = "{% set a = [a, a] %}{% set b = [b, b] %}".repeat(60);
    let exponential = format!("{{% set a, b = 1, 1 %}}{doubled}{{{{ a == b }}}}");
    let chain = |each: &str| format!("{{{{ ends{} }}}}", each.repeat(16_000));
    for body in [cyclic, &exponential, &chain(".a"), &chain("(("), &chain("--")] {
        assert_fails(&set(body), "the template has an error");
    }
    assert!(set("{{ customer }}").status.success());
}
