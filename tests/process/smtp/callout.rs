//! Callouts reject unknown recipients before the message is sent. When a callout fails, mail is
//! accepted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::support::fixtures::callout::{callout, rcpt, server, times};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

#[test]
fn a_server_that_accepts_every_recipient_gets_no_more_callouts() {
    let (sink, asked) = server(|_| true);
    let node = Node::start();
    callout(&node, &sink);
    assert!(rcpt(&node, "u0@acme.test").starts_with("250 "));
    eventually("the probe", SOON, || asked.lock().len() == 2);
    eventually("what it showed", SOON, || {
        node.json(&["explain", "rcpt", "any@acme.test"])["check"] == "all"
    });
    for n in 1..20 {
        assert!(rcpt(&node, &format!("u{n}@acme.test")).starts_with("250 "));
    }
    let asked = asked.lock().clone();
    assert_eq!(asked.len(), 2, "{asked:?}");
    assert!(asked[1].ends_with("-nobody"));
}

#[test]
fn only_a_clear_rejection_rejects_a_recipient() {
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("grey") => {
            Action::Reply("450 4.2.0 greylisted, come back".into())
        }
        Step::Rcpt(to) if to.contains("spam") => {
            Action::Reply("550 5.7.1 we know you, spammer".into())
        }
        Step::Rcpt(to) if to.contains("drop") => Action::Drop,
        _ => Action::Default,
    });
    let limits = ["callout_timeout", "callout_pause"].map(|name| (name, "\"5m\"".to_owned()));
    let node = Node::with(&Setup { limits: limits.into(), ..Setup::default() });
    callout(&node, &sink);
    let passes = |to: &str| assert!(rcpt(&node, to).starts_with("250 "), "{to}");
    let count =
        |result: &str| node.metric(&format!("mxfleet_callouts_total{{result=\"{result}\"}}"));
    passes("grey@acme.test");
    passes("spam@acme.test");
    assert_eq!(count("unclear"), 2.0);
    passes("drop@acme.test");
    passes("jane@acme.test");
    assert_eq!(count("valid"), 1.0, "a hang-up concerns one recipient");
}

#[test]
fn a_server_that_refuses_callouts_is_left_alone_for_a_while() {
    let sink = Sink::scripted(|step| match step {
        Step::Mail(_) => Action::Drop,
        _ => Action::Default,
    });
    let limits = ["callout_timeout", "callout_pause"].map(|name| (name, "\"5m\"".to_owned()));
    let node = Node::with(&Setup { limits: limits.into(), ..Setup::default() });
    callout(&node, &sink);
    assert!(rcpt(&node, "jane@acme.test").starts_with("250 "));
    let before = sink.connections();
    assert!(rcpt(&node, "other@acme.test").starts_with("250 "));
    assert_eq!(sink.connections(), before);
    assert_eq!(
        node.metric("mxfleet_callouts_total{result=\"unreachable\"}"),
        0.0,
        "it has greeted"
    );
}

#[test]
fn a_broken_directory_does_not_reject_a_mailbox_that_has_received_mail() {
    let works = Arc::new(AtomicBool::new(true));
    let knows = Arc::clone(&works);
    let (sink, asked) = server(move |local| local == "jane" && knows.load(Ordering::Relaxed));
    let node = Node::start();
    node.admin(&["settings", "set", "callout.positive_lifetime", "1s"]);
    callout(&node, &sink);
    assert!(rcpt(&node, "jane@acme.test").starts_with("250 "));
    works.store(false, Ordering::Relaxed);
    eventually("a negative callout", SOON, || {
        assert!(rcpt(&node, "jane@acme.test").starts_with("250 "));
        times(&asked, "jane") > 1
    });
    assert!(rcpt(&node, "jane@acme.test").starts_with("250 "));
    assert!(rcpt(&node, "ghost@acme.test").starts_with("550 "));
}

#[test]
fn an_answer_that_is_too_late_for_one_client_counts_for_the_next() {
    let is_late = Arc::new(AtomicBool::new(true));
    let delays = Arc::clone(&is_late);
    let (sink, asked) = server(move |_| {
        while delays.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
        }
        false
    });
    let limits = vec![("callout_timeout", "\"100ms\"".to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    callout(&node, &sink);
    assert!(rcpt(&node, "ghost@acme.test").starts_with("250 "));
    is_late.store(false, Ordering::Relaxed);
    eventually("the rejection", SOON, || rcpt(&node, "ghost@acme.test").starts_with("550 "));
    assert_eq!(times(&asked, "ghost"), 1);
}

#[test]
fn an_operator_finds_a_new_wording_and_declares_that_it_means_an_unknown_recipient() {
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("ghost") => {
            Action::Reply(format!("550 5.9.9 {to} has left the building"))
        }
        _ => Action::Default,
    });
    let node = Node::start();
    callout(&node, &sink);
    let send = |to| node.client().deliver("a@sender.test", &[to], b"Subject: x\r\n").code;
    assert_eq!([send("ghost1@acme.test"), send("ghost2@acme.test")], [250; 2]);
    let shown = || node.admin(&["domain", "show", "acme.test"]);
    eventually("the wording", SOON, || shown().contains("(2 times)"));
    assert!(shown().contains("550 5.9.9 <...> has left the building"), "{}", shown());

    node.admin(&["domain", "set", "acme.test", "--unknown-replies", "Left the building"]);
    assert!(!shown().contains("5.9.9"));
    assert!(rcpt(&node, "ghost3@acme.test").starts_with("550 "));
    node.admin(&["domain", "set", "acme.test", "--verify", "off"]);
    assert_eq!(send("ghost4@acme.test"), 250);
    eventually("a rejection that counts", SOON, || {
        node.json(&["blacklist", "show", "ghost4@acme.test"])["rejections"][0].is_object()
    });
}

#[test]
fn an_attack_on_listed_recipients_causes_one_callout_each() {
    let (sink, asked) = server(|_| false);
    let limits = ["blacklist_check_pause", "blacklist_check_delay"];
    let mut limits = limits.map(|name| (name, "\"1ms\"".to_owned())).to_vec();
    limits.push(("blacklist_doubt_delay", "\"1h\"".to_owned()));
    let node = Node::with(&Setup { limits, ..Setup::default() });
    node.serve("acme.test", &sink.route());
    node.admin(&["settings", "set", "blacklist.threshold", "1"]);
    let names = [0, 1, 2, 3, 4].map(|n| format!("u{n}"));
    for name in &names {
        let to = format!("{name}@acme.test");
        node.client().deliver("a@sender.test", &[&to], b"Subject: x\r\n\r\nhello\r\n");
        eventually("a listing", SOON, || node.json(&["blacklist", "show", &to])["listed"] == true);
    }
    let attack = || {
        for name in names.iter().cycle().take(100) {
            let reply = rcpt(&node, &format!("{}@acme.test", name.to_uppercase()));
            assert!(reply.starts_with("550 5.7.1 "), "{reply}");
        }
    };
    attack();
    eventually("a check of each", SOON, || names.iter().all(|name| times(&asked, name) == 2));
    attack();
    assert_eq!(node.metric("mxfleet_blacklist_rechecks_total{result=\"unknown\"}"), 5.0);
    assert_eq!(asked.lock().len(), 10, "a delivery and a check of each");
}

#[test]
fn an_unreachable_server_delays_nobody() {
    let address = crate::support::free_address();
    let node = Node::start();
    node.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let route = address.to_string();
    let add = ["domain", "add", "acme.test", "--customer", "acme", "--route", &route];
    node.admin(&[&add[..], &["--verify", "callout"]].concat());
    for n in 0..20 {
        assert!(rcpt(&node, &format!("u{n}@acme.test")).starts_with("250 "));
    }
    assert_eq!(node.metric("mxfleet_callouts_total{result=\"unreachable\"}"), 20.0);
}

#[test]
fn many_callouts_share_few_connections_and_delay_nobody_else() {
    let asking = Arc::new(AtomicUsize::new(0));
    let most = Arc::new(AtomicUsize::new(0));
    let (now, top) = (Arc::clone(&asking), Arc::clone(&most));
    let sink = Sink::scripted(move |step| match step {
        Step::Rcpt(_) => {
            top.fetch_max(now.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(50));
            now.fetch_sub(1, Ordering::SeqCst);
            Action::Reply("550 5.1.1 User unknown".to_owned())
        }
        _ => Action::Default,
    });
    let other = Sink::start();
    let limits = vec![("callout_timeout", "\"30000ms\"".to_owned())];
    let node = Node::with(&Setup { limits, ..Setup::default() });
    callout(&node, &sink);
    node.serve("bravo.test", &other.route());
    let clients: Vec<_> = (0..60)
        .map(|n| {
            let mut client = node.client();
            let to = format!("u{n}@acme.test");
            std::thread::spawn(move || client.envelope("a@sender.test", &[&to])[1].code)
        })
        .collect();
    let start = Instant::now();
    assert!(rcpt(&node, "user@bravo.test").starts_with("250 "));
    println!("another domain's recipient was answered in {:?}", start.elapsed());
    let codes: Vec<u16> = clients.into_iter().map(|client| client.join().unwrap()).collect();
    assert!(codes.iter().all(|code| *code == 550), "{codes:?}");
    assert!(most.load(Ordering::SeqCst) <= 4, "{most:?} at a time");
    // Each connection ends after eight rejections, before a server blocks the relay.
    let most = 60_usize.div_ceil(8) + 4;
    assert!(sink.connections() <= most, "{} connections", sink.connections());
}

#[test]
fn a_recipient_that_the_list_lacks_needs_a_server_that_knows_it() {
    let (strict, asked) = server(|local| local == "new");
    let (lax, _) = server(|_| true);
    let node = Node::start();
    callout(&node, &strict);
    let list = node.folder().join("list");
    std::fs::write(&list, "jane\n").unwrap();
    let set = |option, value| node.admin(&["domain", "set", "acme.test", option, value]);
    let codes = || {
        ["jane+x", "new", "nobody"]
            .map(|to| rcpt(&node, &format!("{to}@acme.test"))[..3].to_owned())
    };
    set("--recipients", list.to_str().unwrap());
    assert_eq!(codes(), ["250", "250", "550"]);
    assert!(!asked.lock().iter().any(|local| local.starts_with("jane")));
    let (lax_route, closed) = (lax.route(), crate::support::free_address().to_string());
    set("--route", &lax_route);
    assert_eq!(codes(), ["250", "550", "550"], "from the first recipient on");
    set("--route", &closed);
    assert_eq!(codes(), ["250", "450", "450"]);
}
