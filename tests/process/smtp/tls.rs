//! STARTTLS in both directions, and plaintext injected around it.

use test_servers::mail::Playback;

use crate::support::ca::Ca;
use crate::support::fixtures::tls::{NAMES, TEXT, USER, relay, sending_node};
use crate::support::node::{Node, Setup};
use crate::support::sink::{Sink, SinkOptions};
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, scratch};

/// A ClientHello of this version, with its record header.
fn client_hello(version: [u8; 2]) -> Vec<u8> {
    // Cipher suites of old clients: AES, 3DES and RC4 with RSA and ephemeral keys.
    let suites: [u8; 16] = [
        0xc0, 0x13, 0xc0, 0x14, 0xc0, 0x11, 0x00, 0x2f, 0x00, 0x35, 0x00, 0x0a, 0x00, 0x05, 0x00,
        0x04,
    ];
    let mut body = version.to_vec();
    body.extend([0x42; 32]); // random
    body.push(0); // no session to resume
    body.extend([0, 16]);
    body.extend(suites);
    body.extend([1, 0]); // no compression
    let length = u16::try_from(body.len()).unwrap();
    let mut record = vec![0x16, version[0], version[1]];
    record.extend((length + 4).to_be_bytes());
    record.extend([1, 0]);
    record.extend(length.to_be_bytes());
    record.extend(body);
    record
}

/// The server's response to these bytes after the reply to STARTTLS.
fn answer_in_handshake(node: &Node, bytes: &[u8]) -> Vec<u8> {
    let mut client = node.client();
    assert_eq!(client.command("STARTTLS").code, 220);
    client.send(bytes);
    client.close_writing();
    client.rest()
}

/// RFC 8446 section 6: fatal alerts.
const FATAL: u8 = 2;
const HANDSHAKE_FAILURE: u8 = 40;
const PROTOCOL_VERSION: u8 = 70;

#[test]
fn an_operator_finds_a_failed_handshake_and_hides_starttls_from_that_client() {
    let (_folder, _ca, node, _sink) = relay();
    answer_in_handshake(&node, &client_hello([3, 1]));
    eventually("the record", SOON, || {
        let found = node.try_admin(&["trace", "--client", "127.0.0.1"]).stdout;
        String::from_utf8_lossy(&found).contains("TLS handshake failed")
    });
    let is_offered =
        || Smtp::connect(node.smtp()).command("EHLO old.test").text.contains("STARTTLS");
    assert!(is_offered(), "it is never hidden automatically");
    node.admin(&["settings", "set", "smtp.no_starttls_networks", "192.0.2.7,127.0.0.0/8"]);
    assert!(!is_offered());
    assert_eq!(node.client().deliver("s@client.test", &[USER], TEXT).code, 250);
}

#[test]
fn old_tls_versions_get_an_alert() {
    let (_folder, _ca, node, _sink) = relay();
    let failed =
        "mxfleet_tls_handshakes_total{direction=\"in\",result=\"failed\",version=\"none\"}";
    for version in [[3, 0], [3, 1], [3, 2]] {
        let before = node.metric(failed);
        let answer = answer_in_handshake(&node, &client_hello(version));
        let [0x15, 3, _, 0, 2, FATAL, alert] = answer[..] else {
            panic!("{version:?}: not one fatal alert: {answer:x?}");
        };
        assert!([HANDSHAKE_FAILURE, PROTOCOL_VERSION].contains(&alert), "{version:?}: {alert}");
        eventually("it is counted", SOON, || node.metric(failed) == before + 1.0);
    }
    // With a current version, the same bytes get a ServerHello or another alert.
    let answer = answer_in_handshake(&node, &client_hello([3, 3]));
    assert!([0x15, 0x16].contains(&answer[0]), "{answer:x?}");
    assert_eq!(node.client().deliver("s@client.test", &[USER], TEXT).code, 250);
}

#[test]
fn an_invalid_handshake_ends_the_connection_without_plaintext() {
    let (_folder, _ca, node, sink) = relay();
    // An SSL 2.0 ClientHello, which old clients sent to negotiate the version.
    let mut old = vec![0x80, 0x2e, 0x01, 0x00, 0x02, 0x00, 0x15, 0x00, 0x00, 0x00, 0x10];
    old.extend([0x07, 0x00, 0xc0, 0x05, 0x00, 0x80, 0x03, 0x00, 0x80, 0x01, 0x00, 0x80, 0x08]);
    old.extend([0x42; 24]);
    let hello = client_hello([3, 3]);
    let mut too_long = hello.clone();
    too_long[3..5].copy_from_slice(&[0xff, 0xff]);
    let mut endless = hello.clone();
    endless[6..9].copy_from_slice(&[0xff, 0xff, 0xff]);
    let smtp = format!("MAIL FROM:<e@evil.test>\r\nRCPT TO:<{USER}>\r\nDATA\r\n\r\nx\r\n.\r\n");
    let mut rng = crate::support::Rng::new(58);
    let noise: Vec<u8> = (0..4096).map(|_| rng.roll().to_be_bytes()[0]).collect();
    for bytes in [
        &b""[..],
        &[0; 1024],
        &[0xff; 1024],
        &noise,
        &old,
        &hello[..20],
        &too_long,
        &endless,
        &endless.repeat(2000),
        b"\x15\x03\x03\x00\x02\x02\x28",
        b"\x17\x03\x03\x00\x05hello",
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        smtp.as_bytes(),
    ] {
        let start = bytes[..bytes.len().min(24)].escape_ascii().to_string();
        let answer = answer_in_handshake(&node, bytes);
        let is_alert = matches!(answer[..], [0x15, 3, _, 0, 2, FATAL, _]);
        assert!(answer.is_empty() || is_alert, "{start}: {answer:x?}");
        assert_eq!(node.client().command("NOOP").code, 250, "alive after {start}");
    }
    assert_eq!(sink.count(), 0);
}

#[test]
fn a_message_over_tls_arrives_and_its_trace_records_tls() {
    let (_folder, ca, node, sink) = relay();
    let mut client = node.client().starttls(&ca, NAMES[0]);
    let hello = client.command("EHLO client.test");
    assert!(!hello.text.contains("STARTTLS"), "not offered twice: {hello:?}");
    assert_eq!(client.deliver("s@client.test", &[USER], TEXT).code, 250);
    let received = sink.await_count(1, SOON);
    let trace = String::from_utf8_lossy(&received[0].text).into_owned();
    assert!(trace.contains("with ESMTPS"), "{trace}");
}

#[test]
fn starttls_resets_the_session() {
    let (_folder, ca, node, _sink) = relay();
    let mut client = node.client();
    client.envelope("s@client.test", &[USER]);
    let mut client = client.starttls(&ca, NAMES[0]);
    assert_eq!(client.command("DATA").code, 503);
    assert_eq!(client.command("MAIL FROM:<s@client.test>").code, 503, "EHLO is forgotten too");
    client.command("EHLO client.test");
    assert_eq!(client.command(&format!("RCPT TO:<{USER}>")).code, 503);
    assert_eq!(client.command("STARTTLS").code, 503, "TLS inside TLS");
}

#[test]
fn starttls_with_a_parameter_is_refused() {
    let (_folder, _ca, node, _sink) = relay();
    let mut client = node.client();
    assert_eq!(client.command("STARTTLS x").code, 501);
    assert_eq!(client.command("NOOP").code, 250);
}

#[test]
fn plaintext_commands_after_starttls_are_never_executed() {
    let (_folder, _ca, node, sink) = relay();
    let with_fault = format!(
        "STARTTLS\r\nEHLO evil.test\r\nMAIL FROM:<e@evil.test>\r\nRCPT TO:<{USER}>\r\nDATA\r\n"
    );
    // Complete commands, and one that TLS data would complete.
    for tail in [&with_fault[..], "STARTTLS\r\nMAIL FROM:<e@evi"] {
        let mut client = node.client();
        client.send(tail.as_bytes());
        let reply = client.reply();
        assert!([501, 503, 554, 421, 0].contains(&reply.code), "refused: {reply:?}");
        assert!(client.reply().is_closed(), "and closed");
    }
    assert_eq!(sink.count(), 0);
}

#[test]
fn plaintext_after_the_reply_to_starttls_ends_the_connection() {
    let (_folder, _ca, node, _sink) = relay();
    let mut client = node.client();
    assert_eq!(client.command("STARTTLS").code, 220);
    client.send(b"EHLO client.test\r\nNOOP\r\n");
    let reply = client.reply();
    assert!(reply.is_closed(), "no reply in the clear: {reply:?}");
}

#[test]
fn a_missing_handshake_times_out() {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let node = Node::with(&Setup {
        certificates: vec![ca.issue(&[NAMES[0]])],
        limits: vec![("tls_handshake_timeout", "\"500ms\"".into())],
        ..Setup::default()
    });
    let mut client = node.client();
    assert_eq!(client.command("STARTTLS").code, 220);
    assert!(client.reply().is_closed());
    assert_eq!(node.client().command("NOOP").code, 250);
}

#[test]
fn a_node_without_certificates_offers_a_self_signed_one() {
    let (node, folder) = (Node::start(), scratch());
    let mut client = Smtp::connect(node.smtp());
    assert!(client.command("EHLO client.test").text.contains("STARTTLS"));
    let refusal = client.starttls(&Ca::new(folder.path()), "mx1.test").try_reply().unwrap_err();
    assert!(refusal.to_string().contains("UnknownIssuer"), "{refusal}");
}

/// A customer's server with a certificate of this authority.
fn tls_sink(ca: &Ca, names: &[&str]) -> Sink {
    Sink::with(SinkOptions { tls: Some(ca.server(names)), ..SinkOptions::default() })
}

#[test]
fn tls_is_used_when_offered_with_any_certificate() {
    let (trusted, other) = (scratch(), scratch());
    let (trusted, other) = (Ca::new(trusted.path()), Ca::new(other.path()));
    let sink = tls_sink(&other, &["other.test"]);
    let _node = sending_node(&trusted, "acme.test", &sink.route(), &[]);
    assert!(sink.await_count(1, SOON)[0].tls);
}

#[test]
fn a_domain_that_requires_tls_never_gets_plaintext_mail() {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let sink = Sink::start();
    let node = sending_node(&ca, "acme.test", &sink.route(), &["--tls", "require"]);
    let line = node.await_log("to=<user@");
    assert!(line.contains("status=deferred"), "{line}");
    assert_eq!((sink.count(), node.queued()), (0, 1));
}

#[test]
fn a_domain_that_requires_tls_gets_mail_over_it() {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let sink = tls_sink(&ca, &["localhost", "127.0.0.1"]);
    let _node = sending_node(&ca, "acme.test", &sink.route(), &["--tls", "require"]);
    assert!(sink.await_count(1, SOON)[0].tls);
}

#[test]
fn a_server_cannot_inject_replies_before_the_tls_handshake() {
    // The reply to STARTTLS with a forged EHLO reply in the same segment (CVE-2011-0411).
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    // The last line reads whatever the client sends until it closes the connection.
    let server = Playback::start(&[r"> 220 trap.test
        < EHLO
        >> 250-trap.test\r\n250 STARTTLS\r\n
        < STARTTLS
        >> 220 go\r\n250 trap.test\r\n250 2.1.0 ok\r\n250 2.1.5 ok\r\n354 go\r\n
        <."]);
    let _node = sending_node(&ca, "acme.test", &server.address.to_string(), &[]);
    let received = runtime.block_on(server.played()).texts.concat();
    assert!(!received.contains("MAIL FROM") && !received.contains("Subject: tls"), "{received:?}");
}
