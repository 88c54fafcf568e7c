//! The delivery log in pflogsumm, and a process log that is full or not read.

use crate::support::SOON;
use crate::support::node::{Node, Setup};
use crate::support::process::output;
use crate::support::sink::{Action, Sink, Step};

const USER: &str = "user@acme.test";
const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

fn deliver(node: &Node) {
    assert_eq!(node.client().deliver("s@client.test", &[USER], TEXT).code, 250);
    node.await_empty_queue(SOON);
}

#[test]
fn pflogsumm_reports_the_right_totals() {
    let sink = Sink::scripted(|step| match step {
        Step::Rcpt(to) if to.contains("unknown") => Action::Reply("550 5.1.1 unknown".into()),
        Step::Rcpt(to) if to.contains("busy") => Action::Reply("450 4.2.1 busy".into()),
        _ => Action::Default,
    });
    let mut node = Node::start();
    node.serve("acme.test", &sink.route());
    node.serve("down.test", "127.0.0.1:1");
    for to in ["a@acme.test", "b@acme.test", "unknown@acme.test", "busy@acme.test", "c@down.test"] {
        let reply = node.client().deliver("s@client.test", &[to], TEXT);
        assert_eq!(reply.code, 250, "{reply:?}");
    }
    for _ in 0..3 {
        assert_eq!(node.client().envelope("s@client.test", &["u@elsewhere.test"])[1].code, 550);
    }
    for words in ["to=<a@", "to=<b@", "to=<unknown@", "to=<busy@", "to=<c@down.test>"] {
        node.await_log(words);
    }
    node.terminate();
    let log = node.delivery_log();
    let report = output("pflogsumm", &[log.to_str().unwrap()]);
    for total in ["5   received", "2   delivered", "2   deferred", "1   bounced", "3   rejected"] {
        assert!(report.contains(&format!(" {total}")), "{total}: {report}");
    }
    for address in ["5   s@client.test", "1   a@acme.test"] {
        assert!(report.contains(address), "{address}: {report}");
    }
}

#[test]
fn a_node_delivers_mail_while_its_own_log_is_full_or_not_read() {
    let (sink, folder) = (Sink::start(), crate::support::scratch());
    let pipe = folder.path().join("pipe").display().to_string();
    output("mkfifo", &[&pipe]);
    for target in ["/dev/full", &pipe] {
        // The pipe is full after a few messages.
        let script = format!("exec \"$@\" 2<>{target}");
        let wrapper = ["env", "MXFLEET_LOG=debug", "sh", "-c", &script, "sh"];
        let wrapper = wrapper.map(str::to_owned).to_vec();
        let mut node = Node::with(&Setup { wrapper, ..Setup::default() });
        node.serve("acme.test", &sink.route());
        (0..50).for_each(|_| deliver(&node));
        let status = node.terminate();
        assert!(status.success(), "{target}: {status}");
    }
    sink.await_count(100, SOON);
}
