//! Measures how long a decision at RCPT takes: `cargo bench --bench rcpt [-- --keys N]`.
//!
//! The blacklist has ten million recipients with rejections, of which one in a hundred is listed.
//! Decisions are measured for listed recipients, for those with a rejection, and for unknown ones.
//! The benchmark also prints the memory per recipient, and the cost of filters that are not
//! configured.

#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on should stop")]
#![expect(clippy::cast_precision_loss, reason = "for people")]
#![expect(clippy::print_stdout, reason = "the result")]

use std::hint::black_box;
use std::time::Instant;

use futures_util::future::BoxFuture;
use mxfleet_base::authentication::{Authenticator, Client};
use mxfleet_base::config::Limits;
use mxfleet_base::resolver::Dns;
use mxfleet_base::smtp::{Address, Envelope, Recipient};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_inbound::filter::{ArrivedMessage, Filters, PieceReader, RereadableText, Screening};
use mxfleet_inbound::policy::{Decision, Policy};
use mxfleet_state::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::{Command, Request, Route};
use mxfleet_util::random_id;

/// The allocator that the `mxfleet` program uses, so that the measurements apply to it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const DOMAINS: usize = 10_000;
const EVENTS: usize = 5_000;
const LISTED_ONE_IN: usize = 100;
const ITERATIONS: usize = 1_000_000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    if !arguments.iter().any(|argument| argument == "--bench") {
        return; // `cargo test` builds and starts benches too
    }
    let given = arguments.iter().position(|argument| argument == "--keys");
    let keys = given.map_or(10_000_000, |at| arguments[at + 1].parse().unwrap());
    let cluster = Cluster::detached();
    add_domains(&cluster).await;
    let before = resident_bytes();
    let start = Instant::now();
    fill_blacklist(&cluster, keys).await;
    println!(
        "{keys} recipients: {:.1} s to record them, {:.0} bytes each",
        start.elapsed().as_secs_f64(),
        (resident_bytes() - before) as f64 / keys as f64
    );
    measure_filters(&cluster).await;
    let policy = Policy::new(cluster, Vec::new());
    measure_decisions(&policy, "listed", keys, |n| n / LISTED_ONE_IN * LISTED_ONE_IN);
    measure_decisions(&policy, "with a rejection", keys, |n| n / LISTED_ONE_IN * LISTED_ONE_IN + 1);
    measure_decisions(&policy, "without rejections", keys, |n| n + keys);
}

fn address(n: usize) -> String {
    format!("someone.{n}@customer-{}.example", n % DOMAINS)
}

async fn propose(cluster: &Cluster, command: Command) {
    let request = Request::new(random_id(), "bench", wall_time(), command);
    cluster.propose(request).await.unwrap().unwrap();
}

async fn add_domains(cluster: &Cluster) {
    let (id, name, contacts) = ("acme".to_owned(), "Acme".to_owned(), Vec::new());
    let status = CustomerStatus::Active;
    propose(
        cluster,
        Command::Customer(CustomerCommand::Add(Customer { id, name, contacts, status })),
    )
    .await;
    let domain = |n| Domain::new(&format!("customer-{n}.example"), "acme", Route::Mx);
    let domains = (0..DOMAINS).map(|n| DomainCommand::Add(domain(n)).into()).collect();
    propose(cluster, Command::Batch(domains)).await;
}

async fn fill_blacklist(cluster: &Cluster, keys: usize) {
    let at = wall_time();
    for (sequence, first) in (1..).zip((0..keys).step_by(EVENTS / 2)) {
        let rejected = |n| RecipientEvent::Rejected {
            address: address(n),
            at,
            reply: "550 5.1.1 User unknown".to_owned(),
            // The fleet does not look for an earlier rejection of a message from the future.
            message: MessageKey { node: 1, accepted_us: u64::MAX },
            owner: Default::default(),
        };
        let times = |n| if n % LISTED_ONE_IN == 0 { 10 } else { 1 };
        let events = (first..(first + EVENTS / 2).min(keys))
            .flat_map(|n| std::iter::repeat_n(n, times(n)).map(rejected));
        let events = events.collect();
        propose(
            cluster,
            Command::Blacklist(BlacklistCommand::Report { node: 1, id: sequence, events }),
        )
        .await;
    }
}

fn measure_decisions(policy: &Policy, what: &str, keys: usize, which: impl Fn(usize) -> usize) {
    let asked: Vec<Recipient> = (0..ITERATIONS)
        .map(|n| Recipient::new(Address::parse(&address(which(n * 7919 % keys)), false).unwrap()))
        .collect();
    let now = wall_time();
    let start = Instant::now();
    let refused = asked
        .iter()
        .filter(|address| {
            matches!(black_box(policy.rcpt(&None, address, now)), Decision::Reject { .. })
        })
        .count();
    let each = start.elapsed() / u32::try_from(ITERATIONS).unwrap();
    println!(
        "a decision about recipients {what}: {} ns, {refused} of {ITERATIONS} refused",
        each.as_nanos()
    );
}

/// A stand-in for the message text, which is never opened because no filter is configured.
struct UnreadText;

impl RereadableText for UnreadText {
    fn open(&mut self) -> BoxFuture<'_, std::io::Result<Box<dyn PieceReader>>> {
        unreachable!("no filter is configured")
    }
}

async fn measure_filters(cluster: &Cluster) {
    let dns = Dns::new(&["127.0.0.1:53".parse().unwrap()], &Limits::default());
    let hostname = "mx1.relay.example";
    let senders = Authenticator::new(cluster.clone(), dns.clone(), hostname, Default::default());
    let filters = Filters::new(cluster.clone(), dns, senders, hostname, Default::default());
    let client = Client { ip: "192.0.2.9".parse().unwrap(), helo: "client.example" };
    let sender = Some(Address::parse("someone@sender.example", false).unwrap());
    let to = Address::parse(&address(1), false).unwrap();
    let mut envelope = Envelope::for_callout(&to);
    let start = Instant::now();
    for _ in 0..ITERATIONS {
        let mut screening = Screening::default();
        let refusal = filters.check_recipient(&mut screening, client, &sender, &[], &to).await;
        assert!(black_box(refusal).is_none() && !black_box(filters.checks_text()));
        let (id, text) = ("0bVxK2pqzr001", &mut UnreadText);
        let arrived = ArrivedMessage {
            id,
            envelope: &mut envelope,
            text,
            bytes: None,
            may_quarantine: true,
            new_text: &mut None,
        };
        assert!(black_box(filters.check_message(screening, arrived).await).is_ok());
    }
    let each = start.elapsed() / u32::try_from(ITERATIONS).unwrap();
    println!("filters that are not configured: {} ns for each message", each.as_nanos());
}

fn resident_bytes() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}
