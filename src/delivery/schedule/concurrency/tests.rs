//! Tests of the connection window.

use mxfleet_util::duration::{MINUTE, millis};

use super::*;
use crate::schedule::tests::REFUSED;

const BOUNDS: WindowBounds = WindowBounds {
    window_start: 4,
    probe_pause_min: Duration::from_secs(5),
    probe_pause_max: Duration::from_mins(5),
};

fn failure(now: ScheduleTime) -> ConnectionFailure<'static> {
    ConnectionFailure {
        bounds: &BOUNDS,
        error: &REFUSED,
        now,
        entropy: millis(now - ScheduleTime::EPOCH),
    }
}

fn busy(connections: u32, limit: u32) -> ConcurrencyWindow {
    let mut concurrency = ConcurrencyWindow::new(&BOUNDS, ConnectionLimit::Default(limit));
    (0..u64::from(connections)).for_each(|serial| concurrency.open(serial, ScheduleTime::EPOCH));
    concurrency
}

#[test]
fn the_window_grows_when_it_is_fully_used() {
    let mut concurrency = busy(4, 20);
    assert_eq!(concurrency.window(), 4);
    concurrency.record_success(0, ScheduleTime::EPOCH);
    assert_eq!(concurrency.window(), 5);
    (0..100).for_each(|_| _ = concurrency.record_success(0, ScheduleTime::EPOCH));
    assert_eq!(concurrency.window(), 5, "four connections do not prove that six work");
}

#[test]
fn the_window_never_exceeds_the_limit() {
    let mut concurrency = busy(4, 6);
    for serial in 4..100 {
        (0..50).for_each(|_| _ = concurrency.record_success(0, ScheduleTime::EPOCH));
        if concurrency.may_open(ScheduleTime::EPOCH) {
            concurrency.open(serial, ScheduleTime::EPOCH);
        }
    }
    assert_eq!((concurrency.window(), concurrency.connections), (6, 6));
    concurrency.set_limit(ConnectionLimit::Own(2));
    assert_eq!(concurrency.window(), 2);
}

#[test]
fn connections_that_fail_together_are_one_failure() {
    let mut concurrency = busy(16, 20);
    for serial in 0..16 {
        concurrency.record_failure(serial, 15, &failure(ScheduleTime::from_ms(1000)));
        concurrency.close(serial, ScheduleTime::from_ms(1000));
    }
    assert_eq!(concurrency.window(), 1);
    assert_eq!(concurrency.failing().map(|f| f.count), Some(1));
}

#[test]
fn a_refused_connection_shrinks_the_window_to_those_that_work() {
    let mut concurrency = busy(5, 20);
    for serial in 3..5 {
        concurrency.record_failure(serial, 4, &failure(ScheduleTime::from_ms(1000)));
        concurrency.close(serial, ScheduleTime::from_ms(1000));
    }
    assert!(concurrency.record_success(0, ScheduleTime::from_ms(1000)));
    assert_eq!((concurrency.window(), concurrency.connections), (3, 3));
    for now in 1000..60_000 {
        concurrency.record_success(0, ScheduleTime::from_ms(now));
    }
    assert_eq!(concurrency.window(), 3, "it does not ask for more within a minute");
    concurrency.record_success(0, ScheduleTime::from_ms(61_000));
    assert_eq!(concurrency.window(), 4);
}

#[test]
fn a_failing_server_gets_one_connection_after_each_pause() {
    let mut concurrency = busy(1, 20);
    concurrency.record_failure(0, 0, &failure(ScheduleTime::EPOCH));
    concurrency.close(0, ScheduleTime::EPOCH);
    assert!(!concurrency.may_open(ScheduleTime::from_ms(3999)));
    let mut now = ScheduleTime::EPOCH;
    for serial in 1..12 {
        let probe_at = concurrency.failing().unwrap().probe_at;
        assert!(!concurrency.may_open(ScheduleTime::EPOCH + (probe_at - ScheduleTime::from_ms(1))));
        assert!(concurrency.may_open(probe_at));
        concurrency.open(serial, probe_at);
        assert!(!concurrency.may_open(ScheduleTime::MAX), "one at a time");
        assert!(probe_at - now <= 6 * MINUTE, "the pause is limited");
        now = probe_at;
        concurrency.record_failure(serial, serial, &failure(now));
        concurrency.close(serial, now);
        assert_eq!(concurrency.is_dead(), serial >= 2);
    }
    assert!(concurrency.failing().unwrap().probe_at - now >= 4 * MINUTE);
}

#[test]
fn a_probe_without_a_result_is_repeated_after_a_pause() {
    let mut concurrency = busy(1, 20);
    concurrency.record_failure(0, 0, &failure(ScheduleTime::EPOCH));
    concurrency.close(0, ScheduleTime::EPOCH);
    concurrency.open(1, ScheduleTime::from_ms(6000));
    concurrency.close(1, ScheduleTime::from_ms(10_000));
    assert!(!concurrency.may_open(ScheduleTime::from_ms(13_000)));
    assert!(concurrency.may_open(ScheduleTime::from_ms(16_000)));
}

#[test]
fn a_server_recovers_when_it_greets_a_probe() {
    let mut concurrency = busy(4, 20);
    for serial in 0..4 {
        concurrency.record_failure(serial, 3, &failure(ScheduleTime::EPOCH));
        concurrency.close(serial, ScheduleTime::EPOCH);
    }
    concurrency.open(4, ScheduleTime::from_ms(9000));
    assert!(
        !concurrency.record_greeting(4, false, ScheduleTime::from_ms(9000)),
        "one address is down"
    );
    assert!(concurrency.record_greeting(4, true, ScheduleTime::from_ms(9000)));
    assert!(!concurrency.record_success(4, ScheduleTime::from_ms(9000)), "it recovers once");
    assert_eq!(concurrency.window(), BOUNDS.window_start);
    assert!(concurrency.may_open(ScheduleTime::from_ms(9000)));
}

#[test]
fn a_full_server_is_soon_tried_again_and_is_not_dead_for_that() {
    let error = Failure::from_reply(
        Stage::Banner,
        Reply::new(421, mxfleet_base::smtp::Enhanced(4, 7, 0), "Too many connections"),
    );
    let (mut concurrency, mut now) = (busy(0, 20), ScheduleTime::EPOCH);
    let mut seconds = Vec::new();
    for serial in 1.. {
        concurrency.record_failure(
            serial,
            serial,
            &ConnectionFailure { error: &error, ..failure(now) },
        );
        if concurrency.is_dead() {
            break;
        }
        now = concurrency.failing().unwrap().probe_at;
        seconds.push((now - ScheduleTime::EPOCH).as_secs());
    }
    assert!(seconds[0] == 1 && seconds[2] < 5 && seconds.last() >= Some(&15), "{seconds:?}");
}
