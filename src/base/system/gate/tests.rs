//! Which clients are admitted, and which connections they replace.

use tokio::time::timeout;

use super::*;

fn rules(places_max: usize, per_client_max: usize) -> GateLimits {
    GateLimits {
        places_max,
        per_client_max,
        reserved: 0,
        crowded_from: 0,
        exempt: vec!["127.0.0.0/8".parse().unwrap()],
        replaces_idle: false,
    }
}

fn gate(rules: GateLimits) -> Arc<Gate> {
    Arc::new(Gate::new(rules, None))
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn is_dismissed(pass: &ConnectionPermit) -> bool {
    pass.seat.is_dismissed.load(Ordering::Relaxed)
}

#[test]
fn clients_and_their_networks_are_limited() {
    let gate = gate(rules(100, 2));
    let first = gate.enter(ip("192.0.2.1")).unwrap();
    let _second = gate.enter(ip("192.0.2.1")).unwrap();
    assert_eq!(gate.enter(ip("::ffff:192.0.2.1")).err(), Some(LimitReached::Network));
    let _neighbors = [2, 3].map(|n| gate.enter(ip(&format!("192.0.2.{n}"))).unwrap());
    assert_eq!(gate.enter(ip("192.0.2.4")).err(), Some(LimitReached::Network));
    let _other = gate.enter(ip("198.51.100.1")).unwrap();
    drop(first);
    assert!(gate.enter(ip("192.0.2.4")).is_ok());
}

#[test]
fn one_network_may_have_many_connections_until_places_are_scarce() {
    let gate = gate(GateLimits { crowded_from: 80, ..rules(100, 2) });
    let from = |n: usize| ip(&format!("2001:db8::{n:x}"));
    let inside: Vec<ConnectionPermit> = (0..100).filter_map(|n| gate.enter(from(n)).ok()).collect();
    assert_eq!(inside.len(), 80);
    assert_eq!(gate.enter(from(0)).err(), Some(LimitReached::Network));
    assert!(gate.enter(ip("192.0.2.1")).is_ok());
    assert!(gate.enter(ip("2001:db8:1::1")).is_ok(), "the provider's other customers");
}

#[test]
fn one_ipv6_site_cannot_use_all_places() {
    let gate = gate(GateLimits { reserved: 500, ..rules(5000, 64) });
    let from = |n: usize| ip(&format!("2001:db8:0:{:x}00::{:x}", n / 64, n % 64 + 1));
    let inside: Vec<ConnectionPermit> =
        (0..5000).filter_map(|n| gate.enter(from(n)).ok()).collect();
    assert_eq!(inside.len(), 256, "four times the limit of one client");
    assert!(gate.enter(ip("2001:db8:1::1")).is_ok());
}

#[test]
fn a_full_gate_replaces_connections_of_the_largest_site() {
    let gate = gate(GateLimits { reserved: 2, crowded_from: 8, ..rules(10, 64) });
    let large: Vec<ConnectionPermit> =
        (0..8).map(|_| gate.enter(ip("192.0.2.1")).unwrap()).collect();
    assert_eq!(
        gate.enter(ip("192.0.2.1")).err(),
        Some(LimitReached::Everywhere),
        "the rest is reserved"
    );
    // The first of the others get the reserved places, the next ones replace connections.
    let others = ["198.51.100.1", "203.0.113.1", "203.0.113.1", "198.51.100.1", "2001:db8::1"];
    let others: Vec<ConnectionPermit> =
        others.iter().map(|from| gate.enter(ip(from)).unwrap()).collect();
    assert!(!others.iter().any(is_dismissed));
    assert_eq!(large.iter().filter(|pass| is_dismissed(pass)).count(), 3);
    assert_eq!(gate.inside.lock().all, 10);
    assert!(gate.crowded.load(Ordering::Relaxed));
    drop((large, others));
    let inside = gate.inside.lock();
    assert_eq!(inside.all, 0);
    assert!(inside.networks.is_empty() && inside.sites.is_empty() && inside.sizes.is_empty());
    assert!(!gate.crowded.load(Ordering::Relaxed));
}

#[tokio::test]
async fn the_connection_that_was_idle_longest_is_replaced() {
    let gate = gate(rules(3, 64));
    let inside: Vec<ConnectionPermit> =
        (0..3).map(|_| gate.enter(ip("192.0.2.1")).unwrap()).collect();
    for (pass, active_us) in inside.iter().zip([5, 3, 4]) {
        pass.seat.active_us.store(active_us, Ordering::Relaxed);
    }
    let _other = gate.enter(ip("198.51.100.1")).unwrap();
    assert_eq!(inside.iter().map(is_dismissed).collect::<Vec<_>>(), [false, true, false]);
    inside[1].evicted().await;
    assert!(timeout(std::time::Duration::ZERO, inside[0].evicted()).await.is_err());
}

#[test]
fn exempt_clients_get_reserved_places() {
    let gate = gate(rules(3, 1));
    let strangers = ["192.0.2.1", "198.51.100.1", "203.0.113.1"];
    let strangers = strangers.map(|from| gate.enter(ip(from)).unwrap());
    assert_eq!(gate.enter(ip("2001:db8::1")).err(), Some(LimitReached::Everywhere));
    let _exempt: Vec<ConnectionPermit> =
        (1..4).map(|_| gate.enter(ip("127.0.0.1")).unwrap()).collect();
    assert!(strangers.iter().all(is_dismissed));
    assert_eq!(gate.enter(ip("127.0.0.1")).err(), Some(LimitReached::Everywhere));
}

#[test]
fn only_busy_connections_keep_their_place_if_idle_ones_are_replaced() {
    let gate = gate(GateLimits { replaces_idle: true, reserved: 1, ..rules(4, 2) });
    let first = gate.enter(ip("192.0.2.1")).unwrap();
    first.begin_work();
    let second = gate.enter(ip("192.0.2.1")).unwrap();
    let third = gate.enter(ip("192.0.2.1")).unwrap();
    assert!(!is_dismissed(&first) && is_dismissed(&second));
    third.begin_work();
    assert_eq!(gate.enter(ip("192.0.2.1")).err(), Some(LimitReached::Network));
    third.end_work();
    // Exempt clients replace each other, and busy connections beyond the reserve.
    let exempt: Vec<ConnectionPermit> =
        (0..9).map(|_| gate.enter(ip("127.0.0.1")).unwrap()).collect();
    exempt.iter().filter(|pass| !is_dismissed(pass)).for_each(ConnectionPermit::begin_work);
    assert!(!is_dismissed(&first), "it is still at work");
    let last = gate.enter(ip("198.51.100.1")).unwrap();
    last.begin_work();
    drop(gate.enter(ip("203.0.113.1")).unwrap());
    assert!(is_dismissed(&last), "one place is never held by work");
    drop((first, second, third, exempt, last));
    assert_eq!((gate.inside.lock().all, gate.protected.load(Ordering::Relaxed)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn strangers_from_many_networks_lock_out_neither_known_clients_nor_other_strangers() {
    let gate = gate(GateLimits { reserved: 2, ..rules(10, 64) });
    let site = |n: usize| ip(&format!("2001:db8:{n}::1"));
    let strangers: Vec<ConnectionPermit> = (0..10).map(|n| gate.enter(site(n)).unwrap()).collect();
    let known: Vec<ConnectionPermit> =
        (0..10).filter_map(|_| gate.enter_as(ip("192.0.2.1"), true).ok()).collect();
    assert_eq!(known.len(), 8, "strangers keep the reserved places");
    assert!(strangers[..8].iter().all(is_dismissed));
    assert_eq!(gate.enter(site(10)).err(), Some(LimitReached::Everywhere));
    tokio::time::advance(std::time::Duration::from_secs(11)).await;
    let _late = gate.enter(site(10)).unwrap();
    assert!(is_dismissed(&strangers[8]) && !known.iter().any(is_dismissed));
    let _other = gate.enter_as(ip("198.51.100.1"), true).unwrap();
    assert_eq!(known.iter().filter(|pass| is_dismissed(pass)).count(), 1);
}
