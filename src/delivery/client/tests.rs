//! The client against scripted servers on loopback.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Cause, Enhanced, Response};
use mxfleet_state::TlsPolicy::Opportunistic;
use mxfleet_state::domains::SmtpOptions;
use test_servers::mail::Playback;

use super::testing::{client, client_with, envelope, outgoing, short};
use super::*;
use crate::client::testing::AsHop as _;

const HELLO: &str = "> 220 mx\n< EHLO client.example.test\n> 250-mx\n> 250 PIPELINING\n";

fn script(rest: &str) -> String {
    format!("{HELLO}{rest}")
}

/// Deliver one text to two recipients on a new connection.
async fn deliver(server: &Playback, limits: Limits) -> Vec<String> {
    let envelope = envelope(&["a@example.test", "b@example.test"]);
    let mut connection =
        match client_with(&Roots::unrelated(), limits).connect(&server.hop(Opportunistic)).await {
            Ok(connection) => connection,
            Err(response) => return short(&[Response::Failed(response)]),
        };
    let responses = connection.deliver(outgoing(&envelope, &[0, 1], "Subject: x\r\n\r\ny\r\n"));
    let responses = responses.await;
    connection.quit().await;
    short(&responses)
}

/// The client's responses when the server plays `script` once.
async fn answers(script: &str) -> Vec<String> {
    let server = Playback::start(&[script]);
    let answers = deliver(&server, quick()).await;
    server.played().await;
    answers
}

/// Short timeouts.
fn quick() -> Limits {
    Limits {
        reply_timeout: Duration::from_millis(700),
        data_reply_timeout: Duration::from_millis(700),
        final_reply_timeout: Duration::from_millis(700),
        data_block_timeout: Duration::from_millis(700),
        last_reply_timeout: Duration::from_millis(100),
        tls_handshake_timeout: Duration::from_millis(1000),
        ..Limits::default()
    }
}

#[tokio::test]
async fn a_message_needs_two_writes_and_the_connection_is_kept() {
    let once = "< MAIL FROM:<sender@example.test>\n< RCPT TO:<a@example.test>\n< RCPT\n< DATA\n\
        >> 250 m\\r\\n250 a\\r\\n250 b\\r\\n354 go\\r\\n\n<.\n> 250 2.0.0 taken\n";
    let server = Playback::start(&[&script(&format!("{once}{once}< QUIT\n> 221 bye"))]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@example.test", "b@example.test"]);
    for _ in 0..2 {
        let outgoing = outgoing(&envelope, &[0, 1], "Subject: x\r\n\r\n..y\r\n");
        let responses = connection.deliver(outgoing).await;
        assert_eq!(short(&responses), ["final-dot 250", "final-dot 250"]);
        assert!(connection.is_usable());
    }
    assert_eq!(connection.relay(), format!("mx.example.test[127.0.0.1]:{}", server.address.port()));
    connection.quit().await;
    let seen = server.played().await;
    assert_eq!(seen.texts, ["Subject: x\r\n\r\n..y\r\n.\r\n"; 2]);
    // EHLO, two writes (commands and text), QUIT.
    assert_eq!(seen.reads, 1 + 2 * 2 + 1);
}

#[tokio::test]
async fn a_text_gets_a_line_end_before_the_final_dot() {
    let texts = ["", "\r\n", "a", "a\r\n", "\n", "a\r\nb\n"];
    let once = "< MAIL\n< RCPT\n< DATA\n> 250 m\n> 250 a\n> 354 go\n<.\n> 250 taken\n";
    let server = Playback::start(&[&script(&once.repeat(texts.len()))]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@example.test"]);
    for text in texts {
        let responses = connection.deliver(outgoing(&envelope, &[0], text)).await;
        assert_eq!(short(&responses), ["final-dot 250"], "{text:?}");
    }
    let seen = server.played().await.texts;
    let expected =
        [".\r\n", "\r\n.\r\n", "a\r\n.\r\n", "a\r\n.\r\n", "\n\r\n.\r\n", "a\r\nb\n\r\n.\r\n"];
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn a_server_without_ehlo_gets_helo() {
    let old = "> 220 mx\n< EHLO\n> 502 what?\n< HELO client.example.test\n> 250 mx\n\
        < MAIL FROM:<sender@example.test>\r\n> 250 m\n< RCPT\n> 250 a\n< RCPT\n> 550 b\n< DATA\n\
        > 354 go\n<.\n> 250 taken\n< QUIT\n> 221 bye";
    assert_eq!(answers(&old.replace('\r', "")).await, ["final-dot 250", "rcpt 550"]);
}

#[tokio::test]
async fn rejections_before_mail_name_their_stage() {
    assert_eq!(answers("> 554 no service").await, ["banner 554"]);
    assert_eq!(answers("> 421 busy").await, ["banner 421"]);
    assert_eq!(answers("> 220 mx\n< EHLO\n> 421 busy").await, ["helo 421"]);
    assert_eq!(answers("> 220 mx\n< EHLO\n> 550 a\n< HELO\n> 550 b").await, ["helo 550"]);
    assert_eq!(answers("").await, ["banner broken"]);
    assert_eq!(answers("silence").await, ["banner broken"]);
    assert_eq!(answers("> HTTP/1.1 400 Bad Request").await, ["banner broken"]);
    assert_eq!(answers("> 220 mx\n< EHLO\nreset").await, ["helo broken"]);
}

#[tokio::test]
async fn an_unreachable_server_fails_at_connect() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let (name, smtp) = ("mx.example.test".to_owned(), SmtpOptions::default());
    let hop = Hop {
        name,
        address,
        server: address,
        tls: Opportunistic,
        smtp,
        alias_of: None,
        is_smarthost: false,
    };
    assert_eq!(
        short(&[Response::Failed(client().connect(&hop).await.unwrap_err())]),
        ["connect broken"]
    );
}

#[tokio::test]
async fn replies_at_every_stage_apply_to_their_recipients() {
    let commands = "< MAIL\n< RCPT\n< RCPT\n< DATA\n";
    let cases = [
        ("> 451 m\n> 503 x\n> 503 x\n> 503 x", ["mail 451", "mail 451"]),
        ("> 550 m\n> 503 x\n> 503 x\n> 503 x", ["mail 550", "mail 550"]),
        ("> 250 m\n> 450 a\n> 550 b\n> 554 nobody", ["rcpt 450", "rcpt 550"]),
        ("> 250 m\n> 450 a\n> 550 b\n> 354 go\nsilence", ["rcpt 450", "rcpt 550"]),
        ("> 250 m\n> 250 a\n> 550 b\n> 451 d", ["data 451", "rcpt 550"]),
        ("> 250 m\n> 250 a\n> 250 b\n> 354 go\n<.\n> 451 f", ["final-dot 451", "final-dot 451"]),
        ("> 250 m\n> 250 a\n> 250 b\n> 354 go\n<.\n> 554 f", ["final-dot 554", "final-dot 554"]),
        ("> 250 m\n> 421 a", ["rcpt 421", "untried"]),
        ("> 250 m\n> 550 a\n> nonsense", ["rcpt broken", "rcpt broken"]),
        ("> 250 m\n> 250 a\n> 250 b\nsilence", ["data broken", "data broken"]),
        ("> 250 m\n> 250 a\n> 250 b\n> 354 go\n<.", ["final-dot broken", "final-dot broken"]),
        (
            "> 250 m\n> 250 a\n> 250 b\n> 354 go\n<.\nreset",
            ["final-dot broken", "final-dot broken"],
        ),
        (
            "> 250 m\n> 250 a\n> 250 b\n> 354 go\n<.\nsilence",
            ["final-dot broken", "final-dot broken"],
        ),
    ];
    for (replies, expected) in cases {
        let script = script(&format!("{commands}{replies}"));
        assert_eq!(answers(&script).await, expected, "{replies}");
    }
}

#[tokio::test]
async fn slow_replies_are_read_completely() {
    let dripping = script(
        "< MAIL\n< RCPT\n< RCPT\n< DATA\n~ 250 m\n~ 550-5.1.1 no\n~ 550 5.1.1 such\n~ 250 b\n\
        ~ 354 go\n<.\n~ 250 taken",
    );
    let server = Playback::start(&[&dripping]);
    assert_eq!(deliver(&server, Limits::default()).await, ["rcpt 550", "final-dot 250"]);
}

#[tokio::test]
async fn a_reply_has_a_total_timeout() {
    let endless = script(&format!("< MAIL\n~ {}", "x".repeat(2000)));
    let server = Playback::start(&[&endless]);
    assert_eq!(deliver(&server, quick()).await, ["mail broken", "mail broken"]);
}

#[tokio::test]
async fn a_reply_has_a_maximum_size() {
    let endless = script(&format!("< MAIL\n> 250 {}", "x".repeat(2_000_000)));
    assert_eq!(answers(&endless).await, ["mail broken", "mail broken"]);
}

#[tokio::test]
async fn an_odd_reply_to_the_final_dot_counts_as_an_administrator_reads_it() {
    let dialog = "< MAIL\n< RCPT\n< RCPT\n< DATA\n> 250 m\n> 250 a\n> 250 b\n> 354 go\n<.\n";
    for (reply, expected) in [
        ("> 250OK id=1", "final-dot 250"),
        ("> 250-taken", "final-dot 250"),
        ("> 250-taken\nsilence", "final-dot 250"),
        (">> 250 taken\nsilence", "final-dot 250"),
        (">> 250 taken\\n", "final-dot 250"),
        ("> PHP Notice: undefined index\n> 250 taken", "final-dot 250"),
        ("> OK: queued as 17", "final-dot 250"),
        ("> 2.0.0 queued\nsilence", "final-dot 250"),
        ("> 550-spam", "final-dot 550"),
        ("> 354 go\n> 250 taken", "final-dot 250"),
        ("> 354 go\n< .\n> 250 taken", "final-dot 250"),
        ("> 354 go\n< .\n> 500 what?", "final-dot unclear 354 go"),
        ("> 354 go", "final-dot unclear 354 go"),
        ("> what is this?\nsilence", "final-dot unclear what is this?"),
        ("> 221 closing connection", "final-dot unclear 221 closing connection"),
        ("> 354 go\n> 221 bye", "final-dot unclear 354 go"),
        ("> 999 what?", "final-dot unclear 999 what?"),
    ] {
        assert_eq!(answers(&script(&format!("{dialog}{reply}"))).await, [expected; 2], "{reply}");
    }
}

#[tokio::test]
async fn a_server_may_mark_each_line_as_the_last_one() {
    let spaces = "> 220 mx\n> 220 welcome\n< EHLO\n\
        >> 250 mx\\r\\n250 SIZE 100\\r\\n250 DSN\\r\\n\n\
        < MAIL FROM:<sender@example.test> SIZE\n>> 250 m\\r\\n250 ok\\r\\n\n\
        < RCPT\n> 250 a\n< RCPT\n\
        > 250 b\n< DATA\n> 354 go\n<.\n> 250 taken\n< QUIT";
    assert_eq!(answers(spaces).await, ["final-dot 250"; 2]);
}

#[tokio::test]
async fn a_text_after_the_reply_to_ehlo_is_skipped() {
    let hello = "> 220 mx\n< EHLO\n>> 250-mx\\r\\n250 PIPELINING\\r\\n";
    let dialog = "< MAIL\n< RCPT\n< RCPT\n< DATA\n> 250 m\n> 250 a\n> 250 b\n> 354 go\n<.\n> 250 x";
    for text in ["Welcome!\\r\\n", "Welcome!\\r\\n\\r\\n4 of you\\r\\n250 HELP\\r\\n"] {
        assert_eq!(answers(&format!("{hello}{text}\n{dialog}")).await, ["final-dot 250"; 2]);
    }
    assert_eq!(answers(&format!("{hello}421 busy\\r\\n")).await, ["helo 421"]);
}

#[tokio::test]
async fn a_message_whose_final_dot_was_not_sent_can_go_elsewhere() {
    let server = Playback::start(&[&script(&format!("{ACCEPTING}reset"))]);
    let mut connection = client_with(&Roots::unrelated(), quick())
        .connect(&server.hop(Opportunistic))
        .await
        .unwrap();
    let pieces = (0..200).map(|_| Ok(Some(Bytes::from("x\r\n".repeat(20_000))))).collect();
    let envelope = envelope(&["a@example.test"]);
    let text = Text::Pieces(Box::new(Pieces(pieces)));
    let outgoing = OutgoingMessage { text, ..outgoing(&envelope, &[0], "x") };
    assert_eq!(short(&connection.deliver(outgoing).await), ["data broken"]);
}

#[tokio::test]
async fn unexpected_replies_close_the_connection() {
    let surplus = script(
        "< MAIL\n< RCPT\n> 250 m\n> 250 a\n> 354 go\n<.\n>> 250 x\\r\\n250 y\\r\\n\nsilence",
    );
    let server = Playback::start(&[&surplus]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@example.test"]);
    let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    assert_eq!(short(&responses), ["final-dot 250"]);
    assert!(!connection.is_usable());
    let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    assert_eq!(short(&responses), ["untried"]);
    connection.quit().await;
    server.played().await;
}

#[tokio::test]
async fn a_connection_closed_while_idle_has_tried_nothing() {
    let once = script("< MAIL\n< RCPT\n< DATA\n> 250 m\n> 250 a\n> 354 go\n<.\n> 250 taken");
    let server = Playback::start(&[&once]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@example.test"]);
    connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    server.played().await;
    let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    assert_eq!(short(&responses), ["untried"]);
    assert!(!connection.is_usable());
}

#[tokio::test]
async fn a_cancelled_delivery_leaves_no_usable_connection() {
    let server = Playback::start(&[&script("< MAIL\n> 250 m\nsilence")]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@example.test"]);
    // The timeout covers the whole reply to MAIL.
    let wait_max = Duration::from_millis(50);
    let delivery = connection.deliver(outgoing(&envelope, &[0], "x\r\n"));
    assert!(tokio::time::timeout(wait_max, delivery).await.is_err());
    assert!(!connection.is_usable());
    connection.quit().await;
    server.played().await;
}

#[tokio::test]
async fn a_transaction_limit_of_the_server_is_respected() {
    let limited = "> 220 mx\n< EHLO\n> 250-mx\n> 250 LIMITS MAILMAX=1\n< MAIL\n> 250 m\n< RCPT\n\
        > 250 a\n< DATA\n> 354 go\n<.\n> 250 taken\n< QUIT";
    let server = Playback::start(&[limited]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@example.test"]);
    assert!(connection.is_usable());
    connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    assert!(!connection.is_usable());
    connection.quit().await;
    server.played().await;
}

#[tokio::test]
async fn an_unsupported_message_is_not_sent() {
    let server = Playback::start(&[&script("< QUIT\n> 221 bye")]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let mut envelope = envelope(&["a@example.test"]);
    envelope.smtputf8 = true;
    let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    assert_eq!(short(&responses), ["mail unsupported 5.6.7"]);
    assert!(connection.is_usable());
    connection.quit().await;
    server.played().await;
}

#[tokio::test]
async fn a_message_that_needs_smtputf8_waits_while_the_server_defers_ehlo() {
    let server = Playback::start(&["> 220 mx\n< EHLO\n> 451 later\n< HELO\n> 250 mx\n< QUIT"]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["é@example.test"]);
    let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    assert_eq!(short(&responses), ["mail unsupported 4.6.7"]);
    connection.quit().await;
    server.played().await;
}

#[tokio::test]
async fn a_recipient_that_needs_smtputf8_does_not_affect_others() {
    let server = Playback::start(&[&script(
        "< MAIL FROM:<sender@example.test>\n< RCPT TO:<a@example.test>\n< DATA\n\
         > 250 m\n> 250 a\n> 354 go\n<.\n> 250 taken\n< QUIT\n> 221 bye",
    )]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["é@example.test", "a@example.test"]);
    let responses = connection.deliver(outgoing(&envelope, &[0, 1], "x\r\n")).await;
    assert_eq!(short(&responses), ["mail unsupported 5.6.7", "final-dot 250"]);
    connection.quit().await;
    server.played().await;
}

struct Pieces(Vec<Result<Option<Bytes>, TextError>>);

impl TextSource for Pieces {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>> {
        let next = if self.0.is_empty() { Ok(None) } else { self.0.remove(0) };
        Box::pin(std::future::ready(next))
    }
}

const ACCEPTING: &str = "< MAIL\n< RCPT\n< DATA\n> 250 m\n> 250 a\n> 354 go\n";

#[tokio::test]
async fn a_large_text_is_sent_in_pieces() {
    let server = Playback::start(&[&script(&format!("{ACCEPTING}<.\n> 250 taken"))]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let line = "0123456789abcdef\r\n";
    let piece = Bytes::from(line.repeat(20_000));
    let pieces = (0..3).map(|_| Ok(Some(piece.clone()))).collect();
    let envelope = envelope(&["a@example.test"]);
    let text = Text::Pieces(Box::new(Pieces(pieces)));
    let outgoing = OutgoingMessage { text, ..outgoing(&envelope, &[0], "x") };
    assert_eq!(short(&connection.deliver(outgoing).await), ["final-dot 250"]);
    assert_eq!(server.played().await.texts, [format!("{}.\r\n", line.repeat(60_000))]);
}

#[tokio::test]
async fn a_text_that_is_incomplete_or_taken_over_gets_no_final_dot() {
    let pieces = vec![
        Ok(Some(Bytes::from("half\r\n"))),
        Ok(Some(Bytes::from("more\r\n"))),
        Err(TextError::Unreadable("disk".into())),
    ];
    let taken_over = Text::Whole("all\r\n".into()).fenced(|| false);
    for text in [Text::Pieces(Box::new(Pieces(pieces))), taken_over] {
        let server = Playback::start(&[&script(&format!("{ACCEPTING}silence"))]);
        let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
        let envelope = envelope(&["a@example.test"]);
        let outgoing = OutgoingMessage { text, ..outgoing(&envelope, &[0], "x") };
        let responses = connection.deliver(outgoing).await;
        let failure = responses[0].failure().unwrap();
        assert_eq!((failure.cause, failure.status), (Cause::Local, Enhanced(4, 3, 0)));
        assert!(!connection.is_usable());
        connection.quit().await;
        server.played().await;
    }
}

#[tokio::test]
async fn a_rejection_during_the_text_is_read() {
    // The server stops reading, so the text cannot be written completely.
    let refusing = script(&format!("{ACCEPTING}> 552 5.3.4 too big\nreset"));
    let server = Playback::start(&[&refusing]);
    let mut connection = client_with(&Roots::unrelated(), quick())
        .connect(&server.hop(Opportunistic))
        .await
        .unwrap();
    let pieces = (0..200).map(|_| Ok(Some(Bytes::from("x\r\n".repeat(20_000))))).collect();
    let envelope = envelope(&["a@example.test"]);
    let text = Text::Pieces(Box::new(Pieces(pieces)));
    let outgoing = OutgoingMessage { text, ..outgoing(&envelope, &[0], "x") };
    let responses = connection.deliver(outgoing).await;
    // After RST the kernel may drop received data, so both results are correct.
    assert!(["final-dot 552", "data broken"].contains(&short(&responses)[0].as_str()));
    assert!(!connection.is_usable());
}

/// A text that takes a while to read.
struct Slow(Option<Bytes>);

impl TextSource for Slow {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>> {
        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            Ok(self.0.take())
        })
    }
}

#[tokio::test]
async fn what_a_server_does_before_the_final_dot_is_no_result_of_the_message() {
    for (after_354, expected) in [
        ("pause\n> 250 ok\n<.\n> 451 later", "final-dot 451"),
        ("> 221 bye", "data broken"),
        ("", "data broken"),
    ] {
        let server = Playback::start(&[&script(&format!("{ACCEPTING}{after_354}"))]);
        let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
        let envelope = envelope(&["a@example.test"]);
        let text = Text::Pieces(Box::new(Slow(Some(Bytes::from("x\r\n")))));
        let outgoing = OutgoingMessage { text, ..outgoing(&envelope, &[0], "x") };
        assert_eq!(short(&connection.deliver(outgoing).await), [expected], "{after_354}");
    }
}
