//! The content of the delivery log, its rotation, and slow readers.

use std::path::Path;

use rustix::fs::{CWD, Mode, mkfifoat};

use crate::support::ca::Ca;
use crate::support::load::{Load, Plan};
use crate::support::node::{Node, Setup};
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};

const USER: &str = "user@acme.test";
const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn deliver(node: &Node) {
    assert_eq!(node.client().deliver("s@client.test", &[USER], TEXT).code, 250);
    node.await_empty_queue(SOON);
}

/// How often this text is in the log of the node.
fn count_in_log(node: &mut Node, words: &str) -> usize {
    node.process().output().matches(words).count()
}

/// How many descriptors of the node refer to this file.
fn opened(node: &mut Node, path: &Path) -> usize {
    let files = std::fs::read_dir(format!("/proc/{}/fd", node.process().id())).unwrap();
    let paths = files.filter_map(|file| std::fs::read_link(file.unwrap().path()).ok());
    paths.filter(|found| found == path).count()
}

#[test]
fn a_rotated_log_is_reopened_on_sighup_without_losing_a_line() {
    let sink = Sink::start();
    let mut node = Node::start();
    node.serve("acme.test", &sink.route());
    let (log, moved) = (node.delivery_log(), node.folder().join("deliveries.log.1"));
    deliver(&node);
    node.await_log("status=sent");
    std::fs::rename(&log, &moved).unwrap();
    node.process().signal("HUP");
    eventually("a word about it", SOON, || count_in_log(&mut node, "delivery log reopened") == 1);
    deliver(&node);
    node.await_log("status=sent");
    // An idle node closes the old file too, so that its space is freed when it is deleted.
    eventually("the old file is let go", SOON, || opened(&mut node, &moved) == 0);
    assert_eq!(opened(&mut node, &log), 1);
    let lines = [moved, log].map(|path| std::fs::read_to_string(path).unwrap());
    let sent = lines.map(|text| text.matches("status=sent").count());
    assert_eq!(sent, [1, 1]);
}

#[test]
fn rejections_have_lines_with_their_reasons() {
    let mut node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    // This must come first, because a client that has waited once is not tested again.
    // The node is paused, so that the command precedes its greeting on a busy machine, too.
    node.process().signal("STOP");
    let mut early = Smtp::open(node.smtp()).unwrap();
    early.send(b"EHLO early.test\r\n");
    node.process().signal("CONT");
    assert_eq!(early.reply().code, 554);
    let log = node.await_log("check=early_talker");
    assert!(log.contains("reject: CONNECT from unknown[127.0.0.1]: 554 5.5.0 "), "{log}");
    let mut client = Smtp::greeted(node.smtp());
    assert_eq!(client.command("MAIL FROM:<s@client.test>").code, 250);
    for n in 0..2 {
        assert_eq!(client.command(&format!("RCPT TO:<u{n}@elsewhere.test>")).code, 550);
    }
    assert_eq!(client.command("DATA").code, 554);
    assert_eq!(client.command("QUIT").code, 221);
    let log = node.await_log("to=<u1@elsewhere.test>");
    let line = "NOQUEUE: reject: RCPT from unknown[127.0.0.1]: 550 5.7.1 <u1@elsewhere.test>: \
        relaying denied; from=<s@client.test> to=<u1@elsewhere.test> proto=ESMTP \
        helo=<client.test> check=served_domain";
    assert!(log.contains(line), "{log}");
    // Connections without SMTP or without rejections have no line.
    assert_eq!(Smtp::greeted(node.smtp()).command("BDAT x").code, 501);
    node.await_log("helo=<client.test> check=syntax");
    assert_eq!(Smtp::greeted(node.smtp()).command("QUIT").code, 221);
    node.terminate();
    let log = std::fs::read_to_string(node.delivery_log()).unwrap();
    assert_eq!(log.lines().count(), 4, "{log}");
}

#[test]
fn a_failed_reload_changes_nothing_and_a_failing_log_prevents_none() {
    let (folder, sink) = (crate::support::scratch(), Sink::start());
    let ca = Ca::new(folder.path());
    let name = "mx1.relay.example";
    let mut node = Node::with(&Setup { certificates: vec![ca.issue(&[name])], ..Setup::default() });
    node.serve("acme.test", &sink.route());
    let (log, moved) = (node.delivery_log(), node.folder().join("deliveries.log.1"));
    deliver(&node);
    node.await_log("status=sent");

    // The log is writable, but the certificate is invalid.
    std::fs::rename(&log, &moved).unwrap();
    let chain = folder.path().join(format!("{name}.pem"));
    std::fs::write(&chain, "not a certificate").unwrap();
    node.process().signal("HUP");
    eventually("a word about it", SOON, || count_in_log(&mut node, "invalid configuration") == 1);
    deliver(&node);
    let sent = |file| std::fs::read_to_string(file).unwrap_or_default().matches("=sent").count();
    eventually("the line in a new file", SOON, || sent(&log) == 1);
    assert_eq!(sent(&moved), 1, "logrotate may remove that one");

    // The certificate is valid, and the log cannot be opened.
    let other_folder = crate::support::scratch();
    let other = Ca::new(other_folder.path());
    let (new_chain, new_key) = other.issue(&[name]);
    std::fs::copy(new_chain, &chain).unwrap();
    std::fs::copy(new_key, chain.with_extension("key")).unwrap();
    std::fs::remove_file(&log).unwrap();
    std::fs::create_dir(&log).unwrap();
    node.process().signal("HUP");
    eventually("a word about it", SOON, || {
        count_in_log(&mut node, "cannot open the delivery") == 1
    });
    let mut client = node.client().starttls(&other, name);
    assert_eq!(client.command("EHLO client.test").code, 250, "the new certificate");

    // It is opened as soon as that is possible.
    std::fs::remove_dir(&log).unwrap();
    eventually("a new file", SOON, || {
        deliver(&node);
        log.exists()
    });
}

#[test]
fn a_stalled_log_reader_loses_lines_but_delays_neither_mail_nor_shutdown() {
    let sink = Sink::start();
    let limits = [("log_lines_max", "2000"), ("log_flush_timeout", "\"300ms\"")];
    let limits = limits.map(|(name, value)| (name, value.to_owned())).to_vec();
    let mut node = Node::stopped(&Setup { limits, ..Setup::default() });
    // Nothing reads from this pipe.
    mkfifoat(CWD, node.delivery_log(), Mode::RUSR | Mode::WUSR).unwrap();
    node.begin();
    node.await_ready();
    node.serve("acme.test", &sink.route());
    let load = Load::start(node.smtp(), &Plan::to(USER));
    let dropped = |node: &Node| node.metric("mxfleet_log_lines_dropped_total");
    // This takes about 700 messages, and other tests leave little CPU time for them.
    eventually("lines that are lost", 5 * SOON, || dropped(&node) > 0.0);
    let acked = load.stop();
    sink.await_count(acked.len(), SOON);
    assert_eq!(count_in_log(&mut node, "the delivery log is too slow, so lines"), 1);
    let status = node.terminate();
    assert!(status.success(), "{status}");
    assert_eq!(count_in_log(&mut node, "the delivery log is too slow: "), 1);
}
