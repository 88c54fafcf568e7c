//! Operator mistakes get a clear message and a failing exit code, and change nothing.

use crate::support::node::{Node, Setup};
use crate::support::{SOON, eventually, next_year};

/// Arguments, exit code, and text of the error.
type Case<'a> = (&'a [&'a str], i32, &'a str);

fn assert_refused(node: &Node, cases: &[Case<'_>]) {
    let tables =
        |node: &Node| ["customer", "domain", "settings"].map(|noun| node.json(&[noun, "list"]));
    let before = tables(node);
    for (arguments, code, words) in cases {
        let output = node.try_admin(arguments);
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(*code), "{arguments:?}: {printed}");
        assert!(printed.contains(words), "{arguments:?} printed {printed:?}, not {words:?}");
        assert!(output.stdout.is_empty(), "{arguments:?}: words are for standard error");
    }
    assert_eq!(tables(node), before, "nothing was changed");
}

#[test]
fn the_address_of_a_filter_that_does_not_answer_causes_a_warning() {
    let node = Node::start();
    for (setting, filter) in
        [("filter.rspamd", "http://127.0.0.1:9"), ("filter.milters", "127.0.0.1:9")]
    {
        let done = node.try_admin(&["settings", "set", setting, filter]);
        let printed = String::from_utf8_lossy(&done.stderr).into_owned();
        let warning = format!("warning: {filter} does not work on this host: ");
        assert!(done.status.success() && printed.contains(&warning), "{printed}");
        assert!(printed.contains("Connection refused"), "{printed}");
    }
}

#[test]
fn the_newest_mail_is_shown_first() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    for from in ["old@sender.test", "new@sender.test"] {
        let reply = node.client().deliver(from, &["u@acme.test"], b"Subject: x\r\n\r\n");
        assert_eq!(reply.code, 250, "{reply:?}");
        eventually("it is returned", SOON, || {
            node.try_admin(&["queue", "bounce", "--all", "--yes"]);
            node.queued() == 0
        });
    }
    assert_eq!(node.json(&["trace"])["rows"][0]["from"], "new@sender.test");
}

#[test]
fn a_host_address_that_others_cannot_reach_is_refused() {
    let node = Node::with(&Setup { production_routes: true, ..Setup::default() });
    let set = ["host", "set", "mx1", "--address", "127.0.0.1"];
    assert_refused(&node, &[(&set, 1, "cannot be reached from other hosts")]);
}

#[test]
fn unusable_domains_and_routes_are_rejected_with_a_reason() {
    let node = Node::with(&Setup { production_routes: true, ..Setup::default() });
    node.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let own = node.smtp().to_string();
    let domain = |name, route| {
        ["domain", "add", name, "--customer", "acme", "--route", route].map(str::to_owned)
    };
    let bad_routes = [
        (own.as_str(), "cannot be a customer's server"),
        ("127.0.0.1:26", "cannot be a customer's server"),
        ("[::1]:25", "cannot be a customer's server"),
        ("localhost:25", "cannot be a customer's server"),
        ("0.0.0.0:25", "cannot be a customer's server"),
        ("169.254.169.254:25", "cannot be a customer's server"),
        ("255.255.255.255:25", "cannot be a customer's server"),
        ("mx1.relay.example:25", "mail would loop"),
        ("mail.acme.test:0", "is not a port"),
        ("mail.acme.test:99999", "is not a port"),
        ("mail acme.test:25", "neither a host name nor an IP address"),
        ("", "host:port"),
    ];
    for (route, words) in bad_routes {
        let arguments = domain("acme.test", route);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        assert_refused(&node, &[(&arguments, 1, words)]);
    }
    let bad_names =
        ["a.*.test", "ex ample", "a-.test", "a..test", "127.0.0.1", "xn--zzzzzz99.test"];
    for name in bad_names {
        let arguments = domain(name, "mail.acme.test:25");
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        assert_refused(&node, &[(&arguments, 1, "is not a domain name")]);
    }
    let arguments = domain("mx1.relay.example", "mail.acme.test:25");
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    assert_refused(&node, &[(&arguments, 1, "is a name of this fleet")]);
}

#[test]
fn customers_settings_and_queue_ids_are_checked() {
    let node = Node::start();
    node.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let route = ["--customer", "acme", "--route", "127.0.0.1:9"];
    node.admin(&[&["domain", "add", "acme.test"][..], &route].concat());
    assert_refused(
        &node,
        &[
            (&["customer", "add", "acme", "--contact", "a@b.test"], 1, "already exists"),
            (&["customer", "add", "A B", "--contact", "a@b.test"], 1, "a customer ID is"),
            (&["customer", "add", "new", "--contact", "nobody"], 1, "is not a mail address"),
            (&["customer", "add", "new", "--contact", "a\r\nBcc: x@b.test"], 1, "mail address"),
            (&["customer", "add", "new"], 2, "--contact"),
            (&["customer", "show", "nobody"], 1, "there is no customer nobody"),
            (&["domain", "add", "b.test", "--customer", "x", "--route", "mx"], 1, "no customer x"),
            (&["domain", "remove", "b.test"], 1, "there is no domain b.test"),
            (&["domain", "set", "acme.test", "--tls", "maybe"], 1, "a TLS policy is"),
            (&["settings", "set", "queue.lifetime", "soon"], 1, "must be a duration"),
            (&["settings", "set", "queue.lifetime", "99999d"], 1, "must be"),
            (&["settings", "set", "queue.livetime", "5d"], 1, "there is no setting"),
            (&["settings", "set", "queue.retry_min", "2h"], 1, "and queue.retry_max is 1h; set"),
            (&["queue", "show", "nonsense"], 1, "is not a queue ID"),
            (&["queue", "delete"], 2, "required"),
            (&["explain", "rcpt", "nonsense"], 1, "write a whole address"),
            (
                &["notice", "open", "--title", "t", "--text", "t", "--component", "nonsense"],
                1,
                "there is no host, MX name or domain nonsense",
            ),
            (&["explain", "rcpt", "a@acme.test", "--from", "a b@c.test"], 1, "not allowed"),
        ],
    );
}

#[test]
fn exempting_or_freezing_nothing_is_rejected() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let until = |time| ["blacklist", "allow", "ceo@acme.test", "--until", time];
    assert_refused(
        &node,
        &[
            (&until("2020-01-01T00:00:00Z"), 1, "--until must be a time in the future"),
            (&until("0s"), 1, "--until must be a time in the future"),
            (&until("soon"), 2, "use `2010-05-31T12:00:00Z`"),
            (&until("9999d"), 2, "is more than two years from now"),
            (&["blacklist", "allow", "who@nowhere.test"], 1, "is not a customer's domain"),
            (&["blacklist", "freeze", "nope.test"], 1, "nope.test is not a customer's domain"),
        ],
    );
    let exempt = |domain| node.json(&["blacklist", "list", "--allowed", "--domain", domain]);
    assert_eq!(exempt("acme.test"), serde_json::json!([]));
    node.admin(&until("5d"));
    let day = format!("{}-07-01", next_year());
    let more = ["blacklist", "allow", "Boss@acme.test", "--reason", "asked us", "--until", &day];
    node.admin(&more);
    node.admin(&["blacklist", "allow", "any@acme.test"]);
    let rows = exempt("acme.test");
    assert_eq!(
        rows[0],
        serde_json::json!({"address": "any@acme.test", "reason": "", "until": null})
    );
    assert_eq!(rows[1]["until"], format!("{day}T00:00:00Z"));
    assert_eq!(
        (&rows[1]["address"], &rows[1]["reason"]),
        (&"boss@acme.test".into(), &"asked us".into())
    );
    assert_eq!(rows[2]["address"], "ceo@acme.test");
    assert_eq!(exempt("other.test"), serde_json::json!([]));
    assert!(node.admin(&["blacklist", "list", "--allowed"]).contains("any@acme.test"));
}

#[test]
fn queue_commands_report_what_was_changed_and_what_was_not() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    for _ in 0..3 {
        let reply = node.client().deliver("a@sender.test", &["u@acme.test"], b"Subject: x\r\n\r\n");
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    let id = node.json(&["queue", "list"])[0]["id"].as_str().unwrap().to_owned();
    let run = |words: &[&str]| {
        let done = node.try_admin(&[&["queue"], words].concat());
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stderr).unwrap()
    };
    assert_eq!(run(&["hold", &id]), "1 message held\n");
    let before = "0 messages held; 1 unchanged (already held)\n";
    assert_eq!(run(&["hold", &id]), before);
    let held = "(held, release them first)\n";
    assert_eq!(
        run(&["retry", &id]),
        format!("0 messages scheduled for delivery now; 1 unchanged {held}")
    );
    let all = run(&["retry", "--all"]);
    assert!(
        all.ends_with(&format!("messages scheduled for delivery now; 1 unchanged {held}")),
        "{all}"
    );
    let released = "1 message released; 2 unchanged (not held)\n";
    assert_eq!(run(&["release", "--all"]), released);
    assert_eq!(run(&["release", &id]), "0 messages released; 1 unchanged (not held)\n");
}

#[test]
fn removing_many_messages_needs_confirmation_and_keeps_held_ones() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    for _ in 0..3 {
        let reply = node.client().deliver("a@sender.test", &["u@acme.test"], b"Subject: x\r\n\r\n");
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    let held = node.json(&["queue", "list"])[0]["id"].as_str().unwrap().to_owned();
    node.admin(&["queue", "hold", &held]);
    assert_refused(
        &node,
        &[
            (&["queue", "delete", "--all"], 1, "nothing was changed. Add --yes"),
            (&["queue", "bounce", "--domain", "acme.test"], 1, "nothing was changed. Add --yes"),
            (&["domain", "remove", "acme.test"], 1, "the fleet has queued mail to acme.test"),
        ],
    );
    assert_eq!(node.queued(), 3);
    eventually("all others returned", SOON, || {
        // A message with an attempt in progress is skipped.
        let counts = node.json(&["queue", "bounce", "--domain", "acme.test", "--yes"]);
        assert_eq!(counts["unchanged"], 1, "{counts}");
        node.queued() == 1
    });
    assert_eq!(node.json(&["queue", "list"])[0]["id"], held.as_str());
    node.admin(&["queue", "bounce", &held]);
    node.admin(&["domain", "remove", "acme.test"]);
}

#[test]
fn an_empty_search_shows_its_scope_and_partial_addresses_match() {
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let reply = node.client().deliver("a@sender.test", &["u@acme.test"], b"Subject: x\r\n\r\n");
    assert_eq!(reply.code, 250, "{reply:?}");
    eventually("the message returned", SOON, || {
        node.try_admin(&["queue", "bounce", "--all", "--yes"]);
        node.queued() == 0
    });
    for part in ["a@sender.test", "@sender.test", "sender.test", "A@"] {
        let found = node.admin(&["trace", "--from", part]);
        assert!(found.contains("u@acme.test"), "{part}: {found}");
    }
    let search = ["trace", "--from", "@other.test", "--to", "acme.test"];
    let words = "no mail from @other.test to acme.test was found; the records begin on ";
    assert_refused(&node, &[(&search, 1, words)]);
}
