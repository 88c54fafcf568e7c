//! The PROXY protocol: who may send a header, and which limits apply.

use crate::support::fixtures::load_balancer::{BALANCER, behind_balancer, open};
use crate::support::smtp::Smtp;

const HEADER: &[u8] = b"PROXY TCP4 198.51.100.7 192.0.2.1 40000 25\r\n";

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
