//! Certificates by name, reloads, and plaintext injected around STARTTLS.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::ca::Ca;
use crate::support::node::{Node, Setup};
use crate::support::process::{attempt, output};
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually, scratch};

const USER: &str = "user@acme.test";
const TEXT: &[u8] = b"Subject: tls\r\n\r\ntls\r\n";
const NAMES: [&str; 2] = ["mx1.relay.example", "mx-a.relay.example"];

/// A certificate authority, and a node with a certificate for each name.
fn relay() -> (tempfile::TempDir, Ca, Node, Sink) {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    let certificates = NAMES.iter().map(|name| ca.issue(&[name])).collect();
    let node = Node::with(&Setup { certificates, ..Setup::default() });
    let sink = Sink::start();
    node.serve("acme.test", &sink.route());
    (folder, ca, node, sink)
}

/// The output of `openssl s_client` for STARTTLS with these arguments.
fn s_client(node: &Node, arguments: &[&str]) -> String {
    let server = node.smtp().to_string();
    let mut words = vec!["s_client", "-starttls", "smtp", "-connect", &server];
    words.extend(arguments);
    let done = attempt("openssl", &words);
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
}

fn is_verified(ca: &Ca, node: &Node, sni: &[&str], name: &str) -> bool {
    let file = ca.file().display().to_string();
    let mut words = vec!["-CAfile", &file, "-verify_hostname", name];
    words.extend(sni);
    s_client(node, &words).contains("Verify return code: 0 (ok)")
}

#[test]
fn clients_get_the_certificate_of_the_requested_name() {
    let (_folder, ca, node, _sink) = relay();
    for name in NAMES {
        assert!(is_verified(&ca, &node, &["-servername", name], name), "{name}");
    }
    assert!(is_verified(&ca, &node, &["-noservername"], NAMES[0]), "the first is the default");
    assert!(is_verified(&ca, &node, &["-servername", "other.test"], NAMES[0]), "and for others");
}

#[test]
fn only_modern_tls_versions_are_accepted() {
    let (_folder, _ca, node, _sink) = relay();
    let security = ["-cipher", "ALL:@SECLEVEL=0"];
    for (version, good) in
        [("-tls1", false), ("-tls1_1", false), ("-tls1_2", true), ("-tls1_3", true)]
    {
        let words = [&[version][..], &security].concat();
        let printed = s_client(&node, &words);
        assert_eq!(
            printed.contains("Cipher is TLS_") || printed.contains("Cipher is EC"),
            good,
            "{version}: {printed}"
        );
    }
    assert_eq!(node.client().command("NOOP").code, 250);
}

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
fn certificates_are_reloaded_on_sighup_and_sessions_continue() {
    let (_folder, ca, mut node, sink) = relay();
    let mut session = node.client().starttls(&ca, NAMES[0]);
    assert_eq!(session.command("EHLO client.test").code, 250);
    let serial = |node: &Node| {
        let printed = s_client(node, &["-servername", NAMES[1]]);
        printed.split("-----BEGIN CERTIFICATE-----").nth(1).map(|rest| rest[..400].to_owned())
    };
    let old = serial(&node).unwrap();
    ca.issue(&[NAMES[1]]);
    node.process().signal("HUP");
    eventually("the new certificate", SOON, || serial(&node).is_some_and(|new| new != old));
    assert!(is_verified(&ca, &node, &["-servername", NAMES[1]], NAMES[1]));
    assert_eq!(session.deliver("s@client.test", &[USER], TEXT).code, 250);
    sink.await_count(1, SOON);
}

#[test]
fn renewed_certificate_files_are_used_without_a_signal() {
    let (folder, ca, node, _sink) = relay();
    std::fs::write(folder.path().join(format!("{}.pem", NAMES[0])), "not a certificate").unwrap();
    let words = ["-servername", NAMES[1]];
    for name in ["once.relay.example", "twice.relay.example"] {
        ca.issue(&[NAMES[1], name]);
        eventually("the new certificate", SOON, || is_verified(&ca, &node, &words, name));
    }
    assert!(is_verified(&ca, &node, &["-noservername"], NAMES[0]), "in place of the broken file");
}

/// A certificate and key that OpenSSL has made. `kind`: the arguments of `-newkey`.
fn self_signed(folder: &Path, name: &str, kind: &str) -> (PathBuf, PathBuf) {
    let [cert, key] = ["pem", "key"].map(|end| folder.join(format!("{name}.{}.{end}", &kind[..2])));
    let command = format!(
        "req -x509 -nodes -newkey {kind} -subj /CN={name} -addext subjectAltName=DNS:{name} \
         -addext basicConstraints=CA:FALSE -out {} -keyout {}",
        cert.display(),
        key.display()
    );
    output("openssl", &command.split_whitespace().collect::<Vec<_>>());
    (cert, key)
}

#[test]
fn a_name_can_have_an_ecdsa_and_an_rsa_certificate() {
    let folder = scratch();
    let kinds = ["rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-256"];
    let [own, shared] = NAMES.map(|name| kinds.map(|kind| self_signed(folder.path(), name, kind)));
    let node = Node::with(&Setup { certificates: own.to_vec(), ..Setup::default() });
    for (cert, key) in &shared {
        let (cert, key) = (cert.to_str().unwrap(), key.to_str().unwrap());
        node.admin(&["name", "cert", "add", "--cert", cert, "--key", key]);
    }
    for name in NAMES {
        for (client, expected) in [
            (["-tls1_2", "-cipher", "ECDHE-RSA-AES256-GCM-SHA384"], "type: RSA"),
            (["-tls1_2", "-cipher", "ECDHE-ECDSA-AES256-GCM-SHA384"], "type: ECDSA"),
            (["-tls1_3", "-sigalgs", "rsa_pss_rsae_sha256"], "type: RSA"),
            (["-tls1_3", "-sigalgs", "ecdsa_secp256r1_sha256"], "type: ECDSA"),
        ] {
            eventually(&format!("{name} for {client:?}"), SOON, || {
                let printed = s_client(&node, &[&client[..], &["-servername", name]].concat());
                printed.contains(expected) && printed.contains(&format!("subject=CN = {name}"))
            });
        }
    }
    node.admin(&["name", "cert", "remove", NAMES[1]]);
    assert_eq!(node.json(&["name", "cert", "list"])[0]["rsa"], true);
    node.admin(&["name", "cert", "remove", NAMES[1]]);
    assert_eq!(node.json(&["name", "cert", "list"]), serde_json::json!([]));
}

#[test]
fn a_broken_certificate_file_leaves_the_old_one_in_use() {
    let (folder, ca, mut node, _sink) = relay();
    std::fs::write(folder.path().join(format!("{}.pem", NAMES[1])), "not a certificate").unwrap();
    node.process().signal("HUP");
    eventually("a word about it", SOON, || {
        node.process().output().contains(&format!("{}.pem", NAMES[1]))
    });
    assert!(is_verified(&ca, &node, &["-servername", NAMES[1]], NAMES[1]));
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
fn a_node_without_certificates_does_not_offer_tls() {
    let node = Node::start();
    let mut client = Smtp::connect(node.smtp());
    let hello = client.command("EHLO client.test");
    assert!(!hello.text.contains("STARTTLS"), "{hello:?}");
    assert!((500..503).contains(&client.command("STARTTLS").code));
}

/// A customer's server with a certificate of this authority.
fn tls_sink(ca: &Ca, names: &[&str]) -> Sink {
    Sink::with(SinkOptions { tls: Some(ca.server(names)), ..SinkOptions::default() })
}

fn sending_node(ca: &Ca, domain: &str, route: &str, mode: &[&str]) -> Node {
    let ca_file = Some(ca.file().to_owned());
    let node = Node::with(&Setup { ca_file, ..Setup::default() });
    node.admin(&["customer", "add", "acme", "--contact", "ops@acme.test"]);
    let mut words = vec!["domain", "add", domain, "--customer", "acme", "--route", route];
    words.extend(mode);
    node.admin(&words);
    assert_eq!(node.client().deliver("s@client.test", &[USER], TEXT).code, 250);
    node
}

#[test]
fn a_message_whose_tls_session_broke_at_the_final_dot_is_repeated_in_plaintext() {
    let folder = scratch();
    let ca = Ca::new(folder.path());
    for (mode, encrypted) in [(&[][..], [true, false]), (&["--tls", "require"], [true, true])] {
        let is_first = AtomicBool::new(true);
        let script = move |step: &Step<'_>| match step {
            Step::Dot if is_first.swap(false, Ordering::SeqCst) => Action::Drop,
            _ => Action::Default,
        };
        let (tls, script) = (Some(ca.server(&["127.0.0.1"])), Some(Box::new(script) as _));
        let sink = Sink::with(SinkOptions { tls, script, ..SinkOptions::default() });
        let node = sending_node(&ca, "acme.test", &sink.route(), mode);
        eventually("the result", SOON, || node.admin(&["queue", "list"]).contains("twice"));
        node.deliver_all(SOON);
        let used: Vec<bool> = sink.received().iter().map(|message| message.tls).collect();
        assert_eq!(used, encrypted, "{mode:?}");
    }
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
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let route = listener.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let mut received = Vec::new();
        let mut piece = [0; 4096];
        stream.write_all(b"220 trap.test\r\n").unwrap();
        for reply in [
            &b"250-trap.test\r\n250 STARTTLS\r\n"[..],
            b"220 go\r\n250 trap.test\r\n250 2.1.0 ok\r\n250 2.1.5 ok\r\n354 go\r\n",
        ] {
            let count = std::io::Read::read(&mut stream, &mut piece).unwrap();
            received.extend_from_slice(&piece[..count]);
            stream.write_all(reply).unwrap();
        }
        while let Ok(count @ 1..) = std::io::Read::read(&mut stream, &mut piece) {
            received.extend_from_slice(&piece[..count]);
        }
        received
    });
    let _node = sending_node(&ca, "acme.test", &route, &[]);
    let received = String::from_utf8_lossy(&server.join().unwrap()).into_owned();
    assert!(!received.contains("MAIL FROM") && !received.contains("Subject: tls"), "{received:?}");
}

#[test]
fn s_client_can_send_a_message_by_hand() {
    let (_folder, _ca, node, sink) = relay();
    let mut child = Command::new("openssl")
        .args(["s_client", "-quiet", "-crlf", "-starttls", "smtp", "-connect"])
        .arg(node.smtp().to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut keyboard = child.stdin.take().unwrap();
    let mut screen = BufReader::new(child.stdout.take().unwrap()).lines();
    // A person waits for each reply; commands pipelined with EHLO would be rejected.
    for (line, answer) in [
        ("EHLO client.test", "250 "),
        ("MAIL FROM:<s@client.test>", "250 "),
        ("RCPT TO:<user@acme.test>", "250 "),
        ("DATA", "354 "),
        ("Subject: by hand\n\nhello\n.", "250 "),
        ("QUIT", "221 "),
    ] {
        writeln!(keyboard, "{line}").unwrap();
        assert!(screen.any(|shown| shown.unwrap().starts_with(answer)), "{line}: {answer}");
    }
    sink.await_count(1, SOON);
    child.wait().unwrap();
}
