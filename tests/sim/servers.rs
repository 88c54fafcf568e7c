//! The customers' mail servers. They share no code with the relay.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use turmoil::net::{TcpListener, TcpStream};

use crate::chance::{PROFILE, Profile, number, one_of, percent, wait};
use crate::host::{HOSTS, Host};
use crate::injected::Period;
use crate::network::OUTSIDE;
use crate::oracle::Transaction;
use crate::settings::{SETTINGS, Timers};
use crate::{history, oracle};

/// The local part that no server knows, except in most mail that is queued again.
pub(crate) const UNKNOWN: &str = "nobody";

/// The first server always works, and the next two misbehave. The last one is down until
/// [`end_backlog`], so that some mail waits through all faults.
pub(crate) static SERVERS: LazyLock<[Server; 4]> = LazyLock::new(|| {
    [("acme", 2501), ("bolt", 2502), ("cedar", 2503), ("dale", 2504)].map(|(customer, port)| {
        Server {
            customer,
            address: (OUTSIDE, port).into(),
            requires_copies: customer == "bolt" && percent(30),
            condition: Mutex::new(match customer {
                "acme" => Condition::Reliable { since: Duration::ZERO },
                "dale" if SETTINGS.timers == Timers::ShortLifetime => {
                    Condition::Dead(one_of(&[Stage::Connect, Stage::Rcpt]))
                }
                "dale" => Condition::Down,
                _ => Condition::Working,
            }),
            refused: if customer == "cedar" { draw_refused() } else { Vec::new() },
            delays: Mutex::default(),
            refuses_at: one_of(&[Stage::Connect, Stage::Greeting, Stage::Rcpt]),
        }
    })
});

/// The second routes of the domains of the second and the last server. The first one misbehaves.
pub(crate) static SECOND_SERVERS: LazyLock<[Server; 2]> = LazyLock::new(|| {
    [(&SERVERS[1], 2512), (&SERVERS[3], 2514)].map(|(first, port)| Server {
        address: (OUTSIDE, port).into(),
        condition: Mutex::new(Condition::Working),
        refused: Vec::new(),
        delays: Mutex::default(),
        ..*first
    })
});

fn all() -> impl Iterator<Item = &'static Server> {
    SERVERS.iter().chain(SECOND_SERVERS.iter())
}

pub(crate) struct Server {
    pub(crate) customer: &'static str,
    pub(crate) address: SocketAddr,
    /// Its domain has the option `--copies require`.
    pub(crate) requires_copies: bool,
    condition: Mutex<Condition>,
    /// The hosts that it refuses for the whole run. Others must deliver their mail.
    refused: Vec<&'static Host>,
    refuses_at: Stage,
    /// When it has let a host wait for a reply.
    delays: Mutex<Vec<(&'static Host, Period)>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Connect,
    Greeting,
    Ehlo,
    Mail,
    Rcpt,
    Data,
    FinalDot,
}

/// The last four affect half of the replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    /// It has never misbehaved, and works from this time on.
    Reliable {
        since: Duration,
    },
    Working,
    Down,
    /// It defers all mail at this stage, for good.
    Dead(Stage),
    Slow(Stage),
    Defers(Stage),
    Closes(Stage),
    Hangs(Stage),
}

/// If a host and its holder are refused, mail moves to a third host, and leaves a copy behind.
fn draw_refused() -> Vec<&'static Host> {
    let count = if *PROFILE == Profile::Maintenance { 2 } else { usize::from(percent(20)) };
    let first = Host::any().ip;
    HOSTS
        .iter()
        .cycle()
        .skip_while(|host| host.ip != first)
        .take(count.min(HOSTS.len() - 1))
        .collect()
}

pub(crate) async fn start() -> io::Result<()> {
    for server in all() {
        for host in &server.refused {
            host.note(&format!("is refused by {} at {:?}", server.customer, server.refuses_at));
        }
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, server.address.port())).await?;
        tokio::spawn(async move {
            loop {
                let (stream, client) = listener.accept().await.unwrap();
                let (stream, host) = (BufReader::new(stream), Host::at(client.ip()).unwrap());
                tokio::spawn(Session { server, host, stream }.run());
            }
        });
    }
    Ok(())
}

fn misbehaving() -> [&'static Server; 3] {
    [&SERVERS[1], &SERVERS[2], &SECOND_SERVERS[0]]
}

/// Change the condition of a server now and then.
pub(crate) async fn misbehave() {
    use Condition::*;
    use Stage::*;
    loop {
        let at = one_of(&[Greeting, Ehlo, Mail, Rcpt, Rcpt, Data, FinalDot, FinalDot]);
        let new = one_of(&[
            Working,
            Working,
            Down,
            Down,
            Down,
            Slow(at),
            Defers(at),
            Closes(at),
            Hangs(at),
        ]);
        let server = one_of(&misbehaving());
        *server.condition.lock() = new;
        history::note(None, format!("{} of {}: {new:?}", server.address, server.customer));
        wait(0..15_000).await;
    }
}

/// Let the last server work, unless it is dead.
pub(crate) fn end_backlog() {
    let condition = &mut *SERVERS[3].condition.lock();
    if *condition == Condition::Down {
        *condition = Condition::Reliable { since: history::now() };
        history::note(None, format!("the server of {}: Working", SERVERS[3].customer));
    }
}

/// Let the last server work, even if it is dead.
pub(crate) fn revive() {
    *SERVERS[3].condition.lock() = Condition::Working;
}

/// End the effects of [`misbehave`].
pub(crate) fn repair() {
    misbehaving().iter().for_each(|server| *server.condition.lock() = Condition::Working);
}

pub(crate) fn refuses_connections(host: &Host, to: SocketAddr) -> bool {
    all().filter(|server| server.address == to).any(|server| {
        matches!(*server.condition.lock(), Condition::Down | Condition::Dead(Stage::Connect))
            || server.refuses(host, Stage::Connect)
    })
}

impl Server {
    /// The first server of the domain of a recipient.
    pub(crate) fn of(address: &str) -> &'static Self {
        SERVERS.iter().find(|server| address.ends_with(&server.domain())).unwrap()
    }

    /// Whether a server of its domain has let a host wait for a reply at some time in a period.
    pub(crate) fn has_delayed(&self, host: &Host, period: &Period) -> bool {
        let overlaps =
            |delay: &Period| delay.start() <= period.end() && delay.end() >= period.start();
        all().filter(|server| server.customer == self.customer).any(|server| {
            server.delays.lock().iter().any(|(client, delay)| *client == host && overlaps(delay))
        })
    }

    pub(crate) fn has_second_route(&self) -> bool {
        SECOND_SERVERS.iter().any(|second| second.customer == self.customer)
    }

    pub(crate) fn is_dead(&self) -> bool {
        matches!(*self.condition.lock(), Condition::Dead(_))
    }

    /// Since when it works, if it has never misbehaved.
    pub(crate) fn reliable_since(&self) -> Option<Duration> {
        let Condition::Reliable { since } = *self.condition.lock() else { return None };
        Some(since)
    }

    pub(crate) fn domain(&self) -> String {
        format!("{}.test", self.customer)
    }

    fn refuses(&self, host: &Host, stage: Stage) -> bool {
        stage == self.refuses_at && self.refused.iter().any(|refused| refused.ip == host.ip)
    }
}

struct Session {
    server: &'static Server,
    host: &'static Host,
    stream: BufReader<TcpStream>,
}

impl Session {
    async fn run(mut self) -> io::Result<()> {
        if *PROFILE == Profile::Crashes {
            wait(0..2000).await;
        }
        if !self.reply(Stage::Greeting, "220 mail.test ESMTP", || ()).await? {
            return Ok(());
        }
        let (mut sender, mut recipients, mut began) = (None, Vec::new(), Duration::ZERO);
        loop {
            let line = self.read().await?;
            let address = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
            match (line.get(..4).unwrap_or_default(), sender) {
                ("EHLO" | "HELO" | "RSET", _) => {
                    (sender, recipients) = (None, Vec::new());
                    self.reply(Stage::Ehlo, "250-mail.test\r\n250 PIPELINING", || ()).await?
                }
                ("MAIL", None) => {
                    began = history::now();
                    let accept = || sender = Some(oracle::number_of(&address));
                    self.reply(Stage::Mail, "250 2.1.0 Ok", accept).await?
                }
                ("RCPT", Some(number))
                    if address.starts_with(UNKNOWN) && !oracle::is_known(number) =>
                {
                    let reject = || oracle::rejected(number, &address);
                    self.reply(Stage::Rcpt, "550 5.1.1 User unknown", reject).await?
                }
                ("RCPT", Some(_)) => {
                    self.reply(Stage::Rcpt, "250 2.1.5 Ok", || recipients.push(address)).await?
                }
                ("DATA", Some(number)) if !recipients.is_empty() => {
                    sender = None;
                    let recipients = std::mem::take(&mut recipients);
                    self.receive(&Transaction { number, host: self.host, began, recipients })
                        .await?
                }
                ("QUIT", _) => return self.write("221 2.0.0 Bye").await,
                _ => self.write("503 5.5.1 Bad sequence of commands").await.map(|()| false)?,
            };
        }
    }

    async fn receive(&mut self, transaction: &Transaction) -> io::Result<bool> {
        if !self.reply(Stage::Data, "354 Go ahead", || ()).await? {
            return Ok(false);
        }
        let (server, host, mut text) = (self.server, self.host, String::new());
        while let Some(line) = Some(self.read().await?).filter(|line| line != ".\r\n") {
            text += &line;
        }
        let accept = || {
            oracle::delivered(transaction, &text, server);
            host.activity.notify_waiters();
        };
        let reply = self.process(Stage::FinalDot, accept).await?;
        oracle::replied(transaction);
        self.write(reply.err().unwrap_or("250 2.0.0 Ok")).await.map(|()| reply.is_ok())
    }

    /// Returns whether the command has had its `effect`.
    async fn reply(
        &mut self,
        stage: Stage,
        usual: &str,
        effect: impl FnOnce(),
    ) -> io::Result<bool> {
        let reply = self.process(stage, effect).await?;
        self.write(reply.err().unwrap_or(usual)).await.map(|()| reply.is_ok())
    }

    /// Let a command have its `effect`, or return a refusal. The effect comes before a lost reply.
    async fn process(
        &self,
        stage: Stage,
        effect: impl FnOnce(),
    ) -> io::Result<Result<(), &'static str>> {
        let condition = *self.server.condition.lock();
        let has = |fault: fn(Stage) -> Condition| condition == fault(stage) && percent(50);
        if condition == Condition::Down {
            return Err(io::ErrorKind::ConnectionAborted.into());
        } else if self.server.refuses(self.host, stage) {
            return Ok(Err("554 5.7.1 Client host rejected: Access denied"));
        } else if condition == Condition::Dead(stage) || has(Condition::Defers) {
            return Ok(Err("451 4.3.0 Try again later"));
        }
        effect();
        if has(Condition::Closes) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        } else if has(Condition::Hangs) {
            self.delay(20_000..30_000).await;
        } else if has(Condition::Slow) {
            self.delay(0..5000).await;
        }
        Ok(Ok(()))
    }

    async fn delay(&self, range_ms: Range<u64>) {
        let (from, time) = (history::now(), Duration::from_millis(number(range_ms)));
        self.server.delays.lock().push((self.host, from..=from + time));
        tokio::time::sleep(time).await;
    }

    async fn read(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line).await?;
        if line.ends_with('\n') { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    async fn write(&mut self, reply: &str) -> io::Result<()> {
        self.stream.write_all(format!("{reply}\r\n").as_bytes()).await
    }
}
