//! Senders that connect on schedule, however slow the relay is.
//!
//! Every time is measured from the moment at which the connection was due, so a delay in this
//! process counts against the relay instead of hiding its queue.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{sleep, sleep_until, timeout};

use super::Network;
use super::ledger::Expected;
use super::mail::scramble;
use crate::client::Client;

/// The number of customers. Each has the domain `customerN.example`, and a server of its own.
const CUSTOMERS: u64 = 500;
/// One in this many of the servers is down.
const DOWN_ONE_IN: u64 = 100;
/// A sender gives up if it has no reply to RCPT after this time. That keeps a failed trial short.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a trial waits for accepted mail.
const ARRIVAL_MAX: Duration = Duration::from_secs(20);
/// A reply that takes this long has waited for a delayed ACK, which takes 40 ms in Linux.
const STALL: Duration = Duration::from_millis(35);
/// The clients of [`fill`], and the size of their messages.
const FILL_CLIENTS: usize = 20;
const FILL_BYTES: usize = 4096;

/// Traffic at fixed rates. Each attempt has a connection and a full TLS handshake.
#[derive(Deserialize)]
pub(super) struct Trial {
    account: Rc<str>,
    /// They take turns.
    servers: Vec<SocketAddr>,
    seconds: f64,
    /// The number of messages, and of attempts with an unknown recipient.
    mail: usize,
    junk: usize,
    /// The number of the first message in the corpus.
    first: usize,
    is_dns_slow: bool,
    /// The servers deliver nothing.
    discards: bool,
}

/// What a trial has measured.
#[derive(Serialize)]
pub(super) struct Figures {
    /// From the connection to the arrival at a customer's server that is up.
    mail: Latencies,
    /// From the connection to the rejection.
    junk: Latencies,
    /// Rejections in whose session the first reply over TLS has stalled.
    stalls: usize,
    /// Why an attempt has failed, if any has.
    error: Option<String>,
}

/// In seconds. An attempt that has failed is slower than all others; such a percentile is `None`.
#[derive(Serialize)]
struct Latencies {
    count: usize,
    failed: usize,
    p50: Option<f64>,
    p99: Option<f64>,
}

impl Latencies {
    fn of(mut times: Vec<Option<Duration>>) -> Self {
        times.sort_unstable_by_key(|time| time.unwrap_or(Duration::MAX));
        let rank = |percent: usize| (times.len() * percent).div_ceil(100).checked_sub(1);
        let at = |percent| Some(times[rank(percent)?]?.as_secs_f64());
        let failed = times.iter().filter(|time| time.is_none()).count();
        Self { count: times.len(), failed, p50: at(50), p99: at(99) }
    }
}

impl Trial {
    pub(super) async fn run(self, network: &Rc<Network>) -> Result<Figures> {
        network.resolver.reset(self.is_dns_slow);
        let (trial, start) = (Rc::new(self), Instant::now());
        let (mail, junk) = tokio::try_join!(
            trial.on_schedule(network, start, trial.mail, send_mail),
            trial.on_schedule(network, start, trial.junk, send_junk),
        )?;
        let errors = mail.iter().filter_map(|sent| sent.as_ref().err());
        let errors = errors.chain(junk.iter().filter_map(|sent| sent.as_ref().err()));
        let error = errors.map(ToString::to_string).next();
        let awaited = mail.into_iter().filter_map(Result::transpose).map(Result::ok);
        let awaited: Vec<_> = awaited.filter(|_| !trial.discards).collect();
        let latency =
            |(number, due): &(usize, Instant)| network.ledger.borrow().latency(*number, *due);
        let end = Instant::now() + ARRIVAL_MAX;
        while awaited.iter().flatten().any(|one| latency(one).is_none()) && Instant::now() < end {
            sleep(Duration::from_millis(20)).await;
        }
        Ok(Figures {
            mail: Latencies::of(awaited.iter().map(|one| latency(one.as_ref()?)).collect()),
            stalls: junk.iter().flatten().filter(|(_, reply)| *reply >= STALL).count(),
            junk: Latencies::of(junk.into_iter().map(|sent| Some(sent.ok()?.0)).collect()),
            error,
        })
    }

    /// Begin attempts at equal intervals, and wait for all of them.
    async fn on_schedule<T: 'static, F: Future<Output = T> + 'static>(
        self: &Rc<Self>,
        network: &Rc<Network>,
        start: Instant,
        count: usize,
        send: fn(Attempt) -> F,
    ) -> Result<Vec<T>> {
        let mut attempts = Vec::new();
        for at in 0..count {
            let due = start + Duration::from_secs_f64(self.seconds * at as f64 / count as f64);
            sleep_until(due.into()).await;
            let (trial, network) = (Rc::clone(self), Rc::clone(network));
            attempts.push(spawn_local(send(Attempt {
                number: trial.first + at,
                due,
                trial,
                network,
            })));
        }
        let mut results = Vec::new();
        for attempt in attempts {
            results.push(attempt.await?);
        }
        Ok(results)
    }
}

/// One connection of a trial.
struct Attempt {
    number: usize,
    due: Instant,
    trial: Rc<Trial>,
    network: Rc<Network>,
}

impl Attempt {
    /// The first customer receives an eighth of the mail, and the first tenth of them almost half.
    fn customer(&self) -> u64 {
        (scramble(self.number as u64) % 1000).pow(3) * CUSTOMERS / 1000_u64.pow(3)
    }

    /// An address in the customer's domain.
    fn address(&self, user: &str) -> String {
        format!("{user}@customer{}.example", self.customer())
    }

    /// The customer's server, as in `network.py`.
    fn customers_server(&self) -> IpAddr {
        let [.., high, low] = self.customer().to_be_bytes();
        Ipv4Addr::new(198, 19, high + 1, low).into()
    }

    /// Get as far as the reply to RCPT, which must begin with this digit. Also returns how long the
    /// first reply over TLS took.
    async fn begin(&self, ip: Ipv4Addr, to: &str, digit: u8) -> io::Result<(Client, Duration)> {
        let server = self.trial.servers[self.number % self.trial.servers.len()];
        let sender = &self.network.corpus.get(self.number).0.sender;
        let envelope = format!("MAIL FROM:<{sender}>\r\nRCPT TO:<{to}>\r\n");
        let dialog = async {
            let socket = TcpSocket::new_v4()?;
            socket.bind((ip, 0).into())?;
            let mut client = Client::greet(socket.connect(server).await?).await?;
            let first_reply = client.start_tls(&self.network.tls).await?;
            client.command(envelope.as_bytes(), b'2').await?;
            client.expect(digit).await?;
            Ok((client, first_reply))
        };
        timeout(TIMEOUT, dialog).await?
    }
}

/// Returns the number in the ledger and when it was due, unless the customer's server is down.
async fn send_mail(attempt: Attempt) -> io::Result<Option<(usize, Instant)>> {
    let Network { corpus, ledger, .. } = &*attempt.network;
    let (message, body) = corpus.get(attempt.number);
    let to = attempt.address(&format!("user{}", attempt.number % 20));
    let (mut client, _) = attempt.begin(message.client, &to, b'2').await?;
    let expected =
        Expected { to, server: attempt.customers_server(), results: Some(message.results) };
    let (number, text) =
        ledger.borrow_mut().add(&attempt.trial.account, expected, &message.header, body);
    client.command(b"DATA\r\n", b'3').await?;
    client.command(&text, b'2').await?;
    ledger.borrow_mut().accept(number);
    client.quit().await?;
    Ok((!(attempt.customer() + 1).is_multiple_of(DOWN_ONE_IN)).then_some((number, attempt.due)))
}

/// Returns the time until the rejection, and that of the first reply over TLS.
async fn send_junk(attempt: Attempt) -> io::Result<(Duration, Duration)> {
    let [high, low, name @ ..] = scramble(attempt.number as u64).to_be_bytes();
    let (ip, to) = (
        Ipv4Addr::new(198, 18, high | 128, low),
        format!("guess{}", data_encoding::HEXLOWER.encode(&name)),
    );
    let (client, first_reply) = attempt.begin(ip, &attempt.address(&to), b'5').await?;
    let latency = attempt.due.elapsed();
    client.quit().await?;
    Ok((latency, first_reply))
}

/// Send unsigned messages over open connections without TLS. Returns how many were accepted.
pub(super) async fn fill(
    network: &Rc<Network>,
    account: &str,
    server: SocketAddr,
    (to, customer): (&str, IpAddr),
    count: usize,
) -> Result<usize> {
    let mut clients = JoinSet::<io::Result<()>>::new();
    for first in 0..FILL_CLIENTS {
        let (network, account, to) = (Rc::clone(network), Rc::from(account), [to.to_owned()]);
        clients.spawn_local(async move {
            let mut client = Client::greet(TcpStream::connect(server).await?).await?;
            let body = network.corpus.body(FILL_BYTES);
            for _ in (first..count).step_by(FILL_CLIENTS) {
                let expected = Expected { to: to[0].clone(), server: customer, results: None };
                let header = "From: shop@sender0.example\r\n\r\n";
                let (number, text) =
                    network.ledger.borrow_mut().add(&account, expected, header, body);
                client.pipeline("shop@sender0.example", &to, &text).await?;
                network.ledger.borrow_mut().accept(number);
            }
            client.quit().await
        });
    }
    while let Some(sent) = clients.join_next().await {
        sent??;
    }
    Ok(count)
}
