//! A server of a scenario. It accepts everything, except by rules such as `rcpt joe: 450 busy`.
//!
//! A rule has a stage (`banner`, `helo`, `mail`, `rcpt`, `data`, `final-dot`), and may have a word
//! that the command or the text must contain. The word `tls` matches encrypted sessions,
//! `XCLIENT` the banner after that command, and `from=NAME` a sender that begins so. The action is
//! a reply, `close` or `silence`. The newest rule that matches applies.

use std::sync::atomic::{AtomicUsize, Ordering};

use mxfleet_base::smtp::Stage;
use mxfleet_base::testing::self_signed;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// What all servers of a scenario are doing.
#[derive(Default)]
pub(super) struct Activity {
    events: Mutex<Vec<String>>,
    silent: AtomicUsize,
}

impl Activity {
    pub(super) fn take_events(&self) -> Vec<String> {
        std::mem::take(&mut self.events.lock())
    }

    /// The number of clients that wait for a reply that will not come.
    pub(super) fn silent(&self) -> usize {
        self.silent.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
struct Script {
    /// Stage, word and action.
    rules: Vec<(Stage, String, String)>,
    offers: Vec<String>,
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    shared: Arc<Shared>,
    /// `None` while it is down.
    listening: Option<JoinHandle<()>>,
}

struct Shared {
    name: String,
    script: Mutex<Script>,
    activity: Arc<Activity>,
}

impl Server {
    pub(super) fn start(name: &str, activity: Arc<Activity>) -> Self {
        let shared = Arc::new(Shared { name: name.to_owned(), script: Mutex::default(), activity });
        let mut server = Self { address: free_address(), shared, listening: None };
        server.change("works");
        server
    }

    pub(super) fn change(&mut self, command: &str) {
        let mut script = self.shared.script.lock();
        if let Some((when, action)) = command.split_once(": ") {
            let (stage, word) = when.split_once(' ').unwrap_or((when, ""));
            script.rules.push((stage.parse().unwrap(), word.to_owned(), action.to_owned()));
        } else if let Some(extension) = command.strip_prefix("offers ") {
            script.offers.push(extension.to_owned());
        } else if command == "down" {
            self.listening.take().unwrap().abort();
        } else {
            assert_eq!(command, "works");
            script.rules.clear();
            self.listening.get_or_insert_with(|| listen(self.address, Arc::clone(&self.shared)));
        }
    }
}

fn listen(address: SocketAddr, shared: Arc<Shared>) -> JoinHandle<()> {
    let listener = std::net::TcpListener::bind(address).unwrap();
    listener.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(listener).unwrap();
    tokio::spawn(async move {
        // Sessions end with this task.
        let mut sessions = tokio::task::JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            sessions.spawn(Session::run(Arc::clone(&shared), stream));
        }
    })
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

struct Session {
    shared: Arc<Shared>,
    stream: BufReader<Box<dyn Stream>>,
    is_encrypted: bool,
    /// The last MAIL command.
    mail: String,
}

impl Session {
    /// Returns when either side has closed the connection.
    async fn run(shared: Arc<Shared>, stream: TcpStream) -> Option<()> {
        stream.set_nodelay(true).unwrap();
        let stream = BufReader::new(Box::new(stream) as Box<dyn Stream>);
        let mut session = Self { shared, stream, is_encrypted: false, mail: String::new() };
        session.reply(Stage::Banner, "", "220 here").await?;
        let mut accepted = Vec::new();
        loop {
            let line = session.read().await?;
            match &line[..4] {
                "EHLO" | "HELO" => _ = session.reply(Stage::Helo, "", &session.hello()).await?,
                "STAR" => session = session.encrypt().await?,
                "XCLI" => _ = session.reply(Stage::Banner, "XCLIENT", "220 here").await?,
                "MAIL" => {
                    accepted.clear();
                    session.mail.clone_from(&line);
                    session.reply(Stage::Mail, &line, "250 2.1.0 ok").await?;
                }
                "RCPT" if session.reply(Stage::Rcpt, &line, "250 2.1.5 ok").await? => {
                    accepted.push(line.split(['<', '>']).nth(1)?.to_owned());
                }
                "RCPT" => {}
                "DATA" => session.receive(&accepted).await?,
                "QUIT" => return session.write("221 2.0.0 bye").await,
                _ => session.write("250 2.0.0 ok").await?,
            }
        }
    }

    fn hello(&self) -> String {
        let offers = &self.shared.script.lock().offers;
        let lines: String = offers.iter().map(|offer| format!("250-{offer}\r\n")).collect();
        format!("250-here\r\n{lines}250 8BITMIME")
    }

    async fn encrypt(mut self) -> Option<Self> {
        self.write("220 2.0.0 go on").await?;
        let stream = self_signed("server.test").accept(self.stream.into_inner()).await.ok()?;
        let stream = BufReader::new(Box::new(stream) as Box<dyn Stream>);
        Some(Self { shared: self.shared, stream, is_encrypted: true, mail: String::new() })
    }

    async fn receive(&mut self, recipients: &[String]) -> Option<()> {
        // After a rejection it closes, because the client would wait for surplus replies.
        self.reply(Stage::Data, "", "354 go on").await.filter(|is_usual| *is_usual)?;
        let number = loop {
            if let Some(subject) = self.read().await?.strip_prefix("Subject: ") {
                break subject.to_owned();
            }
        };
        while self.read().await? != "." {}
        let name = &self.shared.name;
        let how = if self.is_encrypted { " over TLS" } else { "" };
        let event = format!("{name} receives {number} for {}{how}", recipients.join(", "));
        self.shared.activity.events.lock().push(event);
        self.reply(Stage::FinalDot, &number, "250 2.0.0 ok").await.map(drop)
    }

    /// Follow the rules for `input`. Returns whether the reply was the `usual` one.
    async fn reply(&mut self, stage: Stage, input: &str, usual: &str) -> Option<bool> {
        let applies = |word: &str| match word.strip_prefix("from=") {
            Some(name) => self.mail.contains(&format!("<{name}")),
            None => input.contains(word) || (word == "tls" && self.is_encrypted),
        };
        let rules = self.shared.script.lock().rules.clone();
        let rule = rules.iter().rfind(|(at, word, _)| *at == stage && applies(word));
        match rule.map_or(usual, |(_, _, action)| action) {
            "close" => None,
            "silence" => {
                self.shared.activity.silent.fetch_add(1, Ordering::Relaxed);
                while self.read().await.is_some() {}
                self.shared.activity.silent.fetch_sub(1, Ordering::Relaxed);
                None
            }
            reply => {
                self.write(reply).await?;
                // It closes after 421, and after what is no reply.
                let goes_on = !reply.starts_with("421") && reply.starts_with(char::is_numeric);
                goes_on.then_some(reply == usual)
            }
        }
    }

    async fn read(&mut self) -> Option<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line).await.ok().filter(|bytes| *bytes > 0)?;
        Some(line.trim_end().to_owned())
    }

    async fn write(&mut self, reply: &str) -> Option<()> {
        self.stream.write_all(format!("{reply}\r\n").as_bytes()).await.ok()?;
        self.stream.flush().await.ok()
    }
}
