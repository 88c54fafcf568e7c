//! Recipient lists from real directories, with the recipe that the project ships.

use std::path::Path;
use std::process::Output;

use serde_json::json;

use crate::support::directory::Directory;
use crate::support::fleet::{assert_fails, assert_succeeds};
use crate::support::node::Node;
use crate::support::process::{attempt, attempt_with, stderr};
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually};

const RECIPE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/recipes/push-recipients");
const PROGRAM: &str = env!("CARGO_BIN_EXE_mxfleet");
const USERS: usize = 1200;

fn run(environment: &[String], words: &[&str]) -> Output {
    let all: Vec<&str> = environment.iter().map(String::as_str).chain(words.to_vec()).collect();
    attempt("env", &all)
}

/// The environment for the command line of a host.
fn on_host(node: &Node) -> Vec<String> {
    let (folder, path) = (Path::new(PROGRAM).parent().unwrap(), std::env::var("PATH").unwrap());
    let admin = format!("MXFLEET_ADMIN={}", node.socket().display());
    vec![admin, format!("PATH={}:{path}", folder.display())]
}

/// The environment for the HTTP API, and the customer's token.
fn of_customer(node: &Node) -> (Vec<String>, String) {
    let customer = &node.json(&["domain", "show", "acme.test"])["customer"];
    let role = format!("customer:{}", customer.as_str().unwrap());
    let operator = node.json(&["operator", "add", "sync", "--role", &role]);
    let (token, file) = (operator["token"].as_str().unwrap(), node.folder().join("token"));
    std::fs::write(&file, format!("{token}\n")).unwrap();
    let url = format!("MXFLEET_URL=http://{}", node.console());
    (vec![url, format!("MXFLEET_TOKEN_FILE={}", file.display())], token.to_owned())
}

fn code(node: &Node, to: &str) -> u16 {
    node.client().envelope("a@sender.test", &[to])[1].code
}

#[test]
fn a_part_of_an_openldap_directory_bounces_no_mail() {
    let user = |n| {
        format!("dn: cn=u{n},dc=acme\nobjectClass: inetOrgPerson\nsn: x\nmail: u{n}@acme.test\n\n")
    };
    let directory = Directory::openldap(&(0..USERS).map(user).collect::<String>());
    let server = Sink::scripted(|step| match step {
        Step::Rcpt(to) if !to.trim_start_matches('<').starts_with('u') => {
            Action::Reply("550 5.1.1 User unknown".to_owned())
        }
        _ => Action::Default,
    });
    let node = Node::start();
    node.serve("acme.test", &server.route());
    let size =
        || node.json(&["domain", "show", "acme.test"])["recipient_list"]["addresses"].clone();
    let anonymous = [directory.anonymous(), on_host(&node)].concat();
    let push = [RECIPE, "openldap", "acme.test"];
    assert_fails(&run(&anonymous, &push), "the directory stopped after 500 entries");
    assert!(size().is_null());
    assert_succeeds("push", &run(&[directory.with_account(), on_host(&node)].concat(), &push));
    assert_eq!(size(), USERS);
    assert_eq!(node.client().deliver("a@sender.test", &["u999@acme.test"], b"\r\n").code, 250);

    // A script of the customer ignores the status of ldapsearch.
    let by_hand = |format: &str, option: &str| {
        let script = format!(
            "ldapsearch -x {format} -H $LDAP_URI -b $LDAP_BASE '(mail=*)' mail | \
             mxfleet domain set acme.test --recipients - {option}"
        );
        run(&anonymous, &["sh", "-c", &script])
    };
    assert_fails(&by_hand("", "--force"), "result: 4 Size limit exceeded: the search failed");
    eventually("the recipient is named", SOON, || {
        let refused = by_hand("-LLL", "");
        assert_fails(&refused, "drops 700 of 1200 entries");
        stderr(&refused).contains("received mail recently: u999")
    });
    assert_eq!(size(), USERS);
    assert_succeeds("force", &by_hand("-LLL", "--force --verify callout"));
    assert_eq!(size(), 500);
    let all: Vec<String> = (0..USERS).map(|n| format!("u{n}@acme.test")).collect();
    for some in all.chunks(100) {
        let some: Vec<&str> = some.iter().map(String::as_str).collect();
        let replies = node.client().envelope("a@sender.test", &some);
        assert!(replies.iter().all(|reply| reply.code == 250), "{replies:?}");
    }
    assert_eq!(code(&node, "nobody@acme.test"), 550);
}

#[test]
fn a_customer_pushes_the_addresses_of_active_directory() {
    let long = "a-name-of-such-a-length-that-ldapsearch-folds-its-line-in-two";
    let staff: String = (0..6).map(|n| format!("proxyAddresses: smtp:s{n}@acme.test\n")).collect();
    let directory = Directory::active_directory(&format!(
        "dn: cn=jane,cn=users,dc=ad,dc=test\nobjectClass: user\nmail: jane@acme.test\n\
         proxyAddresses: SMTP:Jane@acme.test\nproxyAddresses: smtp:jürgen@acme.test\n\
         proxyAddresses: smtp:{long}@acme.test\nproxyAddresses: sip:phone@acme.test\n\
         proxyAddresses: smtp:jane@acme.cloud.test\nproxyAddresses: X500:/o=Acme/cn=jane\n\n\
         dn: cn=staff,cn=users,dc=ad,dc=test\nobjectClass: group\n{staff}"
    ));
    let node = Node::start();
    node.serve("acme.test", "127.0.0.1:9");
    let (api, token) = of_customer(&node);
    let environment = [directory.with_account(), api].concat();
    let listed = || node.json(&["domain", "recipients", "acme.test"]);
    let all = json!([long, "jane", "jürgen", "s0", "s1", "s2", "s3", "s4", "s5"]);

    let commands = node.folder().join("commands").display().to_string();
    let traced = ["strace", "-f", "-e", "trace=execve", "-s", "999", "-v", "-o", &commands];
    let push = [RECIPE, "active-directory", "acme.test"];
    let pushed = run(&environment, &[&traced[..], &push].concat());
    assert_succeeds("push", &pushed);
    assert!(stderr(&pushed).contains("left out: 1 address of another domain"), "{pushed:?}");
    assert_eq!(listed(), all);
    let commands = std::fs::read_to_string(commands).unwrap();
    assert!(commands.contains("Content-Type") && commands.contains("proxyAddresses"));
    assert!(!commands.contains(&token) && !commands.contains(directory.password()));

    let only_users = [environment.clone(), vec!["LDAP_FILTER=(objectClass=user)".into()]].concat();
    assert_fails(&run(&only_users, &push), "drops 6 of 9 entries");
    let forced = [RECIPE, "--force", "active-directory", "acme.test"];
    assert_succeeds("force", &run(&only_users, &forced));
    assert_eq!(listed(), json!([long, "jane", "jürgen"]));
    assert_fails(&run(&environment, &[RECIPE, "active-directory", "bolt.test"]), "not belong");

    // As ldapsearch prints it by default: with comments, referrals and folded lines.
    let search = "ldapsearch -x -H $LDAP_URI -b $LDAP_BASE -D $LDAP_BIND_DN \
                  -w $(cat $LDAP_PASSWORD_FILE) '(proxyAddresses=*)'";
    let export = String::from_utf8(run(&environment, &["sh", "-c", search]).stdout).unwrap();
    assert!(export.contains("proxyAddresses:: ") && !export.contains(&format!("{long}@acme")));
    let set = ["mxfleet", "domain", "set", "acme.test", "--recipients", "-"].map(str::to_owned);
    let set = [vec!["env".to_owned()], on_host(&node), set.to_vec()].concat();
    assert_succeeds("set", &attempt_with(&set, &export));
    assert_eq!(listed(), all);
}
