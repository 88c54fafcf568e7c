//! Reports that come to return paths of ours, and mail that brings none.

use std::net::IpAddr;

use mxfleet_base::smtp::Authentication;
use mxfleet_base::smtp::authentication::{Checked, Finding};
use mxfleet_state::domains::DomainChange;
use mxfleet_state::recipients::RecipientObservation;
use mxfleet_util::UnixTime;

use super::*;

const TEXT: &str = "Subject: hello\r\n\r\nbody\r\n";
/// Where the customers' servers are in these tests.
const SERVER: [u8; 4] = [127, 0, 0, 1];
const STRANGER: [u8; 4] = [203, 0, 113, 7];

/// bravo.test accepts everything and reports later; acme.test writes.
struct Tagged {
    world: World,
    writer: CustomerServer,
    server: CustomerServer,
}

impl Tagged {
    async fn new(limits: Limits) -> Self {
        let writer = CustomerServer::start(Manners::default()).await;
        let server = CustomerServer::start(Manners::default()).await;
        let routes =
            [("acme.test", writer.address.to_string()), ("bravo.test", server.address.to_string())];
        let mut world = World::with(&routes, limits).await;
        mxfleet_reports::bounce::verp::ensure_key(&world.cluster).await.unwrap();
        let domain = "bravo.test".to_owned();
        world
            .propose(Command::Domain(DomainCommand::Set {
                name: domain,
                change: DomainChange::option("return_path", "verp"),
            }))
            .await;
        Self { world, writer, server }
    }

    /// Deliver a message of a known sender; the return paths that the server was given for it.
    async fn deliver(&self, to: &[&str]) -> Vec<String> {
        let before = self.server.seen.lock().commands.len();
        let authentication = Authentication {
            by: "mx1.relay.test".into(),
            checked: Checked::Sender,
            spf: Finding::Pass,
            dkim: Vec::new(),
            dmarc: None,
        };
        let mail_from = Some(Address::parse("boss@acme.test", false).unwrap());
        let authentication = Some(authentication);
        self.world.send_as(Envelope { mail_from, authentication, ..envelope(to) }, TEXT).await;
        self.world.empty().await;
        let seen = self.server.seen.lock();
        let paths = seen.commands[before..].iter().filter_map(|line| {
            line.strip_prefix("MAIL FROM:<")?.split('>').next().map(str::to_owned)
        });
        paths.collect()
    }

    /// A report of an unknown user comes to a return path.
    async fn report(&self, path: &str, about: &str, client: [u8; 4]) {
        let mut envelope = envelope(&[path]);
        envelope.mail_from = None;
        envelope.origin.ip = Some(IpAddr::from(client));
        let text = format!(
            "From: MAILER-DAEMON@bravo.test\r\nSubject: Undelivered\r\nMIME-Version: 1.0\r\n\
             Content-Type: multipart/report; report-type=delivery-status; boundary=b\r\n\r\n\
             --b\r\nContent-Type: message/delivery-status\r\n\r\nReporting-MTA: dns; bravo.test\r\n\
             \r\nFinal-Recipient: rfc822; {about}\r\nAction: failed\r\nStatus: 5.1.1\r\n\
             Diagnostic-Code: smtp; 550 5.1.1 User unknown\r\n\r\n--b--\r\n"
        );
        self.world.send_as(envelope, &text).await;
    }

    /// Rejections that the fleet is to count.
    fn counted(&self) -> usize {
        self.world.blacklist.pending()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_counts_only_if_it_comes_from_a_server_of_the_domain() {
    let tagged = Tagged::new(limits()).await;
    let path = tagged.deliver(&["jane@bravo.test"]).await.remove(0);
    assert!(path.starts_with("rp-"), "{path}");
    tagged.report(&path, "jane@bravo.test", STRANGER).await;
    wait_until("the sender is notified", || tagged.writer.taken() == 1).await;
    tagged.world.empty().await;
    assert_eq!(tagged.counted(), 0, "anybody who got the message can write a report");

    let path = tagged.deliver(&["jane@bravo.test"]).await.remove(0);
    tagged.report(&path, "jane@bravo.test", SERVER).await;
    tagged.world.empty().await;
    assert_eq!(tagged.counted(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_return_path_and_a_mailbox_count_once_for_a_message() {
    let tagged = Tagged::new(limits()).await;
    let spellings = ["jane@bravo.test", "JANE@bravo.test", r#""\j\a\n\e"@bravo.test"#];
    let paths = tagged.deliver(&spellings).await;
    assert_eq!(paths.len(), 3);
    for path in &paths {
        for _ in 0..3 {
            tagged.report(path, "jane@bravo.test", SERVER).await;
        }
    }
    tagged.world.empty().await;
    assert_eq!(tagged.counted(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_that_brings_no_report_in_time_was_accepted() {
    let tagged = Tagged::new(limits()).await;
    let path = tagged.deliver(&["john@bravo.test"]).await.remove(0);
    tagged.deliver(&["jane@bravo.test"]).await;
    tagged.report(&path, "john@bravo.test", SERVER).await;
    tagged.world.empty().await;
    let unreported = tagged.world.verp_records.take_unbounced(UnixTime::MAX);
    let names: Vec<&str> = unreported.iter().map(|(address, _)| address.as_str()).collect();
    assert_eq!(names, ["jane@bravo.test"]);

    let tagged =
        Tagged::new(Limits { verp_report_timeout: Duration::from_millis(0), ..limits() }).await;
    tagged.deliver(&["jane@bravo.test"]).await;
    let observations = tagged.world.blacklist.observations();
    let is_taken = || {
        matches!(observations.get("jane@bravo.test"), Some(RecipientObservation::Accepted { .. }))
    };
    wait_until("the fleet has the event", is_taken).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_message_counts_once_for_a_mailbox_that_it_names_in_many_spellings() {
    let unknown = "550 5.1.1 no such user";
    let rcpt = BTreeMap::from([("kim", unknown), ("KIM", unknown), ("Kim", unknown)]);
    let server = CustomerServer::start(Manners { rcpt, ..Manners::default() }).await;
    let world = World::new(&[("acme.test", server.address.to_string())]).await;
    let spellings = ["kim", "KIM", "Kim", "\"kim\"", r#""\k\im""#, "kim+x"];
    let spellings = spellings.map(|local| format!("{local}@acme.test"));
    world.send(&spellings.each_ref().map(String::as_str), TEXT).await;
    world.empty().await;
    let commands = server.seen.lock().commands.clone();
    assert!(!commands.iter().any(|line| line.contains('"')), "{commands:?}");
    let waiting = world.blacklist.pending();
    assert_eq!(waiting, 2, "one for kim, and one for kim+x");
}
