//! An operator that changes the replicated state without pause, through any node, and records which
//! changes were acknowledged.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Rng;
use super::node::{Node, PROGRAM};
use super::process::{attempt, stderr};

/// The record of acknowledged changes.
#[derive(Debug, Default)]
struct Book {
    /// Each acknowledged change.
    acked: Mutex<Vec<Acked>>,
    /// Customers that must exist.
    present: Mutex<BTreeSet<String>>,
    stop: AtomicBool,
}

#[derive(Debug)]
struct Acked {
    customer: String,
    at: Instant,
}

/// A running writer.
#[derive(Debug)]
pub struct Writer {
    book: Arc<Book>,
    work: JoinHandle<()>,
}

impl Writer {
    /// Add customers named `prefix` and a number, and remove every second one. Requests with an
    /// unknown outcome are retried with their ID through another node.
    pub fn start(nodes: &[Node], prefix: &'static str) -> Self {
        let sockets: Vec<PathBuf> = nodes.iter().map(Node::socket).collect();
        let book = Arc::new(Book::default());
        let shared = Arc::clone(&book);
        let work = std::thread::spawn(move || write_until_stopped(&sockets, prefix, &shared));
        Self { book, work }
    }

    /// The number of acknowledged changes.
    pub fn count(&self) -> usize {
        self.book.acked.lock().len()
    }

    /// The time from `moment` to the next acknowledged change.
    pub fn resumed_after(&self, moment: Instant) -> Option<Duration> {
        let acked = self.book.acked.lock();
        let first = acked.iter().rev().take_while(|acked| acked.at >= moment).last()?;
        Some(first.at.duration_since(moment))
    }

    /// Customers whose changes were acknowledged between two moments.
    pub fn touched(&self, from: Instant, to: Instant) -> BTreeSet<String> {
        let acked = self.book.acked.lock();
        let touched = acked.iter().filter(|acked| (from..=to).contains(&acked.at));
        touched.map(|acked| acked.customer.clone()).collect()
    }

    /// Stop. Returns the customers with this prefix that must exist.
    pub fn stop(self) -> BTreeSet<String> {
        self.book.stop.store(true, Ordering::SeqCst);
        self.work.join().unwrap();
        std::mem::take(&mut self.book.present.lock())
    }
}

/// The customers with this prefix on a node.
pub fn customers(node: &Node, prefix: &str) -> BTreeSet<String> {
    let rows = node.json(&["customer", "list"]);
    let ids = rows.as_array().unwrap().iter().map(|row| row["id"].as_str().unwrap().to_owned());
    ids.filter(|id| id.starts_with(prefix)).collect()
}

fn write_until_stopped(sockets: &[PathBuf], prefix: &str, book: &Book) {
    // Request IDs must differ between writers.
    let seed = prefix.bytes().fold(3, |seed: u64, byte| seed.wrapping_mul(257) + u64::from(byte));
    let mut rng = Rng::new(seed);
    for number in 0.. {
        if book.stop.load(Ordering::SeqCst) {
            return;
        }
        let id = format!("{prefix}{number}");
        let add = ["customer", "add", &id, "--contact", "ops@acme.test"];
        decided(sockets, &add, &mut rng, book);
        book.present.lock().insert(id.clone());
        if number % 2 == 1 {
            // If the request to add it were applied twice, the customer would exist again.
            decided(sockets, &["customer", "remove", &id], &mut rng, book);
            book.present.lock().remove(&id);
        }
    }
}

/// Retry until the change is acknowledged. Any other error means that it was applied twice.
fn decided(sockets: &[PathBuf], arguments: &[&str], rng: &mut Rng, book: &Book) {
    let begun = Instant::now();
    let request = format!("{:x}{:016x}", rng.roll(), rng.roll());
    loop {
        let socket = sockets[rng.below(sockets.len())].display().to_string();
        let mut words = vec!["--admin", &socket, "--request-id", &request];
        words.extend(arguments);
        let done = attempt(PROGRAM, &words);
        if done.status.success() {
            let (customer, at) = (arguments[2].to_owned(), Instant::now());
            book.acked.lock().push(Acked { customer, at });
            return;
        }
        let printed = stderr(&done);
        let undecided = [
            "no node answers",
            "cannot read the node's response",
            "nothing was changed",
            "unknown;",
        ];
        assert!(
            undecided.iter().any(|words| printed.contains(words)),
            "{arguments:?}: applied twice? {printed}"
        );
        assert!(begun.elapsed() < Duration::from_secs(60), "{arguments:?}: {printed}");
    }
}
