//! Templates, previews and tests of letters to customers.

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
fn read(letter: &Received) -> (String, String) {
    assert!(letter.text.is_ascii(), "any server accepts it");
    let message = MessageParser::default().parse(&letter.text).unwrap();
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
fn a_translated_letter_is_previewed_tested_and_sent_by_any_host() {
    let (fleet, sink, folder) = (Fleet::start(2), Sink::start(), scratch());
    let (one, two) = (&fleet.nodes[0], &fleet.nodes[1]);
    set_up(one, &sink);
    let file = write(folder.path(), GERMAN);
    let preview = one.admin(&["letter", "preview", "login-link", "--file", &file]);
    assert!(
        preview.contains("To: ops@acme.test\nSubject: Ihr Zugang, Müller & Söhne"),
        "{preview}"
    );
    assert!(one.admin(&["letter", "preview", "login-link"]).contains("Subject: Your login link"));
    one.admin(&["letter", "set", "login-link", &file]);
    eventually("the template", SOON, || two.admin(&["letter", "show", "login-link"]) == GERMAN);

    assert_fails(&one.try_admin(&["letter", "test", "login-link"]), "set service.operators");
    one.admin(&["settings", "set", "service.letters", "off"]);
    one.admin(&["letter", "test", "login-link", "--to", "operator@acme.test"]);
    let test = sink.await_count(1, SOON).remove(0);
    let (subject, body) = read(&test);
    assert_eq!(test.to(), ["operator@acme.test"]);
    assert!(subject.starts_with("[Test] Ihr Zugang") && body.contains("/EXAMPLE"), "{subject}");

    two.admin(&["settings", "set", "service.letters", "on"]);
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
fn a_template_that_fails_for_a_customer_does_not_lose_its_letter() {
    let (node, sink, folder) = (Node::start(), Sink::start(), scratch());
    set_up(&node, &sink);
    let wrong = write(folder.path(), "Subject: s\n\n{{ link }}\n{{ kunde }}\n");
    let refused = node.try_admin(&["letter", "set", "login-link", &wrong]);
    assert_fails(&refused, "line 4: there is no variable kunde");
    let rare = "Subject: s\n\n{{ link }}\n{% if customer_id == 'acme' %}{{ link|date }}{% endif %}";
    node.admin(&["letter", "set", "login-link", &write(folder.path(), rare)]);
    assert_fails(&node.try_admin(&["letter", "preview", "login-link"]), "line 4: ");
    request_link(&node);
    let (subject, body) = read(&sink.await_count(1, SOON)[0]);
    assert_eq!(subject, "Your login link");
    let secret = body.split("/customer/").nth(1).unwrap().lines().next().unwrap();
    let log = std::fs::read_to_string(node.log()).unwrap();
    assert!(log.contains("the built-in text is sent") && !log.contains(secret), "{log}");
}

#[test]
fn templates_are_exported_and_applied() {
    let (node, folder) = (Node::start(), scratch());
    node.serve("acme.test", "127.0.0.1:9");
    let plain = node.admin(&["export"]);
    let list = node.json(&["letter", "list"]);
    for row in list.as_array().unwrap() {
        let name = row["name"].as_str().unwrap();
        let built_in = node.admin(&["letter", "preview", name]);
        // Some have what TOML cannot take as it is.
        let comment = if name.starts_with("incident") { "{# ''' \\ \t #}\n" } else { "" };
        let template = comment.to_owned() + &node.admin(&["letter", "show", name]);
        node.admin(&["letter", "set", name, &write(folder.path(), &template)]);
        assert_eq!(node.admin(&["letter", "preview", name]), built_in);
    }
    let (set, exported) = (node.json(&["letter", "list"]), node.admin(&["export"]));
    assert!(exported.contains("[letters.login-link]\ntemplate = '''\nSubject: "), "{exported}");
    node.admin(&["apply", "--dry-run", &write(folder.path(), &exported)]);
    node.admin(&["letter", "reset", "migration"]);
    node.admin(&["apply", "--prune", "--yes", &write(folder.path(), &plain)]);
    assert_eq!(node.json(&["letter", "list"]), list);
    let wrong = write(folder.path(), &exported.replace("{{ link }}", "{{ lnik }}"));
    assert_fails(&node.try_admin(&["apply", &wrong]), "there is no variable lnik");
    node.admin(&["apply", &write(folder.path(), &exported)]);
    assert_eq!(node.json(&["letter", "list"]), set);
}
