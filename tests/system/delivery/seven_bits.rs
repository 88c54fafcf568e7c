//! 8-bit text reaches a server that refuses it, with the same decoded parts as through Postfix.

use crate::support::SOON;
use crate::support::node::Node;
use crate::support::postfix::Postfix;
use crate::support::process::output;
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;

const OLD_SERVER: &str = "smtpd_discard_ehlo_keywords = 8bitmime, smtputf8, silent-discard\n\
    body_checks = regexp:{ {/[^[:print:][:space:]]/ REJECT only 7 bits} }\n";
/// Prints the type and the decoded content of each part, by another parser than ours.
const DECODE: &str = "import email, sys\n\
    for part in email.message_from_bytes(open(sys.argv[1], 'rb').read()).walk():\n \
    print(part.get_content_type(), part.get_payload(decode=True))";

fn bodies() -> Vec<Vec<u8>> {
    let part = |kind: &str, text: &str| {
        format!("Content-Type: {kind}\nContent-Transfer-Encoding: 8bit\n\n{text}\n")
    };
    let plain = |text: &str| part("text/plain; charset=utf-8", text);
    let multipart = |kind: &str, boundary: &str, parts: &[&str]| {
        let parts: String = parts.iter().map(|part| format!("--{boundary}\n{part}")).collect();
        part(
            &format!("multipart/{kind};\n boundary=\"{boundary}\""),
            &format!("{parts}--{boundary}--"),
        )
    };
    let (text, html) = (plain("Grüße = 3 € \t"), part("text/html", "<p>日本語</p>"));
    let file = "Content-Type: image/png\nContent-Transfer-Encoding: base64\n\n/9j/4A==\n";
    let attached = format!("MIME-Version: 1.0\nSubject: inner\n{text}");
    let alternative = multipart("alternative", "=_b", &[&text, &html]);
    let texts = [
        plain(".\n..ü\n-- \nFrom ü\n\n--x"),
        plain(&format!("{}.ü{}", "x".repeat(75), "ü ".repeat(200))),
        plain(&"Zeile für Zeile\n".repeat(20_000)),
        multipart("mixed", "a", &[&alternative, file, &part("message/rfc822", &attached)]),
        multipart("digest", "d", &[&format!("\n{attached}"), &text]),
        text.clone(),
    ];
    let mut bodies = texts.map(|text| text.replace('\n', "\r\n").into_bytes()).to_vec();
    let binary = b"Content-Type: text/plain; charset=latin1\r\nContent-Transfer-Encoding: BINARY";
    bodies.push([&binary[..], b"\r\n\r\nGr\xfc\xdfe\xff\r\n"].concat());
    bodies
}

#[test]
fn an_old_server_gets_the_same_parts_as_from_postfix() {
    let (sink, node) = (Sink::start(), Node::start());
    let old = Postfix::that_passes_on("acme.test", sink.address(), OLD_SERVER);
    let postfix = Postfix::that_passes_on("acme.test", old.address(), "");
    node.serve("acme.test", &old.address().to_string());
    let file = node.folder().join("message");
    let decoded = |text: &[u8]| {
        std::fs::write(&file, text).unwrap();
        output("python3", &["-c", DECODE, file.to_str().unwrap()])
    };
    let bodies = bodies();
    for body in &bodies {
        let text = [b"Subject: x\r\nMIME-Version: 1.0\r\n", &body[..]].concat();
        for relay in [postfix.address(), node.smtp()] {
            let count = sink.count();
            let reply = Smtp::greeted(relay).deliver("a@sender.test", &["jane@acme.test"], &text);
            assert_eq!(reply.code, 250, "{reply:?}");
            let arrived = sink.await_count(count + 1, SOON).pop().unwrap().text;
            assert!(arrived.is_ascii());
            assert_eq!(decoded(&arrived), decoded(&text), "through {relay}");
        }
    }
    assert_eq!(old.log().matches("reject: body").count(), bodies.len(), "we tried each as it was");
}
