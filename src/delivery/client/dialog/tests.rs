//! Transactions replayed without a socket.

use mxfleet_base::smtp::Address;
use mxfleet_base::smtp::Envelope;

use super::*;
use crate::client::testing::{envelope, short};

const PIPELINING: Capabilities = Capabilities {
    auth_plain: false,
    auth_login: false,
    pipelining: true,
    size: None,
    eight_bit_mime: false,
    smtputf8: false,
    starttls: false,
    dsn: false,
    enhanced_status_codes: false,
    xclient: None,
    recipients_max: None,
    transactions_max: None,
    are_unknown: false,
};

/// Run a transaction for `count` recipients with `replies` in order. Returns the commands and
/// steps, and the result. When there are no more replies, the connection is lost.
fn run(
    capabilities: &Capabilities,
    count: u32,
    before: StartState,
    replies: &[&str],
) -> (String, Vec<String>, EndState) {
    let names: Vec<String> = (0..count).map(|n| format!("r{n}@example.test")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let envelope = envelope(&names);
    let recipients: Vec<u32> = (0..count).collect();
    let request = Request { envelope: &envelope, recipients: &recipients, bytes: 10 };
    let transaction = Transaction::new(request, capabilities, 100, before).unwrap();
    play(transaction, replies)
}

fn play(mut transaction: Transaction<'_>, replies: &[&str]) -> (String, Vec<String>, EndState) {
    let mut replies = replies.iter().map(|line| {
        mxfleet_base::smtp::parse::parse_reply(format!("{line}\r\n").as_bytes()).unwrap().unwrap()
    });
    let mut trace = String::new();
    let mut out = Vec::new();
    loop {
        match transaction.next(&mut out) {
            Action::Done => break,
            Action::Send => {
                let verbs = out.split(|b| *b == b'\n').filter_map(|line| line.get(..4));
                let verbs: Vec<_> = verbs.map(String::from_utf8_lossy).collect();
                trace += &format!("[{}]", verbs.join(" "));
                out.clear();
            }
            Action::SendText => trace += "[text]",
            Action::Read(_) => match replies.next() {
                Some(reply) => transaction.handle_reply(reply),
                None => transaction.hang_up(Cause::Closed, "lost connection"),
            },
            Action::ReadSurplus { .. } => transaction.handle_surplus_reply(replies.next()),
        }
    }
    let (responses, ending) = transaction.finish();
    (trace, short(&responses), ending)
}

#[test]
fn with_pipelining_all_commands_leave_together() {
    let (trace, answers, ending) =
        run(&PIPELINING, 2, StartState::Fresh, &["250 m", "250 r", "250 r", "354 go", "250 taken"]);
    assert_eq!(trace, "[MAIL RCPT RCPT DATA][text]");
    assert_eq!(answers, ["final-dot 250", "final-dot 250"]);
    assert_eq!(ending, EndState::Clean);
}

#[test]
fn without_pipelining_each_command_waits_for_its_reply() {
    let plain = Capabilities::default();
    let (trace, answers, ending) =
        run(&plain, 2, StartState::Fresh, &["250 m", "250 r", "550 no", "354 go", "250 taken"]);
    assert_eq!(trace, "[MAIL][RCPT][RCPT][DATA][text]");
    assert_eq!(answers, ["final-dot 250", "rcpt 550"]);
    assert_eq!(ending, EndState::Clean);
}

#[test]
fn each_recipient_has_its_own_reply() {
    let replies = ["250 m", "550 a", "451 b", "250 c", "354 go", "554 5.7.1 spam"];
    let (_, answers, ending) = run(&PIPELINING, 3, StartState::Fresh, &replies);
    assert_eq!(answers, ["rcpt 550", "rcpt 451", "final-dot 554"]);
    assert_eq!(ending, EndState::Clean);
}

#[test]
fn a_rejected_sender_applies_to_every_recipient() {
    let replies = ["550 5.1.8 bad sender", "503 no", "503 no", "503 no"];
    let (trace, answers, ending) = run(&PIPELINING, 2, StartState::Fresh, &replies);
    assert_eq!(trace, "[MAIL RCPT RCPT DATA]");
    assert_eq!(answers, ["mail 550", "mail 550"]);
    assert_eq!(ending, EndState::Clean);
    let (trace, answers, _) = run(&Capabilities::default(), 2, StartState::Fresh, &["451 later"]);
    assert_eq!(trace, "[MAIL]");
    assert_eq!(answers, ["mail 451", "mail 451"]);
}

#[test]
fn no_text_is_sent_without_recipients() {
    let replies = ["250 m", "550 a", "550 b", "354 go"];
    let (trace, answers, ending) = run(&PIPELINING, 2, StartState::Fresh, &replies);
    assert_eq!(trace, "[MAIL RCPT RCPT DATA]");
    assert_eq!(answers, ["rcpt 550", "rcpt 550"]);
    assert_eq!(ending, EndState::Closed);
}

#[test]
fn no_text_is_sent_after_a_rejected_sender() {
    let replies = ["550 s", "250 a", "354 go"];
    let (trace, answers, ending) = run(&PIPELINING, 1, StartState::Fresh, &replies);
    assert_eq!(trace, "[MAIL RCPT DATA]");
    assert_eq!((answers, ending), (vec!["mail 550".to_owned()], EndState::Closed));
}

#[test]
fn a_rejection_that_may_be_about_the_previous_message_counts_on_a_new_connection() {
    for reply in ["503 5.5.1 MAIL already given", "501 nested MAIL", "450 reset first"] {
        let replies = [reply, "250 a", "354 go"];
        let (trace, answers, ending) = run(&PIPELINING, 1, StartState::Kept, &replies);
        assert_eq!(trace, "[MAIL RCPT DATA]");
        assert_eq!((answers, ending), (vec!["untried".to_owned()], EndState::Confused));
    }
    let (_, answers, _) = run(&Capabilities::default(), 1, StartState::Fresh, &["503 what?"]);
    assert_eq!(answers, ["mail 503"]);
    let (_, answers, _) = run(&Capabilities::default(), 1, StartState::Kept, &["550 no"]);
    assert_eq!(answers, ["mail 550"]);
}

#[test]
fn without_accepted_recipients_the_replies_to_rcpt_count() {
    let replies = ["250 m", "550 a", "450 b", "554 no valid recipients"];
    let (_, answers, ending) = run(&PIPELINING, 2, StartState::Fresh, &replies);
    assert_eq!(answers, ["rcpt 550", "rcpt 450"]);
    assert_eq!(ending, EndState::NeedsReset);
}

#[test]
fn rejected_data_applies_to_accepted_recipients() {
    let replies = ["250 m", "250 a", "550 b", "451 4.3.0 later"];
    let (_, answers, ending) = run(&PIPELINING, 2, StartState::Fresh, &replies);
    assert_eq!(answers, ["data 451", "rcpt 550"]);
    assert_eq!(ending, EndState::NeedsReset);
}

#[test]
fn an_unfinished_transaction_is_reset_along_with_the_next() {
    let replies = ["250 reset", "250 m", "250 r", "354 go", "250 taken"];
    let (trace, answers, ending) = run(&PIPELINING, 1, StartState::Unfinished, &replies);
    assert_eq!(trace, "[RSET MAIL RCPT DATA][text]");
    assert_eq!((answers, ending), (vec!["final-dot 250".to_owned()], EndState::Clean));
    let (_, answers, ending) = run(&PIPELINING, 1, StartState::Unfinished, &["502 what?"]);
    assert_eq!((answers, ending), (vec!["untried".to_owned()], EndState::Closed));
}

#[test]
fn too_many_recipients_leaves_the_rest_for_another_transaction() {
    let plain = Capabilities::default();
    let replies = ["250 m", "250 a", "452 4.5.3 too many", "354 go", "250 taken"];
    let (trace, answers, _) = run(&plain, 4, StartState::Fresh, &replies);
    assert_eq!(trace, "[MAIL][RCPT][RCPT][DATA][text]");
    assert_eq!(answers, ["final-dot 250", "untried", "untried", "untried"]);
    let replies = ["250 m", "250 a", "552 too many recipients", "550 c", "354 go", "250 taken"];
    let (_, answers, _) = run(&PIPELINING, 3, StartState::Fresh, &replies);
    assert_eq!(answers, ["final-dot 250", "untried", "rcpt 550"]);
}

#[test]
fn a_full_mailbox_is_not_too_many_recipients() {
    let replies = ["250 m", "250 a", "452 4.3.1 disk full", "354 go", "250 taken"];
    let (_, answers, _) = run(&PIPELINING, 2, StartState::Fresh, &replies);
    assert_eq!(answers, ["final-dot 250", "rcpt 452"]);
    // Without an accepted recipient, another transaction would get the same reply.
    let replies = ["250 m", "452 4.5.3 too many", "503 nobody"];
    let (_, answers, _) = run(&PIPELINING, 1, StartState::Fresh, &replies);
    assert_eq!(answers, ["rcpt 452"]);
}

#[test]
fn a_recipient_limit_of_the_server_is_respected() {
    let two = Capabilities { recipients_max: Some(2), ..PIPELINING };
    let replies = ["250 m", "250 a", "250 b", "354 go", "250 taken"];
    let (trace, answers, _) = run(&two, 3, StartState::Fresh, &replies);
    assert_eq!(trace, "[MAIL RCPT RCPT DATA][text]");
    assert_eq!(answers, ["final-dot 250", "final-dot 250", "untried"]);
}

#[test]
fn many_recipients_are_sent_in_batches() {
    let mut replies = vec!["250 ok"; 251];
    replies.extend(["354 go", "250 taken"]);
    let (trace, answers, _) = run(&PIPELINING, 250, StartState::Fresh, &replies);
    let batch = |verbs: usize| format!("[{}]", vec!["RCPT"; verbs].join(" "));
    let expected = format!(
        "[MAIL {}{}{} DATA][text]",
        &batch(99)[1..],
        batch(100),
        batch(51).trim_end_matches(']')
    );
    assert_eq!(trace, expected);
    assert!(answers.iter().all(|answer| answer == "final-dot 250"));
}

#[test]
fn a_lost_connection_applies_to_recipients_without_a_reply() {
    let (_, answers, ending) = run(&PIPELINING, 3, StartState::Fresh, &["250 m", "550 a", "250 b"]);
    assert_eq!(answers, ["rcpt 550", "rcpt broken", "rcpt broken"]);
    assert_eq!(ending, EndState::ClosedAt(2));
    let replies = ["250 m", "250 a", "550 b", "354 go"];
    let (_, answers, ending) = run(&PIPELINING, 2, StartState::Fresh, &replies);
    assert_eq!(answers, ["final-dot broken", "rcpt 550"]);
    assert_eq!(ending, EndState::Closed);
}

#[test]
fn a_closed_idle_connection_has_tried_nothing() {
    let (_, answers, ending) = run(&PIPELINING, 2, StartState::Kept, &[]);
    assert_eq!(answers, ["untried", "untried"]);
    assert_eq!(ending, EndState::Closed);
    let (_, answers, _) = run(&PIPELINING, 1, StartState::Kept, &["421 4.4.2 idle too long"]);
    assert_eq!(answers, ["untried"]);
    let (_, answers, _) = run(&PIPELINING, 1, StartState::Fresh, &["421 4.3.2 going down"]);
    assert_eq!(answers, ["mail 421"]);
}

#[test]
fn a_421_applies_to_all_remaining_recipients() {
    let replies = ["250 m", "550 a", "250 b", "421 4.7.0 enough"];
    let (_, answers, ending) = run(&PIPELINING, 3, StartState::Fresh, &replies);
    assert_eq!(answers, ["rcpt 550", "rcpt 421", "rcpt 421"]);
    assert_eq!(ending, EndState::ClosedAt(2));
    let replies = ["250 m", "250 a", "354 go", "421 4.3.0 out"];
    let (_, answers, ending) = run(&PIPELINING, 1, StartState::Kept, &replies);
    assert_eq!((answers, ending), (vec!["final-dot 421".to_owned()], EndState::Closed));
}

#[test]
fn the_recipient_at_which_the_server_hangs_up_is_known() {
    let (_, _, ending) = run(&PIPELINING, 3, StartState::Fresh, &["250 m", "250 a", "421 enough"]);
    assert_eq!(ending, EndState::ClosedAt(1));
    let (_, _, ending) = run(&PIPELINING, 3, StartState::Fresh, &["250 m", "250 a", "250 b"]);
    assert_eq!(ending, EndState::ClosedAt(2));
}

#[test]
fn a_250_to_data_is_a_protocol_error() {
    let (_, answers, ending) =
        run(&PIPELINING, 1, StartState::Kept, &["250 m", "250 a", "250 what"]);
    assert_eq!((answers, ending), (vec!["data broken".to_owned()], EndState::OutOfStep));
}

#[test]
fn a_surplus_reply_does_not_matter_if_all_recipients_are_accepted() {
    for surplus in [&["250 late"][..], &["250 a", "250 b", "250 c"]] {
        let replies = [surplus, &["250 m", "250 r", "354 go", "250 taken"]].concat();
        let (trace, answers, ending) = run(&PIPELINING, 1, StartState::Fresh, &replies);
        assert_eq!(trace, "[MAIL RCPT DATA][text]");
        assert_eq!((answers, ending), (vec!["final-dot 250".to_owned()], EndState::Clean));
    }
}

#[test]
fn no_recipient_counts_as_rejected_after_a_surplus_reply() {
    for replies in [["250 a", "550 b"], ["550 a", "250 b"], ["250 a", "452 b"]] {
        let replies = [&["250 late", "250 m"][..], &replies, &["354 go"]].concat();
        let (trace, answers, ending) = run(&PIPELINING, 2, StartState::Fresh, &replies);
        assert_eq!(trace, "[MAIL RCPT RCPT DATA]", "{replies:?}");
        assert_eq!((answers, ending), (vec!["data broken".to_owned(); 2], EndState::OutOfStep));
    }
}

#[test]
fn a_callout_ends_after_rcpt() {
    let nobody = Address::parse("nobody@example.test", false).unwrap();
    let envelope = Envelope::for_callout(&nobody);
    let request = Request { envelope: &envelope, recipients: &[0], bytes: 0 };
    let ask = |capabilities: &Capabilities, before, replies: &[&str]| {
        let question = Transaction::callout(request, capabilities, 100, before).unwrap();
        let (trace, answers, ending) = play(question, replies);
        (trace, answers.concat(), ending)
    };
    let fresh = ask(&PIPELINING, StartState::Fresh, &["250 ok", "550 no"]);
    assert_eq!(fresh, ("[MAIL RCPT]".into(), "rcpt 550".into(), EndState::NeedsReset));
    let kept = ask(&PIPELINING, StartState::Unfinished, &["250 ok", "250 ok", "250 ok"]);
    assert_eq!(kept, ("[RSET MAIL RCPT]".into(), "rcpt 250".into(), EndState::NeedsReset));
    let slow = ask(&Capabilities::default(), StartState::Fresh, &["250 ok", "452 too many"]);
    assert_eq!(slow, ("[MAIL][RCPT]".into(), "rcpt 452".into(), EndState::NeedsReset));
    let refused = ask(&PIPELINING, StartState::Fresh, &["550 no bounces here", "503 what"]);
    assert_eq!(refused, ("[MAIL RCPT]".into(), "mail 550".into(), EndState::Clean));
    let gone = ask(&PIPELINING, StartState::Unfinished, &[]);
    assert_eq!(gone, ("[RSET MAIL RCPT]".into(), "untried".into(), EndState::Closed));
}

#[test]
fn no_more_recipients_are_sent_after_many_rejections() {
    let names: Vec<String> = (0..40).map(|n| format!("r{n}@example.test")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let envelope = envelope(&names);
    let recipients: Vec<u32> = (0..40).collect();
    let request = Request { envelope: &envelope, recipients: &recipients, bytes: 10 };
    let offer = |was_refused, replies: &[&str]| {
        let transaction = Transaction::new(request, &PIPELINING, 100, StartState::Fresh).unwrap();
        let (trace, answers, ending) =
            play(transaction.with_rejection_limit(4, was_refused), replies);
        let untried = answers.iter().filter(|answer| *answer == "untried").count();
        (trace.matches("RCPT").count(), trace.matches("DATA").count(), untried, ending)
    };
    let nobody = ["250 ok", "550 no", "550 no", "550 no", "550 no"];
    assert_eq!(offer(false, &nobody), (4, 0, 36, EndState::NeedsReset));
    // Three of four are accepted, so seven are sent next, and too many of these are unknown.
    let some = ["250 ok", "250 ok", "250 ok", "550 no", "250 ok"];
    let more = ["550 no", "550 no", "250 ok", "550 no", "550 no", "250 ok"];
    let data = ["354 go", "250 taken"];
    let replies = [&some[..], &more, &data].concat();
    assert_eq!(offer(false, &replies), (10, 1, 30, EndState::Clean));
    // All are accepted, in growing groups. DATA comes with the last group or after its replies.
    let all: Vec<&str> = ["250 ok"; 41].into_iter().chain(data).collect();
    assert_eq!(offer(false, &all), (40, 1, 0, EndState::Clean));
    assert_eq!(offer(true, &all), (40, 1, 0, EndState::Clean));
}

#[test]
fn data_waits_after_a_rejection() {
    let envelope = envelope(&["r@example.test"]);
    let request = Request { envelope: &envelope, recipients: &[0], bytes: 10 };
    let offer = |was_refused, replies: &[&str]| {
        let transaction = Transaction::new(request, &PIPELINING, 100, StartState::Fresh).unwrap();
        play(transaction.with_rejection_limit(4, was_refused), replies).0
    };
    assert_eq!(offer(false, &["250 ok", "550 no", "554 nobody"]), "[MAIL RCPT DATA]");
    assert_eq!(offer(true, &["250 ok", "550 no"]), "[MAIL RCPT]");
    assert_eq!(offer(true, &["250 ok", "250 ok", "354 go", "250 ok"]), "[MAIL RCPT][DATA][text]");
}
