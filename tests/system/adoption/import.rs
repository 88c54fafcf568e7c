//! What the import makes of tables that it cannot read, of secrets, and of the file of customers.

use std::process::Output;

use crate::support::node::{Node, PROGRAM};
use crate::support::process::{attempt, output, stderr};
use crate::support::scratch;

/// A folder without `master.cf`, in which `script` has run.
fn site(main: &str, script: &str) -> tempfile::TempDir {
    let folder = scratch();
    let main =
        format!("compatibility_level = 3.6\nmyhostname = a.example\nmydestination =\n{main}");
    std::fs::write(folder.path().join("main.cf"), main).unwrap();
    let start = format!("cd {}; touch -d '1 minute ago' main.cf", folder.path().display());
    output("sh", &["-ec", &format!("{start}\n{script}")]);
    folder
}

fn import(folder: &tempfile::TempDir, customers: Option<&str>) -> Output {
    let (path, csv) = (folder.path().to_str().unwrap(), folder.path().join("customers.csv"));
    let mut words = vec!["import", "postfix", "--config-dir", path];
    if let Some(text) = customers {
        std::fs::write(&csv, text).unwrap();
        words.extend(["--customers", csv.to_str().unwrap()]);
    }
    attempt(PROGRAM, &words)
}

/// A node with the printed file.
fn applied(folder: &tempfile::TempDir, done: &Output) -> Node {
    assert!(matches!(done.status.code(), Some(0 | 3)), "{}", stderr(done));
    let (node, file) = (Node::start(), folder.path().join("fleet.toml"));
    std::fs::write(&file, &done.stdout).unwrap();
    node.admin(&["apply", file.to_str().unwrap()]);
    node
}

#[test]
fn a_list_that_may_be_incomplete_is_replaced_by_callouts_and_no_secret_is_printed() {
    let folder = site(
        "relay_domains = ad.test plain.test\n\
         transport_maps = hash:$config_directory/transport\n\
         relay_recipient_maps = hash:$config_directory/users ldap:$config_directory/ad.cf\n\
         smtp_sasl_auth_enable = yes\nsmtp_sasl_password_maps = static:me:hunter2\n\
         smtpd_client_restrictions = reject_rbl_client k7q2m9x4c1.zen.dq.example.net,\n \
         reject_rbl_client bl.example.net=127.0.0.[2..4], check_policy_service inet:[::1]:10023\n\
         smtpd_milters = inet:127.0.0.1:8891\nsoft_bounce = yes\n",
        "echo 'ad.test smtp:[192.0.2.1]' > transport; postmap transport\n\
         echo 'plain.test smtp:[192.0.2.2]' >> transport\n\
         printf 'jane@ad.test OK\\njane@plain.test OK\\n' > users\n\
         printf 'bind_pw = hunter2\\ndomain = ad.test\\n' > ad.cf",
    );
    let done = import(&folder, None);
    let (node, errors) = (applied(&folder, &done), stderr(&done));
    let file = String::from_utf8_lossy(&done.stdout).into_owned();
    let check = |address| node.json(&["explain", "rcpt", address])["check"].clone();
    assert_eq!(["bob@ad.test", "bob@plain.test"].map(check), ["callout", "recipient_list"]);
    // Postfix does not have the line that was added after postmap.
    assert_eq!(node.json(&["domain", "show", "plain.test"])["route"], "mx");
    for (cause, entry) in [
        ("the domain gets callouts instead", "ad.cf: ad.test"),
        ("the source differs from the indexed file", "transport: plain.test"),
        ("the source is used", "/users"),
        ("the name of a DNS list has a key", "reject_rbl_client ***.zen.dq.example.net"),
        ("the fleet has no such restriction", "check_policy_service inet:[::1]:10023"),
        ("MAIL AT RISK: Postfix defers mail", "main.cf: soft_bounce"),
        ("MAIL AT RISK: the fleet does not log in", "main.cf: smtp_sasl_auth_enable"),
    ] {
        assert!(errors.contains(cause), "{cause} is not in:\n{errors}");
        let group = file.split("\n#\n").find(|group| group.contains(cause));
        assert!(group.is_some_and(|group| group.contains(entry)), "{entry} is not in:\n{file}");
    }
    assert_eq!(done.status.code(), Some(3));
    assert!(file.contains("\"filter.dns_lists\" = \"bl.example.net=127.0.0.[2..4]\""), "{file}");
    assert!(file.contains("\"filter.milters\" = \"inet:127.0.0.1:8891\""), "{file}");
    assert!(!["hunter2", "k7q2"].iter().any(|secret| (file.clone() + &errors).contains(secret)));
}

#[test]
fn a_table_that_cannot_be_read_is_an_error() {
    let folder = site(
        "relay_domains = a.test b.test\nparent_domain_matches_subdomains =\n\
         transport_maps = inline:{a.test=smtp:[192.0.2.1]} mysql:$config_directory/missing.cf\n",
        "",
    );
    let done = import(&folder, None);
    assert!(done.status.code() == Some(1) && done.stdout.is_empty(), "{done:?}");
    assert!(stderr(&done).contains("cannot read the table mysql:"), "{done:?}");
}

const RELAY: &str = "relay_domains = a.test b.test\nrelayhost = [192.0.2.1]\n";

#[test]
fn a_final_reject_is_no_recipient_list_if_some_clients_are_exempt() {
    let accepted = |exemption: &str| {
        let list = format!("{exemption} check_recipient_access inline:{{abuse@=OK}}, reject");
        let folder = site(&format!("{RELAY}smtpd_recipient_restrictions = {list}\n"), "");
        let node = applied(&folder, &import(&folder, None));
        node.json(&["explain", "rcpt", "jane@b.test"])["accepted"].clone()
    };
    assert_eq!(["", "check_client_access inline:{192.0.2.9=OK},"].map(accepted), [false, true]);
}

#[test]
fn the_exit_code_shows_whether_mail_would_arrive_elsewhere() {
    for (line, code) in [
        ("smtpd_soft_error_limit = 5", 0),
        ("always_bcc = archive@a.test", 3),
        ("smtp_generic_maps = inline:{@b.test=@internal.test}", 3),
        ("smtpd_recipient_restrictions = inline:{ {old@a.test = REDIRECT new@a.test} }", 3),
    ] {
        let done = import(&site(&format!("{RELAY}{line}\n"), ""), None);
        assert_eq!(done.status.code(), Some(code), "{line}: {}", stderr(&done));
    }
}

#[test]
fn customers_get_valid_and_unique_ids() {
    let folder = site(
        "relay_domains = a-b.test a.b.test alias.test bücher.test\nrelayhost = [192.0.2.1]\n\
         virtual_alias_maps = inline:{@alias.test=@a-b.test}\n",
        "",
    );
    let names = ["a-b.test", "*.a-b.test", "alias.test", "a.b.test", "xn--bcher-kva.test"];
    let customers = |csv| {
        let node = applied(&folder, &import(&folder, csv));
        names.map(|name| node.json(&["domain", "show", name])["customer"].clone())
    };
    let own = ["a-b-test", "a-b-test", "a-b-test", "a-b-test-2", "xn--bcher-kva-test"];
    assert_eq!(customers(None), own);
    let csv = "Domain;Customer;Contact\nA-B.test;\"Acme \"\"Inc\"\"\";it@x.test\nalias.test;other\n\
               bücher.test;books;\n";
    assert_eq!(
        customers(Some(csv)),
        ["acme--inc-", "acme--inc-", "acme--inc-", "a-b-test", "books"]
    );
    let refused = import(&folder, Some("a.test,one,nobody\nb.test\n"));
    let errors = stderr(&refused);
    assert!(refused.status.code() == Some(1) && refused.stdout.is_empty(), "{refused:?}");
    assert!(errors.contains("line 1: contact nobody") && errors.contains("line 2"), "{errors}");
}
