//! Behind HAProxy, a host sees the real client of each connection.

use crate::support::fixtures::load_balancer::{BALANCER, behind_balancer, open};
use crate::support::node::Node;
use crate::support::process::Process;
use crate::support::sink::Sink;
use crate::support::{SOON, await_listening, eventually, free_address, scratch};

fn connections(node: &Node, result: &str) -> f64 {
    node.metric(&format!("mxfleet_smtp_connections_total{{result=\"{result}\"}}"))
}

#[test]
fn both_versions_of_haproxy_pass_on_the_client_and_check_the_host() {
    let (node, server, folder) = (behind_balancer(&[]), Sink::start(), scratch());
    node.serve("acme.test", &server.route());
    node.admin(&["sender", "block", "127.0.0.9"]);
    let versions = ["send-proxy", "send-proxy-v2", "send-proxy-v2 proxy-v2-options crc32c"];
    for (sent, version) in versions.into_iter().enumerate() {
        let (front, file) = (free_address(), folder.path().join("haproxy.cfg"));
        let configuration = format!(
            "listen smtp\n mode tcp\n bind {front}\n timeout connect 1m\n timeout client 1m\n \
             timeout server 1m\n timeout check 1m\n option smtpchk EHLO balancer.test\n \
             option log-health-checks\n log stdout format raw daemon\n \
             server mx1 {} source {BALANCER} check {version}\n",
            node.smtp()
        );
        std::fs::write(&file, configuration).unwrap();
        let words = ["haproxy", "-db", "-f", file.to_str().unwrap()].map(str::to_owned);
        let haproxy = Process::start(&words, &folder.path().join(format!("{sent}.log")));
        await_listening(front);
        eventually("a health check", SOON, || haproxy.output().contains("Layer7 check passed"));
        for (client, code) in [("127.0.0.9", 550), ("127.0.0.8", 250)] {
            let mut client = open(client, front, b"");
            assert_eq!((client.reply().code, client.command("EHLO client.test").code), (220, 250));
            let reply = client.deliver("a@sender.test", &["jane@acme.test"], b"\r\nhello\r\n");
            assert_eq!(reply.code, code, "{version}: {reply:?}");
        }
        let text = server.await_count(sent + 1, SOON).pop().unwrap().text;
        assert!(String::from_utf8(text).unwrap().contains("[127.0.0.8]"), "{version}");
    }
    assert_eq!(connections(&node, "bad_proxy"), 0.0);
}
