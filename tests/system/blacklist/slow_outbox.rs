//! Deliveries do not wait for a slow disk below the outbox of the blacklist.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::support::SOON;
use crate::support::node::{Node, Setup};
use crate::support::sink::{Action, Sink, Step};

/// Each sync of the outbox takes this long.
const SYNC: Duration = Duration::from_secs(2);
const MESSAGES: u32 = 12;
const TEXT: &[u8] = b"Subject: hello\r\n\r\nhello\r\n";

#[test]
fn deliveries_do_not_wait_for_a_slow_outbox() {
    let refused: Arc<Mutex<Vec<Instant>>> = Arc::default();
    let seen = Arc::clone(&refused);
    let sink = Sink::scripted(move |step| match step {
        Step::Rcpt(_) => {
            seen.lock().push(Instant::now());
            Action::Reply("550 5.1.1 User unknown".to_owned())
        }
        _ => Action::Default,
    });
    let data = crate::support::scratch();
    let delay = format!("inject=fdatasync:delay_enter={}", SYNC.as_micros());
    let words = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", &delay];
    let mut wrapper = words.map(str::to_owned).to_vec();
    // The first sync names the file.
    for number in 1..=MESSAGES {
        let outbox = data.path().join(format!("data/outbox/{number:016x}.outbox"));
        wrapper.extend(["-P".to_owned(), outbox.display().to_string()]);
    }
    let setup = Setup { data_dir: Some(data.path().join("data")), wrapper, ..Setup::default() };
    let node = Node::with(&setup);
    node.serve("acme.test", &sink.route());
    node.admin(&["domain", "set", "acme.test", "--connections-max", "1"]);
    let mut client = node.client();
    for n in 0..MESSAGES {
        let to = format!("u{n}@acme.test");
        assert_eq!(client.deliver("s@client.test", &[&to], TEXT).code, 250);
    }
    node.await_empty_queue(SOON);
    let at = refused.lock().clone();
    assert_eq!(at.len(), MESSAGES as usize);
    let took = *at.last().unwrap() - at[0];
    println!("{MESSAGES} refusals took {took:?}, each sync of the outbox {SYNC:?}");
    // Sequential deliveries would need a sync each.
    assert!(took < SYNC * (MESSAGES - 1) / 2, "{took:?}");
    let stats = || node.json(&["blacklist", "stats"]);
    crate::support::eventually("all counted", SOON, || stats()["tracked"] == MESSAGES);
    let syncs = Instant::now() - at[0];
    assert!(syncs >= SYNC, "the disk was slow indeed: {syncs:?}");
}
