//! A customer moves its mailboxes from Postfix to Exim, while its mail flows through three hosts.
//!
//! Each server rejects the mailboxes that it does not have at that moment. So mail that takes the
//! wrong route is lost, and puts its mailbox on the blacklist.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;

use crate::support::exim::Exim;
use crate::support::fixtures::access::run;
use crate::support::fixtures::broken_directory::{listed, user};
use crate::support::fixtures::incidents::{self, hurry, incident};
use crate::support::fleet::Fleet;
use crate::support::node::Node;
use crate::support::postfix::Postfix;
use crate::support::process::output;
use crate::support::{Rng, SOON, eventually, scratch};

const MAILBOXES: usize = 200;
/// The number of messages that are sent in each step of the move.
const STEP: usize = 60;
const PATIENCE: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    Postfix,
    Exim,
}

/// The number of a message, and that of a mailbox.
type Delivery = (usize, usize);

/// The customer's servers. A server has a mailbox if the file `SERVER-ADDRESS` exists.
struct Customer {
    postfix: Postfix,
    exim: Exim,
    directory: tempfile::TempDir,
}

impl Customer {
    fn start() -> Self {
        let directory = scratch();
        let path = directory.path().display().to_string();
        output("chmod", &["755", &path]);
        // By default, Exim leaves the eleventh message of a connection to its next queue run.
        let acl = format!(
            "smtp_accept_queue_per_connection = 0\nacl_smtp_rcpt = rcpt\nbegin acl\nrcpt:\n  \
             accept condition = ${{if exists{{{path}/Exim-$local_part@$domain}}}}\n  \
             deny message = 5.1.1 User unknown\n"
        );
        let router = "*\n  headers_add = X-Original-To: $local_part@$domain";
        let more = format!(
            "smtpd_error_sleep_time = 0\nsmtpd_recipient_restrictions = check_recipient_access tcp:{}\n",
            access_table(directory.path().to_owned())
        );
        let postfix = Postfix::with("acme.test", &[""], &more);
        let customer = Self { postfix, exim: Exim::with("acme.test", router, &acl), directory };
        (0..MAILBOXES).for_each(|n| customer.create(Server::Postfix, n));
        customer
    }

    fn file(&self, server: Server, mailbox: usize) -> PathBuf {
        self.directory.path().join(format!("{server:?}-{}", user(mailbox)))
    }

    fn create(&self, server: Server, mailbox: usize) {
        std::fs::write(self.file(server, mailbox), "").unwrap();
    }

    fn has(&self, server: Server, mailbox: usize) -> bool {
        self.file(server, mailbox).exists()
    }

    /// Returns all that has arrived, and checks that nothing has arrived twice.
    fn deliveries(&self) -> BTreeSet<Delivery> {
        let mut all = BTreeSet::new();
        for text in [self.postfix.mailbox().mail(), self.exim.mailbox().mail()].concat() {
            let text = String::from_utf8(text).unwrap();
            let number = |field: &str| {
                let value = text.lines().find_map(|line| line.strip_prefix(field)).unwrap();
                value.split('@').next().unwrap().parse().unwrap()
            };
            let is_new = all.insert((number("Subject: "), number("X-Original-To: user")));
            assert!(is_new, "this has arrived twice:\n{text}");
        }
        all
    }
}

/// Starts a `tcp_table(5)`. Postfix would read a file only once for each connection.
fn access_table(directory: PathBuf) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let serve = |mut client: &TcpStream, directory: PathBuf| {
        for line in BufReader::new(client).lines().map_while(Result::ok) {
            let exists = directory.join(line.replace("get ", "Postfix-")).exists();
            let action = if exists { "200 DUNNO\n" } else { "200 550%205.1.1%20User%20unknown\n" };
            _ = client.write_all(action.as_bytes());
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let directory = directory.clone();
            std::thread::spawn(move || serve(&client, directory));
        }
    });
    address
}

/// What the senders have sent. They pause while it is locked.
#[derive(Default)]
struct Sent {
    messages: usize,
    deliveries: BTreeSet<Delivery>,
}

impl Sent {
    /// Sends a message for one to three mailboxes, and junk for an unknown one.
    fn send(&mut self, nodes: &[Node], random: &mut Rng) {
        let (number, node) = (self.messages, &nodes[random.below(nodes.len())]);
        let mailboxes = BTreeSet::from_iter((0..=random.below(3)).map(|_| random.below(MAILBOXES)));
        let to = Vec::from_iter(mailboxes.iter().copied().map(user));
        let (mut client, to) = (node.client(), Vec::from_iter(to.iter().map(String::as_str)));
        let replies = client.envelope("a@sender.test", &to);
        assert!(replies.iter().all(|reply| reply.code == 250), "{to:?}: {replies:?}");
        assert_eq!(client.command("DATA").code, 354);
        assert_eq!(client.command(&format!("Subject: {number}\r\n\r\nhello\r\n.")).code, 250);
        let junk = format!("junk{}@acme.test", random.below(20));
        client.deliver(&format!("s{number}@junk.test"), &[&junk], incidents::TEXT);
        self.deliveries.extend(mailboxes.into_iter().map(|mailbox| (number, mailbox)));
        self.messages += 1;
    }
}

/// The steps of the move, during which mail is sent.
struct Move<'a> {
    nodes: &'a [Node],
    customer: Customer,
    sent: &'a Mutex<Sent>,
}

impl Move<'_> {
    fn let_mail_flow(&self) {
        let enough = self.sent.lock().messages + STEP;
        eventually("more mail", PATIENCE, || self.sent.lock().messages >= enough);
    }

    /// Creates the mailboxes at the server `to`, moves them, and deletes them from the other one.
    fn batch(&self, mailboxes: Range<usize>, to: Server) {
        let (from, option) = match to {
            Server::Exim => (Server::Postfix, "--add"),
            Server::Postfix => (Server::Exim, "--remove"),
        };
        let moving = Vec::from_iter(mailboxes.filter(|n| self.customer.has(from, *n)));
        moving.iter().for_each(|n| self.customer.create(to, *n));
        let options = Vec::from_iter(moving.iter().map(|n| format!("{option} {}", user(*n))));
        let command = format!("domain recipients acme.test --second {}", options.join(" "));
        run(&self.nodes[moving[0] % self.nodes.len()], &command);
        let knows = |node: &Node| {
            node.json(&["explain", "rcpt", &user(moving[0])])["is_second_route"]
                == (to == Server::Exim)
        };
        eventually("the move at each host", SOON, || self.nodes.iter().all(knows));
        for mailbox in moving {
            std::fs::remove_file(self.customer.file(from, mailbox)).unwrap();
        }
        self.let_mail_flow();
    }

    /// Waits until all mail so far has arrived for the mailboxes at `server`.
    fn await_mail_at(&self, server: Server) {
        let mut due = self.sent.lock().deliveries.clone();
        due.retain(|(_, mailbox)| self.customer.has(server, *mailbox));
        let has_arrived = || self.customer.deliveries().is_superset(&due);
        eventually(&format!("the mail at {server:?}"), PATIENCE, has_arrived);
    }

    /// Stops a server between two deliveries. During one, SMTP could not avoid a duplicate.
    fn stop(&mut self, server: Server) {
        let pause = self.sent.lock();
        self.nodes.iter().for_each(|node| node.await_empty_queue(PATIENCE));
        self.customer.postfix.await_empty_queue();
        match server {
            Server::Postfix => self.customer.postfix.stop(),
            Server::Exim => self.customer.exim.stop(),
        }
        drop(pause);
        self.let_mail_flow();
    }

    /// Waits until the first and the second route have an incident, or have none.
    fn await_incidents(&self, expected: [bool; 2]) {
        let node = &self.nodes[0];
        let second = || node.json(&["domain", "show", "acme.test"])["second_incident"].is_object();
        let found = || [incident(node, "acme.test").is_some(), second()];
        eventually(&format!("the incidents {expected:?}"), PATIENCE, || found() == expected);
    }

    fn run(mut self) -> Customer {
        self.let_mail_flow();
        self.batch(0..50, Server::Exim);
        self.batch(10..20, Server::Postfix);

        self.stop(Server::Postfix);
        self.batch(50..100, Server::Exim);
        self.await_mail_at(Server::Exim);
        self.await_incidents([true, false]);
        self.customer.postfix.begin();
        self.batch(100..150, Server::Exim);
        self.await_incidents([false, false]);

        self.stop(Server::Exim);
        self.batch(61..90, Server::Postfix);
        self.await_mail_at(Server::Postfix);
        self.await_incidents([false, true]);
        self.customer.exim.begin();
        self.batch(0..MAILBOXES, Server::Exim);

        run(&self.nodes[1], "domain promote acme.test");
        self.let_mail_flow();
        self.customer
    }
}

#[test]
fn two_hundred_mailboxes_move_from_postfix_to_exim_and_each_message_arrives_once() {
    let mut fleet = Fleet::with(&["mx1", "mx2", "mx3"].map(incidents::setup));
    let (node, customer) = (&fleet.nodes[0], Customer::start());
    hurry(node);
    node.serve("acme.test", &customer.postfix.address().to_string());
    run(node, &format!("domain set acme.test --second-route {}", customer.exim.address()));
    // A single rejection of a mailbox would show, if it counted.
    run(node, "settings set blacklist.threshold 1");
    fleet.await_same_state();
    let (nodes, sent, mut random) = (&fleet.nodes[..], Mutex::default(), Rng::new(1));
    let customer = std::thread::scope(|threads| {
        let steps = threads.spawn(|| Move { nodes, customer, sent: &sent }.run());
        while !steps.is_finished() {
            sent.lock().send(nodes, &mut random);
            std::thread::sleep(Duration::from_millis(20));
        }
        steps.join().unwrap()
    });
    let sent = sent.into_inner();
    nodes.iter().for_each(|node| node.await_empty_queue(PATIENCE));
    eventually("all mail", SOON, || customer.deliveries() == sent.deliveries);
    for listed in nodes.iter().map(listed) {
        assert!(!listed.is_empty() && listed.iter().all(|it| it.starts_with("junk")), "{listed:?}");
    }
    println!("{} messages, {} deliveries", sent.messages, sent.deliveries.len());
}
