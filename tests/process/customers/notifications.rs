//! Templates, previews and tests of notifications to customers.

use crate::support::fixtures::notifications::{read, request_link, set_up, write};
use crate::support::fleet::assert_fails;
use crate::support::node::Node;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, scratch};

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
