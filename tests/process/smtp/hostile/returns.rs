//! Hostile replies of a customer's server, and DSN parameters.

use crate::support::fixtures::hostile::{CONTROL, Relay, USER, assert_in_step, refusing};

#[test]
fn an_endless_reply_is_truncated_and_uses_no_memory() {
    let endless: &'static [u8] = Box::leak(vec![b'5'; 4 << 20].into_boxed_slice());
    let mut relay = refusing(endless);
    let to = ["victim@customer.test"];
    assert_eq!(relay.client().deliver("s@client.test", &to, CONTROL.as_bytes()).code, 250);
    relay.node.await_log("victim");
    let log = std::fs::read_to_string(relay.node.delivery_log()).unwrap();
    assert!(log.lines().all(|line| line.len() <= 4096), "a bounded line");
    assert!(relay.node.process().is_running());
    assert_eq!(relay.node.queued(), 1, "what can not be read is no refusal: it is tried again");
}

#[test]
fn a_long_reply_is_truncated() {
    let long: &'static [u8] =
        Box::leak(format!("550 5.1.1 {}\r\n", "z".repeat(2000)).into_bytes().into_boxed_slice());
    let relay = refusing(long);
    let to = ["victim@customer.test"];
    assert_eq!(relay.client().deliver("s@client.test", &to, CONTROL.as_bytes()).code, 250);
    relay.node.await_log("victim");
    let log = std::fs::read_to_string(relay.node.delivery_log()).unwrap();
    assert!(log.lines().all(|line| line.len() <= 1500), "a bounded line");
}

#[test]
fn a_message_with_the_null_sender_never_bounces() {
    let relay = refusing(b"550 5.1.1 nobody\r\n");
    let to = ["victim@customer.test"];
    assert_eq!(relay.client().deliver("", &to, CONTROL.as_bytes()).code, 250);
    relay.assert_nothing_arrives();
}

#[test]
fn a_recipient_rejected_at_rcpt_causes_no_bounce() {
    let relay = Relay::start();
    let mut client = relay.client();
    // The sender's domain has a route to the sink, so a bounce would arrive there.
    client.envelope("author@customer.test", &["u@other.test", USER]);
    client.command("DATA");
    client.send(format!("{CONTROL}.\r\n").as_bytes());
    assert_eq!(client.reply().code, 250);
    let received = relay.settled();
    assert_eq!(received.len(), 1, "the message, and no report");
    assert_eq!(received[0].from(), "author@customer.test");
}

#[test]
fn dsn_parameters_stay_encoded() {
    let relay = Relay::start();
    let mut client = relay.client();
    for (mail, rcpt) in [
        ("ENVID=QQ+0D+0A314159", "ORCPT=rfc822;a+0D+0AX-Injected:+20yes@other.test"),
        ("ENVID=ok RET=HDRS", "NOTIFY=SUCCESS,DELAY ORCPT=rfc822;a+2Bb@other.test"),
    ] {
        let mail = client.command(&format!("MAIL FROM:<s@client.test> {mail}"));
        let rcpt = client.command(&format!("RCPT TO:<{USER}> {rcpt}"));
        if mail.code == 250 && rcpt.code == 250 {
            client.command("DATA");
            client.send(format!("{CONTROL}.\r\n").as_bytes());
            assert_eq!(client.reply().code, 250);
        } else {
            assert!([501, 503].contains(&rcpt.code), "{mail:?} {rcpt:?}");
            client.command("RSET");
        }
    }
    assert_in_step(&mut client);
    let received = relay.settled();
    let carried = received.iter().find(|received| received.mail.contains("ENVID=ok")).unwrap();
    assert!(carried.mail.contains("RET=HDRS"), "{carried:?}");
    let rcpt = &carried.rcpt[0];
    assert!(rcpt.contains("NOTIFY=SUCCESS,DELAY"), "{rcpt}");
    assert!(rcpt.contains("ORCPT=rfc822;a+2Bb@other.test"), "{rcpt}");
    for received in &received {
        let words = [received.mail.as_str(), received.rcpt[0].as_str()].concat();
        assert!(!words.contains(['\r', '\n']), "{words:?}");
    }
}
