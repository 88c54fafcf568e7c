//! Clients that are silent or send a few bytes at a time.

use std::time::{Duration, Instant};

use crate::support::SOON;
use crate::support::fixtures::hostile::{Relay, USER, assert_refused};
use crate::support::node::Setup;
use crate::support::sink::Sink;
use crate::support::smtp::Smtp;

/// Timeouts that are short for a test and long enough for a busy machine.
const LIMITS: &[(&str, &str)] = &[
    ("command_timeout", "\"1500ms\""),
    ("data_idle_timeout", "\"1500ms\""),
    ("data_timeout", "\"2500ms\""),
];

#[test]
fn an_idle_client_is_disconnected() {
    let relay = Relay::limited(LIMITS);
    let mut client = relay.client();
    let reply = client.reply();
    assert!(reply.is(421, "4.4.2"), "{reply:?}");
}

#[test]
fn silent_clients_have_less_time_on_a_crowded_host() {
    let limits = [("sessions_crowded_percent", "0"), ("crowded_timeout", "\"500ms\"")];
    let limits = limits.map(|(name, value)| (name, value.to_owned())).to_vec();
    let setup = Setup { limits, count_loopback: true, ..Setup::default() };
    let relay = Relay::with(&setup, Sink::start());
    // The second time, the client is greeted at once.
    for connection in 1..=2 {
        let reply = Smtp::connect(relay.node.smtp()).reply();
        assert!(reply.is(421, "4.4.2"), "connection {connection}: {reply:?}");
    }
}

#[test]
fn a_slowly_sent_command_times_out() {
    let relay = Relay::limited(LIMITS);
    let mut client = relay.client();
    assert_cut(&mut client, || b"x".to_vec());
}

#[test]
fn a_slowly_sent_message_times_out_and_is_not_delivered() {
    let relay = Relay::limited(LIMITS);
    let mut client = relay.client_in_data();
    assert_cut(&mut client, || b"line\r\n".to_vec());
    relay.assert_nothing_arrives();
}

#[test]
fn a_stalled_message_times_out_and_is_not_delivered() {
    let relay = Relay::limited(LIMITS);
    let mut client = relay.client_in_data();
    client.send(b"Subject: half\r\n\r\nhalf a li");
    let reply = client.reply();
    assert!(reply.is(421, "4.4.2") || reply.is_closed(), "{reply:?}");
    relay.assert_nothing_arrives();
}

#[test]
fn a_slowly_sent_chunk_times_out() {
    let relay = Relay::limited(LIMITS);
    let mut client = relay.client();
    client.envelope("s@client.test", &[USER]);
    client.send(b"BDAT 1000000 LAST\r\n");
    assert_cut(&mut client, || b"line\r\n".to_vec());
    relay.assert_nothing_arrives();
}

#[test]
fn silence_before_ehlo_times_out() {
    let relay = Relay::limited(LIMITS);
    let mut client = Smtp::connect(relay.node.smtp());
    assert_eq!(client.reply().code, 421);
    assert!(client.reply().is_closed());
    let mut client = relay.client();
    assert_refused("nonsense", &client.command("NONSENSE"));
}

/// Send a few bytes every 100 ms until the server closes the connection.
fn assert_cut(client: &mut Smtp, mut drip: impl FnMut() -> Vec<u8>) {
    let start = Instant::now();
    loop {
        client.send(&drip());
        // The interval is shorter than every idle timeout.
        if !client.is_silent(Duration::from_millis(100)) {
            break;
        }
        assert!(start.elapsed() < SOON, "still welcome after {:?}", start.elapsed());
    }
    let reply = client.reply();
    assert!(reply.is(421, "4.4.2") || reply.is_closed(), "{reply:?}");
}
