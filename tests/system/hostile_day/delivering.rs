//! The connections to other servers, and the work that follows their replies.

use std::thread::scope;

use super::day::*;

const FEW_CONNECTIONS: (&str, &str) = ("outbound_connections_max", "24");

/// Waits until the stranger's `count` messages to unknown recipients have failed.
fn await_failures(day: &Day, count: usize) {
    let sent = "mxfleet_dsns_total{kind=\"failed\",outcome=\"sent\",reason=\"\"}";
    crate::support::eventually("the bounces", PATIENCE, || day.mx1().metric(sent) >= count as f64);
}

#[test]
fn connections_for_bounces_to_silent_servers() {
    let day = Day::start(&[FEW_CONNECTIONS]);
    let (mut client, domains) = (day.stranger(), day.choose(30..=SILENT_SERVERS.into()));
    let count = domains * day.choose(1..=3);
    for at in 0..count {
        let from = format!("a@s{}.junk.test", 1 + at % domains);
        assert!(offer(&mut client, &from, &[format!("nobody{at}@good.test")], &text(0)));
    }
    await_failures(&day, count);
    day.assert_good_customer_is_served();
    day.assert_named("connections", "bounces");
}

#[test]
fn connections_to_the_silent_servers_of_a_customer() {
    let day = Day::start(&[FEW_CONNECTIONS]);
    let (mut client, domains) = (day.stranger(), day.choose(30..=60));
    day.add_hostile(day.silent_routes(domains), "");
    let to: Vec<String> = (0..domains).map(|at| format!("a@h{at}.test")).collect();
    for _ in 0..day.choose(1..=5) {
        assert!(offer(&mut client, JUNK, &to, &text(0)));
    }
    day.assert_good_customer_is_served();
    day.assert_named("connections", "customer hostile");
}

#[test]
fn results_whose_report_waits_for_dns() {
    let day = Day::start(&[("results_waiting_max", "4")]);
    scope(|threads| {
        for at in 0..day.choose(20..=40) {
            let (mut client, to) = (day.stranger(), [format!("nobody{at}@good.test")]);
            threads.spawn(move || offer(&mut client, &format!("a@d{at}.slow.test"), &to, &text(0)));
        }
    });
    day.assert_named("results", STRANGER);
    assert_eq!(day.friend(0).deliver(FRIEND, &["nobody@good.test"], &text(0)).code, 250);
    day.await_outside_mail(FRIEND, "nobody@good.test");
    day.assert_good_customer_is_served();
}

#[test]
fn results_of_expired_mail_whose_report_waits_for_dns() {
    let day = Day::start(&[("authentication_timeout", "\"9s\"")]);
    day.add_hostile([crate::support::free_address().to_string()], "");
    scope(|threads| {
        for at in 0..day.choose(150..=200) {
            let (mut client, to) = (day.stranger(), ["a@h0.test".to_owned()]);
            threads.spawn(move || offer(&mut client, &format!("a@d{at}.slow.test"), &to, &text(0)));
        }
    });
    day.assert_good_customer_is_served();
    day.set("queue.lifetime", "1s");
    day.await_outside_mail(FRIEND, "jane@down.test");
}

#[test]
fn bounce_budgets_and_a_long_list_of_former_employees() {
    let day = Day::start(&[]);
    day.set("bounce.budget", "3/1h");
    let domains = day.choose(4..=12);
    day.add_hostile(vec![day.good.route(); domains], "");
    let mut client = day.stranger();
    for at in 0..day.choose(10..=30) {
        assert!(offer(&mut client, JUNK, &[format!("nobody{at}@good.test")], &text(0)));
    }
    let member = |at: usize| format!("nobody{at}@h{}.test", at % domains);
    let list: Vec<String> = (0..day.choose(150..=400)).map(member).collect();
    assert!(offer(&mut day.friend(0), FRIEND, &list, &text(0)));
    let bounce = day.await_outside_mail(FRIEND, "Final-Recipient");
    assert_eq!(bounce.matches("Final-Recipient").count(), list.len(), "one bounce names all");
    day.assert_good_customer_is_served();
}

#[test]
fn connections_to_the_silent_second_routes_of_a_customer() {
    let day = Day::start(&[FEW_CONNECTIONS]);
    let (mut client, domains) = (day.stranger(), day.choose(15..=30));
    let routes = day.silent_routes(2 * domains);
    day.add_hostile(routes[..domains].to_vec(), "");
    let mut to = Vec::new();
    for (at, route) in routes[domains..].iter().enumerate() {
        let domain = format!("h{at}.test");
        day.mx1().admin(&["domain", "set", &domain, "--second-route", route]);
        day.mx1().admin(&["domain", "recipients", &domain, "--second", "--add", "b"]);
        to.extend(["a", "b"].map(|local| format!("{local}@{domain}")));
    }
    assert!(offer(&mut client, JUNK, &to, &text(0)));
    day.assert_good_customer_is_served();
    day.assert_named("connections", "customer hostile");
}
