//! Filters with a scripted Rspamd and scripted milters.

mod allowed;
mod scripted;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::authentication::Client;
use mxfleet_base::smtp::command::Mail;
use mxfleet_base::smtp::dots::{Framing, TextScanner};
use mxfleet_base::smtp::{Address, Envelope};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainChange, DomainCommand};
use mxfleet_state::senders::SenderRule;
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, Request, Route};
use mxfleet_util::random_id;

use self::scripted::{Scripted, ending, rspamd};
use super::*;

/// Filters, with the cluster through which a test changes the state.
struct Tested {
    filters: Filters,
    cluster: Cluster,
}

impl std::ops::Deref for Tested {
    type Target = Filters;

    fn deref(&self) -> &Filters {
        &self.filters
    }
}

async fn set(filters: &Tested, name: &str, value: &str) {
    let (name, value) = (name.to_owned(), Some(value.to_owned()));
    let command = Command::Setting(SettingCommand::Set { name, value });
    let request = Request::new(random_id(), "test", wall_time(), command);
    filters.cluster.propose(request).await.unwrap().unwrap();
}

struct Text(Bytes);

impl RereadableText for Text {
    fn open(&mut self) -> BoxFuture<'_, io::Result<Box<dyn PieceReader>>> {
        let text = self.0.clone();
        Box::pin(async move { Ok(memory_reader(text)) })
    }
}

/// Filters of a fleet with the domains `a.test` and `b.test`.
async fn filters(url: &str, changes: &[(&str, DomainChange)]) -> Tested {
    let cluster = Cluster::detached();
    let domain =
        |name: &str| Command::Domain(DomainCommand::Add(Domain::new(name, "acme", Route::Mx)));
    let customer = Customer {
        id: "acme".to_owned(),
        name: String::new(),
        contacts: Vec::new(),
        status: CustomerStatus::Active,
    };
    let (name, value) = ("filter.rspamd".to_owned(), Some(url.to_owned()));
    let mut commands = vec![
        Command::Customer(CustomerCommand::Add(customer)),
        domain("a.test"),
        domain("b.test"),
        Command::Setting(SettingCommand::Set { name, value }),
    ];
    commands.extend(changes.iter().map(|(name, filter)| {
        let change = filter.clone();
        Command::Domain(DomainCommand::Set { name: (*name).to_owned(), change })
    }));
    for command in commands {
        let request = Request::new(random_id(), "test", wall_time(), command);
        cluster.propose(request).await.unwrap().unwrap();
    }
    let dns = Dns::new(&["127.0.0.1:1".parse().unwrap()], &Limits::default());
    let limits = Limits { milter_idle_sessions_max: 1, ..Limits::default() };
    let (hostname, limits) = ("mx1.relay.test", Arc::new(limits));
    let senders = Authenticator::new(cluster.clone(), dns.clone(), hostname, Arc::clone(&limits));
    let filters = Filters::new(cluster.clone(), dns, senders, hostname, limits);
    Tested { filters, cluster }
}

fn address(text: &str) -> Address {
    Address::parse(text, false).unwrap()
}

/// An SMTP transaction of `s@elsewhere.test` at 192.0.2.9.
struct Transaction<'a> {
    filters: &'a Filters,
    screening: Screening,
    envelope: Envelope,
}

impl<'a> Transaction<'a> {
    fn new(filters: &'a Filters) -> Self {
        let mut envelope = Envelope::for_callout(&address("nobody@a.test"));
        (envelope.mail_from, envelope.recipients) = (Some(address("s@elsewhere.test")), Vec::new());
        envelope.origin.ip = Some("192.0.2.9".parse().unwrap());
        envelope.origin.helo = "client.test".to_owned();
        Self { filters, screening: Screening::default(), envelope }
    }

    async fn rcpt(&mut self, to: &str) -> Result<(), Refusal> {
        let Self { filters, screening, envelope } = self;
        let to = Recipient::new(address(to));
        let client = Client { ip: envelope.origin.ip.unwrap(), helo: &envelope.origin.helo };
        let mail = Mail { from: envelope.mail_from.clone(), parameters: Default::default() };
        let end = (client.ip, 25).into();
        let link = ConnectionInfo { client: end, server: end, tls: None };
        let own = filters.check_recipient(
            screening,
            client,
            &mail.from,
            &envelope.recipients,
            &to.address,
        );
        own.await.map_or(Ok(()), Err)?;
        filters.ask_milters(screening, &link, client.helo, &mail, &to).await.map_or(Ok(()), Err)?;
        envelope.recipients.push(to);
        Ok(())
    }

    /// The envelope and the text that would be delivered.
    async fn data(mut self, text: &str) -> Result<(Envelope, String), Refusal> {
        let mut stuffed = TextScanner::new(Framing::Chunks).scan(text.as_bytes()).text.into_owned();
        let (bytes, text) = (Some(text.len() as u64), &mut Text(stuffed.clone().into()));
        let mut new_text = None;
        let arrived = ArrivedMessage {
            id: "0bVxK2pqzr001",
            envelope: &mut self.envelope,
            text,
            bytes,
            may_quarantine: true,
            new_text: &mut new_text,
        };
        self.filters.check_message(self.screening, arrived).await?;
        if let Some(mut new) = new_text {
            stuffed.clear();
            while let Some(piece) = new.next().await.unwrap() {
                stuffed.extend(piece);
            }
        }
        let sent = self.envelope.inserter().insert_all(stuffed.into());
        Ok((self.envelope, String::from_utf8(sent.into()).unwrap()))
    }
}

async fn send(filters: &Filters, to: &[&str], text: &str) -> Result<String, Refusal> {
    let mut transaction = Transaction::new(filters);
    for to in to {
        transaction.rcpt(to).await?;
    }
    Ok(transaction.data(text).await?.1)
}

const TEXT: &str = "Received: by us\r\nTo: u\r\n\r\nold\r\n";
const GOOD: &str = r#"{"action": "no action", "score": 0.5}"#;
const SCORED: &str = r#"{"action": "reject", "score": 20}"#;
const SPAM: &str = r#"{"action": "reject", "score": 20, "messages": {"smtp_message": "no spam"}}"#;

#[tokio::test(flavor = "multi_thread")]
async fn rspamd_receives_the_message_as_it_was_sent() {
    let (url, received) = rspamd(vec![GOOD]);
    let filters = filters(&url, &[]).await;
    let text = "Subject: x\r\n\r\n.hidden\r\n..\r\n";
    let (to, stored) =
        (["u@a.test", "v@a.test", "o..dd@a.test"], format!("Received: us\r\n{text}"));
    assert_eq!(send(&filters, &to, &stored).await.map(drop), Ok(()));
    let (head, body) = received.recv().unwrap();
    assert_eq!(body, text);
    assert!(!head.contains("o..dd"), "Rspamd cannot parse it: {head}");
    for line in [
        "post /checkv2 ",
        "\r\nip: 192.0.2.9\r\n",
        "\r\nhelo: client.test\r\n",
        "\r\nfrom: s@elsewhere.test\r\n",
        "\r\nrcpt: u@a.test\r\n",
        "\r\nrcpt: v@a.test\r\n",
        "\r\nqueue-id: 0bvxk2pqzr001\r\n",
    ] {
        assert!(head.contains(line) || head.starts_with(line), "{line:?} is not in {head}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_follows_the_rules_of_its_recipients() {
    let (url, _received) = rspamd(vec![SPAM, SCORED]);
    let tag = DomainChange::option("filter", "tag");
    let filters = filters(&url, &[("b.test", tag)]).await;
    let refusal = send(&filters, &["u@a.test"], TEXT).await.unwrap_err();
    assert_eq!(
        (refusal.reply.to_string(), refusal.check.into()),
        ("550 5.7.1 no spam".into(), "rspamd")
    );
    let text = send(&filters, &["u@b.test"], TEXT).await.unwrap();
    assert!(text.starts_with("X-Spam-Flag: YES\r\nX-Spam-Status: Yes, score=20.0"));
    let refusal = send(&filters, &["u@a.test", "u@b.test"], TEXT).await.unwrap_err();
    assert_eq!((refusal.reply.code, refusal.check.into()), (452, "filter_rules"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_customer_cannot_change_the_rules_for_accepted_recipients_of_another() {
    let (url, _received) = rspamd(vec![SPAM]);
    let filters = filters(&url, &[]).await;
    let mut transaction = Transaction::new(&filters);
    transaction.rcpt("u@a.test").await.unwrap();
    transaction.rcpt("u@b.test").await.unwrap();
    let senders = vec![("192.0.2.9".to_owned(), Some(SenderRule::Allow))];
    let change = DomainChange { senders, ..DomainChange::default() };
    let command = Command::Domain(DomainCommand::Set { name: "a.test".to_owned(), change });
    let request = Request::new(random_id(), "test", wall_time(), command);
    filters.cluster.propose(request).await.unwrap().unwrap();
    assert_eq!(transaction.data(TEXT).await.unwrap_err().reply.code, 550);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_failed_test_lets_mail_pass_unchecked() {
    let (url, _received) = rspamd(["{}", "pong"].repeat(4));
    let accept = DomainChange::option("filter_failure", "accept");
    let filters = filters(&url, &[("a.test", accept)]).await;
    for _ in 0..4 {
        let reply = send(&filters, &["u@a.test"], TEXT).await.unwrap_err().reply.to_string();
        assert_eq!(reply, "451 4.7.1 a filter could not check this message: its answer is invalid");
    }
    for _ in 0..2 {
        let text = send(&filters, &["u@a.test"], TEXT).await.unwrap();
        assert_eq!(text, format!("X-Spam-Status: Unknown, rspamd did not answer\r\n{TEXT}"));
        assert_eq!(send(&filters, &["u@b.test"], TEXT).await.unwrap_err().reply.code, 451);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_on_which_a_milter_fails_or_crashes_is_deferred() {
    let filters = filters("", &[]).await;
    let milter = Scripted::start(|packet| match packet {
        "Bclose" => &[b"!"],
        "Bcrash" => &[b"!!"],
        _ => &[],
    });
    set(&filters, "filter.milters", &milter.address).await;
    set(&filters, "filter.on_failure", "accept").await;
    let long = format!("Received: by us\r\n{}: x\r\n", "X".repeat(70_000));
    assert_eq!(send(&filters, &["u@a.test"], &long).await.unwrap_err().reply.code, 552);
    for body in ["close", "close", "close", "close", "crash"] {
        assert_eq!(send(&filters, &["u@a.test"], TEXT).await.as_deref(), Ok(TEXT));
        let refusal = send(&filters, &["u@a.test"], &TEXT.replace("old", body)).await.unwrap_err();
        assert_eq!(refusal.reply.code, 451);
    }
    let text = send(&filters, &["u@a.test"], TEXT).await.unwrap();
    assert_eq!(text, format!("X-Spam-Status: Unknown, milter did not answer\r\n{TEXT}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_filter_sees_what_those_before_it_have_changed() {
    let answer = r#"{"action": "no action", "milter": {"remove_headers": {"X-A": 1},
        "add_rcpt": ["x@b.test"], "del_rcpt": ["v@a.test"]}}"#;
    let (url, received) = rspamd(vec![answer]);
    let filters = filters(&url, &[]).await;
    let first = ending(&[
        b"bone\r\n",
        b"b.two",
        b"-<u@a.test>\0",
        b"+<w@b.test>\0",
        b"hX-A\0last\0",
        b"i\0\0\0\0X-A\0first\0",
        b"c",
    ]);
    let second = ending(&[b"e<>\0", b"m\0\0\0\x02X-A\0changed\0", b"a"]);
    set(&filters, "filter.milters", &format!("{}, inet:{}", first.address, second.address)).await;
    let mut transaction = Transaction::new(&filters);
    transaction.rcpt("u@a.test").await.unwrap();
    transaction.rcpt("v@a.test").await.unwrap();
    let (envelope, text) = transaction.data(TEXT).await.unwrap();
    assert_eq!(second.packets('L'), ["X-A first,To u,X-A last"]);
    assert_eq!(second.packets('B'), ["one\r\n.two"]);
    let (head, seen) = received.recv().unwrap();
    let header = "To: u\r\nX-A: changed\r\n";
    assert_eq!(seen, format!("X-A: first\r\n{header}\r\none\r\n.two\r\n"));
    assert!(head.contains("rcpt: w@b.test") && !head.contains("u@a.test"), "{head}");
    assert_eq!(text, format!("Received: by us\r\n{header}\r\none\r\n..two\r\n"));
    let to: Vec<&str> = envelope.recipients.iter().map(|to| to.address.as_str()).collect();
    assert_eq!((&envelope.mail_from, to), (&None, vec!["w@b.test", "x@b.test"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_milter_cannot_name_others_recipients_or_remove_all() {
    let filters = filters("", &[]).await;
    set(&filters, "filter.milters", &ending(&[b"+<u@elsewhere.test>\0", b"c"]).address).await;
    assert_eq!(send(&filters, &["u@a.test"], TEXT).await.unwrap_err().reply.code, 451);
    set(&filters, "filter.milters", &ending(&[b"-<U@a.test>\0", b"c"]).address).await;
    assert_eq!(send(&filters, &["u@a.test"], TEXT).await.unwrap_err().reply.code, 550);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_loses_its_milter_connection_is_repeated() {
    let off = DomainChange::option("filter", "off");
    let filters = filters("", &[("b.test", off)]).await;
    let milter = Scripted::start(|packet| if packet.starts_with("R<no@") { &[b"r"] } else { &[] });
    set(&filters, "filter.milters", &milter.address).await;
    assert_eq!(send(&filters, &["no@b.test"], TEXT).await.as_deref(), Ok(TEXT));
    assert!(milter.packets('R').is_empty(), "no connection for mail that is not filtered");
    let (mut slow, mut fast) = (Transaction::new(&filters), Transaction::new(&filters));
    slow.rcpt("s@a.test").await.unwrap();
    fast.rcpt("f@a.test").await.unwrap();
    assert_eq!(slow.rcpt("no@a.test").await.unwrap_err().reply.code, 550);
    slow.rcpt("t@a.test").await.unwrap();
    fast.rcpt("g@a.test").await.unwrap();
    assert!(fast.data(TEXT).await.is_ok() && slow.data(TEXT).await.is_ok());
    let (fast, slow) = ("<f@a.test>,<g@a.test>", "<s@a.test>,<t@a.test>");
    assert_eq!(milter.packets('R'), ["<s@a.test>", fast, "<no@a.test>", "<t@a.test>", slow]);
    assert_eq!(milter.packets('B'), ["", "old", "", "", "old"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_are_closed_if_a_milter_refuses_a_new_one() {
    let (filters, connections) = (filters("", &[]).await, AtomicUsize::new(0));
    let milter = Scripted::start(move |packet| {
        let is_second = packet.starts_with('O') && connections.fetch_add(1, Ordering::SeqCst) == 1;
        if is_second { &[b"!"] } else { &[] }
    });
    set(&filters, "filter.milters", &milter.address).await;
    let mut idle = Transaction::new(&filters);
    idle.rcpt("u@a.test").await.unwrap();
    assert_eq!(send(&filters, &["v@a.test"], TEXT).await.as_deref(), Ok(TEXT));
    assert_eq!(idle.data(TEXT).await.unwrap().1, TEXT);
    assert_eq!(milter.packets('R'), ["<u@a.test>", "", "<v@a.test>", "<u@a.test>"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_learns_that_a_new_filter_does_not_work() {
    let (url, _received) = rspamd(vec!["pong"]);
    let filters = filters(&url, &[]).await;
    assert_eq!(filters.test_setting("filter.rspamd", &url).await, None);
    let named = ending(&[]).address.replace("127.0.0.1", "inet:localhost");
    set(&filters, "filter.milters", &named).await;
    assert_eq!(filters.test_setting("filter.milters", &named).await, None);
    let both = format!("unix:/nowhere,{named}");
    let problem = filters.test_setting("filter.milters", &both).await.unwrap();
    assert!(
        problem.starts_with("unix:/nowhere does not work on this host: No such file"),
        "{problem}"
    );
    let problem = filters.test_setting("filter.dns_lists", "zen.test=2").await.unwrap();
    assert_eq!(problem, "zen.test does not work on this host: it does not answer");
    assert_eq!(filters.test_setting("queue.lifetime", "3d").await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn senders_are_blocked_also_without_filters() {
    let senders = vec![("elsewhere.test".to_owned(), Some(SenderRule::Block))];
    let change = DomainChange { senders, ..DomainChange::default() };
    let filters = filters("", &[("a.test", change)]).await;
    let ask = async |to: &str| Transaction::new(&filters).rcpt(to).await.err();
    assert_eq!(ask("u@a.test").await.map(|refusal| refusal.check.into()), Some("blocked_sender"));
    assert_eq!(ask("u@b.test").await, None);
    assert_eq!(send(&filters, &["u@b.test"], TEXT).await.as_deref(), Ok(TEXT));
}

#[tokio::test(flavor = "multi_thread")]
async fn customers_allow_and_block_senders() {
    let rule = |sender: &str, rule| {
        let senders = vec![(sender.to_owned(), Some(rule))];
        DomainChange { senders, ..DomainChange::default() }
    };
    let marks = r#"{"action": "rewrite subject", "score": 9, "subject": "SPAM",
        "milter": {"add_headers": {"X-Spam": "Yes"}}}"#;
    let (url, _received) = rspamd(vec![marks, SPAM]);
    let changes = [
        ("a.test", rule("elsewhere.test", SenderRule::Block)),
        ("b.test", rule("192.0.2.0/24", SenderRule::Allow)),
    ];
    let filters = filters(&url, &changes).await;
    let ask = async |to: &str| Transaction::new(&filters).rcpt(to).await.err();
    assert_eq!(ask("u@a.test").await.map(|refusal| refusal.check.into()), Some("blocked_sender"));
    assert_eq!(ask("postmaster@a.test").await, None);
    assert_eq!(ask("u@b.test").await, None);
    assert_eq!(send(&filters, &["u@b.test"], TEXT).await.as_deref(), Ok(TEXT));
    assert_eq!(send(&filters, &["u@b.test"], TEXT).await.unwrap_err().reply.code, 550, "forced");
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_is_deferred_while_the_virus_scanner_of_rspamd_fails() {
    let failed = r#"{"action": "no action", "score": 0, "symbols": {"CLAMAV_FAIL": {}},
        "groups": {"antivirus": {"score": 0.0}}}"#;
    let (url, _received) = rspamd(vec![failed, "pong", failed]);
    let filters = filters(&url, &[]).await;
    assert_eq!(send(&filters, &["u@a.test"], TEXT).await.unwrap_err().reply.code, 451);
    let health = filters.check_health(&Filter::Rspamd(url), true).await;
    assert_eq!(health, Err(FilterFault::ScannerDown));
}
