//! Templates, previews and tests of notifications to customers.

use crate::support::fixtures::notifications::{read, request_link, set_up, write};
use crate::support::fleet::{Fleet, assert_fails};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, scratch};

const GERMAN: &str = "Subject: Ihr Zugang, {{ customer }}: bitte öffnen Sie den Link vor dem \
    {{ ends|date('%d.%m.%Y') }}\n\nGrüß Gott, \"{{ customer }}\"!\n.\n{{ link }}\n";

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
