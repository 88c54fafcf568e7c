//! The disk, and the copies on other hosts.

use std::thread::scope;

use super::day::*;
use crate::support::sink::{Action, Sink, SinkOptions, Step};
use crate::support::smtp::Smtp;
use crate::support::{eventually, free_address};

const MIB: usize = 1 << 20;
/// Large messages go to the disk while they arrive from this size on.
const EARLY_WRITES: (&str, &str) = ("fresh_message_bytes_max", "65536");

/// Offers the same message until it is deferred. Returns how often it was accepted.
fn fill(day: &Day, to: &[String], text: &[u8]) -> usize {
    let mut client = day.stranger();
    (0..5000).take_while(|_| offer(&mut client, JUNK, to, text)).count()
}

#[test]
fn spool_with_envelopes_for_a_server_that_is_down() {
    let (day, server) = (Day::on_disks(&[], &[32; 3]), free_address());
    day.add_hostile([server.to_string()], "");
    let to = long_envelope("h0.test", day.choose(300..=460));
    let accepted = fill(&day, &to, &text(day.choose(0..=2000)));
    println!("{accepted} messages were accepted");
    // A small message would still fit into the last segment of a full disk.
    day.assert_delivers(0, &[JANE], &text(2 * MIB));
    day.assert_good_customer_is_served();
    day.assert_named("spool", "customer hostile");
    let server = Sink::with(SinkOptions { listen: Some(server), ..SinkOptions::default() });
    server.await_count(accepted, PATIENCE);
}

#[test]
fn spool_with_unfinished_messages_for_the_good_customer() {
    let day = Day::on_disks(&[EARLY_WRITES], &[64; 3]);
    let open = |_| {
        let mut client = day.stranger();
        begin(&mut client, JUNK, JANE, &text(day.choose(MIB / 2..=MIB)));
        client
    };
    let _open: Vec<Smtp> = (0..day.choose(40..=60)).map(open).collect();
    day.assert_named("spool", STRANGER);
    day.assert_good_customer_is_served();
}

#[test]
fn spool_with_bounces_that_cannot_be_delivered() {
    let day = Day::on_disks(&[], &[32; 3]);
    let (mut client, text) =
        (day.stranger(), [long_header(day.choose(20_000..=32_000)), text(0)].concat());
    let refused =
        "mxfleet_dsns_total{kind=\"failed\",outcome=\"suppressed\",reason=\"share_full\"}";
    for at in (0..2000).take_while(|at| at % 10 > 0 || day.mx1().metric(refused) == 0.0) {
        let from = format!("a@s{}.junk.test", 1 + at % SILENT_SERVERS as usize);
        assert!(offer(&mut client, &from, &[format!("nobody{at}@good.test")], &text), "{at}");
    }
    day.assert_good_customer_is_served();
    day.assert_named("spool", STRANGER);
    assert_eq!(day.friend(0).deliver(FRIEND, &["nobody@good.test"], &text).code, 250);
    day.await_outside_mail(FRIEND, "nobody@good.test");
}

/// Sends the good customer more mail than the disk holds, and calls `pin` before each segment.
fn pass_mail(day: &Day, mut pin: impl FnMut(usize)) {
    for round in 0..day.choose(30..=36) {
        pin(round);
        day.assert_delivers(0, &[JANE], &text(MIB));
    }
    day.assert_good_customer_is_served();
}

#[test]
fn segments_pinned_by_slow_senders() {
    let (day, mut open) = (Day::on_disks(&[EARLY_WRITES], &[30]), Vec::new());
    pass_mail(&day, |_| {
        let mut client = day.stranger();
        begin(&mut client, JUNK, JANE, &text(day.choose(70_000..=100_000)));
        open.push(client);
    });
}

#[test]
fn segments_pinned_by_a_slow_server() {
    let day = Day::on_disks(&[("fresh_cache_bytes_max", "0"), EARLY_WRITES], &[30]);
    let hang = |step: &Step<'_>| {
        if matches!(step, Step::Data) {
            std::thread::park();
        }
        Action::Default
    };
    let servers: Vec<Sink> = (0..36).map(|_| Sink::scripted(hang)).collect();
    day.add_hostile(servers.iter().map(Sink::route), "");
    let mut client = day.stranger();
    pass_mail(&day, |round| {
        assert!(offer(&mut client, JUNK, &[format!("a@h{round}.test")], &text(70_000)));
    });
}

#[test]
fn held_copies_from_a_host_with_a_larger_disk() {
    let day = Day::on_disks(&[], &[256, 24, 24]);
    day.add_hostile([free_address().to_string()], "");
    fill(&day, &["a@h0.test".to_owned()], &text(day.choose(200_000..=900_000)));
    day.assert_good_customer_is_served();
    day.assert_named("held_copies", "customer hostile");
    // The copies that no host takes must not keep the repair from those of other customers.
    let copies = || day.mx1().metric("mxfleet_message_copies_total{event=\"stored\"}");
    day.set("spool.copies", "off");
    assert_eq!(day.friend(0).deliver(FRIEND, &["jane@down.test"], &text(0)).code, 250);
    let before = copies();
    day.set("spool.copies", "prefer");
    eventually("the good customer's copy", PATIENCE, || copies() > before);
}

#[test]
fn copies_in_flight_of_a_burst_of_large_messages() {
    let day = Day::start(&[]);
    day.add_hostile([free_address().to_string()], "");
    let (count, large) = (day.choose(24..=32), text(day.choose(3 * MIB..=4 * MIB)));
    scope(|threads| {
        for _ in 0..count {
            threads.spawn(|| {
                let mut client = day.stranger();
                client.set_timeout(PATIENCE);
                assert!(offer(&mut client, JUNK, &["a@h0.test".to_owned()], &large));
            });
        }
        eventually("the burst", PATIENCE, || day.mx1().queued() > 0);
        day.assert_delivers(0, &[JANE], &large);
    });
    day.assert_good_customer_is_served();
    assert_eq!(day.mx1().metric("mxfleet_messages_accepted_without_copy_total"), 0.0);
}
