//! Parsing and comparing addresses.

use super::*;

#[test]
fn an_address_keeps_its_spelling_and_has_a_lowercase_domain() {
    let address = Address::parse("Jane.Doe+tag@EXAMPLE.Test", false).unwrap();
    assert_eq!(address.as_str(), "Jane.Doe+tag@EXAMPLE.Test");
    assert_eq!(address.local_part(), "Jane.Doe+tag");
    assert_eq!(address.domain(), "example.test");
}

#[test]
fn a_unicode_domain_is_kept_as_its_a_label() {
    let address = Address::parse("jürgen@Bücher.example", true).unwrap();
    assert_eq!(address.domain(), "xn--bcher-kva.example");
    assert_eq!(Address::parse("jürgen@bücher.example", false), Err(AddressError::NeedsUtf8));
}

#[test]
fn rcpt_has_an_a_label_and_no_needless_quotes() {
    for (text, expected) in [
        ("Kim+Tag@ACME.test", "Kim+Tag@ACME.test"),
        ("\"Kim\"@ACME.test", "Kim@acme.test"),
        ("kim@\u{ff41}cme.test", "kim@acme.test"),
        ("jürgen@Bücher.example", "jürgen@xn--bcher-kva.example"),
        ("\"kim lee\"@acme.test", "\"kim lee\"@acme.test"),
        ("kim..lee.@acme.test", "kim..lee.@acme.test"),
        ("\"kim..lee.\"@acme.test", "\"kim..lee.\"@acme.test"),
    ] {
        assert_eq!(Address::parse(text, true).unwrap().mailbox(), expected, "{text}");
    }
}

#[test]
fn quoted_local_parts_may_hold_an_at_sign() {
    let address = Address::parse("\"a@b \\\" c\"@example.test", false).unwrap();
    assert_eq!(address.local_part(), "\"a@b \\\" c\"");
    assert_eq!(address.domain(), "example.test");
}

#[test]
fn an_invalid_address_has_a_reason() {
    use AddressError::{Domain, Incomplete, Literal, LocalPart, TooLong};
    let cases = [
        ("", Incomplete),
        ("user", Incomplete),
        ("@example.test", Incomplete),
        ("user@", Incomplete),
        ("user@[127.0.0.1]", Literal),
        ("user@2130706433", Domain),
        ("user@.example.test", Domain),
        ("user@example..test", Domain),
        ("user@example.test..", Domain),
        ("user@exa mple.test", Domain),
        ("user@-a.test", Domain),
        ("user@xn--\u{7f}.test", Domain),
        ("a@b@example.test", Domain),
        ("us er@example.test", LocalPart),
        ("a/../b@example.test", LocalPart),
        ("../b@example.test", LocalPart),
        (";sleep 66;@example.test", LocalPart),
        ("\"open@example.test", LocalPart),
        ("\"a\"b@example.test", LocalPart),
        ("a\u{0}b@example.test", LocalPart),
    ];
    for (text, expected) in cases {
        assert_eq!(Address::parse(text, false), Err(expected), "{text:?}");
    }
    let long = format!("{}@example.test", "x".repeat(256));
    assert_eq!(Address::parse(&long, false), Err(TooLong));
}

#[test]
fn the_domain_of_a_sender_may_be_an_ip_address_or_a_name_that_is_not_valid_in_dns() {
    for (text, domain) in [
        ("root@[192.0.2.1]", "[192.0.2.1]"),
        ("root@[IPv6:2001:db8::1]", "[ipv6:2001:db8::1]"),
        ("scan@192.168.1.5", "192.168.1.5"),
        ("scan@My_PC-.local", "my_pc-.local"),
        ("scan@localhost", "localhost"),
        ("a@B\u{fc}cher.example", "xn--bcher-kva.example"),
    ] {
        let address = Address::parse_sender(text).unwrap();
        assert_eq!((address.as_str(), address.domain()), (text, domain));
        let stored = serde_json::to_string(&address).unwrap();
        assert_eq!(serde_json::from_str::<Address>(&stored).unwrap(), address);
    }
    for text in ["a@[]", "a@[192.0.2.1", "a@[x]y", "a@b..test", "a@.", "a@b c", "a@b>"] {
        assert!(Address::parse_sender(text).is_err(), "{text}");
    }
}

#[test]
fn a_final_dot_is_dropped() {
    for address in [Address::parse("a@b.test.", false), Address::parse_sender("a@b.test.")] {
        let address = address.unwrap();
        assert_eq!((address.as_str(), address.domain()), ("a@b.test", "b.test"));
    }
}

#[test]
fn the_local_part_of_a_sender_gets_the_quotes_that_it_needs() {
    let long = format!("{}@s.test", "x".repeat(900));
    for (text, expected) in [
        (r"DOM\scan@s.test", r#""DOM\\scan"@s.test"#),
        ("scan:2@s.test", r#""scan:2"@s.test"#),
        ("a(b)@s.test.", r#""a(b)"@s.test"#),
        ("a@b@s.test", r#""a@b"@s.test"#),
        (r#"a"b@s.test"#, r#""a\"b"@s.test"#),
        (r#""a"b@s.test"#, r#""\"a\"b"@s.test"#),
        ("grün@s.test", "grün@s.test"),
        (&long, &long),
    ] {
        let address = Address::parse_sender(text).unwrap();
        assert_eq!((address.as_str(), address.domain()), (expected, "s.test"));
        assert!(text.starts_with("gr") || Address::parse(text, true).is_err(), "{text}");
    }
    for text in ["a b@s.test", "a> SIZE=1@s.test", "a<b@s.test", "@s.test", "a\r\nb@s.test"] {
        assert!(Address::parse_sender(text).is_err(), "{text}");
    }
}

proptest::proptest! {
    #[test]
    fn a_sender_is_read_back_from_the_spool_and_from_the_command(
        text in r#"[ "\\@,:;.()<>=+%!a-z0-9\[\]ü\t]{0,40}(@s.test)?"#,
    ) {
        if let Ok(sender) = Address::parse_sender(&text) {
            let stored = serde_json::to_string(&sender).unwrap();
            assert_eq!(&serde_json::from_str::<Address>(&stored).unwrap(), &sender);
            let line = format!("MAIL FROM:<{sender}> SIZE=7");
            match crate::smtp::command::parse(line.as_bytes(), false) {
                Ok(crate::smtp::Command::Mail(mail)) => {
                    assert_eq!((mail.from, mail.parameters.size), (Some(sender), Some(7)));
                }
                other => panic!("{line}: {other:?}"),
            }
        }
    }
}

#[test]
fn invisible_characters_are_invalid() {
    for text in ["a\u{200b}b@example.test", "a\u{a0}b@example.test", "a\u{202e}@example.test"] {
        assert_eq!(Address::parse(text, true), Err(AddressError::LocalPart), "{text:?}");
    }
}

const SPELLINGS: [(&str, &str); 16] = [
    ("Jane.Doe+Tag@EXAMPLE.test", "jane.doe+tag@example.test"),
    ("jürgen@Bücher.example", "jürgen@xn--bcher-kva.example"),
    ("jürgen@xn--bcher-kva.example", "jürgen@xn--bcher-kva.example"),
    ("JÜRGEN@a.test", "JÜRGEN@a.test"),
    ("ju\u{308}rgen@a.test", "ju\u{308}rgen@a.test"),
    ("STRASSE-ß@a.test", "STRASSE-ß@a.test"),
    ("strasse-ss@a.test", "strasse-ss@a.test"),
    ("\"Jane.Doe\"@a.test", "jane.doe@a.test"),
    (r#""\j\a\n\e"@a.test"#, "jane@a.test"),
    ("\"kım\"@a.test", "kım@a.test"),
    (r#""jane\ doe"@a.test"#, "\"jane doe\"@a.test"),
    ("\"jane..doe\"@a.test", "jane..doe@a.test"),
    ("jane..doe@a.test", "jane..doe@a.test"),
    ("\".jane.\"@a.test", ".jane.@a.test"),
    (r#""a\"\\b"@a.test"#, r#""a\"\\b"@a.test"#),
    ("\"\"@a.test", "\"\"@a.test"),
];

fn parsed(text: &str) -> Address {
    Address::parse(text, true).unwrap()
}

#[test]
fn spellings_of_one_mailbox_have_one_canonical_form() {
    for (text, expected) in SPELLINGS {
        assert_eq!(parsed(text).canonical(), expected, "{text}");
    }
}

#[test]
fn two_addresses_are_the_same_mailbox_exactly_if_their_canonical_forms_are_equal() {
    for (one, _) in SPELLINGS {
        for (other, _) in SPELLINGS {
            let (one, other) = (parsed(one), parsed(other));
            assert_eq!(
                one.is_same_mailbox(&other),
                one.canonical() == other.canonical(),
                "{one} {other}"
            );
        }
    }
}

/// Every character that Unicode maps to ASCII text, by case or by normalization.
#[test]
fn a_local_part_with_other_characters_never_becomes_ascii() {
    for c in ('\u{80}'..=char::MAX).filter(|c| c.is_alphanumeric()) {
        let Ok(address) = Address::parse(&format!("k{c}m@a.test"), true) else { continue };
        let canonical = address.canonical();
        assert!(!canonical.is_ascii() && canonical.contains(c), "{c:?} became {canonical}");
    }
}
