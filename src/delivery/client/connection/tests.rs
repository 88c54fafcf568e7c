//! Servers that do not work as they announce, on loopback.

use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::BodyType;
use mxfleet_state::TlsPolicy::Opportunistic;
use mxfleet_state::domains::SmtpOptions;
use test_servers::mail::Playback;

use crate::client::testing::{AsHop as _, client_with, envelope, outgoing, short};
use crate::client::{Client, Hop, Roots};

const HELLO: &str = "> 220 mx\n< EHLO\n> 250-mx\n> 250-SIZE\n> 250-8BITMIME\n> 250 PIPELINING\n";
const TAKE: &str = "< MAIL\n> 250 m\n< RCPT\n> 250 r\n< DATA\n> 354 go\n<.\n> 250 taken\n";

fn client() -> Client {
    let short = Duration::from_millis(300);
    let limits = Limits { reply_timeout: short, data_reply_timeout: short, ..Limits::default() };
    client_with(&Roots::unrelated(), limits)
}

/// Deliver messages on one connection. Returns the responses, and what the client has learned.
async fn deliver(scripts: &[&str], messages: usize) -> (Vec<String>, String) {
    let server = Playback::start(scripts);
    let (client, hop) = (client(), server.hop(Opportunistic));
    let mut envelope = envelope(&["a@example.test"]);
    envelope.body = BodyType::EightBitMime;
    let mut answers = Vec::new();
    let mut connection = client.connect(&hop).await.unwrap();
    for _ in 0..messages {
        answers.extend(short(&connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await));
    }
    connection.quit().await;
    server.played().await;
    let known = client.learned_workarounds(&hop).map(|(workarounds, _)| workarounds.to_string());
    (answers, known.unwrap_or_default())
}

fn delivered(messages: usize, learned: &str) -> (Vec<String>, String) {
    (vec!["final-dot 250".to_owned(); messages], learned.to_owned())
}

#[tokio::test]
async fn commands_are_repeated_one_by_one_if_the_server_loses_some() {
    for answers in ["> 250 m\nsilence", "> 250 m\n> 503 MAIL first", "reset", "> 250 m\n> 250 r"] {
        let losing = format!("{HELLO}< MAIL\n{answers}");
        let got = deliver(&[&losing, &format!("{HELLO}{TAKE}")], 1).await;
        assert_eq!(got, delivered(1, "without pipelining"), "{answers}");
    }
}

#[tokio::test]
async fn a_line_without_a_code_may_be_the_reply_to_one_of_several_commands() {
    // The rejection is the reply to the next command.
    let odd = format!("{HELLO}< MAIL\n> 250 m\n> User ok\n> 550 5.1.1 user unknown");
    let got = deliver(&[&odd, &format!("{HELLO}{TAKE}")], 1).await;
    assert_eq!(got, delivered(1, "without pipelining, waiting for late replies"));
}

#[tokio::test]
async fn a_late_reply_to_the_last_message_rejects_nobody() {
    // "250 taken" is a surplus reply, so "550 a" seems to be the reply for b.
    let refused = "< MAIL\n> 250 m\n< RCPT\n> 550 x\n";
    let late = "< MAIL\n< RCPT TO:<a@\n< RCPT TO:<b@\n\
        >> 250 taken\\r\\n250 m\\r\\n550 a\\r\\n250 b\\r\\n\n";
    let take = "< MAIL\n< RCPT\n< RCPT\n< DATA\n> 250 m\n> 550 a\n> 250 b\n> 354 go\n<.\n> 250 ok";
    let first = format!("{HELLO}{refused}< DATA\n> 503 nobody\n< RSET\n> 250 r\n{late}");
    let server = Playback::start(&[&first, &format!("{HELLO}{take}")]);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@b.test", "b@b.test"]);
    connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
    let answers = short(&connection.deliver(outgoing(&envelope, &[0, 1], "x\r\n")).await);
    assert_eq!(answers, ["rcpt 550", "final-dot 250"]);
    connection.quit().await;
    server.played().await;
}

#[tokio::test]
async fn a_server_that_always_hangs_up_has_no_workaround() {
    let closing = format!("{HELLO}< MAIL\n> 250 m\n< RCPT");
    let got = deliver(&[&closing, &closing], 1).await;
    assert_eq!(got, (vec!["rcpt broken".to_owned()], String::new()));
}

/// Deliver one message to four recipients.
async fn deliver_to_four(scripts: &[&str]) -> Vec<String> {
    let server = Playback::start(scripts);
    let mut connection = client().connect(&server.hop(Opportunistic)).await.unwrap();
    let envelope = envelope(&["a@b.test", "b@b.test", "c@b.test", "d@b.test"]);
    let answers = short(&connection.deliver(outgoing(&envelope, &[0, 1, 2, 3], "x\r\n")).await);
    connection.quit().await;
    server.played().await;
    answers
}

#[tokio::test]
async fn fewer_recipients_are_sent_if_the_server_hangs_up_at_one() {
    let two = "< MAIL\n< RCPT TO:<a@\n< RCPT TO:<b@\n< DATA\n> 250 m\n> 250 a\n> 250 b\n\
        > 354 go\n<.\n> 250 taken";
    for end in ["> 421 too many recipients", ""] {
        let limited = format!("{HELLO}< MAIL\n> 250 m\n> 250 a\n> 250 b\n> 250 c\n{end}");
        let got = deliver_to_four(&[&limited, &format!("{HELLO}{two}")]).await;
        assert_eq!(got, ["final-dot 250", "final-dot 250", "untried", "untried"], "{end}");
    }
}

#[tokio::test]
async fn a_recipient_at_which_the_server_hangs_up_does_not_stop_the_others() {
    let closing = format!("{HELLO}< MAIL\n> 250 m\n> 421 bad recipient");
    assert_eq!(deliver_to_four(&[&closing]).await, ["rcpt 421", "untried", "untried", "untried"]);
}

#[tokio::test]
async fn a_recipient_at_which_the_server_hangs_does_not_count_for_the_others() {
    let hanging = format!("{HELLO}< MAIL\n> 250 m\nsilence");
    let got = deliver_to_four(&[&hanging, &hanging]).await;
    assert_eq!(got, ["rcpt broken", "untried", "untried", "untried"]);
}

#[tokio::test]
async fn a_rejected_parameter_is_left_out() {
    let rejecting =
        format!("{HELLO}< MAIL FROM:<sender@example.test> SIZE=3 BODY\n> 555 SIZE not supported");
    let take = TAKE.replace("< MAIL", "< MAIL FROM:<sender@example.test> BODY=8BITMIME");
    let got = deliver(&[&rejecting, &format!("{HELLO}{take}")], 1).await;
    assert_eq!(got, delivered(1, "without size"));
}

#[tokio::test]
async fn a_server_that_expects_rset_gets_it() {
    let confused = format!("{HELLO}{TAKE}< MAIL\n> 503 MAIL already given\n> 250 r\n> 354 go");
    let reset = format!("{HELLO}{TAKE}< RSET\n> 250 reset\n{TAKE}");
    let got = deliver(&[&confused, &reset], 3).await;
    assert_eq!(got, delivered(3, "RSET before each message"));
}

#[tokio::test]
async fn a_message_refused_on_a_used_connection_gets_a_new_one() {
    for refusal in [
        "< MAIL\n> 452 4.3.2 too many messages",
        "< MAIL\n> 550 5.7.0 maximum messages per session exceeded",
        "< MAIL\n> 250 m\n> 451 4.7.1 too many messages",
        "< MAIL\n> 250 m\n> 421 too many messages",
        "< MAIL\n> 250 m",
        "< MAIL\n> 250 m\n> 250 r\n> 452 too many messages",
        "< MAIL\n> 250 m\n> 250 r",
    ] {
        let limited = format!("{HELLO}{TAKE}{TAKE}{refusal}");
        let got = deliver(&[&limited, &format!("{HELLO}{TAKE}")], 3).await;
        assert_eq!(got, delivered(3, "messages per connection: 2"), "{refusal}");
    }
}

#[tokio::test]
async fn a_message_that_a_new_connection_does_not_help_shows_no_limit() {
    let refused = "< MAIL\n> 550 5.7.1 bad sender";
    let again = format!("{HELLO}{refused}\n< RCPT\n> 503 no\n< DATA\n> 503 no\n{TAKE}");
    let got = deliver(&[&format!("{HELLO}{TAKE}{refused}"), &again], 3).await;
    let expected = ["final-dot 250", "mail 550", "final-dot 250"].map(str::to_owned).to_vec();
    assert_eq!(got, (expected, String::new()));
}

#[tokio::test]
async fn a_server_that_hangs_up_at_ehlo_gets_helo() {
    let helo = format!("> 220 mx\n< HELO client.example.test\n> 250 mx\n{TAKE}");
    for end in ["reset", "> 502 what?"] {
        let got = deliver(&[&format!("> 220 mx\n< EHLO\n{end}"), &helo], 1).await;
        assert_eq!(got, delivered(1, ""), "{end}");
    }
}

#[tokio::test]
async fn a_refused_connection_for_a_workaround_is_tried_once_more() {
    let busy = "> 421 too many connections from your address";
    let helo = format!("> 220 mx\n< HELO client.example.test\n> 250 mx\n{TAKE}");
    assert_eq!(deliver(&["> 220 mx\n< EHLO\nreset", busy, &helo], 1).await, delivered(1, ""));
}

#[tokio::test]
async fn the_next_message_gets_ehlo_and_starttls_again() {
    let offer = "> 220 mx\n< EHLO\n> 250-mx\n> 250 STARTTLS\n";
    for (failing, fallback) in [
        ("> 220 mx\n< EHLO\nreset".to_owned(), format!("> 220 mx\n< HELO\n> 250 mx\n{TAKE}")),
        (format!("{offer}< STARTTLS\n> 454 not now"), format!("{offer}{TAKE}")),
    ] {
        let server = Playback::start(&[&failing, &fallback, &failing, &fallback]);
        let (client, hop) = (client(), server.hop(Opportunistic));
        let envelope = envelope(&["a@example.test"]);
        for _ in 0..2 {
            let mut connection = client.connect(&hop).await.unwrap();
            let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
            assert_eq!(short(&responses), ["final-dot 250"]);
            assert!(!connection.is_usable());
        }
        server.played().await;
    }
}

#[tokio::test]
async fn a_rejection_is_temporary_if_the_connection_for_another_try_is_refused() {
    let busy = "> 421 too many connections from your address";
    let parameter = format!("{HELLO}< MAIL\n> 555 SIZE not supported");
    assert_eq!(deliver(&[&parameter, busy, busy], 1).await.0, ["mail broken"]);
    let limited = format!("{HELLO}{TAKE}< MAIL\n> 550 5.7.0 too many messages");
    let got = deliver(&[&limited, busy], 2).await;
    assert_eq!(got.0, ["final-dot 250", "mail broken"]);
}

#[tokio::test]
async fn a_way_that_has_just_failed_is_not_tried_again() {
    let ehlo = "> 220 mx\n< EHLO\nreset";
    let helo = "> 220 mx\n< HELO\n> 250 mx\n< MAIL\n> 250 m\n< RCPT\n> 550 relay not permitted";
    assert_eq!(deliver(&[ehlo, helo, ehlo, helo], 1).await.0, ["rcpt 550"]);
}

/// Deliver a message of the client 10.0.0.7 with these options.
async fn deliver_for_client(scripts: &[&str], smtp: SmtpOptions) -> Vec<String> {
    let server = Playback::start(scripts);
    let hop = Hop { smtp, ..server.hop(Opportunistic) };
    let mut envelope = envelope(&["a@example.test"]);
    envelope.origin.ip = Some([10, 0, 0, 7].into());
    let mut connection = client().connect(&hop).await.unwrap();
    let mut answers = Vec::new();
    for _ in 0..2 {
        answers.extend(short(&connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await));
    }
    connection.quit().await;
    server.played().await;
    answers
}

#[tokio::test]
async fn xclient_announces_the_original_client_once() {
    let hello = "> 220 mx\n< EHLO\n> 250-mx\n> 250 XCLIENT ADDR HELO\n";
    let introduced = "< XCLIENT ADDR=10.0.0.7 HELO=client.example.test\n> 220 mx\n\
                      < EHLO client.example.test\n> 250 mx\n";
    let smtp = SmtpOptions { xclient: true, ..SmtpOptions::default() };
    let script = format!("{hello}{introduced}{TAKE}{TAKE}");
    assert_eq!(deliver_for_client(&[&script], smtp).await, ["final-dot 250"; 2]);
    let rejected = format!("{hello}< XCLIENT\n> 554 client 10.0.0.7 is blocked");
    assert_eq!(deliver_for_client(&[&rejected], smtp).await, ["banner 554", "untried"]);
}

#[tokio::test]
async fn no_message_is_sent_without_xclient_or_in_the_name_of_another_client() {
    let hello = "> 220 mx\n< EHLO\n> 250-mx\n> 250 XCLIENT ADDR\n";
    let first = format!("{hello}< XCLIENT ADDR=10.0.0.7\n> 220 mx\n< EHLO\n> 250 mx\n{TAKE}");
    let quit = "< QUIT\n> 221 bye";
    let scripts =
        [format!("{first}{quit}"), format!("{hello}{TAKE}{quit}"), format!("{HELLO}{quit}")];
    let server = Playback::start(&[&scripts[0], &scripts[1]]);
    let smtp = SmtpOptions { xclient: true, ..SmtpOptions::default() };
    let mut connection =
        client().connect(&Hop { smtp, ..server.hop(Opportunistic) }).await.unwrap();
    let mut envelope = envelope(&["a@example.test"]);
    for ip in [Some([10, 0, 0, 7].into()), None] {
        envelope.origin.ip = ip;
        let responses = connection.deliver(outgoing(&envelope, &[0], "x\r\n")).await;
        assert_eq!(short(&responses), ["final-dot 250"]);
    }
    connection.quit().await;
    server.played().await;
    let server = Playback::start(&[&scripts[2]]);
    let refused = client().connect(&Hop { smtp, ..server.hop(Opportunistic) }).await.unwrap_err();
    assert!(refused.text.starts_with("XCLIENT is required"), "{refused:?}");
    server.played().await;
}

#[tokio::test]
async fn the_proxy_protocol_announces_the_original_client() {
    // The header contains line ends, and a line that begins with QUIT.
    let own = "<\n<\n<\n> 220 mx\n< QUIT\n> 250 mx\n< QUIT\n> 221 bye";
    let client = format!("<\n<\n<\n> 220 mx\n< QUIT\n> 250 mx\n{TAKE}{TAKE}");
    let smtp = SmtpOptions { proxy_protocol: true, ..SmtpOptions::default() };
    assert_eq!(deliver_for_client(&[own, &client], smtp).await, ["final-dot 250"; 2]);
}

#[tokio::test]
async fn a_positive_reply_before_the_text_is_no_delivery() {
    let early = "< MAIL\n> 250 m\n< RCPT\n> 250 r\n< DATA\n>> 354 go\\r\\n250 ok\\r\\n\n";
    let (answers, _) = deliver(&[&format!("{HELLO}{early}<.\n> 451 later")], 1).await;
    assert_eq!(answers, ["final-dot 451"]);
}
