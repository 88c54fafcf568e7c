//! Tests of customers' servers, for operators, customers and visitors. They send no message.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::browser::{Browser, SCREENS, inspect, picture};
use crate::support::ca::Ca;
use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup, http_get};
use crate::support::pages::has_foreign_script;
use crate::support::process::stderr;
use crate::support::scratch;
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use serde_json::Value;

/// What the zone of a customer who wants a test has.
const CODE: &str = "0123456789abcdef";
const ZONE: &str = "mail A 127.0.0.1\n@ MX 10 mx-a.relay.example.\n@ MX 20 mail\n\
                    _mxfleet TXT \"test=0123456789abcdef\"\n";

/// A node, and the name server that it asks about `acme.test`.
fn node(setup: Setup) -> (Node, NameServer) {
    let names = NameServer::start(
        Software::Bind,
        &[("acme.test", ZONE), ("other.test", ZONE), ("relay.example", "mx-a A 192.0.2.1")],
    );
    (Node::with(&Setup { dns: Some(names.address()), ..setup }), names)
}

fn route(server: SocketAddr) -> String {
    format!("mail.acme.test:{}", server.port())
}

/// Step and grade of each finding after the MX records.
fn steps(rows: &Value) -> Vec<(&str, &str)> {
    assert_eq!(rows[0]["kind"], "records");
    let rows = rows.as_array().unwrap().iter().skip(1);
    rows.map(|row| (row["step"].as_str().unwrap(), row["grade"].as_str().unwrap())).collect()
}

#[test]
fn operators_see_every_step_and_the_certificate() {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let (node, _names) = node(Setup { ca_file: Some(ca.file().to_owned()), ..Setup::default() });
    for (names, grade) in [(["mail.acme.test"], "good"), (["other.test"], "fair")] {
        let options = SinkOptions { tls: Some(ca.server(&names)), ..SinkOptions::default() };
        let sink = Sink::with(options);
        node.serve("acme.test", &route(sink.address()));
        let rows = node.json(&["probe", "mx", "acme.test"]);
        let wanted = [
            ("connect", "good"),
            ("banner", "good"),
            ("helo", "good"),
            ("starttls", "good"),
            ("certificate", grade),
            ("mail", "good"),
            ("rcpt", "good"),
            ("quit", "good"),
        ];
        assert_eq!(steps(&rows), wanted, "{rows:#}");
        let certificate = rows[5]["text"].as_str().unwrap();
        assert!(certificate.contains("mail.acme.test"), "{certificate}");
        assert_eq!(rows[1]["address"], sink.address().to_string());
        assert_eq!((sink.count(), sink.connections()), (0, 1));
        node.admin(&["domain", "remove", "acme.test"]);
        node.admin(&["customer", "remove", "acme"]);
    }
}

#[test]
fn a_probe_judges_a_server_as_a_delivery_does() {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let (node, _names) = node(Setup { ca_file: Some(ca.file().to_owned()), ..Setup::default() });
    let ehlo = "250-mail.acme.test\r\n250 STARTTLS\r\n";
    // Refused TLS, and a refusal for now: mail comes through, in the clear and later.
    let broken = Sink::scripted(move |step| match step {
        Step::Hello(_) => Action::Raw(ehlo.into()),
        Step::Rcpt(_) => Action::Reply("450 4.7.1 come again".into()),
        _ => Action::Default,
    });
    node.serve("acme.test", &route(broken.address()));
    let rows = node.json(&["probe", "mx", "acme.test"]);
    let found = steps(&rows);
    assert!(found.contains(&("starttls", "fair")) && found.contains(&("rcpt", "fair")), "{rows:#}");
    assert!(found.iter().all(|(_, grade)| *grade != "bad"), "{rows:#}");
    node.admin(&["domain", "set", "acme.test", "--tls", "require"]);
    let done = node.try_admin(&["--output", "json", "probe", "mx", "acme.test"]);
    assert_eq!(done.status.code(), Some(1), "{}", stderr(&done));
    // What counts is the name the domain demands, not the server's.
    let options = SinkOptions { tls: Some(ca.server(&["pinned.test"])), ..SinkOptions::default() };
    let sink = Sink::with(options);
    node.admin(&["domain", "set", "acme.test", "--route", &route(sink.address())]);
    for (pins, grade) in
        [("pinned:other.test,pinned.test", "good"), ("pinned:mail.acme.test", "bad")]
    {
        node.admin(&["domain", "set", "acme.test", "--tls", pins]);
        let done = node.try_admin(&["--output", "json", "probe", "mx", "acme.test"]);
        let rows: Value = serde_json::from_slice(&done.stdout).unwrap();
        assert!(steps(&rows).contains(&("certificate", grade)), "{pins}: {rows:#}");
    }
}

#[test]
fn a_probe_quotes_the_servers_reply_but_never_unescaped() {
    let (node, _names) = node(Setup::default());
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt("<bob@acme.test>") => Action::Raw(b"550 5.1.1 \x1b[31mno\x07 <b>\r\n".to_vec()),
        _ => Action::Default,
    });
    node.serve("acme.test", &route(sink.address()));
    let done = node.try_admin(&["--output", "json", "probe", "mx", "bob@acme.test"]);
    assert_eq!(done.status.code(), Some(1));
    assert!(stderr(&done).contains("does not accept mail"), "{}", stderr(&done));
    let rows: Value = serde_json::from_slice(&done.stdout).unwrap();
    let refused = rows.as_array().unwrap().iter().find(|row| row["step"] == "rcpt").unwrap();
    assert_eq!(refused["text"], "550 5.1.1 ?[31mno? <b>");
    let table = node.try_admin(&["probe", "mx", "bob@acme.test"]);
    assert!(!table.stdout.contains(&0x1b), "an escape reaches a terminal");
    let done = node.try_admin(&["probe", "mx", "elsewhere.test"]);
    assert!(stderr(&done).contains("there is no domain elsewhere.test"), "{}", stderr(&done));
}

#[test]
fn a_server_without_a_postmaster_mailbox_or_bounces_passes_with_warnings() {
    let (node, _names) = node(Setup::default());
    let sink = Sink::scripted(|step| match step {
        Step::Mail(from) if from.starts_with("<>") => Action::Reply("550 5.7.1 no bounces".into()),
        Step::Rcpt("<postmaster@acme.test>") => Action::Reply("550 5.1.1 no such user here".into()),
        _ => Action::Default,
    });
    node.serve("acme.test", &route(sink.address()));
    for tool in ["mx", "smtp"] {
        let done = node.try_admin(&["--output", "json", "probe", tool, "acme.test"]);
        let text = String::from_utf8(done.stdout).unwrap();
        assert!(done.status.success(), "{text}");
        assert!(text.contains("there is no postmaster mailbox"), "{text}");
        assert!(text.contains("the server rejects bounces"), "{text}");
        assert!(text.contains("\"fair\"") && !text.contains("\"bad\""), "{text}");
    }
    node.admin(&["probe", "mx", "jane@acme.test"]);
    assert_eq!(sink.count(), 0, "no message was sent");
}

#[test]
fn the_mx_test_fails_if_the_records_are_dead_or_not_known() {
    let names = NameServer::start(Software::Bind, &[("dead.test", "@ MX 10 gone")]);
    let (node, sink) =
        (Node::with(&Setup { dns: Some(names.address()), ..Setup::default() }), Sink::start());
    for (domain, reason) in
        [("dead.test", "no MX record leads to a server"), ("lame.test", "are not known")]
    {
        node.serve(domain, &sink.route());
        let done = node.try_admin(&["probe", "mx", domain]);
        assert!(!done.status.success() && stderr(&done).contains(reason), "{done:?}");
    }
}

/// A server that does this with each connection, and how many it has had.
fn server(
    serve: impl Fn(std::net::TcpStream) + Send + Sync + 'static,
) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (count, serve) = (Arc::new(AtomicUsize::new(0)), Arc::new(serve));
    let counted = Arc::clone(&count);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            counted.fetch_add(1, Ordering::SeqCst);
            let serve = Arc::clone(&serve);
            std::thread::spawn(move || serve(stream));
        }
    });
    (address, count)
}

#[test]
fn a_hostile_server_uses_few_resources_and_its_replies_are_shown_as_text() {
    // A test waits as long as a delivery.
    let limits = vec![("reply_timeout", "\"6s\"".to_owned())];
    let (node, _names) = node(Setup { limits, ..Setup::default() });
    // One that drips for ever, one that never stops, and one that writes pages.
    let (drips, _) = server(|mut stream| {
        while stream.write_all(b"2").is_ok() {
            std::thread::sleep(Duration::from_secs(1)); // as slow as it likes
        }
    });
    let (pours, _) = server(|mut stream| {
        let line = [b'x'; 64 * 1024];
        while stream.write_all(&line).is_ok() {}
    });
    let (writes, _) = server(|mut stream| {
        let _ = stream.write_all(b"554 <script>alert(1)</script> \x1b[2J\r\n");
        let _ = stream.read(&mut [0; 64]);
    });
    let routes = [drips, pours, writes].map(route).join(",");
    node.serve("acme.test", &routes);
    let begun = Instant::now();
    let page = test(&node, "acme.test", CODE).1;
    // All are tested at once.
    assert!(begun.elapsed() < Duration::from_secs(25), "{:?}", begun.elapsed());
    assert!(page.contains("&lt;script&gt;alert(1)&lt;/script&gt; ?[2J"), "{page}");
    let page = page.replacen("<script defer src=\"/copy.js", "", 1); // for the MX records
    assert!(!has_foreign_script(&page) && page.len() < 20_000, "{page}");
    assert!(page.contains("At least one server does not accept mail"), "{page}");
}

/// The page that tests a domain.
fn test(node: &Node, domain: &str, code: &str) -> (u16, String) {
    http_get(node.http(), &format!("/tools/mx?domain={domain}&code={code}")).unwrap()
}

#[test]
fn visitors_may_test_only_their_own_public_servers_and_not_too_often() {
    let (address, connections) = server(|mut stream| {
        let _ = stream.write_all(b"220 hello\r\n");
        let _ = stream.read(&mut [0; 64]);
    });
    let (node, _names) = node(Setup { production_routes: true, ..Setup::default() });
    node.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    // Both are fine for an operator's route, and no business of a visitor.
    let routes = format!("10.11.12.13:25,mail.acme.test:{}", address.port());
    node.admin(&["domain", "add", "acme.test", "--customer", "acme", "--route", &routes]);
    node.admin(&["domain", "add", "unproven.test", "--customer", "acme", "--route", &routes]);
    for (path, status, words) in [
        ("/tools/mx", 200, "Test your MX servers"),
        ("/tools/mx?domain=", 200, "Test your MX servers"),
        ("/tools/mx?domain=acme.test", 200, "_mxfleet.acme.test. IN TXT &quot;test="),
        ("/tools/mx?domain=ACME.test.&code=x", 200, "_mxfleet.acme.test. IN TXT"),
        ("/tools/mx?domain=elsewhere.test", 404, "This domain does not belong to a customer"),
        ("/tools/mx?domain=%3Cscript%3E", 422, "This is not a valid domain name."),
        ("/tools/mx?domain=127.0.0.1", 422, "This is not a valid domain name."),
        ("/tools/mx?domain=%24%28id%29", 422, "This is not a valid domain name."),
        ("/tools/mx?domain=a%0d%0ab", 422, "This is not a valid domain name."),
        ("/tools/mx?domain=a&domain=b", 400, "This is not a valid domain name."),
    ] {
        let (got, page) = http_get(node.http(), path).unwrap();
        assert_eq!(got, status, "{path}: {page}");
        assert!(page.contains(words) && !has_foreign_script(&page), "{path}: {page}");
    }
    let page = test(&node, "unproven.test", CODE).1;
    assert!(page.contains("The record is not there yet.") || page.contains("lookup"), "{page}");
    let page = test(&node, "acme.test", "fedcba9876543210").1;
    assert!(page.contains("The record is not there yet."), "{page}");
    let page = test(&node, "acme.test", CODE).1;
    assert!(page.contains("its address is not public"), "{page}");
    assert!(page.contains("has no usable address"), "{page}");
    assert!(!page.contains("10.11.12.13:25"), "{page}");
    assert_eq!(connections.load(Ordering::SeqCst), 0, "a private address was connected to");
    for _ in 0..3 {
        assert_eq!(test(&node, "acme.test", CODE).0, 200);
    }
    let (status, page) = test(&node, "acme.test", CODE);
    assert_eq!(status, 429, "{page}");
    assert!(page.contains("Please try again in a minute."), "{page}");
}

#[test]
fn a_customer_finds_its_dns_records_and_the_server_test_in_a_browser() {
    let (node, _names) = node(Setup::default());
    let sink = Sink::start();
    node.admin(&["settings", "set", "mx.zone", "relay.example"]);
    node.admin(&["host", "set", "mx1", "--address", "192.0.2.1"]);
    node.serve("acme.test", &route(sink.address()));
    // More of them in a minute would have to wait.
    for screen in SCREENS {
        let browser = Browser::open(*screen);
        browser.go(&format!("http://{}/help/mx", node.http()));
        inspect(&browser);
        browser.fill("#domain", "acme.test");
        browser.click("form button");
        let page = browser.text("main");
        assert!(page.contains("Its MX records are correct"), "{page}");
        assert!(browser.text(".mx").contains("mail.acme.test."), "{page}");
        inspect(&browser);
        picture(&browser, *screen, "records");
        browser.click("nav a[href='/tools/mx']");
        browser.fill("#domain", "acme.test");
        browser.click("form button");
        assert!(browser.text("pre").starts_with("_mxfleet.acme.test. IN TXT \"test="));
        inspect(&browser);
        picture(&browser, *screen, "proof");
        browser.go(&format!("http://{}/tools/mx?domain=acme.test&code={CODE}", node.http()));
        let page = browser.text("main");
        assert!(
            page.contains("Encryption") && page.contains("mail is sent without encryption"),
            "{page}"
        );
        assert!(page.contains("Your servers accept mail, with warnings."), "{page}");
        inspect(&browser);
        picture(&browser, *screen, "test");
    }
    let browser = Browser::without_scripts(SCREENS[0]);
    browser.go(&format!("http://{}/tools/mx?domain=acme.test&code={CODE}", node.http()));
    let page = browser.text("main");
    assert!(page.contains("Your servers accept mail, with warnings."), "{page}");
    assert_eq!(sink.count(), 0);
}

#[test]
fn a_test_waits_for_a_slow_greeting_as_a_delivery_does() {
    let server = Sink::scripted(|step| {
        if matches!(step, Step::Connect) {
            std::thread::sleep(Duration::from_secs(35));
        }
        Action::Default
    });
    let (node, _names) = node(Setup::default());
    node.serve("acme.test", &route(server.address()));
    let rows = node.json(&["probe", "mx", "acme.test"]);
    let steps = steps(&rows);
    assert!(steps.len() > 2 && steps.iter().all(|(_, grade)| *grade != "bad"), "{rows}");
}
