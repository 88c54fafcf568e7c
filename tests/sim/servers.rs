//! The customers' mail servers. They share no code with the relay.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use turmoil::net::{TcpListener, TcpStream};

use crate::chance::{PROFILE, Profile, one_of, percent, wait};
use crate::host::{HOSTS, Host};
use crate::network::OUTSIDE;
use crate::{history, oracle};

/// The local part that no server knows.
pub(crate) const UNKNOWN: &str = "nobody";

pub(crate) static SERVERS: LazyLock<[Server; 3]> = LazyLock::new(|| {
    [("acme", 2501), ("bolt", 2502), ("cedar", 2503)].map(|(customer, port)| Server {
        customer,
        address: (OUTSIDE, port).into(),
        condition: Mutex::new(Condition::Working),
        refused: if customer == "cedar" { draw_refused() } else { Vec::new() },
        refuses_at: one_of(&[Stage::Connect, Stage::Greeting, Stage::Rcpt]),
    })
});

pub(crate) struct Server {
    pub(crate) customer: &'static str,
    pub(crate) address: SocketAddr,
    condition: Mutex<Condition>,
    /// The hosts that it refuses for the whole run. Others must deliver their mail.
    pub(crate) refused: Vec<&'static Host>,
    refuses_at: Stage,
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

/// Those with a stage affect half of the replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Working,
    Down,
    Slow(Stage),
    Defers(Stage),
    Closes(Stage),
    Hangs(Stage),
}

/// If a host and its holder are refused, mail moves to a third host, and leaves a copy behind.
fn draw_refused() -> Vec<&'static Host> {
    let count = if *PROFILE == Profile::Maintenance { 2 } else { usize::from(percent(20)) };
    let first = Host::any().ip;
    HOSTS.iter().cycle().skip_while(|host| host.ip != first).take(count).collect()
}

pub(crate) async fn start() -> io::Result<()> {
    for server in SERVERS.iter() {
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

/// Change the condition of a server now and then. The first one always works.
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
        let server = one_of(&[&SERVERS[1], &SERVERS[2]]);
        *server.condition.lock() = new;
        history::note(None, format!("the server of {}: {new:?}", server.customer));
        wait(0..15_000).await;
    }
}

pub(crate) fn repair() {
    SERVERS.iter().for_each(|server| *server.condition.lock() = Condition::Working);
}

pub(crate) fn refuses_connections(host: &Host, to: SocketAddr) -> bool {
    SERVERS.iter().filter(|server| server.address == to).any(|server| {
        *server.condition.lock() == Condition::Down || server.refuses(host, Stage::Connect)
    })
}

impl Server {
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
        let (mut sender, mut recipients) = (None, Vec::new());
        loop {
            let line = self.read().await?;
            let address = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
            match (line.get(..4).unwrap_or_default(), sender) {
                ("EHLO" | "HELO" | "RSET", _) => {
                    (sender, recipients) = (None, Vec::new());
                    self.reply(Stage::Ehlo, "250-mail.test\r\n250 PIPELINING", || ()).await?
                }
                // The control envelope has no text, and so no number.
                ("MAIL", None) if address.starts_with("postmaster@") => {
                    self.reply(Stage::Mail, "250 2.1.0 Ok", || sender = Some(usize::MAX)).await?
                }
                ("MAIL", None) => {
                    let accept = || sender = Some(oracle::number_of(&address));
                    self.reply(Stage::Mail, "250 2.1.0 Ok", accept).await?
                }
                ("RCPT", Some(_)) if address.starts_with(UNKNOWN) => {
                    self.reply(Stage::Rcpt, "550 5.1.1 User unknown", || ()).await?
                }
                ("RCPT", Some(_)) => {
                    self.reply(Stage::Rcpt, "250 2.1.5 Ok", || recipients.push(address)).await?
                }
                ("DATA", Some(number)) if !recipients.is_empty() => {
                    sender = None;
                    self.receive(number, &std::mem::take(&mut recipients)).await?
                }
                ("QUIT", _) => return self.write("221 2.0.0 Bye").await,
                _ => self.write("503 5.5.1 Bad sequence of commands").await.map(|()| false)?,
            };
        }
    }

    async fn receive(&mut self, number: usize, recipients: &[String]) -> io::Result<bool> {
        if !self.reply(Stage::Data, "354 Go ahead", || ()).await? {
            return Ok(false);
        }
        let (server, host, mut text) = (self.server, self.host, String::new());
        while let Some(line) = Some(self.read().await?).filter(|line| line != ".\r\n") {
            text += &line;
        }
        let accept = || {
            recipients.iter().for_each(|to| oracle::delivered(number, to, &text, (host, server)));
            host.activity.notify_waiters();
        };
        self.reply(Stage::FinalDot, "250 2.0.0 Ok", accept).await
    }

    /// Returns whether the command has had its `effect`. That comes before a reply that is lost.
    async fn reply(
        &mut self,
        stage: Stage,
        usual: &str,
        effect: impl FnOnce(),
    ) -> io::Result<bool> {
        let condition = *self.server.condition.lock();
        let has = |fault: fn(Stage) -> Condition| condition == fault(stage) && percent(50);
        if condition == Condition::Down {
            return Err(io::ErrorKind::ConnectionAborted.into());
        } else if self.server.refuses(self.host, stage) {
            return self
                .write("554 5.7.1 Client host rejected: Access denied")
                .await
                .map(|()| false);
        } else if has(Condition::Defers) {
            return self.write("451 4.3.0 Try again later").await.map(|()| false);
        }
        effect();
        if has(Condition::Closes) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        } else if has(Condition::Hangs) {
            wait(20_000..30_000).await;
        } else if has(Condition::Slow) {
            wait(0..5000).await;
        }
        self.write(usual).await.map(|()| true)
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
