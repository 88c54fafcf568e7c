//! Dialogs with the session.

use std::time::Instant;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Address, HeaderFields};

use super::*;

fn session() -> Session {
    let server = ServerIdentity::new("mx1.relay.test", Arc::new(Limits::default()));
    Session::new(Arc::new(server), [192, 0, 2, 1].into())
}

fn context() -> LineContext {
    LineContext {
        now: Instant::now(),
        buffered: false,
        writable: true,
        stopping: false,
        tls: true,
        message_bytes_max: 50 << 20,
    }
}

/// The reply and next step for a line. Recipients are accepted.
fn send(session: &mut Session, line: &str, context: &LineContext) -> (String, SessionAction) {
    let mut out = ReplyBuffer::default();
    let mut step = session.handle_line(line.as_bytes(), context, &mut out);
    if let SessionAction::Rcpt(Rcpt { to: Some(address), parameters }) = step {
        let (notify, orcpt) = (parameters.notify, parameters.orcpt);
        step = session
            .answer_rcpt(Ok(Recipient { notify, orcpt, ..Recipient::new(address) }), &mut out);
    }
    (String::from_utf8(out.bytes().to_vec()).unwrap(), step)
}

fn envelope(session: &mut Session) {
    for line in ["EHLO c.test", "MAIL FROM:<a@b.test>", "RCPT TO:<u@customer.test>"] {
        assert!(send(session, line, &context()).0.starts_with("250"), "{line}");
    }
}

#[test]
fn data_completes_the_envelope_and_ends_the_transaction() {
    let mut session = session();
    envelope(&mut session);
    let (_, SessionAction::Data(mut incoming)) = send(&mut session, "DATA", &context()) else {
        panic!("no DATA")
    };
    let envelope = incoming.take_envelope(7, HeaderFields::default(), None);
    assert_eq!(envelope.mail_from, Some(Address::parse("a@b.test", false).unwrap()));
    assert_eq!(envelope.recipients.len(), 1);
    assert_eq!(envelope.origin.helo, "c.test");
    assert_eq!(envelope.origin.received_at_us, 7);
    assert!(send(&mut session, "DATA", &context()).0.starts_with("503"));
}

#[test]
fn a_repeated_recipient_is_accepted_and_stored_once() {
    let mut session = session();
    for line in [
        "EHLO c.test",
        "MAIL FROM:<a@b.test>",
        "RCPT TO:<u@customer.test> NOTIFY=NEVER",
        "RCPT TO:<u@CUSTOMER.test> NOTIFY=SUCCESS ORCPT=rfc822;x@y.test",
        "RCPT TO:<U@customer.test>",
        "RCPT TO:<u@other.test>",
        "RCPT TO:<u@customer.test>",
    ] {
        assert!(send(&mut session, line, &context()).0.starts_with("250"), "{line}");
    }
    let (_, SessionAction::Data(mut incoming)) = send(&mut session, "DATA", &context()) else {
        panic!("no DATA")
    };
    let kept = incoming.take_envelope(7, HeaderFields::default(), None).recipients;
    let addresses: Vec<&str> = kept.iter().map(|recipient| recipient.address.as_str()).collect();
    assert_eq!(addresses, ["u@customer.test", "U@customer.test", "u@other.test"]);
    assert_eq!((kept[0].notify, &kept[0].orcpt), (Some(mxfleet_base::smtp::Notify::NEVER), &None));
}

#[test]
fn refused_recipients_never_keep_a_list_from_its_working_members() {
    let refuse = |session: &mut Session, code| {
        let step = session.answer_rcpt(Err(Reply::plain(code, "no")), &mut ReplyBuffer::default());
        matches!(step, SessionAction::Read)
    };
    let mut list = session();
    envelope(&mut list);
    assert!((0..2000).all(|_| refuse(&mut list, 550) && refuse(&mut list, 452)));
    assert!(matches!(send(&mut list, "DATA", &context()).1, SessionAction::Data(_)));
    send(&mut list, "MAIL FROM:<a@b.test>", &context());
    assert!((0..100).all(|_| refuse(&mut list, 450)));
    assert_eq!((0..100).take_while(|_| refuse(&mut list, 550)).count(), 20);
}

#[test]
fn no_command_may_be_pipelined_after_one_that_ends_its_group() {
    let buffered = LineContext { buffered: true, ..context() };
    for line in ["EHLO c.test", "HELO c.test", "DATA", "STARTTLS"] {
        let mut session = session();
        envelope(&mut session);
        let (reply, step) = send(&mut session, line, &buffered);
        assert_eq!(reply, canned::TALKED_EARLY.line(), "{line}");
        assert!(matches!(step, SessionAction::Close), "{line}");
    }
}

#[test]
fn a_pipelined_envelope_is_deferred_as_a_whole_while_the_spool_is_full() {
    let mut session = session();
    send(&mut session, "EHLO client.test", &context());
    let full = LineContext { writable: false, ..context() };
    for line in ["MAIL FROM:<a@client.test>", "RCPT TO:<b@acme.test>", "DATA"] {
        let (reply, _) = send(&mut session, line, &full);
        assert!(reply.starts_with("452 4.3.1"), "{line}: {reply}");
    }
    send(&mut session, "RSET", &context());
    assert!(send(&mut session, "RCPT TO:<b@acme.test>", &context()).0.starts_with("503"));
}

#[test]
fn starttls_resets_the_session() {
    let mut session = session();
    envelope(&mut session);
    assert!(matches!(send(&mut session, "STARTTLS", &context()).1, SessionAction::StartTls));
    session.on_tls_established("TLSv1.3", Some("mx-a.relay.test".to_owned()));
    assert_eq!(send(&mut session, "MAIL FROM:<a@b.test>", &context()).0, canned::NEED_HELO.line());
    envelope(&mut session);
    let (_, SessionAction::Data(mut incoming)) = send(&mut session, "DATA", &context()) else {
        panic!("no DATA")
    };
    assert!(incoming.received_field("mx1", None, &"x", 0).contains("with ESMTPS id x"));
    assert_eq!(
        incoming.take_envelope(0, HeaderFields::default(), None).origin.mx_name.as_deref(),
        Some("mx-a.relay.test")
    );
}

#[test]
fn the_received_field_does_not_disclose_other_recipients() {
    let mut session = session();
    envelope(&mut session);
    send(&mut session, "RCPT TO:<secret@customer.test>", &context());
    let (_, SessionAction::Data(incoming)) = send(&mut session, "DATA", &context()) else {
        panic!("no DATA")
    };
    assert!(!incoming.received_field("mx1", None, &"x", 0).contains("customer.test"));
}

#[test]
fn a_stopping_node_only_finishes_messages_between_chunks() {
    let stopping = LineContext { stopping: true, ..context() };
    let mut session = session();
    envelope(&mut session);
    assert!(matches!(send(&mut session, "BDAT 1", &context()).1, SessionAction::Chunk(_, Some(_))));
    assert!(matches!(send(&mut session, "BDAT 1", &stopping).1, SessionAction::Chunk(_, None)));
    let (reply, step) = send(&mut session, "NOOP", &stopping);
    assert_eq!(reply, canned::STOPPING.line());
    assert!(matches!(step, SessionAction::Close));
}

#[test]
fn every_reply_but_three_has_an_enhanced_code() {
    for line in ["NOOP", "FOO", "VRFY x", "EXPN x", "HELP", "MAIL", "RCPT", "DATA", "RSET", "QUIT"]
    {
        let (reply, _) = send(&mut session(), line, &context());
        let (class, rest) = (&reply[..1], &reply[4..]);
        assert!(rest.starts_with(&format!("{class}.")), "{line}: {reply}");
    }
}

/// The number of recipients with long parameters that an envelope accepts before 452.
fn long_recipients(session: &mut Session) -> usize {
    let parameter = "y".repeat(490);
    let is_accepted = |number: &usize| {
        let line = format!("RCPT TO:<u{number}@customer.test> ORCPT=rfc822;{parameter}");
        let (reply, _) = send(session, &line, &context());
        assert!(reply.starts_with("250") || reply.starts_with("452 4.5.3"), "{reply}");
        reply.starts_with("250")
    };
    (0..1000).take_while(is_accepted).count()
}

#[test]
fn the_memory_of_an_envelope_is_limited() {
    let mut session = session();
    envelope(&mut session);
    let taken = long_recipients(&mut session);
    assert!((100..=64 * 1024 / 490).contains(&taken), "{taken}");
    let (_, step) = send(&mut session, "DATA", &context());
    assert!(matches!(step, SessionAction::Data(_)), "earlier recipients get the message");
}

#[test]
fn the_memory_of_all_envelopes_is_limited_and_ordinary_mail_passes() {
    let limits = Limits { all_envelopes_bytes_max: 8 << 20, ..Limits::default() };
    let server = Arc::new(ServerIdentity::new("mx1.relay.test", Arc::new(limits)));
    let mut sessions: Vec<Session> =
        (0..400).map(|_| Session::new(Arc::clone(&server), [192, 0, 2, 1].into())).collect();
    let mut taken = Vec::new();
    for session in &mut sessions {
        envelope(session);
        taken.push(long_recipients(session));
    }
    assert!(taken[0] > 50 && (1..12).contains(&taken[399]), "{taken:?}");
    let mut other = Session::new(Arc::clone(&server), [198, 51, 100, 1].into());
    envelope(&mut other);
    assert_eq!(long_recipients(&mut other), taken[0], "another network has room");
    // The end of a transaction releases its memory.
    for session in &mut sessions[..300] {
        send(session, "RSET", &context());
    }
    let last = &mut sessions[399];
    send(last, "RSET", &context());
    envelope(last);
    assert!(long_recipients(last) > taken[399]);
}
