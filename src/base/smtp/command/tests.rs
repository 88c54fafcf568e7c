//! Valid and invalid commands.

use proptest::prelude::*;

use super::*;
use crate::smtp::BodyType;

fn parsed(line: &str) -> Command {
    parse(line.as_bytes(), false).unwrap()
}

fn rejected(line: &str) -> Canned {
    parse(line.as_bytes(), false).unwrap_err()
}

#[test]
fn commands_are_case_insensitive() {
    assert_eq!(parsed("eHlO client.test"), Command::Ehlo("client.test".to_owned()));
    assert_eq!(parsed("quit"), Command::Quit);
    assert_eq!(parsed("Bdat 10 last"), Command::Bdat(Chunk { bytes: 10, last: true }));
}

#[test]
fn mail_has_a_path_and_parameters() {
    let Command::Mail(mail) = parsed("MAIL FROM:<a@b.test> size=10 BODY=8bitmime") else {
        panic!("no MAIL");
    };
    assert_eq!(mail.from.unwrap().as_str(), "a@b.test");
    assert_eq!(mail.parameters.size, Some(10));
    assert_eq!(mail.parameters.body, Some(BodyType::EightBitMime));
    assert!(matches!(parsed("MAIL FROM:<>"), Command::Mail(Mail { from: None, .. })));
}

fn sender(line: &str) -> Option<String> {
    let Command::Mail(mail) = parsed(line) else { panic!("{line}: no MAIL") };
    assert!(!line.contains("SIZE") || mail.parameters.size == Some(10), "{line}");
    mail.from.map(|from| from.to_string())
}

#[test]
fn common_mistakes_in_mail_are_accepted() {
    for line in [
        "MAIL FROM:  <a@b.test>",
        "MAIL  FROM:<a@b.test> SIZE=10",
        "MAIL FROM:a@b.test",
        "MAIL FROM: a@b.test SIZE=10 AUTH=<>",
        "MAIL FROM:<a@b.test>SIZE=10",
        "MAIL FROM:< a@b.test >  SIZE=10",
        "MAIL FROM:<<a@b.test>> SIZE=10",
        "MAIL FROM:<a@b.test.>",
        "MAIL\tFROM:\t<a@b.test\t>\tSIZE=10\t",
        "MAIL FROM:<@x.test,@y.test:a@b.test>",
        "MAIL FROM:\"Scanner <2>\" <a@b.test> SIZE=10",
        "MAIL FROM:Office Scanner <a@b.test>",
    ] {
        assert_eq!(sender(line).as_deref(), Some("a@b.test"), "{line}");
    }
    for text in
        ["a..b@c.test", ".a.b.@c.test", "root@[192.0.2.1]", "root@192.0.2.1", "\"a b\"@c.test"]
    {
        assert_eq!(sender(&format!("MAIL FROM:<{text}>")).as_deref(), Some(text));
    }
    for line in ["MAIL FROM:<>", "MAIL FROM: <> SIZE=10", "MAIL FROM:< >", "MAIL FROM:<<>>"] {
        assert_eq!(sender(line), None, "{line}");
    }
    // Nobody knows the domain of a bare name.
    for line in ["MAIL FROM:<root>", "MAIL FROM:www-data SIZE=10", r"MAIL FROM:<DOM\PC1$>"] {
        assert_eq!(sender(line), None, "{line}");
    }
}

#[test]
fn an_ambiguous_mail_is_rejected() {
    for line in ["MAIL", "MAIL FROM:", "MAIL FROM :<a@b.test>", "MAIL FROM <a@b.test>"] {
        assert_eq!(rejected(line), canned::MAIL_SYNTAX, "{line}");
    }
    for line in ["MAIL FROM:<a@b.test", "MAIL FROM:<<a@b.test>", "MAIL FROM:<\"a>@b.test>"] {
        assert_eq!(rejected(line), canned::MAIL_SYNTAX, "{line}");
    }
    for line in ["MAIL FROM:<;id>", "MAIL FROM:<a b@c.test>", "MAIL FROM:<@a.test>"] {
        assert_eq!(rejected(line), canned::BAD_SENDER, "{line}");
    }
}

#[test]
fn the_same_mistakes_in_rcpt_are_accepted_but_no_routes() {
    for line in
        ["RCPT TO:\t<a..b@c.test.>", "RCPT TO:a..b@c.test", "RCPT TO:<a..b@c.test>NOTIFY=NEVER"]
    {
        let Command::Rcpt(rcpt) = parsed(line) else { panic!("{line}: no RCPT") };
        assert_eq!(rcpt.to.unwrap().as_str(), "a..b@c.test");
    }
    assert_eq!(rejected("RCPT TO:<@x.test:a@b.test>"), canned::SOURCE_ROUTE);
    assert_eq!(rejected("RCPT TO:<a@[192.0.2.1]>"), canned::LITERAL);
    for line in ["RCPT TO:<a@192.0.2.1>", "RCPT TO:a@b.test>", "RCPT TO:<a@b.test..>"] {
        assert_eq!(rejected(line), canned::BAD_RECIPIENT, "{line}");
    }
    for line in ["RCPT TO :<a@b.test>", "RCPT TO:<a@b.test", "RCPT TO:<\"a>@b.test>"] {
        assert_eq!(rejected(line), canned::RCPT_SYNTAX, "{line}");
    }
}

#[test]
fn unusual_characters_in_the_name_of_a_client_are_replaced() {
    for (line, name) in [
        (&b"EHLO my pc"[..], "my?pc"),
        (b"ehlo  B\xfcro-PC ", "B?ro-PC"),
        (b"EHLO <a>;(b)", "?a???b?"),
        (b"EHLO [IPv6:2001:db8::1]", "[IPv6:2001:db8::1]"),
    ] {
        assert_eq!(parse(line, false), Ok(Command::Ehlo(name.to_owned())));
    }
    for line in ["EHLO", "HELO ", &format!("EHLO {}", "x".repeat(256))] {
        assert_eq!(rejected(line), canned::HELO_NAME, "{line}");
    }
}

#[test]
fn a_bracket_inside_quotes_does_not_end_the_path() {
    let Command::Rcpt(rcpt) = parsed(r#"RCPT TO:<"a>b\"c"@b.test> NOTIFY=NEVER"#) else {
        panic!("no RCPT");
    };
    assert_eq!(rcpt.to.unwrap().local_part(), r#""a>b\"c""#);
    assert!(rcpt.parameters.notify.is_some());
}

#[test]
fn postmaster_needs_no_domain() {
    assert!(matches!(parsed("RCPT TO:<PostMaster>"), Command::Rcpt(Rcpt { to: None, .. })));
}

#[test]
fn utf8_addresses_need_smtputf8() {
    let line = "RCPT TO:<ü@b.test>".as_bytes();
    assert_eq!(parse(line, false), Err(canned::NEEDS_UTF8));
    assert!(parse(line, true).is_ok());
    assert!(parse("MAIL FROM:<ü@b.test>".as_bytes(), false).is_ok(), "but not for a sender");
    assert_eq!(parse(b"RCPT TO:<\xfc@b.test>", true), Err(canned::NEEDS_UTF8));
}

#[test]
fn bdat_needs_a_valid_size() {
    for line in ["BDAT", "BDAT x", "BDAT -1", "BDAT +1", "BDAT 1 2", "BDAT  1", "BDAT 1 LAST x"] {
        assert_eq!(parsed(line), Command::BdatBroken, "{line}");
    }
    let most = format!("BDAT {}", u64::MAX);
    assert_eq!(parsed(&most), Command::Bdat(Chunk { bytes: u64::MAX, last: false }));
    assert_eq!(parsed("BDAT 18446744073709551616"), Command::BdatBroken);
}

proptest! {
    #[test]
    fn random_bytes_do_not_panic(line: Vec<u8>, utf8: bool) {
        let _ = parse(&line, utf8);
    }

    #[test]
    fn random_arguments_do_not_panic(
        verb in "(?i)(MAIL FROM:|RCPT TO:|BDAT |EHLO )",
        rest in r#"[ <>"\\@,:;.=+%!a-z0-9\[\]ü{}-]{0,60}"#,
        utf8: bool,
    ) {
        let _ = parse(format!("{verb}{rest}").as_bytes(), utf8);
    }

    #[test]
    fn a_valid_address_has_no_control_characters(
        rest in r#"<[ "\\@,:;.=+%!a-z0-9\[\]ü\x00-\x1f-]{0,40}>"#,
    ) {
        if let Ok(Command::Rcpt(Rcpt { to: Some(to), .. })) =
            parse(format!("RCPT TO:{rest}").as_bytes(), true)
        {
            prop_assert!(!to.as_str().chars().any(char::is_control));
            prop_assert!(rest.replace('\t', " ").contains(to.as_str()));
        }
    }
}
