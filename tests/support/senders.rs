//! Sending servers that resolve the MX records of each domain and try its exchangers until one
//! accepts.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::ca::Ca;
use super::dns::NameServer;
use super::load::Acked;
use super::message;
use super::smtp::{Reply, Smtp, stuffed};

/// The number of senders.
const SENDERS: usize = 3;
/// Pause between two messages of a sender.
const PAUSE: Duration = Duration::from_millis(250);
/// Interval of address lookups: the TTL of the records.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Every fourth message is sent over TLS.
const TLS_EVERY: u64 = 4;

/// The DNS records as the senders see them.
pub struct World {
    exchangers: Mutex<BTreeMap<String, Vec<String>>>,
    addresses: Mutex<BTreeMap<String, Ipv4Addr>>,
    names: Vec<String>,
    client: Arc<rustls::ClientConfig>,
}

impl World {
    /// Senders trust `ca` and look up these MX names.
    pub fn new(ca: &Ca, names: &[&str]) -> Self {
        Self {
            exchangers: Mutex::default(),
            addresses: Mutex::default(),
            names: names.iter().map(|&name| name.to_owned()).collect(),
            client: Arc::new(ca.client()),
        }
    }

    /// Set the MX names of a domain, in order of preference.
    pub fn set_exchangers(&self, domain: &str, names: &[String]) {
        self.exchangers.lock().insert(domain.to_owned(), names.to_vec());
    }

    fn domain(&self, number: u64) -> Option<(String, Vec<String>)> {
        let exchangers = self.exchangers.lock();
        let count = u64::try_from(exchangers.len()).unwrap();
        let place = usize::try_from(number % count.max(1)).unwrap();
        exchangers.iter().nth(place).map(|(domain, names)| (domain.clone(), names.clone()))
    }

    fn address(&self, name: &str) -> Option<Ipv4Addr> {
        self.addresses.lock().get(name).copied()
    }

    /// Look up all addresses, as a resolver does when its cache expires.
    fn look(&self, server: &NameServer) {
        for name in &self.names {
            let answer = server.ask(name, "A").parse().ok();
            let mut addresses = self.addresses.lock();
            match answer {
                Some(address) => addresses.insert(name.clone(), address),
                None => addresses.remove(name),
            };
        }
    }
}

#[derive(Default)]
struct Book {
    acked: Mutex<Vec<Acked>>,
    by_name: Mutex<BTreeMap<String, u64>>,
    refused: Mutex<Vec<String>>,
    next: AtomicU64,
    stop: AtomicBool,
}

/// Running senders, stopped on drop.
pub struct Senders {
    book: Arc<Book>,
    threads: Vec<JoinHandle<()>>,
}

impl Senders {
    /// Send numbered messages to all domains in rotation.
    pub fn start(world: &Arc<World>, server: &Arc<NameServer>, bytes: fn(u64) -> usize) -> Self {
        let book = Arc::<Book>::default();
        world.look(server);
        let mut threads = Vec::new();
        let (its, at, of) = (Arc::clone(&book), Arc::clone(server), Arc::clone(world));
        threads.push(std::thread::spawn(move || {
            while !its.stop.load(Ordering::SeqCst) {
                std::thread::sleep(LOOK_EVERY);
                of.look(&at);
            }
        }));
        for _ in 0..SENDERS {
            let (book, world) = (Arc::clone(&book), Arc::clone(world));
            threads.push(std::thread::spawn(move || {
                while !book.stop.load(Ordering::SeqCst) {
                    let number = book.next.fetch_add(1, Ordering::SeqCst);
                    send(&world, &book, number, bytes(number));
                    std::thread::sleep(PAUSE);
                }
            }));
        }
        Self { book, threads }
    }

    /// The number of accepted messages.
    pub fn count(&self) -> usize {
        self.book.acked.lock().len()
    }

    /// The number of accepted messages per MX name.
    pub fn by_name(&self) -> BTreeMap<String, u64> {
        self.book.by_name.lock().clone()
    }

    /// Stop. Returns the accepted messages and the permanent rejections.
    pub fn stop(mut self) -> (Vec<Acked>, Vec<String>) {
        self.book.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            thread.join().unwrap();
        }
        let acked = std::mem::take(&mut *self.book.acked.lock());
        (acked, std::mem::take(&mut *self.book.refused.lock()))
    }
}

impl Drop for Senders {
    fn drop(&mut self) {
        self.book.stop.store(true, Ordering::SeqCst);
    }
}

/// Retry until the message is accepted or rejected permanently.
fn send(world: &World, book: &Book, number: u64, bytes: usize) {
    while let Some((domain, names)) = world.domain(number) {
        for name in names {
            let Some(address) = world.address(&name) else { continue };
            let place = SocketAddr::from((address, 25));
            let sent = Instant::now();
            match transaction(world, place, &name, &domain, number, bytes) {
                Ok(reply) if reply.code == 250 => {
                    book.acked.lock().push(Acked { number, sent, at: Instant::now() });
                    *book.by_name.lock().entry(name).or_default() += 1;
                    return;
                }
                Ok(reply) if reply.code >= 500 => {
                    book.refused.lock().push(format!("{name}: {}", reply.line()));
                    return;
                }
                // The certificate is not valid for this name.
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                    book.refused.lock().push(format!("{name}: {error}"));
                    return;
                }
                // Try the next exchanger, or try again later.
                Ok(_) | Err(_) => {}
            }
        }
        if book.stop.load(Ordering::SeqCst) {
            return;
        }
        std::thread::sleep(PAUSE);
    }
}

/// The first rejection or the last reply. A host that rejects connections (421, or 521 of RFC 7504)
/// counts as unreachable, so the next one is tried.
fn transaction(
    world: &World,
    place: SocketAddr,
    name: &str,
    domain: &str,
    number: u64,
    bytes: usize,
) -> std::io::Result<Reply> {
    let mut client = Smtp::open(place)?;
    if client.try_reply()?.code != 220 {
        return Err(std::io::ErrorKind::ConnectionRefused.into());
    }
    let mut lines = vec!["EHLO world.test".to_owned()];
    if number.is_multiple_of(TLS_EVERY) {
        for (line, yes) in [("EHLO world.test\r\n", 250), ("STARTTLS\r\n", 220)] {
            client.send(line.as_bytes());
            if client.try_reply()?.code != yes {
                return Err(std::io::ErrorKind::ConnectionAborted.into());
            }
        }
        client = client.secured(&world.client, name);
    }
    lines.push(format!("MAIL FROM:<{}> BODY=8BITMIME", message::sender(number)));
    lines.push(format!("RCPT TO:<user@{domain}>"));
    for line in lines {
        client.send(format!("{line}\r\n").as_bytes());
        let reply = client.try_reply()?;
        if reply.code != 250 {
            return Ok(reply);
        }
    }
    client.send(b"DATA\r\n");
    let go = client.try_reply()?;
    if go.code != 354 {
        return Ok(go);
    }
    let mut wire = stuffed(&message::text(number, bytes));
    wire.extend_from_slice(b".\r\n");
    client.send(&wire);
    let reply = client.try_reply()?;
    client.send(b"QUIT\r\n");
    Ok(reply)
}
