//! The resolver with name servers that misbehave.

use std::collections::HashMap;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::{A, CNAME, MX, TXT};
use test_servers::dns::{Protocol, Respond, Zone, answer, serve, serve_by};

use super::*;

fn a(last: u8) -> RData {
    RData::A(A::new(192, 0, 2, last))
}

fn zones() -> HashMap<String, Zone> {
    let long = (0..40).map(|n| RData::TXT(TXT::try_from(format!("{n:0100}")).unwrap())).collect();
    HashMap::from(
        [
            ("mail_1.acme.test", Zone::Has(vec![a(1)])),
            ("long.acme.test", Zone::Has(long)),
            (
                "acme.test",
                Zone::Has(vec![RData::MX(MX::new(10, name::parse(r"a\032b.acme.test").unwrap()))]),
            ),
            (r"a\032b.acme.test", Zone::Has(vec![a(2)])),
            (
                "alias.acme.test",
                Zone::Has(vec![RData::CNAME(CNAME(name::parse("mail_1.acme.test").unwrap()))]),
            ),
        ]
        .map(|(name, zone)| (name.to_owned(), zone)),
    )
}

fn dns(servers: &[SocketAddr], timeout: Duration) -> Dns {
    Dns::new(servers, &Limits { dns_timeout: timeout, ..Limits::default() })
}

fn with_code(query: Message, code: ResponseCode) -> Option<Vec<u8>> {
    let mut response = query.into_response();
    response.metadata.response_code = code;
    response.to_vec().ok()
}

/// Servers that cannot answer.
const BROKEN: &[(&str, Respond)] = &[
    ("SERVFAIL", |_, query, _| with_code(query, ResponseCode::ServFail)),
    ("REFUSED", |_, query, _| with_code(query, ResponseCode::Refused)),
    ("NOTIMP", |_, query, _| with_code(query, ResponseCode::NotImp)),
    ("FORMERR", |_, query, _| with_code(query, ResponseCode::FormErr)),
    ("no recursion", |_, query, _| with_code(query, ResponseCode::NoError)),
    ("no answer", |_, _, _| None),
    ("garbage", |_, query, _| Some([&query.id.to_be_bytes()[..], b"garbage"].concat())),
    ("another question", |zones, mut query, _| {
        query.queries[0].set_name(name::parse("alias.acme.test").unwrap());
        answer(zones, query)?.to_vec().ok()
    }),
    ("truncated without TCP", |zones, query, protocol| {
        let mut response = answer(zones, query)?;
        response.metadata.truncation = true;
        (protocol == Protocol::Udp).then(|| response.to_vec().unwrap())
    }),
];

#[tokio::test]
async fn the_next_name_server_is_asked_if_one_fails() {
    let (good, _) = serve(zones()).await;
    let closed = ("closed port", "127.0.0.1:1".parse().unwrap());
    let mut broken = vec![closed];
    for (what, respond) in BROKEN {
        broken.push((what, serve_by(zones(), *respond).await.0));
    }
    for (what, bad) in broken {
        for servers in [[bad, good], [good, bad]] {
            let dns = dns(&servers, Duration::from_secs(3));
            let found = dns.addresses("mail_1.acme.test").await;
            assert_eq!(found.unwrap(), ["192.0.2.1".parse::<IpAddr>().unwrap()], "{what}");
            assert!(dns.addresses("missing.acme.test").await.unwrap().is_empty(), "{what}");
        }
        let error =
            dns(&[bad], Duration::from_millis(100)).txt_records("acme.test").await.unwrap_err();
        let is_silence = ["closed port", "no answer", "truncated without TCP"].contains(&what);
        assert_eq!(error.is_silence, is_silence, "{what}: {error}");
    }
}

#[tokio::test]
async fn a_name_server_that_ignores_ipv6_delays_no_mail() {
    let (server, asked) = serve_by(zones(), |zones, query, _| {
        let is_ignored = query.queries[0].query_type() == RecordType::AAAA;
        (!is_ignored).then(|| answer(zones, query).unwrap().to_vec().unwrap())
    })
    .await;
    let dns = dns(&[server], Duration::from_hours(1));
    let first = tokio::time::timeout(Duration::from_secs(30), dns.addresses("mail_1.acme.test"));
    assert_eq!(first.await.unwrap().unwrap().len(), 1);
    let second = dns.addresses("mail_1.acme.test").now_or_never();
    assert_eq!(second.expect("only the first lookup waits").unwrap().len(), 1);
    assert!(asked.load(Ordering::Relaxed) <= 3);
}

#[tokio::test]
async fn a_truncated_answer_is_repeated_over_tcp() {
    let (server, _) = serve_by(zones(), |zones, query, protocol| {
        let mut response = answer(zones, query)?;
        response.metadata.truncation = protocol == Protocol::Udp;
        let bytes = response.to_vec().unwrap();
        // A server may cut within a record.
        Some(if protocol == Protocol::Udp { bytes[..bytes.len().min(512)].to_vec() } else { bytes })
    })
    .await;
    let texts = dns(&[server], Duration::from_secs(3)).txt_records("long.acme.test").await.unwrap();
    assert_eq!((texts.len(), texts[7].len()), (40, 100));
}

#[tokio::test]
async fn names_may_contain_any_byte() {
    let (server, _) = serve(zones()).await;
    let dns = dns(&[server], Duration::from_secs(3));
    let exchangers = dns.mx_records("ACME.test.").await.unwrap();
    assert_eq!(exchangers, [(10, r"a\032b.acme.test".to_owned())]);
    assert_eq!(dns.addresses(&exchangers[0].1).await.unwrap().len(), 1);
}

#[tokio::test]
async fn the_target_of_an_alias_is_looked_up_if_it_is_missing() {
    let (server, _) = serve_by(zones(), |zones, query, _| {
        let mut response = answer(zones, query)?;
        response.answers.truncate(1);
        response.to_vec().ok()
    })
    .await;
    let dns = dns(&[server], Duration::from_secs(3));
    let (aliases, addresses) = dns.aliases_and_addresses("alias.acme.test").await.unwrap();
    assert!(aliases.contains(&"mail_1.acme.test".to_owned()));
    assert_eq!(addresses, ["192.0.2.1".parse::<IpAddr>().unwrap()]);
}

#[tokio::test]
async fn new_name_servers_are_used_at_once() {
    let (old, _) = serve(HashMap::new()).await;
    let (new, _) = serve(zones()).await;
    let dns = dns(&[old], Duration::from_secs(3));
    assert!(dns.addresses("mail_1.acme.test").await.unwrap().is_empty());
    dns.configure(&[new]);
    assert_eq!(dns.addresses("mail_1.acme.test").await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_client_without_a_working_reverse_zone_is_looked_up_once() {
    let broken = HashMap::from([("7.2.0.192.in-addr.arpa".to_owned(), Zone::ServFail)]);
    let (server, queries) = serve(broken).await;
    let dns = dns(&[server], Duration::from_secs(3));
    let ip = "192.0.2.7".parse().unwrap();
    assert!(dns.confirmed_name(ip).await.is_err());
    let asked = queries.load(Ordering::Relaxed);
    assert!(dns.confirmed_name(ip).await.is_err());
    assert!(asked > 0 && queries.load(Ordering::Relaxed) == asked, "{asked} queries");
}

#[tokio::test]
async fn tcp_is_used_if_udp_is_blocked() {
    let (server, _) = serve_by(zones(), |zones, query, protocol| {
        (protocol == Protocol::Tcp).then(|| answer(zones, query).unwrap().to_vec().unwrap())
    })
    .await;
    let found = dns(&[server], Duration::from_secs(1)).addresses("mail_1.acme.test").await;
    assert_eq!(found.unwrap().len(), 1);
}

#[tokio::test]
async fn a_longer_answer_over_udp_is_requested_if_tcp_is_silent() {
    let (server, _) = serve_by(zones(), |zones, query, protocol| {
        let is_short = query.edns.is_none();
        let mut response = answer(zones, query)?;
        response.metadata.truncation = is_short;
        (protocol == Protocol::Udp).then(|| response.to_vec().unwrap())
    })
    .await;
    let texts =
        dns(&[server], Duration::from_secs(10)).txt_records("long.acme.test").await.unwrap();
    assert_eq!(texts.len(), 40);
}

#[tokio::test]
async fn a_name_without_an_answer_is_not_looked_up_each_time() {
    let mut zones = zones();
    zones.insert("dead.acme.test".to_owned(), Zone::Silent);
    let (server, asked) = serve(zones).await;
    let dns = dns(&[server], Duration::from_millis(300));
    assert!(dns.addresses("dead.acme.test").await.unwrap_err().is_silence);
    let before = asked.load(Ordering::Relaxed);
    tokio::time::sleep(FAILURE_TTL).await;
    assert!(dns.addresses("dead.acme.test").await.unwrap_err().is_silence);
    assert_eq!(asked.load(Ordering::Relaxed), before);
}

#[tokio::test]
async fn an_outage_of_the_name_servers_is_forgotten_soon() {
    let (server, asked) = serve_by(zones(), |_, _, _| None).await;
    let dns = dns(&[server], Duration::from_millis(300));
    dns.addresses("mail_1.acme.test").await.unwrap_err();
    let before = asked.load(Ordering::Relaxed);
    tokio::time::sleep(FAILURE_TTL).await;
    dns.addresses("mail_1.acme.test").await.unwrap_err();
    assert!(asked.load(Ordering::Relaxed) > before);
}

#[tokio::test]
async fn a_name_that_timed_out_before_is_looked_up_in_the_background() {
    let mut zones = zones();
    zones.insert("dead.acme.test".to_owned(), Zone::Silent);
    let (server, asked) = serve(zones).await;
    let dns = dns(&[server], Duration::from_secs(10));
    let timed_out_before = |name: &str| {
        let key = (name::parse(name).unwrap(), RecordType::A);
        let (name, why) = (name.to_owned(), "an earlier timeout".to_owned());
        let error = LookupError { name, why, is_silence: true, is_slow_name: true };
        dns.cache.as_ref().unwrap().insert(
            dns.servers.list(),
            key,
            Err(error.clone()),
            Duration::ZERO,
        );
        error
    };
    let earlier = timed_out_before("dead.acme.test");
    assert_eq!(dns.records("dead.acme.test", RecordType::A).await, Err(earlier));
    timed_out_before("mail_1.acme.test");
    let recovery = async { while dns.records("mail_1.acme.test", RecordType::A).await.is_err() {} };
    tokio::time::timeout(Duration::from_secs(30), recovery).await.unwrap();
    assert!(asked.load(Ordering::Relaxed) >= 2, "both names are looked up again");
}

fn large_text(bytes: usize) -> Zone {
    Zone::Has(vec![RData::TXT(TXT::try_new(std::iter::repeat_n(&b"x"[..], bytes / 2)).unwrap())])
}

#[tokio::test]
async fn the_cache_has_a_budget_of_bytes() {
    let names: Vec<String> = (0..100).map(|n| format!("n{n}.test")).collect();
    let zones = names.iter().map(|name| (name.clone(), large_text(20_000))).collect();
    let (server, _) = serve(zones).await;
    let dns = Dns::new(&[server], &Limits { dns_cache_bytes_max: 200_000, ..Limits::default() });
    for name in &names {
        assert_eq!(dns.txt_records(name).await.unwrap(), ["x".repeat(10_000)]);
    }
    let mut cached = 0;
    for name in &names {
        cached += usize::from(dns.cache_only().txt_records(name).await.is_ok());
    }
    assert!((1..=10).contains(&cached), "{cached}");
}

#[tokio::test]
async fn an_answer_that_is_too_large_is_an_error() {
    let (server, _) = serve(HashMap::from([("a.test".to_owned(), large_text(60_000))])).await;
    let error = dns(&[server], Duration::from_secs(30)).txt_records("a.test").await.unwrap_err();
    assert!(error.why.contains("larger than") && !error.is_silence, "{error}");
}

#[tokio::test]
async fn a_loop_of_aliases_and_an_impossible_name_have_no_records() {
    let (server, _) = serve_by(HashMap::new(), |_, query, _| {
        let name = query.queries[0].name().clone();
        let mut response = query.into_response();
        let alias = RData::CNAME(CNAME(name.clone()));
        response.add_answer(hickory_proto::rr::Record::from_rdata(name, 60, alias));
        response.to_vec().ok()
    })
    .await;
    let dns = dns(&[server], Duration::from_secs(30));
    assert_eq!(dns.txt_records("loop.test").await, Ok(Vec::new()));
    assert_eq!(dns.exists("loop.test").await, Ok(true));
    assert_eq!(dns.exists(&format!("{}.test", "a".repeat(64))).await, Ok(false));
}

#[tokio::test]
async fn only_few_lookups_go_on_when_nobody_waits() {
    let dns = Dns::new(&[], &Limits { dns_background_lookups_max: 3, ..Limits::default() });
    let running = Arc::new(());
    for _ in 0..10 {
        let held = Arc::clone(&running);
        let endless = async move {
            std::future::pending::<()>().await;
            drop(held);
        };
        assert_eq!(dns.wait_at_most(Duration::ZERO, endless).await, None);
    }
    assert_eq!(Arc::strong_count(&running), 1 + 3);
    assert_eq!(dns.wait_at_most(Duration::ZERO, async { 7 }).await, Some(7));
}
