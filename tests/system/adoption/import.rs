//! What the import makes of tables that it cannot read, of secrets, and of the file of customers.

use std::process::Output;

use crate::support::node::{Node, PROGRAM};
use crate::support::process::{attempt, output, stderr};
use crate::support::scratch;

const RELAY: &str = "relay_domains = a.test b.test\nrelayhost = [192.0.2.1]\n";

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

/// Whether a node with the imported configuration accepts mail for `address`.
fn accepts(node: &Node, address: &str) -> bool {
    node.json(&["explain", "rcpt", address])["accepted"] == true
}

#[test]
fn other_lines_are_listed_without_their_secrets() {
    let folder = site(
        &format!(
            "{RELAY}smtp_sasl_password_maps = static:me:hunter2\ninet_interfaces = 192.0.2.77\n\
             smtpd_client_restrictions = reject_rbl_client k7q2m9x4c1.zen.dq.example.net\n"
        ),
        "",
    );
    let done = import(&folder, None);
    assert_eq!(done.status.code(), Some(0), "{}", stderr(&done));
    for printed in [String::from_utf8_lossy(&done.stdout).into_owned(), stderr(&done)] {
        for name in ["smtp_sasl_password_maps", "inet_interfaces", "smtpd_client_restrictions"] {
            assert!(printed.contains(name), "{name} is not in:\n{printed}");
        }
        assert!(!printed.contains("hunter2") && !printed.contains("k7q2"), "{printed}");
    }
}

#[test]
fn a_recipient_list_is_written_only_if_postfix_rejects_all_other_recipients() {
    const USERS: &str = "relay_recipient_maps = inline:{jane@a.test=OK, joe=OK}";
    let folder = site(&format!("{RELAY}{USERS}\nrecipient_delimiter = -\nmyorigin = b.test\n"), "");
    let node = applied(&folder, &import(&folder, None));
    let addresses = ["jane-shop@a.test", "joe@b.test", "joe@a.test", "jane@shop.a.test"];
    assert_eq!(addresses.map(|address| accepts(&node, address)), [true, true, false, false]);
    for (more, why) in [
        (" regexp:{ {/^bob@/ OK} }", "regexp:{...} cannot be listed"),
        (" hash:/nonexistent", "hash:/nonexistent cannot be listed"),
        ("\nvirtual_alias_maps = inline:{bob@a.test=jane@a.test}", "with virtual_alias_maps"),
        ("\ncanonical_maps = inline:{bob@a.test=jane@a.test}", "with canonical_maps"),
        ("\nsmtpd_reject_unlisted_recipient = no", "may accept recipients"),
        ("\nunknown_relay_recipient_reject_code = 450", "only defers"),
    ] {
        let done = import(&site(&format!("{RELAY}{USERS}{more}\n"), ""), None);
        let file = String::from_utf8_lossy(&done.stdout).into_owned();
        assert!(file.contains("[domains.\"a.test\"]") && !file.contains("\nrecipients"), "{file}");
        assert!(file.contains(why) && stderr(&done).contains(why), "{why}: {done:?}");
        assert_eq!(done.status.code(), Some(3), "{why}");
    }
}

#[test]
fn subdomains_keep_their_own_routes_and_tls_policies() {
    let folder = site(
        "relay_domains = a.test localhost.test\nsmtp_tls_security_level = encrypt\n\
         smtp_tls_policy_maps = inline:{plain.a.test=may, other.test=may}\n\
         transport_maps = inline:{bücher.a.test=smtp:[192.0.2.7]}\n\
         relay_recipient_maps = inline:{jane@bücher.a.test=OK}\n",
        "",
    );
    let done = import(&folder, None);
    assert_eq!(done.status.code(), Some(0), "{}", stderr(&done));
    let node = applied(&folder, &done);
    let show = |name: &str, field: &str| node.json(&["domain", "show", name])[field].clone();
    assert_eq!(show("xn--bcher-kva.a.test", "route"), "192.0.2.7:25");
    assert_eq!(show("plain.a.test", "tls"), "opportunistic");
    assert_eq!(show("localhost.test", "tls"), "encrypt");
}

#[test]
fn options_in_master_cf_neither_hide_recipients_nor_routes() {
    let folder = site(
        &format!("{RELAY}relay_recipient_maps = inline:{{jane@a.test=OK}}\n"),
        "printf '%s\\n' 'smtp inet n - n - - smtpd -o recipient_delimiter=+' \
         'relay unix - - n - - smtp' \
         'rewrite unix - - n - - trivial-rewrite -o relayhost=[192.0.2.7]' > master.cf",
    );
    let done = import(&folder, None);
    let node = applied(&folder, &done);
    assert!(accepts(&node, "jane+shop@a.test"));
    assert_eq!(node.json(&["domain", "show", "a.test"])["route"], "192.0.2.7:25");
    assert!(stderr(&done).contains("recipient_delimiter (of smtp in master.cf)"), "{done:?}");
}

#[test]
fn the_limit_of_the_size_is_only_raised() {
    for (theirs, ours) in [(1000, None), (100 << 20, Some(100 << 20)), (0, Some(1 << 30))] {
        let folder = site(&format!("{RELAY}message_size_limit = {theirs}\n"), "");
        let done = import(&folder, None);
        applied(&folder, &done);
        let file = String::from_utf8(done.stdout).unwrap();
        let line = file.lines().find_map(|line| line.strip_prefix("\"smtp.message_size_max\" = "));
        assert_eq!(line.map(|bytes| bytes.trim_matches('"').parse().unwrap()), ours, "{file}");
    }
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
    assert!(stderr(&done).contains("cannot read mysql:"), "{done:?}");
}

#[test]
fn customers_get_valid_and_unique_ids() {
    let folder = site(
        "relay_domains = a-b.test a.b.test alias.test bücher.test\nrelayhost = [192.0.2.1]\n",
        "",
    );
    let names = ["a-b.test", "*.a-b.test", "alias.test", "a.b.test", "xn--bcher-kva.test"];
    let customers = |csv| {
        let node = applied(&folder, &import(&folder, csv));
        names.map(|name| node.json(&["domain", "show", name])["customer"].clone())
    };
    let own = ["a-b-test", "a-b-test", "alias-test", "a-b-test-2", "xn--bcher-kva-test"];
    assert_eq!(customers(None), own);
    let csv = "Domain;Customer;Contact\nA-B.test;\"Acme \"\"Inc\"\"\";it@x.test\nalias.test;other\n\
               bücher.test;books;\n";
    assert_eq!(customers(Some(csv)), ["acme--inc-", "acme--inc-", "other", "a-b-test", "books"]);
    let typed = "Customers, as of 5.1.2027\n\nDomain\tCustomer\na-b.test\tACME\nalias.test\tacme\n";
    assert_eq!(customers(Some(typed))[..3], ["acme"; 3]);
    let refused = import(&folder, Some("a.test,one,nobody\nb.test\n"));
    let errors = stderr(&refused);
    assert!(refused.status.code() == Some(1) && refused.stdout.is_empty(), "{refused:?}");
    assert!(errors.contains("line 1: contact nobody") && errors.contains("line 2"), "{errors}");
}

#[test]
fn a_domain_keeps_the_spelling_that_postmap_has_folded() {
    let main = "relay_domains = hash:$config_directory/domains\nrelayhost = [192.0.2.1]\n\
                relay_recipient_maps = inline:{jane@straße.test=OK, joe@messe.test=OK}\n";
    let folder =
        site(main, "printf 'Straße.test OK\\nmesse.test OK\\n' > domains; postmap -c . domains");
    let done = import(&folder, None);
    assert_eq!(done.status.code(), Some(0), "{}", stderr(&done));
    let node = applied(&folder, &done);
    let addresses = ["jane@straße.test", "joe@messe.test", "jane@strasse.test"];
    assert_eq!(addresses.map(|address| accepts(&node, address)), [true, true, false]);
    std::fs::remove_file(folder.path().join("domains")).unwrap();
    let guessed = import(&folder, None);
    assert!(
        guessed.status.code() == Some(3) && stderr(&guessed).contains("strasse"),
        "{guessed:?}"
    );
}

#[test]
fn transports_of_addresses_become_a_second_route_if_they_name_one_server() {
    let table = "jane@a.test=smtp:[192.0.2.7], joe@a.test=smtp:[192.0.2.7], ann@a.test=error:gone, \
                 jane@b.test=smtp:[192.0.2.7], joe@b.test=smtp:[192.0.2.8]";
    let folder = site(&format!("{RELAY}transport_maps = inline:{{{table}}}\n"), "");
    let done = import(&folder, None);
    let node = applied(&folder, &done);
    assert_eq!(node.json(&["domain", "show", "a.test"])["second_route"], "192.0.2.7:25");
    let moved = node.json(&["domain", "recipients", "a.test", "--second"]);
    assert_eq!(moved, serde_json::json!(["jane", "joe"]));
    assert!(node.json(&["domain", "show", "b.test"])["second_route"].is_null());
    let notes = stderr(&done);
    for address in ["ann@a.test", "jane@b.test", "joe@b.test"] {
        assert!(notes.contains(address), "{notes}");
    }
    assert!(!notes.contains("joe@a.test"), "{notes}");
}
