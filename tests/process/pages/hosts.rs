//! The console's forms for hosts, MX names and migrations: wrong values, late forms, and roles.

use crate::support::fixtures::access::run;
use crate::support::fleet::Fleet;
use crate::support::pages::Visitor;

#[test]
fn a_form_that_is_wrong_outdated_or_not_allowed_changes_nothing() {
    let fleet = Fleet::start(2);
    let (node, [one, two]) = (&fleet.nodes[0], [0, 1].map(|at| fleet.nodes[at].name()));
    run(node, "settings set mx.zone relay.test");
    for (host, address) in [(one, "192.0.2.1"), (two, "192.0.2.2")] {
        run(node, &format!("host set {host} --address {address}"));
    }
    run(node, &format!("name add mx-a.relay.test --host {two} --published"));
    let (mut admin, mut reader) =
        (Visitor::operator(node, "admin"), Visitor::operator(node, "read-only"));
    let (host, drain) = (format!("/hosts/{two}"), format!("/hosts/{two}/drain"));
    let new_on_two = format!("new-{two}");
    let scheduled = || node.json(&["host", "show", two])["scheduled_drain"].clone();

    for (path, button, typed) in [
        (&*drain, "Show the plan", &[("at", "2020-01-01T00:00")][..]),
        ("/add-name", "Add MX name", &[("name", "mx.elsewhere.test"), ("host", one)]),
        ("/names/mx-a.relay.test/point", "Continue", &[("at", "soon"), ("host", one)]),
        ("/migration/plan", "Show the plan", &[("ends", "2020-01-01T00:00")]),
        ("/migration/plan", "Show the plan", &[(&*new_on_two, "mx-a.relay.test"), ("ends", "30d")]),
    ] {
        let page = admin.press(path, button, typed);
        let marked = format!("value=\"{}\" aria-invalid", typed[0].1);
        assert!(page.status >= 400 && page.html.contains(&marked), "{path}: {}", page.text());
        assert_eq!(reader.get(path).status, 403);
        assert_eq!(reader.post(&admin.get(path).form(button, typed)).status, 403);
    }
    reader.get(&host).lacks("Drain").lacks("Move");
    reader.get("/migration").says("There is no migration").lacks("Plan a migration");
    reader.search("/settings", "find", "mx.zone").says("relay.test");

    let plan = admin.press(&drain, "Show the plan", &[]);
    plan.says(&format!("mx-a.relay.test {one}"));
    assert_eq!(node.json(&["host", "drain", two, "--dry-run"])["moves"][0]["to"], one);
    run(node, &format!("host drain {two} --at 3d --yes"));
    admin.post(&plan.form("Drain now", &[])).says("This has changed since you opened the page");
    assert_eq!(node.json(&["host", "show", two])["state"], "in service");

    let notice = scheduled()["notice"].clone();
    reader.get(&format!("/notices/{notice}")).says("will be taken out of service");
    let moved = [("text", "Later."), ("starts", "9d")];
    admin.press(&format!("/notices/{notice}"), "Add update", &moved).says("follows the scheduled");
    assert!(!node.try_admin(&["notice", "resolve", &notice.to_string()]).status.success());
    admin.press(&format!("{host}/resume"), "Cancel the drain", &[]).says("The drain is canceled");
    assert!(scheduled().is_null());
}
