//! Behind HAProxy, a host sees the real client of each connection.

use std::net::{SocketAddr, TcpStream};

use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

use crate::support::node::{Node, Setup};
use crate::support::process::Process;
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;
use crate::support::{SOON, await_listening, eventually, free_address, scratch};

/// The address that the balancer connects from.
const BALANCER: &str = "127.0.0.77";
const HEADER: &[u8] = b"PROXY TCP4 198.51.100.7 192.0.2.1 40000 25\r\n";

fn behind_balancer(limits: &[(&'static str, &str)]) -> Node {
    let limits = limits.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
    Node::with(&Setup { proxies: vec![BALANCER], limits, ..Setup::default() })
}

/// A connection from this address that has sent these bytes.
fn open(from: &str, server: SocketAddr, bytes: &[u8]) -> Smtp {
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&socket, &format!("{from}:0").parse::<SocketAddr>().unwrap()).unwrap();
    connect(&socket, &server).unwrap();
    let mut client = Smtp::over(TcpStream::from(socket));
    client.send(bytes);
    client
}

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

#[test]
fn a_header_from_another_address_ends_the_connection() {
    let node = behind_balancer(&[]);
    let second_version =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc6\x33\x64\x07\xc0\0\x02\x01aa\0\x19";
    for header in [HEADER, second_version] {
        let mut at_once = open("127.0.0.8", node.smtp(), header);
        let replies = String::from_utf8(at_once.rest()).unwrap();
        assert!(replies.ends_with("is not accepted from this address\r\n"), "{replies}");
        let mut after_greeting = Smtp::connect(node.smtp());
        after_greeting.send(header);
        assert!(after_greeting.reply().is(421, "4.7.0") && after_greeting.reply().is_closed());
    }
}

#[test]
fn a_balancer_must_send_a_valid_header_in_time() {
    let node = behind_balancer(&[("proxy_header_timeout", "\"1s\"")]);
    let endless = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff"[..], &[0; 4080]].concat();
    for start in
        [&b""[..], b"EHLO client.test\r\n", b"PROXY TCP4 a b 1 2\r\n", &HEADER[..20], &endless]
    {
        let reply = open(BALANCER, node.smtp(), start).reply();
        assert!(reply.is(421, "4.3.5"), "{reply:?}");
    }
}

#[test]
fn limits_apply_to_each_real_client_and_to_connections_without_a_header() {
    let node = behind_balancer(&[
        ("proxy_header_timeout", "\"1h\""),
        ("proxy_connections_max", "2"),
        ("sessions_per_network_max", "1"),
        ("sessions_crowded_percent", "0"),
        ("crowded_timeout", "\"1h\""),
    ]);
    let through = |bytes: &[u8]| open(BALANCER, node.smtp(), bytes);
    let mut first = through(HEADER);
    assert_eq!(first.reply().code, 220);
    assert!(through(HEADER).reply().is(421, "4.7.0"));
    assert_eq!(through(b"PROXY TCP6 2001:db8::7 2001:db8::1 40000 25\r\n").reply().code, 220);
    assert_eq!(through(b"PROXY TCP4 203.0.113.7 192.0.2.1 1 25\r\nEHLO x\r\n").reply().code, 554);

    let mut waiting = [through(b"PROXY UNK"), through(b"")];
    assert!(through(b"").reply().is(421, "4.7.0"));
    waiting[0].send(b"NOWN\r\n");
    assert_eq!(waiting[0].reply().code, 220);
}
