//! Replies and messages do not depend on how the input is split into segments.

use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::client::Client;
use super::server::{Accepted, Server, Setup};

/// Groups of pipelined commands. The client waits for the replies to each group, as required by RFC
/// 2920 after EHLO and DATA.
const GROUPS: &[&[u8]] = &[
    b"EHLO client.test\r\n",
    b"NOOP\r\nFOO\rBAR\r\nMAIL FROM:<a@sender.test> BODY=8BITMIME\r\nRCPT TO:<u@customer.test>\r\n\
      RCPT TO:<u@other.test>\r\nDATA\r\n",
    b"Subject: x\r\nReceived: by mx1.relay.test; x\r\n\r\n..dots\r\n\r\n.\r\n\
      MAIL FROM:<>\r\nRCPT TO:<v@customer.test> NOTIFY=NEVER\r\nDATA\r\n",
    b"..\r\n.x\r\n\r\n.\r\n\
      MAIL FROM:<b@sender.test>\r\nRCPT TO:<w@customer.test>\r\n\
      BDAT 9\r\n.a\r\n.\r\n.\rBDAT 5\r\n\n\r\n.x\
      BDAT 0 LAST\r\nMAIL FROM:<c@sender.test>\r\nRCPT TO:<w@customer.test>\r\nBDAT 4 LAST\r\na\rbc\
      NOOP\r\nRSET\r\nMAIL FROM:<d@sender.test>\r\nRCPT TO:<w@customer.test>\r\nDATA\r\n",
    b"Subject: x\r\n\r\n.\r.\n..dots\r\n.\r\r\n\r\n.\r\nNOOP\r\nQUIT\r\n",
];

/// The number of reply lines to each group; the last one is the end of the connection.
const REPLY_LINES: [usize; 5] = [10, 6, 4, 14, 4];

async fn play(cuts: &[usize]) -> (Vec<String>, Vec<Accepted>) {
    let server = Server::start(Setup::default()).await;
    let mut client = Client::connect(server.address).await;
    let mut replies = vec![client.line().await.unwrap()];
    for (group, lines) in GROUPS.iter().zip(REPLY_LINES) {
        let mut ends: Vec<usize> = cuts.iter().map(|cut| cut % group.len()).collect();
        ends.push(group.len());
        ends.sort_unstable();
        let mut from = 0;
        for end in ends {
            client.send(&group[from..end]).await;
            // Let the server read this piece first.
            tokio::task::yield_now().await;
            from = end;
        }
        for _ in 0..lines {
            replies.push(client.line().await.unwrap_or_default());
        }
    }
    let accepted = server.accepted.lock().clone();
    (replies, accepted.into_iter().map(without_times).collect())
}

/// Remove the time, which may differ.
fn without_times(mut message: Accepted) -> Accepted {
    message.envelope.origin.received_at_us = 0;
    let text = String::from_utf8(message.text).unwrap();
    let (trace, rest) = text.split_once(" +0000\r\n").unwrap();
    let trace = trace.rsplit_once(";\r\n").unwrap().0;
    message.text = format!("{trace}{rest}").into_bytes();
    message
}

#[test]
fn replies_do_not_depend_on_segments() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let whole = runtime.block_on(play(&[]));
    let codes: Vec<&str> = whole.0.iter().map(|line| line.get(..3).unwrap_or_default()).collect();
    let mut expected = vec!["220"];
    expected.extend(["250"; 10]);
    expected.extend(["250", "500", "250", "250", "550", "354"]);
    expected.extend(["250", "250", "250", "354"]);
    expected.extend(["250"; 13]);
    expected.extend(["354", "250", "250", "221", ""]);
    assert_eq!(codes, expected);
    assert_eq!(whole.1.len(), 5);
    assert!(whole.1[2].text.ends_with(b">\r\n..a\r\n..\r\n..\r\n\r\n..x\r\n"));

    // Every single cut, then random combinations.
    let longest = GROUPS.iter().map(|group| group.len()).max().unwrap();
    for cut in 0..longest {
        assert_eq!(runtime.block_on(play(&[cut])), whole, "cut at {cut}");
    }
    let config = Config { cases: 64, failure_persistence: None, ..Config::default() };
    TestRunner::new(config)
        .run(&prop::collection::vec(0..longest, 1..40), |cuts| {
            prop_assert_eq!(runtime.block_on(play(&cuts)), whole.clone());
            Ok(())
        })
        .unwrap();
}
