//! Real senders and real mail servers: every message arrives once and unchanged.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::ca::Ca;
use crate::support::exim::Exim;
use crate::support::fixtures::hostile::try_to_smuggle;
use crate::support::load::{Load, Plan};
use crate::support::node::{Node, Setup};
use crate::support::opensmtpd::OpenSmtpd;
use crate::support::postfix::Postfix;
use crate::support::process::{attempt, output};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, message};

/// Messages for each of the two servers.
const MESSAGES: u64 = 400;
const LARGEST: usize = 25 * 1024 * 1024;

/// From one byte to 25 MiB; most are small.
fn bytes(number: u64) -> usize {
    let spread = usize::try_from(number.wrapping_mul(0x9E37_79B9) % 10_000).unwrap();
    match number % 500 {
        0 => LARGEST,
        1 => 1,
        class if class % 100 == 7 => 64 * 1024 + spread * 30,
        class if class % 2 == 0 => 1 + spread % 500,
        _ => 512 + spread,
    }
}

#[test]
fn messages_reach_postfix_and_opensmtpd_unchanged_and_once() {
    let postfix = Postfix::start("acme.test", &["user"]);
    let opensmtpd = OpenSmtpd::start("bravo.test", &["user"]);
    let mut node = Node::start();
    node.serve("acme.test", &postfix.address().to_string());
    node.serve("bravo.test", &opensmtpd.address().to_string());
    let pause = Duration::ZERO;
    let plan = Plan { bytes, pause, connections: 5, end: MESSAGES, ..Plan::to("user@acme.test") };
    let first = Load::start(node.smtp(), &plan);
    let other = Plan { to: "user@bravo.test".into(), ..plan };
    let loads = [first, Load::start(node.smtp(), &other)];
    for load in loads {
        let refused = load.refused();
        assert_eq!(load.finish().len() as u64, MESSAGES, "all are taken: {refused:?}");
    }
    node.await_empty_queue(Duration::from_secs(180));
    eventually("deliveries inside Postfix", Duration::from_secs(120), || {
        postfix.mailbox().count() as u64 >= MESSAGES
    });
    eventually("deliveries inside OpenSMTPD", Duration::from_secs(120), || {
        opensmtpd.mailbox().count() as u64 >= MESSAGES
    });
    assert_all_there_once(&postfix.mailbox().mail());
    assert_all_there_once(&opensmtpd.mailbox().mail());
    assert!(node.terminate().success());
}

#[test]
fn postfix_and_exim_take_a_backlog_with_envelopes_that_follow_texts() {
    const BACKLOG: u64 = 60;
    let strict = "smtpd_forbid_unauth_pipelining = yes\n\
                  smtpd_data_restrictions = reject_unauth_pipelining\n";
    let (postfix, exim) =
        (Postfix::with("acme.test", &["user"], strict), Exim::start("bravo.test"));
    let mut node = Node::with(&Setup { is_paused: true, ..Setup::default() });
    node.admin(&["settings", "set", "delivery.connections_max", "1"]);
    node.serve("acme.test", &postfix.address().to_string());
    node.serve("bravo.test", &exim.address().to_string());
    let mut client = node.client();
    for number in 0..BACKLOG {
        let unknown = (number % 7 == 5).then(|| format!("nobody{number}@acme.test"));
        for to in ["user@acme.test", "user@bravo.test"].into_iter().chain(unknown.as_deref()) {
            let reply =
                client.deliver(&message::sender(number), &[to], &message::text(number, 600));
            assert_eq!(reply.code, 250, "{reply:?}");
        }
    }
    let config = std::fs::read_to_string(node.config()).unwrap();
    std::fs::write(node.config(), config.replace("paused = true\n", "")).unwrap();
    drop(client);
    assert!(node.terminate().success());
    node.restart();
    node.await_empty_queue(2 * SOON);
    postfix.await_empty_queue();
    for mailbox in [postfix.mailbox(), exim.mailbox()] {
        eventually("each message once", SOON, || mailbox.count() as u64 == BACKLOG);
    }
    let log = std::fs::read_to_string(node.log()).unwrap() + &postfix.log();
    assert!(!log.contains("needs workarounds") && !log.contains("improper"), "{log}");
}

#[test]
fn nothing_is_smuggled_into_postfix_or_exim() {
    let postfix = Postfix::with("acme.test", &["user"], "smtpd_forbid_bare_newline = no\n");
    let (exim, node) = (Exim::start("bravo.test"), Node::start());
    node.serve("acme.test", &postfix.address().to_string());
    node.serve("bravo.test", &exim.address().to_string());
    for (to, mailbox) in
        [("user@acme.test", postfix.mailbox()), ("user@bravo.test", exim.mailbox())]
    {
        let sent = try_to_smuggle(&node, to);
        node.deliver_all(2 * SOON);
        eventually("all messages", SOON, || mailbox.count() >= sent);
        for mail in mailbox.mail() {
            let mail = String::from_utf8_lossy(&mail);
            assert!(mail.to_lowercase().starts_with("return-path: <sender@client.test>"), "{mail}");
            assert!(mail.contains("Subject: outer") && mail.ends_with("smuggled\n"), "{mail}");
        }
    }
}

/// Every message arrived once and unchanged below the trace fields.
fn assert_all_there_once(mailbox: &[Vec<u8>]) {
    let mut seen = BTreeSet::new();
    for mail in mailbox {
        let line = mail.split(|&byte| byte == b'\n').next().unwrap();
        let line = String::from_utf8_lossy(line);
        let number = message::number(line.strip_prefix("Return-Path: ").unwrap()).unwrap();
        assert!(seen.insert(number), "message {number} came twice");
        let text = message::as_stored(&message::text(number, bytes(number)));
        message::assert_same(&format!("message {number}"), below_our_trace(mail), &text);
    }
    assert_eq!(seen.len() as u64, MESSAGES);
}

/// The message without trace fields. OpenSMTPD also adds a missing Date and Message-Id; test
/// messages that have both begin with From.
fn below_our_trace(mail: &[u8]) -> &[u8] {
    let mut rest = mail;
    let mut is_below_ours = false;
    loop {
        let completed = rest.starts_with(b"Date:") || rest.starts_with(b"Message-ID:");
        if is_below_ours && !completed {
            return rest;
        }
        let next = message::without_first_field(rest);
        let field = String::from_utf8_lossy(&rest[..rest.len() - next.len()]).into_owned();
        let known = [
            "Return-Path:",
            "X-Original-To:",
            "Delivered-To:",
            "Received:",
            "Authentication-Results: mx1.relay.example;",
        ];
        let known = completed || known.iter().any(|name| field.starts_with(name));
        assert!(known, "whose field is this? {field:?}");
        is_below_ours |= field.contains("by mx1.relay.example");
        rest = next;
    }
}

/// Messages for each of the strict servers.
const STRICT: u64 = 60;
/// What the SPF service of the strict Postfix adds to mail of an exempt relay.
const SPF_SKIPPED: &str = "X-Comment: SPF skipped for whitelisted relay";

#[test]
fn strict_servers_receive_every_message_once_also_after_an_outage() {
    let postfix = Postfix::strict("acme.test", &["user"]);
    let exim = Exim::start("bravo.test");
    let limits =
        vec![("probe_pause_min", "\"500ms\"".into()), ("probe_pause_max", "\"2s\"".into())];
    let mut node = Node::with(&Setup { limits, ..Setup::default() });
    for (name, value) in [("queue.retry_min", "1s"), ("queue.retry_max", "3s")] {
        node.admin(&["settings", "set", name, value]);
    }
    node.serve("acme.test", &postfix.address().to_string());
    node.serve("bravo.test", &exim.address().to_string());
    for half in [0..STRICT / 2, STRICT / 2..STRICT] {
        // Interrupted transactions may be repeated, so none runs while Postfix and the node stop.
        postfix.stop();
        let waiting = half.end - half.start;
        for number in half {
            let text = message::text(number, 600);
            for to in ["user@acme.test", "user@bravo.test"] {
                let reply = node.client().deliver(&message::sender(number), &[to], &text);
                assert_eq!(reply.code, 250, "{reply:?}");
            }
        }
        eventually("an empty queue for Exim", SOON, || node.queued() == waiting);
        node.kill();
        node.restart();
        postfix.begin();
        node.await_empty_queue(Duration::from_secs(90));
    }
    for (name, mailbox) in [("Postfix", postfix.mailbox()), ("Exim", exim.mailbox())] {
        eventually(name, SOON, || mailbox.count() as u64 >= STRICT);
        let senders = mailbox.mail().into_iter().map(|mail| {
            let text = String::from_utf8_lossy(&mail).into_owned();
            let sender = text.lines().find_map(|line| line.strip_prefix("Return-path: "));
            let sender =
                sender.or_else(|| text.lines().find_map(|line| line.strip_prefix("Return-Path: ")));
            message::number(sender.unwrap()).unwrap()
        });
        let mut senders: Vec<u64> = senders.collect();
        senders.sort_unstable();
        assert_eq!(senders, (0..STRICT).collect::<Vec<_>>(), "{name}");
    }
    let is_exempt = |mail: Vec<u8>| String::from_utf8_lossy(&mail).contains(SPF_SKIPPED);
    assert!(postfix.mailbox().mail().into_iter().all(is_exempt), "{}", postfix.log());
}

#[test]
fn swaks_can_send_in_every_mode() {
    let sink = Sink::start();
    let folder = crate::support::scratch();
    let ca = Ca::new(folder.path());
    let certificates = vec![ca.issue(&["mx1.relay.example"])];
    let node = Node::with(&Setup { certificates, ..Setup::default() });
    node.serve("acme.test", &sink.route());
    let server = node.smtp().to_string();
    let ways: &[&[&str]] = &[
        &[],
        &["--pipeline"],
        &["--tls"],
        &["--tls", "--pipeline"],
        &["--protocol", "SMTP"],
        &["--attach", "/etc/hostname"],
    ];
    for (number, way) in ways.iter().enumerate() {
        let (from, to) = (format!("way{number}@client.test"), "one@acme.test,two@acme.test");
        let mut words = vec!["--server", &server, "--from", &from, "--to", to, "--hide-all"];
        words.extend(*way);
        output("swaks", &words);
    }
    let received = sink.await_count(ways.len(), SOON);
    for (number, way) in ways.iter().enumerate() {
        let sender = format!("way{number}@client.test");
        let copies: Vec<_> = received.iter().filter(|r| r.from() == sender).collect();
        let mut to: Vec<&str> = copies.iter().flat_map(|received| received.to()).collect();
        to.sort_unstable();
        assert_eq!(to, ["one@acme.test", "two@acme.test"], "{way:?}");
        let text = String::from_utf8_lossy(copies[0].original()).into_owned();
        assert!(text.contains("Subject: test") && text.contains("This is a test mailing"));
    }
    let refused = attempt("swaks", &["--server", &server, "--to", "u@other.test"]);
    assert_eq!(refused.status.code(), Some(24), "swaks calls a refused RCPT 24");
}

#[test]
fn every_message_of_smtp_source_arrives() {
    let sink = Sink::start();
    let node = Node::start();
    node.serve("acme.test", &sink.route());
    let server = format!("inet:{}", node.smtp());
    let lengths = [("1", 200), ("4000", 400), ("200000", 40)];
    for (length, count) in lengths {
        let count = count.to_string();
        // Twenty sessions with one message each, then four sessions with many.
        for sessions in [&["-s", "20"][..], &["-d", "-s", "4"]] {
            let mut words = sessions.to_vec();
            words.extend(["-m", &count, "-l", length, "-f", "s@client.test"]);
            words.extend(["-t", "user@acme.test", &server]);
            output("/usr/sbin/smtp-source", &words);
        }
    }
    node.await_empty_queue(Duration::from_secs(60));
    let mut ids = BTreeSet::new();
    sink.each(|received| {
        let text = String::from_utf8(received.original().to_vec()).unwrap();
        let id = text.lines().find(|line| line.starts_with("Message-Id: ")).unwrap();
        assert!(ids.insert(id.to_owned()), "{id} came twice");
        let body = text.split_once("\r\n\r\n").unwrap().1;
        assert!(body.bytes().all(|byte| b"0123456789X\r\n".contains(&byte)), "nothing else");
    });
    let sent: usize = lengths.iter().map(|(_, count)| 2 * count).sum();
    assert_eq!(ids.len(), sent);
}

#[test]
fn a_recipient_unknown_to_postfix_fails_alone_and_is_logged() {
    let postfix = Postfix::start("acme.test", &["user"]);
    let node = Node::start();
    node.serve("acme.test", &postfix.address().to_string());
    let to = ["unknown@acme.test", "user@acme.test"];
    let reply = node.client().deliver("s@client.test", &to, &message::text(1, 600));
    assert_eq!(reply.code, 250);
    node.await_empty_queue(SOON);
    eventually("the good recipient's copy", SOON, || postfix.mailbox().count() == 1);
    let line = node.await_log("to=<unknown@acme.test>");
    assert!(line.contains("dsn=5.1.1") && line.contains("User unknown"), "{line}");
    let line = node.await_log("to=<user@acme.test>");
    assert!(line.contains("dsn=2.") && line.contains("status=sent"), "{line}");
}
