//! STARTTLS with valid, invalid and broken TLS.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Cause, Envelope, Notify, Response};
use mxfleet_state::TlsPolicy;
use mxfleet_state::TlsPolicy::{Opportunistic, Pinned, Require};
use openssl::asn1::Asn1Time;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use openssl::ssl::{SslContextBuilder, SslMethod, SslVersion};
use openssl::x509::{X509, X509NameBuilder};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::HandshakeKind;
use tempfile::NamedTempFile;
use test_servers::mail::{Acceptor, Playback};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::{Socket, Tls};
use crate::client::testing::{
    AsHop as _, acceptor, client_with, envelope, outgoing, self_signed, short,
};
use crate::client::{ClientError, OutgoingMessage, Roots};

/// A certificate authority, and a file with its certificate.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    file: NamedTempFile,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(certificate.pem().as_bytes()).unwrap();
        Self { issuer: Issuer::new(params, key), file }
    }

    fn roots(&self) -> Roots {
        Roots::File(self.file.path().to_owned())
    }

    fn acceptor(&self, name: &str) -> TlsAcceptor {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        acceptor(certificate.der().clone(), &key)
    }
}

const OFFER: &str = "> 220 mx\n< EHLO\n> 250-mx\n> 250-STARTTLS\n> 250 PIPELINING\n";
const TAKE: &str = "< MAIL\n< RCPT\n< DATA\n> 250 m\n> 250 r\n> 354 go\n<.\n> 250 taken\n";

/// After the handshake the server offers other extensions than before.
fn encrypted() -> String {
    let inside = "tls\n< EHLO client.example.test\n> 250-mx\n> 250-PIPELINING\n> 250 DSN\n";
    let take = TAKE.replace("< RCPT", "< RCPT TO:<a@example.test> NOTIFY=FAILURE");
    format!("{OFFER}< STARTTLS\n> 220 go\n{inside}{take}")
}

fn clear() -> String {
    format!("> 220 mx\n< EHLO\n> 250-mx\n> 250 PIPELINING\n{TAKE}")
}

/// Deliver one message. Returns the response, and whether the connection was encrypted.
async fn deliver(
    policy: TlsPolicy,
    roots: &Roots,
    scripts: &[&str],
    tls: impl Into<Acceptor>,
) -> (String, bool) {
    let server = Playback::with_tls(scripts, Some(tls.into()));
    let limits = Limits { tls_handshake_timeout: Duration::from_millis(2000), ..Limits::default() };
    let mut connection = match client_with(roots, limits).connect(&server.hop(policy)).await {
        Ok(connection) => connection,
        Err(response) => return (short(&[Response::Failed(response)]).remove(0), false),
    };
    let mut envelope = envelope(&["a@example.test"]);
    envelope.recipients[0].notify = Some(Notify { success: false, failure: true, delay: false });
    let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    (short(&responses).remove(0), server.played().await.handshakes > 0)
}

fn delivered(encrypted: bool) -> (String, bool) {
    ("final-dot 250".to_owned(), encrypted)
}

fn refused() -> (String, bool) {
    ("starttls unsupported 4.7.5".to_owned(), false)
}

#[tokio::test]
async fn opportunistic_tls_accepts_any_certificate() {
    let ca = Authority::new();
    for tls in [self_signed("other.test"), ca.acceptor("other.test")] {
        let got = deliver(Opportunistic, &ca.roots(), &[&encrypted()], tls).await;
        assert_eq!(got, delivered(true));
    }
}

#[tokio::test]
async fn empty_lines_after_the_reply_to_starttls_do_not_prevent_tls() {
    let ca = Authority::new();
    let script = encrypted().replace("> 220 go", ">> 220 go\\r\\n\\r\\n");
    let got = deliver(Require, &ca.roots(), &[&script], ca.acceptor("mx.example.test")).await;
    assert_eq!(got, delivered(true));
}

/// TLS as an old server has it: a certificate of X.509 version 1 that expired, with a short key.
fn outdated(version: SslVersion, cipher: &str) -> Acceptor {
    let key = PKey::from_rsa(Rsa::generate(1024).unwrap()).unwrap();
    let mut name = X509NameBuilder::new().unwrap();
    name.append_entry_by_text("CN", "old").unwrap();
    let name = name.build();
    let mut certificate = X509::builder().unwrap();
    certificate.set_version(0).unwrap();
    certificate.set_subject_name(&name).unwrap();
    certificate.set_issuer_name(&name).unwrap();
    certificate.set_not_before(&Asn1Time::from_unix(0).unwrap()).unwrap();
    certificate.set_not_after(&Asn1Time::from_unix(1_000_000_000).unwrap()).unwrap();
    certificate.set_pubkey(&key).unwrap();
    certificate.sign(&key, MessageDigest::sha1()).unwrap();
    let mut context = SslContextBuilder::new(SslMethod::tls_server()).unwrap();
    context.set_cipher_list(&format!("{cipher}:@SECLEVEL=0")).unwrap();
    context.set_min_proto_version(Some(SslVersion::TLS1)).unwrap();
    context.set_max_proto_version(Some(version)).unwrap();
    context.set_certificate(&certificate.build()).unwrap();
    context.set_private_key(&key).unwrap();
    Acceptor::Old(context.build())
}

#[tokio::test]
async fn opportunistic_tls_works_with_old_servers() {
    let ca = Authority::new();
    for (version, cipher, connections) in [
        (SslVersion::TLS1_3, "ALL", 1),
        (SslVersion::TLS1_2, "ECDHE-RSA-AES128-GCM-SHA256", 1),
        (SslVersion::TLS1_2, "ECDHE-RSA-AES256-SHA384", 2),
        (SslVersion::TLS1_2, "AES128-SHA", 2),
        (SslVersion::TLS1, "ALL", 2),
    ] {
        let (encrypted, tls) = (encrypted(), outdated(version, cipher));
        let scripts = vec![&encrypted[..]; connections];
        let got = deliver(Opportunistic, &ca.roots(), &scripts, tls).await;
        assert_eq!(got, delivered(true), "{version:?} {cipher}");
    }
}

#[tokio::test]
async fn a_failure_of_required_tls_has_a_reason() {
    let ca = Authority::new();
    let old = outdated(SslVersion::TLS1_2, "ECDHE-RSA-AES256-SHA384");
    for (tls, expected) in [
        (old, "no TLS cipher in common"),
        (outdated(SslVersion::TLS1, "ALL"), "no TLS version or cipher in common"),
        (ca.acceptor("other.test").into(), "is for another name than mx.example.test: other.test"),
        (self_signed("mx.example.test").into(), "self-signed or from an unknown issuer"),
    ] {
        let encrypted = encrypted();
        let server = Playback::with_tls(&[&encrypted, &encrypted], Some(tls));
        let client = client_with(&ca.roots(), Limits::default());
        let response = client.connect(&server.hop(Require)).await.unwrap_err();
        assert_eq!(response.cause, Cause::Tls, "{response:?}");
        let text = response.text;
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn required_tls_needs_a_valid_certificate_for_the_name() {
    let ca = Authority::new();
    let cases = [
        (ca.acceptor("mx.example.test"), delivered(true)),
        (ca.acceptor("other.test"), refused()),
        (self_signed("mx.example.test"), refused()),
        (Authority::new().acceptor("mx.example.test"), refused()),
    ];
    for (tls, expected) in cases {
        assert_eq!(deliver(Require, &ca.roots(), &[&encrypted()], tls).await, expected);
    }
}

#[tokio::test]
async fn pinned_tls_accepts_one_of_the_names() {
    let ca = Authority::new();
    let names = Pinned(vec!["first.test".to_owned(), "second.test".to_owned()]);
    let cases = [
        (ca.acceptor("second.test"), delivered(true)),
        (ca.acceptor("mx.example.test"), refused()),
        (self_signed("second.test"), refused()),
    ];
    for (tls, expected) in cases {
        assert_eq!(deliver(names.clone(), &ca.roots(), &[&encrypted()], tls).await, expected);
    }
    let tls = ca.acceptor("a.test");
    let nameless = deliver(Pinned(Vec::new()), &ca.roots(), &[&encrypted()], tls).await;
    assert_eq!(nameless, refused());
}

#[tokio::test]
async fn opportunistic_delivery_continues_without_tls() {
    let ca = Authority::new();
    let broken = [
        format!("{OFFER}< STARTTLS\n> 454 4.7.0 not now"),
        format!("{OFFER}< STARTTLS\n> 501 5.5.4 no"),
        format!("{OFFER}< STARTTLS\n> 220 go\n> this is not TLS at all"),
        format!("{OFFER}< STARTTLS\n> 220 go\nreset"),
        format!("{OFFER}< STARTTLS\nreset"),
        format!("{OFFER}< STARTTLS\n> nonsense"),
        // Anyone could have injected replies that arrive before the handshake.
        format!("{OFFER}< STARTTLS\n>> 220 go\\r\\n250 injected\\r\\n\ntls"),
        format!("{OFFER}< STARTTLS\n>> 220 go\\r\\n250-half\nsilence"),
    ];
    for script in &broken {
        // After a reset the client tries old versions of TLS first.
        let again = if script.ends_with("go\nreset") { 2 } else { 1 };
        let clear = clear();
        let scripts: Vec<&str> = [&script[..]].repeat(again).into_iter().chain([&*clear]).collect();
        let tls = ca.acceptor("mx.example.test");
        let got = deliver(Opportunistic, &ca.roots(), &scripts, tls.clone()).await;
        assert_eq!(got, delivered(false), "{script}");
        let scripts = &scripts[..again];
        assert_eq!(deliver(Require, &ca.roots(), scripts, tls).await, refused(), "{script}");
    }
}

#[tokio::test]
async fn a_connection_that_dies_after_the_handshake_is_repeated_without_tls() {
    let ca = Authority::new();
    for after in
        ["< EHLO\nreset", "< EHLO\n> 451 what?\n< HELO\n> 451 what?", "< EHLO\n> 250 mx\n< MAIL"]
    {
        let dying = format!("{OFFER}< STARTTLS\n> 220 go\ntls\n{after}");
        let tls = ca.acceptor("mx.example.test");
        let (answer, _) = deliver(Opportunistic, &ca.roots(), &[&dying, &clear()], tls).await;
        assert_eq!(answer, "final-dot 250", "{after}");
    }
}

#[tokio::test]
async fn a_message_whose_text_broke_over_tls_is_sent_in_plaintext_next_time() {
    let secured = format!("{OFFER}< STARTTLS\n> 220 go\ntls\n< EHLO\n> 250-mx\n> 250 PIPELINING\n");
    let breaking = format!("{secured}{}", TAKE.replace("> 250 taken", "reset"));
    let working = format!("{secured}{TAKE}");
    let insisting = format!("{OFFER}< MAIL\n> 554 5.7.1 Client host rejected\n> 503 r\n> 503 d");
    let clear = format!("{}silence", clear());
    for scripts in
        [vec![&*breaking, &secured, &clear], vec![&*breaking, &secured, &insisting, &working]]
    {
        let server = Playback::with_tls(&scripts, Some(self_signed("mx.test").into()));
        let client = client_with(&Roots::unrelated(), Limits::default());
        let (hop, envelope) = (server.hop(Opportunistic), envelope(&["a@example.test"]));
        let mut first = client.connect(&hop).await.unwrap();
        let responses = first.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
        let broke_over_tls = responses[0].failure().unwrap().cause == Cause::BrokenOverTls;
        let mut second = client.connect(&hop).await.unwrap();
        let again = OutgoingMessage { broke_over_tls, ..outgoing(&envelope, &[0], "x\r\n") };
        assert_eq!(short(&second.deliver(again).await), ["final-dot 250"]);
        let is_plaintext = scripts.len() == 3;
        assert!(!(is_plaintext && second.is_usable()), "other mail keeps its encryption");
        assert_eq!(client.learned_workarounds(&hop), None);
    }
}

#[tokio::test]
async fn rejections_for_lack_of_tls_are_temporary() {
    let ca = Authority::new();
    let broken = format!("{OFFER}< STARTTLS\n> 454 4.7.0 not now");
    let cases = [
        ("< MAIL\n> 530 5.7.0 Must issue a STARTTLS command first", refused()),
        ("< MAIL\n< RCPT\n> 250 m\n> 550 5.7.10 encrypt", refused()),
        ("< MAIL\n< RCPT\n> 250 m\n> 550 5.1.1 who?", ("rcpt 550".to_owned(), false)),
        ("< MAIL\n> 550 5.7.1 no", ("mail 550".to_owned(), false)),
    ];
    for (rest, expected) in cases {
        let clear = format!("> 220 mx\n< EHLO\n> 250-mx\n> 250 PIPELINING\n{rest}");
        let tls = ca.acceptor("mx.example.test");
        let got = deliver(Opportunistic, &ca.roots(), &[&broken, &clear], tls).await;
        assert_eq!(got, expected, "{rest}");
    }
    // The extensions with TLS are not known yet.
    let server = Playback::start(&[&broken, "> 220 mx\n< EHLO\n> 250 mx\n< QUIT"]);
    let client = client_with(&ca.roots(), Limits::default());
    let mut connection = client.connect(&server.hop(Opportunistic)).await.unwrap();
    let utf8 = Envelope { smtputf8: true, ..envelope(&["a@example.test"]) };
    let responses = connection.deliver(outgoing(&utf8, &[0], "x\r\n")).await;
    assert_eq!(short(&responses), ["mail unsupported 4.7.5"], "others may go on");
    connection.quit().await;
}

#[tokio::test]
async fn required_tls_fails_if_the_server_does_not_offer_it() {
    let ca = Authority::new();
    let tls = ca.acceptor("mx.example.test");
    let got = deliver(Require, &ca.roots(), &[&clear()], tls).await;
    assert_eq!(got, ("starttls unsupported 4.7.4".to_owned(), false));
}

#[tokio::test]
async fn a_handshake_has_a_timeout() {
    let ca = Authority::new();
    let hanging = format!("{OFFER}< STARTTLS\n> 220 go\nsilence");
    let tls = ca.acceptor("mx.example.test");
    let got = deliver(Opportunistic, &ca.roots(), &[&hanging, &clear()], tls).await;
    assert_eq!(got, delivered(false));
}

#[test]
fn a_file_with_root_certificates_must_be_valid() {
    let make = |roots: &Roots| {
        let limits = Arc::new(Limits::default());
        crate::client::Client::new("client.example.test".to_owned(), limits, roots)
    };
    let missing = make(&Roots::File("/nonexistent/ca.pem".into()));
    assert!(matches!(missing, Err(ClientError::Roots { .. })));
    let empty = NamedTempFile::new().unwrap();
    assert!(matches!(make(&Roots::File(empty.path().into())), Err(ClientError::Roots { .. })));
}

#[tokio::test]
async fn a_second_connection_resumes_the_session_under_every_policy() {
    let (ca, name) = (Authority::new(), "mx.example.test");
    let (tls, acceptor) = (Tls::new(&ca.roots()).unwrap(), ca.acceptor(name));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for policy in [Opportunistic, Require, Pinned(vec![name.to_owned()])] {
        let hop = Playback::start(&[]).hop(policy);
        for expected in [HandshakeKind::Full, HandshakeKind::Resumed] {
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let accepting = acceptor.accept(listener.accept().await.unwrap().0);
            let (client, server) = tokio::join!(tls.connect(&hop, false, None, stream), accepting);
            let (Ok(Socket::Tls(mut client)), Ok(mut server)) = (client, server) else { panic!() };
            assert_eq!(server.get_ref().1.handshake_kind(), Some(expected), "{:?}", hop.tls);
            // The tickets precede the first reply.
            server.write_u8(1).await.unwrap();
            client.read_u8().await.unwrap();
        }
    }
}
