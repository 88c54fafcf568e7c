//! systemd watches and reloads a node.

use std::os::unix::net::UnixDatagram;

use crate::support::node::{Node, Setup};
use crate::support::{SOON, eventually, scratch};

/// Receives the node's notifications to systemd.
struct Supervisor {
    socket: UnixDatagram,
}

impl Supervisor {
    /// Wait for a notification with this text; others are skipped.
    fn await_words(&self, words: &str) -> String {
        let mut bytes = [0; 4096];
        loop {
            let length = self.socket.recv(&mut bytes).unwrap_or_else(|e| panic!("{words}: {e}"));
            let notification = String::from_utf8_lossy(&bytes[..length]).into_owned();
            if notification.contains(words) {
                return notification;
            }
        }
    }
}

#[test]
fn systemd_is_notified_of_every_state_and_gets_watchdog_messages() {
    let folder = scratch();
    let place = folder.path().join("notify");
    let supervisor = Supervisor { socket: UnixDatagram::bind(&place).unwrap() };
    supervisor.socket.set_read_timeout(Some(SOON)).unwrap();
    let notify = format!("NOTIFY_SOCKET={}", place.display());
    let wrapper = ["/usr/bin/env", &notify, "WATCHDOG_USEC=600000"].map(str::to_owned).to_vec();
    let mut node = Node::with(&Setup { wrapper, ..Setup::default() });
    supervisor.await_words("READY=1\nSTATUS=accepting mail");
    supervisor.await_words("WATCHDOG=1");
    node.process().signal("HUP");
    let reloading = supervisor.await_words("RELOADING=1");
    let since_boot = reloading.split_once("MONOTONIC_USEC=").unwrap().1;
    assert!(since_boot.trim_end().parse::<u64>().unwrap() > 0, "{reloading}");
    supervisor.await_words("READY=1");
    node.process().signal("TERM");
    supervisor.await_words("STOPPING=1");
    assert!(node.process().wait().success());
}

#[test]
fn a_node_stops_although_its_supervisor_reads_nothing() {
    let folder = scratch();
    let place = folder.path().join("notify");
    let _unread = UnixDatagram::bind(&place).unwrap();
    let notify = format!("NOTIFY_SOCKET={}", place.display());
    let wrapper = ["/usr/bin/env", &notify, "WATCHDOG_USEC=15000"].map(str::to_owned).to_vec();
    let mut node = Node::with(&Setup { wrapper, ..Setup::default() });
    eventually("a full socket", SOON, || node.process().output().contains("does not read"));
    node.process().signal("TERM");
    assert!(node.process().wait().success());
}

#[test]
fn a_reload_is_atomic_and_logs_the_changes() {
    let mut node = Node::with(&Setup::default());
    let good = std::fs::read_to_string(node.config()).unwrap();
    let reload = |node: &mut Node, text: &str, words: &str| {
        std::fs::write(node.config(), text).unwrap();
        node.process().signal("HUP");
        eventually(words, SOON, || node.process().output().contains(words));
    };
    assert_eq!(node.metric("mxfleet_config_last_reload_successful"), 1.0);

    let bad = good.clone() + "[limits]\nrecipients_max = 5\nhops_mix = 9\n";
    reload(&mut node, &bad, "invalid configuration; the previous one remains in effect");
    let words = node.process().output();
    assert!(words.contains("limits.recipients_max must be at least 100"), "{words}");
    assert!(
        words.contains("there is no option limits.hops_mix; did you mean hops_max?"),
        "{words}"
    );
    assert_eq!(node.metric("mxfleet_config_last_reload_successful"), 0.0);
    assert!(node.is_ready());

    let other = good + "[limits]\nrecipients_max = 150\n";
    let change = "effective after a restart: limits.recipients_max: the default -> 150";
    reload(&mut node, &other, change);
    eventually("success", SOON, || node.metric("mxfleet_config_last_reload_successful") == 1.0);
    assert!(node.metric("mxfleet_config_last_reload_success_timestamp_seconds") > 1e9);
}
