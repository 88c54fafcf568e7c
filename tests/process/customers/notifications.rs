//! An operator's own templates, and previews and tests of notifications to customers.

use std::path::PathBuf;

use crate::support::fixtures::notifications::{read, request_link, set_up};
use crate::support::fleet::assert_fails;
use crate::support::node::Node;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

const GERMAN: &str = "Subject: Ihr Zugang, {{ customer }}: bitte öffnen Sie den Link vor dem \
    {{ ends|date('%d.%m.%Y') }}\n\nGrüß Gott, \"{{ customer }}\"!\n.\n{{ link }}\n";

/// A node with a customer, and the file that would replace the template of its login links.
fn start(sink: &Sink) -> (Node, PathBuf) {
    let mut node = Node::start();
    let dir = node.folder().join("templates");
    std::fs::create_dir(&dir).unwrap();
    let config = std::fs::read_to_string(node.config()).unwrap();
    let option = format!("[notifications]\ntemplate_dir = \"{}\"\n", dir.display());
    std::fs::write(node.config(), config + &option).unwrap();
    assert!(node.terminate().success());
    node.restart();
    set_up(&node, sink);
    (node, dir.join("login-link.txt"))
}

#[test]
fn a_translated_notification_is_previewed_tested_and_sent() {
    let sink = Sink::start();
    let (node, file) = start(&sink);
    let preview = || node.admin(&["notification", "preview", "login-link"]);
    let built_in = preview();
    std::fs::write(&file, node.admin(&["notification", "show", "login-link"])).unwrap();
    assert_eq!(preview(), built_in);
    std::fs::write(&file, GERMAN).unwrap();
    assert!(preview().contains("To: ops@acme.test\nSubject: Ihr Zugang, Müller & Söhne"));
    assert!(node.admin(&["notification", "list"]).contains(file.to_str().unwrap()));

    assert_fails(&node.try_admin(&["notification", "test", "login-link"]), "set service.operators");
    node.admin(&["settings", "set", "service.notifications", "off"]);
    node.admin(&["notification", "test", "login-link", "--to", "operator@acme.test"]);
    let test = sink.await_count(1, SOON).remove(0);
    let (subject, body) = read(&test);
    assert_eq!(test.to(), ["operator@acme.test"]);
    assert!(subject.starts_with("[Test] Ihr Zugang") && body.contains("/EXAMPLE"), "{subject}");

    node.admin(&["settings", "set", "service.notifications", "on"]);
    request_link(&node);
    let (subject, body) = read(&sink.await_count(2, SOON)[1]);
    assert!(subject.starts_with("Ihr Zugang, Müller & Söhne: bitte öffnen Sie"), "{subject}");
    let expected = "Grüß Gott, \"Müller & Söhne\"!\n.\nhttps://status.relay.test/customer/";
    assert!(body.starts_with(expected) && !body.contains("EXAMPLE"), "{body}");
}

#[test]
fn a_broken_template_is_reported_with_its_line_and_loses_no_notification() {
    let sink = Sink::start();
    let (node, file) = start(&sink);
    std::fs::write(&file, "Subject: s\n\n{{ link }}\n{{ link|date }}\n").unwrap();
    let place = format!("{}, line 4: ", file.display());
    assert_fails(&node.try_admin(&["notification", "preview", "login-link"]), &place);
    let doctor = node.try_admin(&["doctor", "--output", "json"]);
    assert!(String::from_utf8_lossy(&doctor.stdout).contains(&place), "{doctor:?}");
    request_link(&node);
    let (subject, body) = read(&sink.await_count(1, SOON)[0]);
    assert_eq!(subject, "Your login link");
    let secret = body.split("/customer/").nth(1).unwrap().lines().next().unwrap();
    let log = || std::fs::read_to_string(node.log()).unwrap();
    eventually("the warning", SOON, || log().contains(&format!("{place}the template fails")));
    assert!(!log().contains(secret), "{}", log());
}
