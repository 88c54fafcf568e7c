//! Clients that send numbered messages and record which ones were acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::message;
use super::sink::Sink;
use super::smtp::{Reply, Smtp, stuffed};

/// An acknowledged message.
#[derive(Debug, Clone, Copy)]
pub struct Acked {
    pub number: u64,
    /// Before the client sent the text.
    pub sent: Instant,
    /// When the client read the 250 reply.
    pub at: Instant,
}

/// Which messages to send.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The recipient.
    pub to: String,
    /// The number of clients.
    pub connections: usize,
    /// Size of the message with this number.
    pub bytes: fn(u64) -> usize,
    /// Pause between two messages of a client. It leaves CPU time for other tests.
    pub pause: Duration,
    /// Messages per connection.
    pub per_connection: usize,
    pub first: u64,
    /// The number after the last one.
    pub end: u64,
}

impl Plan {
    /// Send small messages on a few connections.
    pub fn to(recipient: &str) -> Self {
        Self {
            to: recipient.to_owned(),
            connections: 8,
            bytes: |_| 600,
            pause: Duration::from_millis(30),
            per_connection: 20,
            first: 0,
            end: u64::MAX,
        }
    }
}

#[derive(Debug, Default)]
struct Book {
    acked: Mutex<Vec<Acked>>,
    refused: Mutex<Vec<Reply>>,
    next: AtomicU64,
    stop: AtomicBool,
}

/// Running clients.
#[derive(Debug)]
pub struct Load {
    book: Arc<Book>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// Start sending. Clients retry while the server is down.
    pub fn start(server: SocketAddr, plan: &Plan) -> Self {
        let book = Arc::new(Book { next: AtomicU64::new(plan.first), ..Book::default() });
        let clients = (0..plan.connections)
            .map(|_| {
                let (book, plan) = (Arc::clone(&book), plan.clone());
                std::thread::spawn(move || send_until_stopped(server, &plan, &book))
            })
            .collect();
        Self { book, clients }
    }

    /// The number of acknowledged messages.
    pub fn count(&self) -> usize {
        self.book.acked.lock().len()
    }

    /// Rejections so far.
    pub fn refused(&self) -> Vec<Reply> {
        self.book.refused.lock().clone()
    }

    /// Wait until all messages are sent. Returns the acknowledged ones.
    pub fn finish(self) -> Vec<Acked> {
        for client in self.clients {
            client.join().unwrap();
        }
        std::mem::take(&mut self.book.acked.lock())
    }

    /// Stop the clients. Returns the acknowledged messages.
    pub fn stop(self) -> Vec<Acked> {
        self.book.stop.store(true, Ordering::SeqCst);
        self.finish()
    }
}

fn send_until_stopped(server: SocketAddr, plan: &Plan, book: &Book) {
    while !book.stop.load(Ordering::SeqCst) {
        if one_connection(server, plan, book).is_err() {
            // Avoid a busy loop while the server is down.
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

fn one_connection(server: SocketAddr, plan: &Plan, book: &Book) -> std::io::Result<()> {
    let mut client = Smtp::open(server)?;
    client.try_reply()?;
    client.send(b"EHLO load.test\r\n");
    client.try_reply()?;
    for _ in 0..plan.per_connection {
        if book.stop.load(Ordering::SeqCst) {
            break;
        }
        let number = book.next.fetch_add(1, Ordering::SeqCst);
        if number >= plan.end {
            book.stop.store(true, Ordering::SeqCst);
            break;
        }
        let (sent, reply) = transaction(&mut client, number, plan)?;
        if reply.code == 250 {
            book.acked.lock().push(Acked { number, sent, at: Instant::now() });
        } else {
            book.refused.lock().push(reply.clone());
            if reply.code == 421 {
                break;
            }
            client.send(b"RSET\r\n");
            client.try_reply()?;
        }
        std::thread::sleep(plan.pause);
    }
    client.send(b"QUIT\r\n");
    client.try_reply().map(drop)
}

/// Send a message with pipelining (RFC 2920). Returns when the text was sent, and the first
/// rejection or the last reply.
fn transaction(client: &mut Smtp, number: u64, plan: &Plan) -> std::io::Result<(Instant, Reply)> {
    let (from, to) = (message::sender(number), &plan.to);
    let commands = format!("MAIL FROM:<{from}> BODY=8BITMIME\r\nRCPT TO:<{to}>\r\nDATA\r\n");
    client.send(commands.as_bytes());
    let replies = [client.try_reply()?, client.try_reply()?, client.try_reply()?];
    if replies[2].code != 354 {
        let refusal = replies.into_iter().find(|reply| reply.code != 250);
        let refusal = refusal.ok_or_else(|| std::io::Error::other("no reply to DATA"))?;
        return Ok((Instant::now(), refusal));
    }
    let mut wire = stuffed(&message::text(number, (plan.bytes)(number)));
    wire.extend_from_slice(b".\r\n");
    let sent = Instant::now();
    client.send(&wire);
    Ok((sent, client.try_reply()?))
}

/// From the last possible write of a node until it was dead.
pub type Stop = RangeInclusive<Instant>;

/// The time in which a node passes a delivery on to its spool.
const RECORDING: Duration = Duration::from_millis(500);

/// Messages that were lost or duplicated.
#[derive(Debug, Default)]
pub struct Tally {
    /// Acknowledged messages that did not arrive.
    pub lost: Vec<u64>,
    /// Messages that arrived more than once, with the times.
    pub duplicated: BTreeMap<u64, Vec<Instant>>,
    acked: Vec<Acked>,
}

impl Tally {
    /// Assert that no message is lost, and that a message is duplicated only if its first copy
    /// arrived during a stop or just before it, when the node could not record the delivery.
    pub fn assert_duplicates_only_around_final_dot(&self, stops: &[Stop]) {
        assert!(self.lost.is_empty(), "lost {} messages: {:?}", self.lost.len(), self.lost);
        let first = stops.first().map(|stop| *stop.start());
        let after = |at: Instant| first.map(|first| at.saturating_duration_since(first));
        for (number, copies) in &self.duplicated {
            for copy in &copies[..copies.len() - 1] {
                let next = stops.iter().find(|stop| stop.end() >= copy);
                assert!(
                    next.is_some_and(|stop| !self.was_recorded(*copy, *stop.start())),
                    "message {number} came {:?} after the first stop, although the first delivery \
                     was recorded",
                    copies.iter().map(|at| after(*at)).collect::<Vec<_>>(),
                );
            }
        }
    }

    /// Whether a delivery was on disk before a stop. The spool writes in order, so any later
    /// message that was acknowledged proves it, however slow the disk is.
    fn was_recorded(&self, delivered: Instant, stop: Instant) -> bool {
        self.acked.iter().any(|later| later.sent > delivered + RECORDING && later.at < stop)
    }
}

/// Compare acknowledged messages with those that arrived, whose text must be intact.
pub fn tally(acked: &[Acked], sink: &Sink, bytes: fn(u64) -> usize) -> Tally {
    let mut arrived: BTreeMap<u64, Vec<Instant>> = BTreeMap::new();
    sink.each(|received| {
        let number = received.number().unwrap();
        let expected = message::text(number, bytes(number));
        message::assert_same(&format!("message {number}"), received.original(), &expected);
        arrived.entry(number).or_default().push(received.at);
    });
    let lost = acked.iter().map(|acked| acked.number).filter(|n| !arrived.contains_key(n));
    let lost = lost.collect::<BTreeSet<u64>>().into_iter().collect();
    arrived.retain(|_, copies| copies.len() > 1);
    Tally { lost, duplicated: arrived, acked: acked.to_vec() }
}
