//! Notifications of a migration in a real queue, on a fleet of one host.

use std::net::IpAddr;
use std::time::Duration;

use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::testing::{new_host, wait_until};
use mxfleet_cluster::Cluster;
use mxfleet_delivery::client::{self, Roots};
use mxfleet_delivery::route::Router;
use mxfleet_fleet::testing::{World, limits};
use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_spool::sim_fs::SimFs;
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::hosts::{ClusterCommand, HostCommand};
use mxfleet_state::migrations::{MigrationCommand, Survey, SurveyRow};
use mxfleet_state::names::NameCommand;
use mxfleet_state::settings::SettingCommand;
use mxfleet_state::{Command, HostId, Request};
use mxfleet_util::duration::{DAY, MINUTE};
use mxfleet_util::{UnixTime, random_id};

use super::notifier::MigrationNotifier;
use super::{PolicyReader, Surveyor, due, notification};
use crate::customers::mail::Mailer;
use crate::mx::advice::Exchanger;

const OLD: &str = "mx-a.relay.test";
const STAYS: &str = "mx-b.relay.test";
const NEW: &str = "mx-c.relay.test";

struct Bench {
    world: World,
    notifier: MigrationNotifier,
}

async fn must(cluster: &Cluster, command: Command) {
    let asked = format!("{command:?}");
    let request = Request::new(random_id(), "test", wall_time(), command);
    let outcome = cluster.propose(request).await.unwrap();
    outcome.unwrap_or_else(|why| panic!("{asked}: {why}"));
}

impl Bench {
    /// A migration is announced and its new name not in DNS, so that no notification is due.
    async fn waiting() -> Self {
        let world = World::on(&SimFs::new());
        let mailer = Mailer {
            cluster: world.cluster.clone(),
            spool: world.spool.clone(),
            deliveries: world.deliveries.clone(),
            hostname: "mx1.relay.test".to_owned(),
            templates: Default::default(),
        };
        // No name server answers, so the records of all domains are unknown.
        let (cluster, dns) =
            (world.cluster.clone(), Dns::new(&[([127, 0, 0, 1], 1).into()], &limits()));
        let router = Router::new(cluster.clone(), dns.clone(), Default::default(), 25, &limits());
        let (tls, allowed) =
            (client::verifying_tls_config(&Roots::unrelated()).unwrap(), Default::default());
        let surveyor = Surveyor::new(cluster.clone(), router, PolicyReader { dns, tls, allowed });
        let notifier = MigrationNotifier { cluster, mailer, surveyor };
        let bench = Self { world, notifier };
        bench.set("service.address", "support@relay.example").await;
        for n in 1..=2_u8 {
            bench.host(n).await;
        }
        for (name, host) in [(OLD, "mx1"), (STAYS, "mx2")] {
            let (name, host) = (name.to_owned(), host.to_owned());
            bench.must(Command::Name(NameCommand::Add { name, host, starts_at: None })).await;
        }
        bench.published(OLD, 1).await;
        bench.published(STAYS, 2).await;
        for id in ["acme", "bolt"] {
            bench.customer(id, &[&format!("ops@{id}.test")]).await;
        }
        let (retire, text) = (vec![OLD.to_owned()], String::new());
        let introduce = vec![(NEW.to_owned(), "mx1".to_owned())];
        let ends_at = wall_time() + DAY;
        bench.change(MigrationCommand::Plan { retire, introduce, ends_at, text }).await;
        let (title, text) = ("Names change".to_owned(), "See your mail.".to_owned());
        bench.change(MigrationCommand::Announce { title, text }).await;
        bench
    }

    async fn announced() -> Self {
        let bench = Self::waiting().await;
        bench.published(NEW, 1).await;
        bench
    }

    async fn must(&self, command: Command) {
        must(&self.world.cluster, command).await;
    }

    async fn change(&self, command: MigrationCommand) {
        self.must(Command::Migration(command)).await;
    }

    async fn host(&self, n: u8) {
        let host = new_host(n);
        let name = host.name.clone();
        if n == 1 {
            self.must(Command::Cluster(ClusterCommand::Bootstrap { host, seed: 1 })).await;
        } else {
            let (hash, expires_at) = ([n; 32], wall_time() + MINUTE);
            let token = Command::Cluster(ClusterCommand::IssueToken {
                hash,
                name: name.clone(),
                expires_at,
            });
            self.must(token).await;
            self.must(Command::Cluster(ClusterCommand::Join { token: hash, host })).await;
        }
        let addresses = vec![IpAddr::from([192, 0, 2, n])];
        self.must(Command::Host(HostCommand::Set { name, addresses })).await;
        self.set("mx.zone", "relay.test").await;
    }

    async fn set(&self, name: &str, value: &str) {
        let (name, value) = (name.to_owned(), Some(value.to_owned()));
        self.must(Command::Setting(SettingCommand::Set { name, value })).await;
    }

    async fn customer(&self, id: &str, contacts: &[&str]) {
        let contacts = contacts.iter().map(ToString::to_string).collect();
        let (name, status) = (id.to_owned(), CustomerStatus::Active);
        let customer = Customer { id: id.to_owned(), name, contacts, status };
        self.must(Command::Customer(CustomerCommand::Add(customer))).await;
        let domain = Domain::new(&format!("{id}.test"), id, "127.0.0.1:9".parse().unwrap());
        self.must(Command::Domain(DomainCommand::Add(domain))).await;
    }

    /// Queue the next notification to acme, without a record of it.
    async fn write_to_acme(&self) {
        let state = self.world.cluster.view();
        let (migration, acme) =
            (state.migrations().newest().unwrap(), state.customers().get("acme").unwrap());
        let found = self.notifier.surveyor.look_up(vec![acme.id.clone()]).await;
        let notification = notification::draft(&state, migration, acme, &found["acme"]);
        self.notifier.mailer.queue(&state, &contacts(acme), &notification).await.unwrap();
    }

    async fn published(&self, name: &str, host: HostId) {
        let (name, host, addresses) = (name.to_owned(), Some(host), Vec::new());
        let published = NameCommand::Observed { name, host, ttl_s: 60, addresses };
        self.must(Command::Name(published)).await;
    }

    async fn notified(&self, round: u32, customers: &[&str], without_contact: &[&str]) {
        let list = |ids: &[&str]| ids.iter().map(ToString::to_string).collect();
        let (customers, without_contact) = (list(customers), list(without_contact));
        let migration = 1;
        self.change(MigrationCommand::Notified { migration, round, customers, without_contact })
            .await;
    }

    fn is_notified(&self, customer: &str) -> bool {
        self.world.cluster.view().migrations().step(customer).unwrap().is_notified()
    }

    fn due(&self) -> Vec<String> {
        let state = self.world.cluster.view();
        let migration = state.migrations().newest().unwrap();
        due::customers_to_notify(&state, migration).map(|customer| customer.id.clone()).collect()
    }

    fn queued(&self) -> usize {
        self.world.spool.ids().len()
    }

    /// The text of every notification in the queue.
    async fn notifications(&self) -> Vec<String> {
        let mut notifications = Vec::new();
        for id in self.world.spool.ids() {
            let message = self.world.spool.load(id).unwrap().unwrap();
            let (mut reader, mut text) = (message.text(), Vec::new());
            while let Some(piece) = reader.next_chunk().await.unwrap() {
                text.extend_from_slice(&piece);
            }
            notifications.push(String::from_utf8(text).unwrap());
        }
        notifications
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_customer_gets_one_notification_once_the_new_name_is_in_dns() {
    let bench = Bench::waiting().await;
    let running = tokio::spawn(bench.notifier.clone().run());
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(bench.queued(), 0, "the new name is not in DNS");
    bench.published(NEW, 1).await;
    wait_until("both are notified", || bench.is_notified("acme") && bench.is_notified("bolt"))
        .await;
    assert!(bench.due().is_empty());
    assert_eq!(bench.queued(), 2);
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notification_that_was_not_recorded_is_sent_again_with_the_same_message_id() {
    let bench = Bench::announced().await;
    for _ in 0..2 {
        bench.write_to_acme().await;
    }
    assert!(bench.due().contains(&"acme".to_owned()), "there is no record of it");
    let notifications = bench.notifications().await;
    assert_eq!(notifications.len(), 2);
    let id = "Message-ID: <migration-1.1.acme@relay.test>\r\n";
    assert!(
        notifications.iter().all(|notification| notification.contains(id)),
        "{notifications:?}"
    );
}

fn surveyed(customer: &str, survey: Survey) -> SurveyRow {
    let (adopted, disallowed_by) = (Vec::new(), Vec::new());
    SurveyRow { customer: customer.to_owned(), survey, adopted, disallowed_by }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reminder_goes_to_late_customers_and_a_first_notification_to_those_without_one() {
    let bench = Bench::announced().await;
    bench.notified(1, &[], &["acme", "bolt"]).await;
    bench.change(MigrationCommand::Remind).await;
    assert_eq!(bench.due(), ["acme", "bolt"]);
    bench.notified(2, &["acme", "bolt"], &[]).await;
    assert!(bench.due().is_empty());
    let moved = surveyed("acme", Survey::Moved { at: UnixTime::from_ms(1) });
    bench.change(MigrationCommand::Surveyed { migration: 1, rows: vec![moved] }).await;
    bench.change(MigrationCommand::Remind).await;
    assert_eq!(bench.due(), ["bolt"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_notified_customers_get_a_cancellation() {
    let bench = Bench::announced().await;
    bench.notified(1, &["acme"], &[]).await;
    bench.change(MigrationCommand::Cancel).await;
    assert_eq!(bench.due(), ["acme"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notification_lists_the_names_that_are_assigned_when_it_is_written() {
    let bench = Bench::announced().await;
    bench
        .must(Command::Customer(CustomerCommand::AssignNames {
            id: "acme".into(),
            names: vec![STAYS.into()],
        }))
        .await;
    bench.write_to_acme().await;
    let text = bench.notifications().await.remove(0);
    assert!(text.contains(STAYS) && !text.contains(NEW), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_customer_that_was_suspended_until_the_end_is_notified_when_it_is_resumed() {
    let bench = Bench::announced().await;
    let status = |id: &str, status| {
        Command::Customer(CustomerCommand::SetStatus { id: id.to_owned(), status })
    };
    for id in ["acme", "bolt"] {
        bench.must(status(id, CustomerStatus::Suspended)).await;
    }
    let rows = [
        ("acme", Survey::Old { at: UnixTime::from_ms(1) }),
        ("bolt", Survey::Moved { at: UnixTime::from_ms(1) }),
    ];
    let rows = rows.map(|(id, survey)| surveyed(id, survey)).to_vec();
    bench.change(MigrationCommand::Surveyed { migration: 1, rows }).await;
    bench.change(MigrationCommand::Finish { force: true }).await;
    let running = tokio::spawn(bench.notifier.clone().run());
    for id in ["acme", "bolt"] {
        bench.must(status(id, CustomerStatus::Active)).await;
    }
    wait_until("acme is notified", || bench.is_notified("acme")).await;
    assert!(!bench.is_notified("bolt"), "its MX records are right already");
    assert!(bench.due().is_empty());
    running.abort();
}

#[tokio::test]
async fn a_failed_lookup_of_a_policy_leaves_the_last_result() {
    let bench = Bench::announced().await;
    let before = surveyed("bolt", Survey::Old { at: wall_time() });
    let rows = vec![SurveyRow { disallowed_by: vec!["bolt.test".to_owned()], ..before }];
    bench.change(MigrationCommand::Surveyed { migration: 1, rows }).await;
    let records = || Ok(vec![Exchanger { record: (10, OLD.to_owned()), ..Exchanger::default() }]);
    let ids = ["acme", "bolt"];
    let found = ids.map(|id| (id.to_owned(), vec![(format!("{id}.test"), records())]));
    bench.notifier.surveyor.record_adoption(&found.into()).await.unwrap();
    let state = bench.world.cluster.view();
    let blocked = ids.map(|id| state.migrations().step(id).unwrap().disallowed_by.join(" "));
    assert_eq!(blocked, ["", "bolt.test"]);
}
