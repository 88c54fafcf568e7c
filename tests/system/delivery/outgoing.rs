//! How mail leaves a host: from which address, and through which smarthost.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use crate::support::ca::Ca;
use crate::support::dns::{NameServer, Software};
use crate::support::node::{Node, Setup};
use crate::support::postfix::Postfix;
use crate::support::sink::{Action, Sink, Step};
use crate::support::{SOON, eventually, free_address, scratch};

const ACCOUNT: (&str, &str) = ("relay@provider.test", "correct horse 7");
const TEXT: &[u8] = b"Subject: x\r\n\r\nhello\r\n";

/// A node with a login for `127.0.0.1`, or another server, and a customer that rejects everybody.
struct Site {
    node: Node,
    ca: Ca,
    password_file: PathBuf,
    _customer: Sink,
    _dns: NameServer,
    _folder: tempfile::TempDir,
}

impl Site {
    fn new(server: &str, password: &str) -> Self {
        let folder = scratch();
        let (ca, password_file) = (Ca::new(folder.path()), folder.path().join("password"));
        let zone = "sender TXT \"v=spf1 ip4:127.0.0.1 -all\"\nother A 127.0.0.1";
        let dns = NameServer::start(Software::Bind, &[("test", zone)]);
        let (ca_file, address) = (Some(ca.file().to_owned()), Some(dns.address()));
        let mut node = Node::stopped(&Setup { ca_file, dns: address, ..Setup::default() });
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.append(true).create(true).mode(0o600).open(&password_file).unwrap();
        writeln!(file, "{password}").unwrap();
        let (user, mut config) = (ACCOUNT.0, options.open(node.config()).unwrap());
        let login =
            format!("server = {server:?}\nuser = {user:?}\npassword_file = {password_file:?}");
        writeln!(config, "[smarthost]\n{login}").unwrap();
        node.begin();
        node.await_ready();
        let customer = Sink::scripted(|step| match step {
            Step::Rcpt(_) => Action::Reply("550 5.1.1 no such user".into()),
            _ => Action::Default,
        });
        node.serve("acme.test", &customer.route());
        Self { node, ca, password_file, _customer: customer, _dns: dns, _folder: folder }
    }

    /// Start Postfix with a certificate for this name, and make it the smarthost.
    fn smarthost(&self, address: SocketAddr, certified: &str, mechanism: &str) -> Postfix {
        let certificate = self.ca.issue(&[certified]);
        let postfix = Postfix::smarthost(address, "sender.test", &certificate, mechanism, ACCOUNT);
        self.node.admin(&["settings", "set", "delivery.smarthost", &address.to_string()]);
        postfix
    }

    fn cause_bounce(&self) {
        assert_eq!(self.node.client().deliver("a@sender.test", &["x@acme.test"], TEXT).code, 250);
    }

    /// Wait until the queue shows this reason.
    fn await_reason(&self, words: &str) {
        eventually(words, SOON, || {
            self.node.json(&["queue", "summary"]).to_string().contains(words)
        });
    }
}

fn await_delivery(postfix: &Postfix, mechanism: &str) {
    eventually("a delivery", SOON, || postfix.log().contains("status=sent"));
    let login = format!("sasl_method={mechanism}, sasl_username={}", ACCOUNT.0);
    assert!(postfix.log().contains(&login), "{}", postfix.log());
}

#[test]
fn a_bounce_waits_until_the_smarthost_accepts_the_login() {
    let site = Site::new("127.0.0.1", "a wrong password");
    let postfix = site.smarthost(free_address(), "127.0.0.1", "PLAIN");
    site.cause_bounce();
    site.await_reason("cannot log in at the smarthost 127.0.0.1: 535");
    std::fs::write(&site.password_file, ACCOUNT.1).unwrap();
    site.node.deliver_all(SOON);
    await_delivery(&postfix, "PLAIN");
    for log in [site.node.log(), site.node.delivery_log()] {
        let log = std::fs::read_to_string(log).unwrap();
        assert!(!log.contains("wrong password") && !log.contains(ACCOUNT.1), "{log}");
    }
}

#[test]
fn port_465_has_implicit_tls() {
    // The port is fixed, so the address is one that no other test or run uses.
    let [high, low] = free_address().port().to_be_bytes();
    let address = SocketAddr::from(([127, 46, high, low], 465));
    let site = Site::new(&address.to_string(), ACCOUNT.1);
    let postfix = site.smarthost(address, &address.ip().to_string(), "LOGIN");
    site.cause_bounce();
    await_delivery(&postfix, "LOGIN");
}

#[test]
fn a_domain_can_have_implicit_tls_and_few_recipients_per_transaction() {
    let folder = scratch();
    let (cert, key) = Ca::new(folder.path()).issue(&["mail.acme.test"]);
    let more = format!(
        "smtpd_tls_cert_file = {}\nsmtpd_tls_key_file = {}\nsmtpd_tls_wrappermode = yes\n",
        cert.display(),
        key.display()
    );
    let (postfix, node) = (Postfix::with("acme.test", &["a", "b", "c"], &more), Node::start());
    node.serve("acme.test", &postfix.address().to_string());
    node.admin(&["domain", "set", "acme.test", "--implicit-tls", "on", "--recipients-max", "2"]);
    let to = ["a@acme.test", "b@acme.test", "c@acme.test"];
    assert_eq!(node.client().deliver("a@sender.test", &to, TEXT).code, 250);
    eventually("three deliveries", SOON, || postfix.log().matches("status=sent").count() == 3);
    assert!(postfix.log().contains("nrcpt=2") && postfix.log().contains("nrcpt=1"));
    let report = String::from_utf8(node.try_admin(&["probe", "mx", "acme.test"]).stdout).unwrap();
    assert!(report.contains("TLS 1.3") && !report.contains("without encryption"), "{report}");
}

#[test]
fn only_the_verified_smarthost_gets_the_password_and_only_for_generated_mail() {
    let site = Site::new("127.0.0.1", ACCOUNT.1);
    let impostor = site.smarthost(free_address(), "other.test", "PLAIN");
    site.cause_bounce();
    site.await_reason("TLS is required for the smarthost");

    // Now its certificate is valid, but the login is for another name.
    let other = format!("other.test:{}", impostor.address().port());
    site.node.admin(&["settings", "set", "delivery.smarthost", &other]);
    let log = || std::fs::read_to_string(site.node.delivery_log()).unwrap();
    eventually("a deferral", SOON, || log().contains("status=deferred (554 5.7.1"));
    assert!(!impostor.log().contains("sasl_method"), "{}", impostor.log());

    let postfix = site.smarthost(free_address(), "127.0.0.1", "PLAIN");
    await_delivery(&postfix, "PLAIN");
    site.node.serve("bravo.test", &postfix.address().to_string());
    assert_eq!(site.node.client().deliver("", &["joe@bravo.test"], TEXT).code, 250);
    eventually("a rejection", SOON, || postfix.log().contains("Access denied"));
}
