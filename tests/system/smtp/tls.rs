//! Certificates by name, their reloads, and TLS versions, as OpenSSL sees them.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::ca::Ca;
use crate::support::fixtures::tls::{NAMES, TEXT, USER, relay, sending_node};
use crate::support::node::{Node, Setup};
use crate::support::process::{attempt, output};
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::{SOON, eventually, scratch};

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
