//! Answers of servers that do not work as they announce.

use mxfleet_base::smtp::parse::parse_reply;
use mxfleet_state::domains::Extension::{Dsn, Ehlo, EightBitMime, Size, StartTls};

use super::*;

fn suggested(failure: &Failure, change: impl Fn(&mut FailedTransaction<'_>)) -> Option<String> {
    let mut tried = FailedTransaction {
        failure,
        parameters: Extensions::default().with(Size).with(EightBitMime).with(Dsn),
        was_grouped: true,
        is_first: true,
        may_drop_tls: false,
        workarounds: Workarounds::default(),
    };
    change(&mut tried);
    suggest(&tried).map(|found| found.to_string())
}

fn reply(stage: Stage, line: &str) -> Failure {
    let reply = parse_reply(format!("{line}\r\n").as_bytes()).unwrap().unwrap();
    Failure::from_reply(stage, reply)
}

#[test]
fn a_rejected_parameter_is_not_sent_again() {
    for (line, expected) in [
        ("555 5.5.4 unsupported option: BODY=8BITMIME", Some("without 8bitmime")),
        ("501 RET= is not supported", Some("without dsn")),
        ("555 what?", Some("without size,8bitmime,dsn")),
        ("500 syntax error", Some("without size,8bitmime,dsn")),
        ("550 5.5.4 bad SIZE parameter", Some("without size")),
        ("501 5.1.7 bad sender address", None),
        ("550 5.7.1 no", None),
        ("555 5.5.4 SMTPUTF8 not supported", None),
        ("452 4.3.1 disk full", None),
    ] {
        let expected = expected.map(str::to_owned);
        assert_eq!(suggested(&reply(Stage::Mail, line), |_| ()), expected, "{line}");
    }
    let plain = |tried: &mut FailedTransaction<'_>| tried.parameters = Extensions::default();
    assert_eq!(suggested(&reply(Stage::Mail, "501 syntax"), plain), None);
}

#[test]
fn commands_that_a_server_loses_are_sent_one_by_one() {
    let pipelining = Some("without pipelining".to_owned());
    for failure in [
        Failure::broken(Stage::Rcpt, Cause::Timeout, "timed out"),
        Failure::broken(Stage::Data, Cause::Timeout, "timed out"),
        reply(Stage::Rcpt, "503 MAIL first"),
        reply(Stage::Data, "503 RCPT first"),
        reply(Stage::Mail, "554 SMTP synchronization error"),
    ] {
        assert_eq!(suggested(&failure, |_| ()), pipelining, "{failure:?}");
        let alone = |tried: &mut FailedTransaction<'_>| {
            (tried.was_grouped, tried.parameters) = (false, Extensions::default());
        };
        assert_eq!(suggested(&failure, alone), None, "{failure:?}");
    }
    let later = |tried: &mut FailedTransaction<'_>| tried.is_first = false;
    assert_eq!(suggested(&Failure::broken(Stage::Rcpt, Cause::Timeout, "timed out"), later), None);
}

#[test]
fn a_connection_that_dies_after_the_handshake_is_repeated_without_tls() {
    let died = Failure::broken(Stage::Mail, Cause::Closed, "lost connection");
    let encrypted = |tried: &mut FailedTransaction<'_>| tried.may_drop_tls = true;
    assert_eq!(suggested(&died, encrypted), Some("without starttls".to_owned()));
    let insists = reply(Stage::Mail, "530 5.7.0 Must issue a STARTTLS command first");
    let plain = |tried: &mut FailedTransaction<'_>| {
        tried.workarounds = Workarounds::default().without(StartTls).without(Size);
    };
    assert_eq!(suggested(&insists, plain), None, "TLS has just failed");
}

#[test]
fn a_workaround_ends_if_it_prevents_a_delivery() {
    let no_smtputf8 = Failure::new(Stage::Mail, Cause::Unsupported, Enhanced(5, 6, 7), "no");
    for failure in [
        reply(Stage::Rcpt, "451 5.7.3 STARTTLS is required to send mail"),
        reply(Stage::Rcpt, "450 4.7.1 Session encryption is required"),
        reply(Stage::Rcpt, "550 TLS required"),
        reply(Stage::Rcpt, "530 5.7.0 Must issue a STARTTLS command first"),
        reply(Stage::Rcpt, "454 4.7.1 <a@b.test>: Relay access denied"),
        reply(Stage::Rcpt, "550 relay not permitted"),
        no_smtputf8,
    ] {
        let used =
            |tried: &mut FailedTransaction<'_>| tried.workarounds = tried.workarounds.without(Ehlo);
        assert_eq!(suggested(&failure, used), Some(String::new()), "{failure:?}");
        assert_eq!(suggested(&failure, |_| ()), None, "{failure:?}");
    }
}

#[test]
fn tls_that_fails_later_in_the_dialog_is_given_up_last() {
    let encrypted = |tried: &mut FailedTransaction<'_>| tried.may_drop_tls = true;
    let died = Failure::broken(Stage::Data, Cause::Closed, "lost connection");
    assert_eq!(suggested(&died, encrypted), Some("without pipelining".to_owned()));
    for failure in [
        died,
        Failure::broken(Stage::Rcpt, Cause::Closed, "lost connection"),
        reply(Stage::Mail, "403 4.7.0 TLS handshake failed."),
        reply(Stage::Mail, "554 Security failure"),
    ] {
        for is_optional in [true, false] {
            let found = suggested(&failure, |tried| {
                (tried.was_grouped, tried.may_drop_tls) = (false, is_optional);
            });
            assert_eq!(found.as_deref(), is_optional.then_some("without starttls"), "{failure:?}");
        }
    }
}
