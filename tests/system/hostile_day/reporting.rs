//! What tells people of failures: incidents, notifications and the trace.

use std::net::TcpListener;

use super::day::*;
use crate::support::fixtures::incidents::incident;
use crate::support::{SOON, eventually, free_address};

/// Sends one message to each of the hostile customer's `domains`.
fn write_to_all(day: &Day, domains: usize) {
    let (mut client, all) = (day.stranger(), (0..domains).map(|at| format!("a@h{at}.test")));
    for to in all.collect::<Vec<_>>().chunks(20) {
        assert!(offer(&mut client, JUNK, to, &text(0)));
    }
}

#[test]
fn incidents_of_thousands_of_domains() {
    let day = Day::start(&[("probe_pause_max", "\"10s\"")]);
    let domains = day.choose(5000..=5200);
    day.add_hostile(vec![free_address().to_string(); domains], "");
    write_to_all(&day, domains);
    // The table is as full as it gets when it has stopped growing.
    let mut counts = Vec::new();
    eventually("the incidents", 2 * PATIENCE, || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        counts.push(day.mx1().metric("mxfleet_incidents"));
        counts.rchunks_exact(5).next().is_some_and(|last| last[0] >= 2500.0 && last[0] == last[4])
    });
    day.assert_good_customer_is_served();
    day.assert_named("incidents", "customer hostile");
}

#[test]
fn incidents_of_so_many_servers_that_the_hosts_seem_to_be_at_fault() {
    let day = Day::start(&[]);
    let domains = day.choose(10..=40);
    day.add_hostile((0..domains).map(|_| free_address().to_string()), "");
    write_to_all(&day, domains);
    eventually("the incidents", SOON, || {
        incident(day.mx1(), &format!("h{}.test", domains - 1)).is_some()
    });
    day.assert_good_customer_is_served();
}

#[test]
fn probes_of_silent_servers() {
    let day = Day::start(&[]);
    let domains = day.choose(60..=SILENT_SERVERS.into());
    day.add_hostile(day.silent_routes(domains), "");
    write_to_all(&day, domains);
    day.assert_named("probes", "customer hostile");
    day.assert_good_customer_is_served();
    // Only a probe finds a server that is silent before the delivery times out.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let domain = [("silent.test".to_owned(), silent.local_addr().unwrap().to_string())];
    day.add_customer("quiet", &["quiet@office.test"], domain, "");
    assert_eq!(day.friend(0).deliver(FRIEND, &["jane@silent.test"], &text(0)).code, 250);
    eventually("the silent server's incident", 2 * SOON, || {
        incident(day.mx1(), "silent.test").is_some()
    });
}

#[test]
fn notifications_to_contacts_at_silent_servers() {
    let day = Day::start(&[("outbound_connections_max", "100")]);
    let contacts: Vec<String> = (1..=20).map(|at| format!("a@s{at}.junk.test")).collect();
    let domains =
        (0..day.choose(1..=20)).map(|at| (format!("h{at}.test"), free_address().to_string()));
    let domains: Vec<_> = domains.collect();
    let count = domains.len();
    day.add_customer(
        "hostile",
        &contacts.iter().map(String::as_str).collect::<Vec<_>>(),
        domains,
        "",
    );
    write_to_all(&day, count);
    day.silent[0].set_nonblocking(true).unwrap();
    let mut open = None;
    eventually("the notification", SOON, || {
        open = day.silent[0].accept().ok();
        open.is_some()
    });
    day.assert_good_customer_is_served();
}

#[test]
fn trace_full_of_rejections() {
    let day = Day::start(&[("trace_bytes_max", "20971520")]);
    day.add_hostile([day.good.route()], "recipients = [\"jane\"]");
    day.mx1().admin(&["domain", "set", "good.test", "--block-sender", "spam.test"]);
    for round in 0..day.choose(100..=150) {
        let to: Vec<String> = (0..8).map(|at| format!("guess{round}-{at}@h0.test")).collect();
        assert!(send_envelope(&mut day.stranger(), JUNK, &to).is_some());
    }
    day.assert_named("trace", "customer hostile");
    assert_eq!(day.friend(0).deliver("a@spam.test", &[JANE], &text(0)).code / 100, 5);
    let traced = || day.mx1().admin(&["trace", "--to", JANE]).contains("a@spam.test");
    eventually("the good customer's rejection in the trace", SOON, traced);
    day.assert_good_customer_is_served();
}
