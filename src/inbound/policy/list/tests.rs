//! The formats of recipient lists. For real directories see `tests/system/smtp/directories.rs`.

use super::*;

fn parsed(domain: &str, text: &str) -> Result<ParsedList, ListError> {
    parse(domain, &text.split('\n').map(str::to_owned).collect::<Vec<_>>())
}

fn entries(text: &str) -> String {
    parsed("acme.test", text).unwrap().entries.join(" ")
}

fn left_out(text: &str) -> String {
    parsed("acme.test", text).unwrap().left_out.to_string()
}

fn error(text: &str) -> String {
    parsed("acme.test", text).unwrap_err().to_string()
}

#[test]
fn a_line_is_a_local_part_an_address_or_a_pattern() {
    for (line, expected) in [
        ("jane", "jane"),
        (" Jane.Doe@ACME.test\r", "jane.doe"),
        ("JÜRGEN@acme.test", "jürgen"),
        ("ju\u{308}rgen", "jürgen"),
        ("STRASSE-ß", "strasse-ss"),
        ("ΟΔΟΣ", "οδοσ"),
        ("οδος", "οδοσ"),
        ("*", "*"),
        ("*@", "*"),
        ("*@acme.test", "*"),
        ("Sales-*", "sales-*"),
        ("\"a@b\"@acme.test", "\"a@b\""),
        ("\"Jane@acme.test\";;\r", "jane"),
        ("jane@acme.test\t", "jane"),
        ("jane@acme.test   OK", "jane"),
        ("jane   OK", "jane"),
        ("jane@acme.test x", "jane"),
        ("o'neil@acme.test\tsmtp:[10.0.0.1]:25", "o'neil"),
        ("jane@acme.test;Jane Doe", "jane"),
        ("\"Doe, Jane\",\"jane@acme.test\",\"jane@else.test\"", "jane"),
        ("Jane Doe <jane@acme.test>", "jane"),
        ("SMTP:jane@acme.test", "jane"),
        ("jane@acme.test # boss, was joe@acme.test", "jane"),
        ("jane # boss", "jane"),
        ("ja#ne", "ja#ne"),
        ("jane@ACME.TEST.", "jane"),
        ("mail", "mail"),
        ("mail\tOK", "mail"),
        ("jane@acme.test\t512\tSales", "jane"),
        ("\"Room #1\",\"room@acme.test\"", "room"),
        ("jane@acme.test joe@acme.test", "jane joe"),
        ("jane@acme.test|joe@else.test", "jane"),
        ("@acme.test", "*"),
    ] {
        assert_eq!(entries(line), expected, "{line}");
    }
    for line in ["", "  ", "# jane", "\t#", ";;;", "\"\"", "\"PrimarySmtpAddress\"", "----   -----"]
    {
        assert_eq!(entries(line), "", "{line:?}");
    }
    for line in ["ja ne", "@", "a;b", "a@b@acme.test", "\"ja ne\"@acme.test x"] {
        assert!(error(line).contains("line 1: "), "{line}");
    }
}

#[test]
fn no_recipient_is_lost_in_the_forms_that_programs_and_people_write() {
    for text in [
        "jane@D\rsales\r",
        "jane@D\n\u{feff}sales@D",
        "@{PrimarySmtpAddress=jane@D}\r\n@{Name=A B; PrimarySmtpAddress=sales@D}",
        "Display name,Proxy addresses\nJane,SMTP:jane@D+SIP:x@D+X500:/o=a+smtp:sales@D",
        "jane@D jane@else.test\nsales joe@else.test, eve@else.test",
        "jane\nsales: joe@else.test",
        "Recipients of Acme\n\njane\nsales",
        "Recipients\nAs of Monday, 4 January\nName;E-Mail\nJane;jane@D\nName;E-Mail\nS;sales@D",
        "Anzeigename;Adresse\nGast;\nJane;jane@D\nVerkauf;'sales@D'",
        "* jane@D\n- sales@D",
        "Jane,jane@D\nThe Team,sales@D,7",
        "Doe, Jane <jane@D>; Team <sales@D>",
        "Name,Email\nJane,jane@D\n#Sales,sales@D\n# Gone,joe@D",
        "Name,Email\nJane,jane@D\nSales,sales",
        "Name,Email\nJane,jane@D\nsales",
        "Email,Aliases,Voicemail,EmailAddressPolicyEnabled\njane@D,sales,yes,True",
        "Email\njane\n***\nsales\n=====",
        "1. jane@D\n2) sales@D",
        "zimbraMailAlias: jane@D\nzimbraMailAlias: sales@D",
        "dn: cn=jane\nmail: jane\nmailAlternateAddress: sales\nmailQuota: 10",
    ] {
        assert_eq!(entries(&text.replace("@D", "@acme.test")), "jane sales", "{text}");
    }
    assert_eq!(entries("Name,Email\nAll,@acme.test\n@else,"), "*");
}

#[test]
fn a_word_that_may_be_a_recipient_is_never_dropped() {
    for (text, why) in [
        ("sales,jane@D", "line 1: sales,jane@acme.test: `sales` may be a recipient"),
        ("jane@D, sales", "`sales` may be"),
        ("sales bob, jane@D", "`sales bob` may be"),
        ("jane,joe\nbob@D", "line 1: jane,joe"),
        ("Name,Email\nJane,jane@D\nBob,bob smith@D", "line 3: bob smith@acme.test: this is no"),
        ("info Jane\nbob", "line 1: info Jane: write one recipient in each line"),
        ("Name,EmailAddresses\nJ,\"{smtp:jane@D, smtp:j...}\",x", "has cut the line"),
        ("mail,EmailAddresses\njane@D,System.Collections.ArrayList", "-join"),
        ("Name,Email\nJane,jane@D\nSales,sales@D/info@D", "line 3: sales@acme.test/info"),
        ("@{Name=Jane}", "none of these properties"),
    ] {
        let error = error(&text.replace("@D", "@acme.test"));
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn a_table_of_postfix_has_several_domains_and_rejections() {
    let table = "acme.test anything\njane@acme.test OK\n@else.test OK\n@old.test @acme.test\n\
        bob@acme.test 550 gone, write to joe@acme.test\neve@acme.test\tREJECT\nann@acme.test\n  \
        defer later\nmax@acme.test error:5.1.1 no\nsam@else.test x\ntom@acme.test\n\tOK";
    assert_eq!(entries(table), "jane tom");
    assert_eq!(
        left_out(table),
        "left out: 3 addresses of other domains (the first in line 3: @else.test); 4 entries that \
         reject mail (the first in line 5: bob@acme.test 550 gone, write to joe@acme.test); 1 line \
         without an address (line 1: acme.test anything)"
    );
    assert_eq!(parsed("else.test", table).unwrap().entries, ["*", "sam"]);
    let foreign = parsed("bolt.test", table).unwrap_err().to_string();
    assert!(foreign.starts_with("the list has no recipient of bolt.test; left out"), "{foreign}");
    let below = parsed("*.acme.test", "jane\nbob@eu.acme.test\neve@acme.test\nx@myacme.test");
    assert_eq!(below.unwrap().entries, ["jane", "bob"]);
}

#[test]
fn an_export_of_powershell_has_all_addresses_of_a_user_in_one_column() {
    let export = "#TYPE Selected.Microsoft.ActiveDirectory.Management.ADUser\r\n\
        \"Name\",\"ProxyAddresses\"\r\n\"Guest\",\r\n\"krbtgt\",\"\"\r\n\
        \"Doe, Jane\",\"SMTP:jane@acme.test;smtp:j.doe@acme.test;smtp:jane@acme.cloud.test;\
        sip:phone@acme.test;X500:/o=Acme/ou=First Group (FYD)/cn=old@acme.test\"\r\n\
        Room #1,SMTP:room@acme.test smtp:r1@acme.test\r";
    assert_eq!(entries(export), "jane j.doe room r1");
    assert!(left_out(export).contains("2 lines without an address (the first in line 3"));
    assert_eq!(entries("sep=;\nName;mail\nGuest;\nBob;bob@acme.test"), "bob");
    let table = "Name  EmailAddresses\n----  ----\nBob   {SMTP:bob@acme.test, smtp:b@acme.test}";
    assert_eq!(entries(table), "bob b");
    assert!(error(&table.replace("acme.test}", "acme.test...}")).contains("has cut the line"));
    let types = "mail,proxyAddresses\nbob@acme.test,\
        Microsoft.ActiveDirectory.Management.ADPropertyValueCollection";
    assert!(error(types).contains("-join"));
}

#[test]
fn ldif_has_folded_and_encoded_lines() {
    let ldif = "# extended LDIF, with a comment that is\n  folded: x@acme.test\n\n\
        dn: cn=jane,dc=acme\r\nmail: Jane@ac\r\n me.test\r\nuserPrincipalName: jd@acme.test\n\
        proxyAddresses:: c210cDpqw7xyZ2Vu\n QGFjbWUudGVzdA==\nproxyAddresses: sip:s@acme.test\n\
        msExchMailboxGuid:: /0D+\nmailAlternateAddress: j@acme.test\nmail: j@else.test\n\
        mail: ja ne@acme.test\n\nref: ldap://acme.test/CN=Configuration\n\nsearch: 2\n\
        result: 0 Success";
    assert_eq!(entries(ldif), "jane jürgen j");
    assert!(left_out(ldif).ends_with("1 invalid address (line 14: ja ne@acme.test)"));
    for (text, why) in [
        (ldif.replace("0 Success", "4 Size limit exceeded"), "line 19: result: 4 Size limit"),
        (format!("{ldif}\nSize limit exceeded (4)"), "expected `attribute: value`"),
        (ldif.replace("/0D+", "?"), "base64"),
        (ldif.replace("mail: j@", "mail;range=0-1499: j@"), "only a part"),
        ("dn: cn=jane,dc=acme\ncn: jane".to_owned(), "has no recipient of acme.test"),
    ] {
        assert!(error(&text).contains(why), "{}", error(&text));
    }
}
