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
use tokio::net::TcpSocket;
use tokio::task::spawn_local;
use tokio::time::{sleep, sleep_until, timeout};

use super::Network;
use super::ledger::{Expected, Results};
use super::mail::scramble;
use crate::client::Client;

/// The number of customers. Each has the domain `customerN.example`, and a server of its own.
const CUSTOMERS: u64 = 500;
/// One in this many of the servers is down.
const DOWN_ONE_IN: u64 = 100;
/// Connections of junk that may be open at once. A relay that leaves more unanswered gets less junk
/// than was planned, so that this process has file descriptors for the mail.
pub(super) const JUNK_OPEN_MAX: usize = 10_000;
/// The recipients of each message of a dictionary attack.
const GUESSES_EACH: usize = 100;
/// How long a trial waits for accepted mail.
const ARRIVAL_MAX: Duration = Duration::from_secs(20);
/// A reply that takes this long has waited for a delayed ACK, which takes 40 ms in Linux.
const STALL: Duration = Duration::from_millis(35);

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
    /// Further messages, from networks that have never sent any.
    first_time: usize,
    /// The number of guessed recipients, if this is a dictionary attack. Then all mail is for one
    /// more customer, and that of first-time senders is for new mailboxes.
    guesses: Option<usize>,
    /// A sender gives up if it has no reply to RCPT after these seconds.
    patience: f64,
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
    first_time: Latencies,
    /// From the connection to the 250 for each message of `mail`.
    acceptance: Latencies,
    /// Guessed recipients that the relay has accepted.
    guesses: usize,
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
    /// Those that took no longer than the senders' patience.
    in_time: usize,
    p50: Option<f64>,
    p99: Option<f64>,
}

impl Latencies {
    fn of(times: impl Iterator<Item = Option<Duration>>, patience: f64) -> Self {
        let mut times: Vec<_> = times.collect();
        times.sort_unstable_by_key(|time| time.unwrap_or(Duration::MAX));
        let rank = |percent: usize| (times.len() * percent).div_ceil(100).checked_sub(1);
        let at = |percent| Some(times[rank(percent)?]?.as_secs_f64());
        let failed = times.iter().filter(|time| time.is_none()).count();
        let in_time = times.iter().flatten().filter(|time| time.as_secs_f64() <= patience).count();
        Self { count: times.len(), failed, in_time, p50: at(50), p99: at(99) }
    }
}

impl Trial {
    pub(super) async fn run(self, network: &Rc<Network>) -> Result<Figures> {
        network.resolver.reset(self.is_dns_slow);
        let (trial, start) = (Rc::new(self), Instant::now());
        let attacks = trial.guesses.unwrap_or(0) / GUESSES_EACH;
        let (mail, first_time, junk, guesses) = tokio::try_join!(
            trial.on_schedule(network, start, trial.mail, |it| send_mail(it, false)),
            trial.on_schedule(network, start, trial.first_time, |it| send_mail(it, true)),
            trial.on_schedule(network, start, trial.junk, send_junk),
            trial.on_schedule(network, start, attacks, send_guesses),
        )?;
        let errors = mail.iter().filter_map(|sent| sent.as_ref().err());
        let errors = errors.chain(junk.iter().filter_map(|sent| sent.as_ref().err()));
        let error = errors.map(ToString::to_string).next();
        let acceptance = mail.iter().map(|sent| Some(sent.as_ref().ok()?.took));
        let acceptance = Latencies::of(acceptance, trial.patience);
        let [mail, first_time] = [mail, first_time].map(|all| {
            let is_awaited = |sent: &Option<Sent>| sent.as_ref().is_none_or(|it| it.is_server_up);
            let all = all.into_iter().map(Result::ok);
            all.filter(|sent| !trial.discards && is_awaited(sent)).collect::<Vec<_>>()
        });
        let latency = |sent: &Sent| network.ledger.borrow().latency(sent.number, sent.due);
        let is_missing =
            || mail.iter().chain(&first_time).flatten().any(|it| latency(it).is_none());
        let end = Instant::now() + ARRIVAL_MAX;
        while is_missing() && Instant::now() < end {
            sleep(Duration::from_millis(20)).await;
        }
        let [mail, first_time] = [mail, first_time]
            .map(|all| Latencies::of(all.iter().map(|it| latency(it.as_ref()?)), trial.patience));
        Ok(Figures {
            mail,
            first_time,
            acceptance,
            guesses: guesses.into_iter().flatten().sum(),
            stalls: junk.iter().flatten().filter(|(_, reply)| *reply >= STALL).count(),
            junk: Latencies::of(junk.into_iter().map(|sent| Some(sent.ok()?.0)), trial.patience),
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
        match self.trial.guesses {
            Some(_) => CUSTOMERS,
            None => (scramble(self.number as u64) % 1000).pow(3) * CUSTOMERS / 1000_u64.pow(3),
        }
    }

    /// A random client and a random name. So nothing distinguishes first-time senders from junk.
    fn stranger(&self) -> (Ipv4Addr, String) {
        let number = self.network.strangers.replace(self.network.strangers.get() + 1);
        let [high, middle, low, name @ ..] = scramble(number).to_be_bytes();
        (Ipv4Addr::new(240, high, middle, low), data_encoding::HEXLOWER.encode(&name))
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

    /// Connect from this address, and start TLS. Also returns how long the first reply over TLS
    /// took.
    async fn connect(&self, ip: Ipv4Addr) -> io::Result<(Client, Duration)> {
        let server = self.trial.servers[self.number % self.trial.servers.len()];
        let socket = TcpSocket::new_v4()?;
        socket.bind((ip, 0).into())?;
        let mut client = Client::greet(socket.connect(server).await?).await?;
        let first_reply = client.start_tls(&self.network.tls).await?;
        Ok((client, first_reply))
    }

    /// The same, up to the reply to RCPT, which must begin with this digit.
    async fn begin(&self, ip: Ipv4Addr, to: &str, digit: u8) -> io::Result<(Client, Duration)> {
        let sender = &self.network.corpus.get(self.number).0.sender;
        let envelope = format!("MAIL FROM:<{sender}>\r\nRCPT TO:<{to}>\r\n");
        let dialog = async {
            let (mut client, first_reply) = self.connect(ip).await?;
            client.command(envelope.as_bytes(), b'2').await?;
            client.expect(digit).await?;
            Ok((client, first_reply))
        };
        timeout(Duration::from_secs_f64(self.trial.patience), dialog).await?
    }
}

/// A message that the relay has accepted.
struct Sent {
    /// In the ledger.
    number: usize,
    due: Instant,
    took: Duration,
    is_server_up: bool,
}

async fn send_mail(attempt: Attempt, is_first_time: bool) -> io::Result<Sent> {
    let Network { corpus, ledger, .. } = &*attempt.network;
    let (message, body) = corpus.get(attempt.number);
    let (mut ip, mut results) = (message.client, message.results);
    let mut user = format!("user{}", attempt.number % 20);
    if is_first_time {
        let name;
        (ip, name) = attempt.stranger();
        // SPF does not allow that address.
        results = Results { dmarc_passes: results.dkim_passes, ..results };
        if attempt.trial.guesses.is_some() {
            user = format!("new{name}");
        }
    }
    let to = attempt.address(&user);
    let (mut client, _) = attempt.begin(ip, &to, b'2').await?;
    let expected = Expected { to, server: attempt.customers_server(), results: Some(results) };
    let (number, text) =
        ledger.borrow_mut().add(&attempt.trial.account, expected, &message.header, body);
    client.command(b"DATA\r\n", b'3').await?;
    client.command(&text, b'2').await?;
    ledger.borrow_mut().accept(number);
    let (due, is_server_up) = (attempt.due, !(attempt.customer() + 1).is_multiple_of(DOWN_ONE_IN));
    let sent = Sent { number, due, took: due.elapsed(), is_server_up };
    client.quit().await?;
    Ok(sent)
}

/// Returns the time until the rejection, and that of the first reply over TLS.
async fn send_junk(attempt: Attempt) -> io::Result<(Duration, Duration)> {
    let _open = attempt.network.junk_open.try_acquire().map_err(io::Error::other)?;
    let (ip, name) = attempt.stranger();
    let to = attempt.address(&format!("guess{name}"));
    let (client, first_reply) = attempt.begin(ip, &to, b'5').await?;
    let latency = attempt.due.elapsed();
    client.quit().await?;
    Ok((latency, first_reply))
}

/// Send a message to recipients that do not exist. Returns how many the relay has accepted.
async fn send_guesses(attempt: Attempt) -> io::Result<usize> {
    let (ip, name) = attempt.stranger();
    let command = |at| format!("RCPT TO:<{}>\r\n", attempt.address(&format!("guess{name}{at}")));
    let recipients: String = (0..GUESSES_EACH).map(command).collect();
    let dialog = async {
        let (mut client, _) = attempt.connect(ip).await?;
        let envelope = format!("MAIL FROM:<spam@attacker.example>\r\n{recipients}DATA\r\n");
        client.command(envelope.as_bytes(), b'2').await?;
        let mut accepted = 0;
        for _ in 0..GUESSES_EACH {
            accepted += usize::from(client.reply(b'2').await?.is_ok());
        }
        client.expect(b'3').await?;
        client.command(b"From: spam@attacker.example\r\n\r\nBuy.\r\n.\r\n", b'2').await?;
        Ok(accepted)
    };
    timeout(Duration::from_secs_f64(attempt.trial.patience), dialog).await?
}
