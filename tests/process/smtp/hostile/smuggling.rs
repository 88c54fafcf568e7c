//! SMTP smuggling: false ends of data, bare CR, bare LF and NUL.

use std::time::Duration;

use crate::support::fixtures::hostile::{CONTROL, Relay, USER, assert_in_step, try_to_smuggle};
use crate::support::message;

#[test]
fn no_false_end_of_data_smuggles_a_second_message() {
    let relay = Relay::start();
    let sent = try_to_smuggle(&relay.node, USER);
    let received = relay.settled();
    assert_eq!(received.len(), sent);
    for message in received {
        let text = String::from_utf8_lossy(&message.text).replace("\r\n", "");
        assert_eq!(message.from(), "sender@client.test");
        assert!(text.ends_with("smuggled") && !text.contains(['\r', '\n', '\0']), "{text:?}");
    }
}

#[test]
fn a_command_with_bare_line_ends_or_nul_is_one_error() {
    let relay = Relay::start();
    for command in ["NO\rOP\r\n", "NOOP\0\r\n", "NOOP\r\r\n", "\rNOOP\r\n"] {
        let mut client = relay.client();
        client.send(command.as_bytes());
        let reply = client.reply();
        assert!(reply.code == 500 || reply.is_closed(), "{command:?}: {reply:?}");
        if !reply.is_closed() {
            assert_in_step(&mut client);
        }
    }
}

#[test]
fn a_dot_right_after_354_ends_an_empty_message() {
    let relay = Relay::start();
    let mut client = relay.client_in_data();
    client.send(b".\r\n");
    assert_eq!(client.reply().code, 250);
    assert_in_step(&mut client);
    let received = relay.settled();
    assert_eq!(received.len(), 1);
    assert_eq!(received[0].original(), b"\r\n", "the end of the header");
}

#[test]
fn the_end_of_data_may_be_split_anywhere() {
    let relay = Relay::start();
    let wire = b"Subject: cut\r\n\r\n..dots\r\n...\r\n.\r\n";
    for cut in 1..wire.len() {
        let mut client = relay.client_in_data();
        client.send(&wire[..cut]);
        // The delay puts the rest into a segment of its own.
        std::thread::sleep(Duration::from_millis(2));
        client.send(&wire[cut..]);
        assert_eq!(client.reply().code, 250, "cut at {cut}");
        assert_in_step(&mut client);
    }
    let received = relay.settled();
    assert_eq!(received.len(), wire.len() - 1);
    for received in received {
        message::assert_same("cut", received.original(), b"Subject: cut\r\n\r\n.dots\r\n..\r\n");
    }
}

#[test]
fn commands_after_the_end_of_data_in_one_segment_are_executed() {
    let relay = Relay::start();
    let mut client = relay.client_in_data();
    client.send(format!("{CONTROL}.\r\nNOOP\r\nNOOP\r\n").as_bytes());
    assert_eq!([client.reply().code, client.reply().code, client.reply().code], [250; 3]);
    assert_eq!(relay.settled().len(), 1);
}
