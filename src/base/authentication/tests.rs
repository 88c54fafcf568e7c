//! Messages that dkimpy has signed, with a local DNS server.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use data_encoding::BASE64;
use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::{A, MX, PTR, TXT};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::{Command, Request, Route};
use mxfleet_util::UnixTime;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use test_servers::dns::{Zone, serve};

use super::*;
use crate::smtp::authentication::Signature;

const MESSAGE: &str = "From: <a@acme.test>\r\nTo: <b@bravo.test>\r\nSubject: hello  \r\n there\r\n\
    Date: Mon, 24 Nov 2025 16:00:01 +0000\r\n\r\n.dots\r\n\r\nbody  of \t two lines \r\n\r\n\r\n";

fn txt(text: &str) -> Zone {
    Zone::Has(vec![RData::TXT(TXT::try_new(text.as_bytes().chunks(200)).unwrap())])
}

struct World {
    authenticator: Authenticator,
    asked: Arc<AtomicUsize>,
}

impl World {
    async fn with(zones: Vec<(String, Zone)>, limits: Limits) -> Self {
        let mut state = State::default();
        let (id, name) = ("acme".to_owned(), "acme.test".to_owned());
        let (contacts, status) = (Vec::new(), CustomerStatus::Active);
        let customer = Customer { id: id.clone(), name: String::new(), contacts, status };
        let domain = Domain::new(&name, &id, Route::Mx);
        let commands = [
            Command::Customer(CustomerCommand::Add(customer)),
            Command::Domain(DomainCommand::Add(domain)),
        ];
        for (id, command) in (1..).zip(commands) {
            let request = Request::new(id.into(), "test", UnixTime::from_ms(1), command);
            state.apply(id, &request).unwrap();
        }
        let (server, asked) = serve(zones.into_iter().collect::<HashMap<_, _>>()).await;
        let dns = Dns::new(&[server], &limits);
        let limits = Arc::new(limits);
        let authenticator = Authenticator::new(state, dns, "mx1.relay.test", limits);
        Self { authenticator, asked }
    }

    async fn new(zones: Vec<(String, Zone)>) -> Self {
        Self::with(zones, Limits::default()).await
    }

    /// Check a text, passed in pieces of `size`.
    async fn check_in(&self, text: &str, ip: &str, from: &str, size: usize) -> Authentication {
        let sender = address(from);
        let mut evidence = self.authenticator.evidence(&sender);
        text.as_bytes().chunks(size).for_each(|piece| evidence.feed(piece));
        let client = Client { ip: ip.parse().unwrap(), helo: "client.test" };
        self.authenticator.check(evidence, client, Some(&sender)).await
    }

    /// The result of the first signature.
    async fn dkim(&self, text: &str) -> Finding {
        self.check(&on_the_wire(text), "192.0.2.9", "a@nowhere.test").await.dkim[0].result
    }

    async fn check(&self, text: &str, ip: &str, from: &str) -> Authentication {
        self.check_in(text, ip, from, 4096).await
    }
}

fn address(text: &str) -> Address {
    Address::parse(text, true).unwrap()
}

fn recipient(notify: Option<crate::smtp::Notify>) -> Recipient {
    Recipient { notify, ..Recipient::new(address("b@bravo.test")) }
}

fn on_the_wire(text: &str) -> String {
    text.replace("\r\n.", "\r\n..")
}

/// Options of dkimpy.
const RELAXED: &str = "canonicalize=(b'relaxed', b'relaxed')";
const SIMPLE: &str = "canonicalize=(b'simple', b'simple')";
const SEED: [u8; 32] = [7; 32];

/// The DNS record of the key, with these tags.
fn key(tags: &str) -> Zone {
    let pair = Ed25519KeyPair::from_seed_unchecked(&SEED).unwrap();
    txt(&format!("v=DKIM1; k=ed25519; {tags} p={}", BASE64.encode(pair.public_key().as_ref())))
}

/// The field with a signature of [`MESSAGE`] that dkimpy has made for `domain` with these options.
fn signature(domain: &str, options: &str) -> String {
    let samples = include_str!("../../../tests/data/dkim/signatures.json");
    let samples: serde_json::Value = serde_json::from_str(samples).unwrap();
    assert_eq!(samples["message"], MESSAGE);
    let field = samples["signatures"][format!("{domain} {options}")].as_str();
    field.expect("a signature that tests/data/dkim/sign.py has made").to_owned()
}

/// The message with a signature of acme.test.
fn signed(options: &str) -> String {
    signature("acme.test", options) + MESSAGE
}

fn acme_key() -> (String, Zone) {
    ("s._domainkey.acme.test".to_owned(), key(""))
}

#[tokio::test]
async fn spf_confirms_allowed_clients() {
    let world = World::new(vec![
        ("acme.test".into(), txt("v=spf1 ip4:192.0.2.1 ?ip4:192.0.2.2 ~ip4:192.0.2.3 -all")),
        ("xn--bcher-kva.test".into(), txt("v=spf1 include:acme.test -all")),
        ("broken.test".into(), txt("v=spf1 include:nowhere.test -all")),
        ("down.test".into(), Zone::ServFail),
    ])
    .await;
    for (ip, from, expected) in [
        ("192.0.2.1", "a@acme.test", Finding::Pass),
        ("192.0.2.1", "a@ACME.test", Finding::Pass),
        ("192.0.2.1", "jürgen@bücher.test", Finding::Pass),
        ("192.0.2.2", "a@acme.test", Finding::Neutral),
        ("192.0.2.3", "a@acme.test", Finding::SoftFail),
        ("192.0.2.4", "a@acme.test", Finding::Fail),
        ("2001:db8::1", "a@acme.test", Finding::Fail),
        ("192.0.2.1", "a@sub.acme.test", Finding::None),
        ("192.0.2.1", "a@broken.test", Finding::PermError),
        ("192.0.2.1", "a@down.test", Finding::TempError),
    ] {
        let found = world.check(MESSAGE, ip, from).await;
        assert_eq!(found.spf, expected, "{ip} {from}");
        assert_eq!(found.confirms_sender(address(from).domain()), expected == Finding::Pass);
        assert!(found.dkim.is_empty() && found.by == "mx1.relay.test");
    }
}

#[tokio::test]
async fn a_signature_fails_if_anything_was_changed() {
    let world = World::new(vec![acme_key(), ("acme.test".into(), txt("v=spf1 -all"))]).await;
    for form in [RELAXED, SIMPLE] {
        let signed = on_the_wire(&signed(form));
        assert!(signed.contains("\r\n..dots"));
        for size in [1, 2, 3, 7, 100, signed.len()] {
            let found = world.check_in(&signed, "192.0.2.9", "a@acme.test", size).await;
            let expected =
                vec![Signature { result: Finding::Pass, domain: "acme.test".to_owned() }];
            assert_eq!(found.dkim, expected, "{form:?} in pieces of {size}");
            assert!(found.confirms_sender("acme.test") && found.confirms_sender("sub.acme.test"));
            assert!(!found.confirms_sender("bravo.test") && !found.has_spf_pass());
        }
        for (a, b) in [("hello", "hallo"), ("body", "bodies"), ("..dots", "..dot")] {
            let changed = signed.replacen(a, b, 1);
            assert_ne!(changed, signed);
            let found = world.check(&changed, "192.0.2.9", "a@acme.test").await;
            assert_eq!(found.dkim[0].result, Finding::Fail, "{form:?} {a}");
            assert!(!found.confirms_sender("acme.test"));
        }
    }
}

#[tokio::test]
async fn a_signature_must_follow_the_rules() {
    let world = World::new(vec![acme_key()]).await;
    for (options, expected) in [
        ("more=[(b'zz', b'1'), (b'bx', b'1')]", Finding::Pass),
        ("identity=b'a@sub.acme.test'", Finding::Pass),
        ("include_headers=[b'from', b'from', b'cc', b'dkim-signature']", Finding::Pass),
        ("identity=b'a@xacme.test'", Finding::PermError),
        ("more=[(b'd', b'acme.test')]", Finding::Neutral),
        ("more=[(b'x', b'1000')]", Finding::Neutral),
        ("selector=b'missing'", Finding::PermError),
        // No name server can be asked, and that must not give `temperror`.
        ("selector=b's' * 64", Finding::PermError),
    ] {
        assert_eq!(world.dkim(&signed(options)).await, expected, "{options}");
    }
    let plain = signed("include_headers=[b'from', b'to']");
    for (a, b) in [("h=from", "h=date"), ("a=ed25519-sha256", "a=rsa-sha1")] {
        assert_eq!(world.dkim(&plain.replace(a, b)).await, Finding::PermError, "{b}");
    }
}

#[tokio::test]
async fn a_key_can_restrict_its_use() {
    let signed = signed("identity=b'a@sub.acme.test'");
    for (tags, expected) in [
        ("h=sha1:sha256; s=email; t=y;", Finding::Pass),
        ("s=*;", Finding::Pass),
        ("h=sha1;", Finding::PermError),
        ("s=tlsrpt;", Finding::PermError),
        ("k=ed25519;", Finding::PermError),
        ("t=y:s;", Finding::Fail),
    ] {
        let world = World::new(vec![(acme_key().0, key(tags))]).await;
        assert_eq!(world.dkim(&signed).await, expected, "{tags}");
    }
}

#[tokio::test]
async fn signatures_of_the_author_and_the_sender_are_verified_first() {
    let domains = ["other.test", "list.test", "acme.test"];
    let keys = domains.map(|domain| (format!("s._domainkey.{domain}"), key("")));
    let world = World::new(keys.to_vec()).await;
    let [other, list, acme] = domains.map(|domain| signature(domain, RELAXED));
    let message = format!("DKIM-Signature: nonsense\r\n{}{list}{acme}{MESSAGE}", other.repeat(20));
    let found = world.check(&on_the_wire(&message), "192.0.2.9", "a@list.test").await;
    assert_eq!(found.dkim.len(), Limits::default().authentication_signatures_max);
    assert!(found.confirms_sender("acme.test") && found.confirms_sender("list.test"), "{found:?}");
    // SPF, the domain and its parent for DMARC, and each key.
    assert!(world.asked.load(std::sync::atomic::Ordering::Relaxed) < 20);
}

#[tokio::test]
async fn a_key_that_is_late_concerns_only_its_signature() {
    let message = signature("esp.test", RELAXED) + &signed(RELAXED);
    for authentication_parallel_lookups_max in [0, 1] {
        let zones = vec![acme_key(), ("s._domainkey.esp.test".into(), Zone::Silent)];
        let limits = Limits { authentication_parallel_lookups_max, ..Limits::default() };
        let world = World::with(zones, limits).await;
        let found = world.check(&on_the_wire(&message), "192.0.2.9", "a@acme.test").await;
        let results: Vec<_> = found.dkim.iter().map(|one| (one.result, &*one.domain)).collect();
        assert_eq!(results, [(Finding::Pass, "acme.test"), (Finding::TempError, "esp.test")]);
    }
}

#[tokio::test]
async fn a_long_header_does_not_prevent_dkim_or_dmarc() {
    let zones = vec![acme_key(), ("_dmarc.acme.test".into(), txt("v=DMARC1; p=reject"))];
    let world = World::new(zones).await;
    let fields: String = (0..9000).map(|n| format!("X-{n}: y\r\n")).collect();
    let signed = signed("include_headers=[b'from'] + [b'y-%d' % n for n in range(9000)]");
    for (text, expected) in [(signed.as_str(), Finding::Pass), (MESSAGE, Finding::Fail)] {
        let text = on_the_wire(&format!("{fields}{text}"));
        let found = world.check(&text, "192.0.2.9", "a@nowhere.test").await;
        assert_eq!(found.dmarc.unwrap().result, expected);
    }
}

#[tokio::test]
async fn a_message_above_the_limits_is_not_authentic() {
    let mut zones = vec![acme_key()];
    // Without a limit this needs 111 lookups, and passes at the last.
    let exchangers: Vec<RData> = (0..10)
        .map(|n| RData::MX(MX::new(n, format!("m{n}.acme.test.").parse().unwrap())))
        .collect();
    let record = "v=spf1 mx:a.test mx:b.test mx:c.test mx:d.test mx:e.test mx:f.test +all";
    zones.push(("acme.test".to_owned(), txt(record)));
    for name in ["a", "b", "c", "d", "e", "f"] {
        zones.push((format!("{name}.test"), Zone::Has(exchangers.clone())));
    }
    for n in 0..10 {
        let address = RData::A(A::new(198, 51, 100, n));
        zones.push((format!("m{n}.acme.test"), Zone::Has(vec![address])));
    }
    let world = World::new(zones).await;
    let signed = signed(RELAXED);
    let found = world.check(&on_the_wire(&signed), "192.0.2.9", "a@acme.test").await;
    assert_eq!(found.spf, Finding::PermError);

    let long = format!("X: {}\r\n{signed}", "x".repeat(1 << 20));
    assert_eq!(world.dkim(&long).await, Finding::Neutral);
}

#[tokio::test]
async fn a_signature_for_a_part_of_the_body_counts_only_if_that_is_the_whole_body() {
    let world = World::new(vec![acme_key()]).await;
    let signed = signed("length=True");
    assert!(signed.contains(" l="), "{signed}");
    assert_eq!(world.dkim(&signed).await, Finding::Pass);
    assert_eq!(world.dkim(&format!("{signed}more\r\n")).await, Finding::Fail);
}

#[tokio::test]
async fn slow_dns_servers_of_a_domain_delay_only_its_own_mail() {
    let zones = vec![("slow.test".to_owned(), Zone::Silent)];
    let limits = Limits { authentication_timeout: Duration::from_millis(200), ..Limits::default() };
    let world = World::with(zones, limits).await;
    assert_eq!(world.check(MESSAGE, "192.0.2.1", "a@slow.test").await.spf, Finding::TempError);
    world.authenticator.silence.clone().test().await;
    assert!(!world.authenticator.silence.is_down());
}

#[tokio::test]
async fn no_message_waits_while_our_dns_servers_are_down() {
    let mut world = World::with(Vec::new(), Limits::default()).await;
    // Nothing reads from this socket, so lookups time out.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let dns = Dns::new(&[silent.local_addr().unwrap()], &Limits::default());
    world.authenticator.silence = DnsOutageDetector::new(dns.clone());
    world.authenticator.silence.clone().test().await;
    assert!(world.authenticator.begin_for_stored(&address("a@acme.test")).is_none());
    let text = on_the_wire(&signed(RELAXED));
    let check = world.check(&text, "192.0.2.1", "a@acme.test");
    let found = futures_util::FutureExt::now_or_never(check).unwrap();
    let results = [found.spf, found.dkim[0].result, found.dmarc.unwrap().result];
    assert_eq!(results, [Finding::TempError; 3]);
    // The first reply to any lookup ends it.
    dns.configure(&[serve(HashMap::new()).await.0]);
    dns.mx_records("bravo.test").await.unwrap();
    assert_eq!(world.check(MESSAGE, "192.0.2.1", "a@acme.test").await.spf, Finding::None);
}

#[tokio::test]
async fn messages_that_need_no_result_are_not_checked() {
    let world = World::new(Vec::new()).await;
    let never = recipient(Some(crate::smtp::Notify::NEVER));
    let matters = |sender: Option<&str>, recipients: &[Recipient]| {
        world.authenticator.begin_on_arrival(&sender.map(address), recipients).is_some()
    };
    assert!(matters(Some("a@acme.test"), &[never.clone(), recipient(None)]));
    assert!(!matters(Some("a@acme.test"), &[never]));
    assert!(!matters(Some("a@elsewhere.test"), &[recipient(None)]));
    assert!(!matters(None, &[recipient(None)]));
}

#[tokio::test]
async fn a_client_is_named_only_by_a_host_name_that_leads_back() {
    let name = |text: &str| crate::resolver::name::parse(text).unwrap();
    let host = |ip: [u8; 4]| Zone::Has(vec![RData::A(std::net::Ipv4Addr::from(ip).into())]);
    let called = |text: &str| Zone::Has(vec![RData::PTR(PTR(name(text)))]);
    let zones = [
        ("1.2.0.192.in-addr.arpa", called("out.client.test")),
        ("out.client.test", host([192, 0, 2, 1])),
        ("2.2.0.192.in-addr.arpa", called("out.client.test")),
        ("3.2.0.192.in-addr.arpa", called("a.[192.0.2.1].client.test")),
        ("a.[192.0.2.1].client.test", host([192, 0, 2, 3])),
        ("1.0.0.127.in-addr.arpa", called("local.client.test")),
        ("local.client.test", host([127, 0, 0, 1])),
    ];
    let zones = zones.into_iter().map(|(name, zone)| (name.to_owned(), zone)).collect();
    let world = World::new(zones).await;
    let ask = |ip: &str| world.authenticator.client_name(ip.parse().unwrap());
    assert_eq!(ask("192.0.2.1").await.as_deref(), Some("out.client.test"));
    for other in ["192.0.2.2", "192.0.2.3", "192.0.2.4", "127.0.0.1"] {
        assert_eq!(ask(other).await, None, "{other}");
    }
}

#[tokio::test]
async fn no_lookup_of_a_message_waits_for_the_answer_to_another() {
    let names =
        ["9.2.0.192.in-addr.arpa", "acme.test", "s._domainkey.acme.test", "_dmarc.acme.test"];
    let never = Duration::from_hours(1);
    let limits = Limits { authentication_timeout: never, dns_timeout: never, ..Limits::default() };
    let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let dns = Dns::new(&[silent.local_addr().unwrap()], &limits);
    let authenticator = Authenticator::new(State::default(), dns, "mx1.relay.test", limits.into());
    let (sender, client) =
        (address("a@acme.test"), Client { ip: [192, 0, 2, 9].into(), helo: "client.test" });
    let mut evidence = authenticator.evidence(&sender);
    evidence.feed(on_the_wire(&signed(RELAXED)).as_bytes());
    let all_asked = async {
        let (mut missing, mut packet) = (BTreeSet::from(names), [0; 512]);
        while !missing.is_empty() {
            let length = silent.recv(&mut packet).await.unwrap();
            let query = hickory_proto::op::Message::from_vec(&packet[..length]).unwrap();
            missing.remove(&*crate::resolver::name::to_text(query.queries[0].name()));
        }
    };
    tokio::select! {
        _ = authenticator.resolve_client_and_prefetch(&mut evidence, client, Some(&sender)) => panic!("nobody answers"),
        asked = timeout(never / 60, all_asked) => asked.unwrap(),
    }
}
