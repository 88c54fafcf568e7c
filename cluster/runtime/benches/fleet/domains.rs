//! Lookups and changes in a table of a million domains.

use std::hint::black_box;
use std::time::Instant;

use mxfleet_cluster::Cluster;
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::{Command, Route};

use crate::support::{customer, request};

const DOMAINS: usize = 1_000_000;
const PART: usize = 2000;
/// The domains that get most of the mail.
const BUSY: usize = 10_000;

fn name(n: usize) -> String {
    format!("customer-{n}.example")
}

pub(crate) async fn lookups() {
    let cluster = Cluster::detached();
    cluster.propose(customer("acme")).await.unwrap().unwrap();
    let begun = Instant::now();
    for first in (0..DOMAINS).step_by(PART) {
        let domain = |n| Domain::new(&name(n), "acme", Route::Mx);
        let domains = (first..first + PART).map(|n| DomainCommand::Add(domain(n)).into()).collect();
        cluster.propose(request(Command::Batch(domains))).await.unwrap().unwrap();
    }
    println!("{DOMAINS} domains imported in {:.2?}", begun.elapsed());
    let view = cluster.view();
    let names: Vec<_> = (0..DOMAINS).map(|n| name(n * 7919 % DOMAINS)).collect();
    let begun = Instant::now();
    let found = names.iter().filter(|name| black_box(view.domains().get(name)).is_some()).count();
    let each = begun.elapsed() / u32::try_from(DOMAINS).unwrap();
    println!("{found} lookups of domains, {each:.0?} each, in random order");
    // Most of the mail is for a few domains.
    let busy: Vec<_> = (0..DOMAINS).map(|n| name(n * 7919 % BUSY * (DOMAINS / BUSY))).collect();
    let begun = Instant::now();
    let found = busy.iter().filter(|name| black_box(view.domains().get(name)).is_some()).count();
    let each = begun.elapsed() / u32::try_from(DOMAINS).unwrap();
    println!("{found} lookups of {BUSY} busy domains, {each:.0?} each");
    let begun = Instant::now();
    let change = Command::Domain(DomainCommand::Remove { name: name(1) });
    cluster.propose(request(change)).await.unwrap().unwrap();
    println!("one change while a view is in use: {:.1?}", begun.elapsed());
}
