//! What a host spends before it has accepted a message.

use super::day::*;
use super::world::Filter;
use crate::support::smtp::Smtp;
use crate::support::{SOON, eventually};

#[test]
fn sessions_that_stay_idle() {
    let day = Day::start(&[("sessions_max", "60"), ("sessions_per_network_max", "10")]);
    let _idle: Vec<Smtp> = (0..day.choose(80..=300)).map(|_| day.knock()).collect();
    day.assert_good_customer_is_served();
    day.assert_named("sessions", STRANGER);
}

#[test]
fn envelope_memory_in_open_transactions() {
    let day = Day::start(&[("all_envelopes_bytes_max", "524288")]);
    let open = |_| {
        let mut client = day.stranger();
        let to = long_envelope("good.test", day.choose(100..=460));
        assert!(send_envelope(&mut client, JUNK, &to).is_none_or(|reply| reply.code == 452));
        client
    };
    let _open: Vec<Smtp> = (0..day.choose(30..=40)).map(open).collect();
    let list: Vec<String> = (0..100).map(|at| format!("colleague{at}@good.test")).collect();
    day.assert_delivers(0, &list.iter().map(String::as_str).collect::<Vec<_>>(), &text(100));
    day.assert_good_customer_is_served();
    day.assert_named("envelope_memory", STRANGER);
}

#[test]
fn header_memory_in_unfinished_messages() {
    let day = Day::start(&[("all_headers_bytes_max", "1048576")]);
    let open = |_| {
        let mut client = day.stranger();
        begin(&mut client, JUNK, JANE, &long_header(day.choose(100_000..=250_000)));
        client
    };
    let _open: Vec<Smtp> = (0..day.choose(30..=40)).map(open).collect();
    day.assert_named("header_memory", STRANGER);
    day.assert_delivers(0, &[JANE], &[long_header(240_000), text(100)].concat());
    day.assert_good_customer_is_served();
}

#[test]
fn dns_lookups_that_get_no_answer() {
    let limits =
        [("authentication_parallel_lookups_max", "8"), ("authentication_timeout", "\"1m\"")];
    let day = Day::start(&limits);
    let open = |at| {
        let (mut client, from) = (day.stranger(), format!("a@d{at}.slow.test"));
        begin(&mut client, &from, JANE, format!("From: {from}\r\n\r\n.\r\n").as_bytes());
        client
    };
    let _open: Vec<Smtp> = (0..day.choose(50..=200)).map(open).collect();
    day.assert_good_customer_is_served();
    let mut mail = day.good.received().into_iter().filter(|mail| mail.from() == FRIEND);
    assert!(mail.all(|mail| String::from_utf8_lossy(&mail.text).contains("spf=pass")));
    day.assert_named("dns_lookups", STRANGER);
}

#[test]
fn callouts_to_silent_servers() {
    let day = Day::start(&[("all_callout_connections_max", "8")]);
    let count = day.choose(10..=40);
    day.add_hostile(day.silent_routes(count), "verify = \"callout\"");
    day.mx1().admin(&["domain", "set", "good.test", "--verify", "callout"]);
    let ask = |at| {
        let mut client = day.stranger();
        client.send(format!("MAIL FROM:<{JUNK}>\r\nRCPT TO:<a@h{at}.test>\r\n").as_bytes());
        client
    };
    let _open: Vec<Smtp> = (0..count).map(ask).collect();
    day.assert_named("callouts", "customer hostile");
    assert_eq!(day.friend(0).deliver(FRIEND, &["nobody@good.test"], &text(0)).code, 550);
    day.assert_good_customer_is_served();
}

/// Sends junk on which `filter` gets stuck, and waits until `stuck` messages have reached it.
fn occupy(day: &Day, filter: &Filter, stuck: usize) -> Vec<Smtp> {
    let open = |_| {
        let mut client = day.stranger();
        client.send(format!("MAIL FROM:<{JUNK}>\r\nRCPT TO:<{JANE}>\r\n").as_bytes());
        client.send(b"BDAT 14 LAST\r\nSubject: x\r\n\r\n");
        client
    };
    let open = (0..day.choose(20..=60)).map(open).collect();
    eventually("junk in the filter", SOON, || filter.stuck() >= stuck);
    open
}

#[test]
fn filter_calls_that_hang_in_a_milter() {
    let (day, filter) = (Day::start(&[("milter_sessions_max", "8")]), Filter::milter(0));
    day.set("filter.milters", &format!("inet:{}", filter.address));
    let _open = occupy(&day, &filter, 4);
    day.assert_good_customer_is_served();
    day.assert_named("filter_calls", STRANGER);
}

#[test]
fn filter_calls_that_hang_in_rspamd() {
    let (day, filter) = (Day::start(&[("rspamd_checks_max", "8")]), Filter::rspamd(8));
    day.set("filter.rspamd", &format!("http://{}", filter.address));
    let _open = occupy(&day, &filter, 4);
    day.assert_good_customer_is_served();
    day.assert_named("filter_calls", STRANGER);
}

#[test]
fn filter_memory_for_bodies_that_never_end() {
    let day = Day::start(&[("filter_body_bytes_max", "67108864")]);
    let filter = Filter::milter(day.choose(3_500_000..=4_000_000));
    day.set("filter.milters", &format!("inet:{}", filter.address));
    let _open = occupy(&day, &filter, 1);
    day.assert_named("filter_memory", STRANGER);
    day.assert_good_customer_is_served();
}
