//! Hostile replies of a customer's server cannot inject text.

use crate::support::fixtures::hostile::{CONTROL, refusing};

/// Replies that try to inject text into a log, a terminal or a bounce.
const HOSTILE: &[&[u8]] = &[
    b"550 5.1.1 no\0body\r\n",
    b"550 5.1.1 \x1b[2J\x1b]0;owned\x07 nobody\r\n",
    b"550-5.1.1 first\r\n550 5.1.1 X-Injected: yes\r\n",
    b"550 5.1.1 nobody\rX-Injected: yes\r\n",
    b"550 5.1.1 \xff\xfe\xc3\x28 nobody\r\n",
];

#[test]
fn a_hostile_reply_cannot_inject_lines_or_control_characters() {
    for reply in HOSTILE {
        let relay = refusing(reply);
        let to = ["victim@customer.test"];
        assert_eq!(relay.client().deliver("s@client.test", &to, CONTROL.as_bytes()).code, 250);
        relay.node.await_log("victim");
        let log = std::fs::read(relay.node.delivery_log()).unwrap();
        let log = String::from_utf8(log).expect("the log is UTF-8");
        assert!(!log.lines().any(|line| line.starts_with("X-Injected")), "{log:?}");
        assert!(log.lines().all(|line| !line.chars().any(char::is_control)), "{log:?}");
    }
}
