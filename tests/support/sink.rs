//! A customer's server in the test process. It keeps the exact bytes that it receives, and a script
//! can change each reply.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use memchr::memmem;
use parking_lot::Mutex;

use super::{eventually, message};

/// A received message.
#[derive(Debug, Clone)]
pub struct Received {
    /// The argument of MAIL with its parameters.
    pub mail: String,
    /// The arguments of all accepted RCPT commands.
    pub rcpt: Vec<String>,
    /// The text without dot-stuffing.
    pub text: Vec<u8>,
    /// Whether the connection used TLS.
    pub tls: bool,
    /// The time of the reply to the final dot.
    pub at: Instant,
}

impl Received {
    /// The sender address.
    pub fn from(&self) -> &str {
        address(&self.mail)
    }

    /// The recipient addresses.
    pub fn to(&self) -> Vec<&str> {
        self.rcpt.iter().map(|argument| address(argument)).collect()
    }

    /// The number, if it is a numbered message.
    pub fn number(&self) -> Option<u64> {
        message::number(self.from())
    }

    /// The text that the relay received.
    pub fn original(&self) -> &[u8] {
        message::below_trace(&self.text)
    }
}

/// The address in the argument of MAIL or RCPT.
pub fn address(argument: &str) -> &str {
    argument.strip_prefix('<').and_then(|rest| rest.split('>').next()).unwrap_or(argument)
}

/// A step of the session, before the sink replies.
#[derive(Debug)]
pub enum Step<'a> {
    /// A new connection.
    Connect,
    /// EHLO or HELO with the name of the client.
    Hello(&'a str),
    /// The argument of MAIL.
    Mail(&'a str),
    /// The argument of RCPT.
    Rcpt(&'a str),
    /// DATA.
    Data,
    /// The final dot.
    Dot,
}

/// The reaction of a script to a step.
#[derive(Debug)]
pub enum Action {
    /// The default reply, which accepts.
    Default,
    /// This reply. After the final dot, 2xx accepts the message.
    Reply(String),
    /// These bytes instead of a reply line.
    Raw(Vec<u8>),
    /// Close the connection without a reply. After the final dot, the message is kept.
    Drop,
}

type Script = dyn Fn(&Step<'_>) -> Action + Send + Sync;

/// Options of a sink.
#[derive(Default)]
pub struct SinkOptions {
    /// EHLO keywords; the default set if empty.
    pub keywords: Vec<&'static str>,
    /// The listening address; a free loopback port by default.
    pub listen: Option<SocketAddr>,
    /// The TLS configuration; without it there is no STARTTLS.
    pub tls: Option<rustls::ServerConfig>,
    /// The most connections that are open at the same time. Further ones get `421`.
    pub connections_max: Option<usize>,
    /// The script that controls the replies.
    pub script: Option<Box<Script>>,
}

/// A loopback port that the kernel selects.
const ANYWHERE: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

const USUAL: &[&str] =
    &["PIPELINING", "SIZE 104857600", "8BITMIME", "SMTPUTF8", "DSN", "ENHANCEDSTATUSCODES"];

struct Shared {
    options: SinkOptions,
    tls: Option<Arc<rustls::ServerConfig>>,
    received: Mutex<Vec<Received>>,
    open: Mutex<Vec<TcpStream>>,
    connections: AtomicUsize,
    now: AtomicUsize,
    now_max: AtomicUsize,
    stopped: AtomicBool,
}

/// The server, stopped on drop.
pub struct Sink {
    address: SocketAddr,
    shared: Arc<Shared>,
}

impl Sink {
    /// Start a sink that accepts everything.
    pub fn start() -> Self {
        Self::with(SinkOptions::default())
    }

    /// Start a sink with a script.
    pub fn scripted(script: impl Fn(&Step<'_>) -> Action + Send + Sync + 'static) -> Self {
        Self::with(SinkOptions { script: Some(Box::new(script)), ..SinkOptions::default() })
    }

    /// Start a sink with these options.
    pub fn with(mut options: SinkOptions) -> Self {
        let listener = TcpListener::bind(options.listen.unwrap_or(ANYWHERE)).unwrap();
        let address = listener.local_addr().unwrap();
        let tls = options.tls.take().map(Arc::new);
        let shared = Arc::new(Shared {
            options,
            tls,
            received: Mutex::default(),
            open: Mutex::default(),
            connections: AtomicUsize::new(0),
            now: AtomicUsize::new(0),
            now_max: AtomicUsize::new(0),
            stopped: AtomicBool::new(false),
        });
        let serving = Arc::clone(&shared);
        std::thread::spawn(move || accept(&listener, &serving));
        Self { address, shared }
    }

    /// Its address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its address as a route.
    pub fn route(&self) -> String {
        self.address.to_string()
    }

    /// All messages received so far.
    pub fn received(&self) -> Vec<Received> {
        self.shared.received.lock().clone()
    }

    /// The number of messages received so far.
    pub fn count(&self) -> usize {
        self.shared.received.lock().len()
    }

    /// The number of connections so far.
    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::SeqCst)
    }

    /// The number of open connections.
    pub fn open(&self) -> usize {
        self.shared.now.load(Ordering::SeqCst)
    }

    /// The most connections that were open at the same time.
    pub fn open_max(&self) -> usize {
        self.shared.now_max.load(Ordering::SeqCst)
    }

    /// Wait for `count` messages and return all.
    pub fn await_count(&self, count: usize, patience: Duration) -> Vec<Received> {
        eventually(&format!("{count} messages at the sink"), patience, || self.count() >= count);
        self.received()
    }

    /// Visit each message without copying it.
    pub fn each(&self, look: impl FnMut(&Received)) {
        self.shared.received.lock().iter().for_each(look);
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(self.address);
        for stream in self.shared.open.lock().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    for stream in listener.incoming() {
        if shared.stopped.load(Ordering::SeqCst) {
            return;
        }
        let Ok(stream) = stream else { continue };
        shared.connections.fetch_add(1, Ordering::SeqCst);
        let shared = Arc::clone(shared);
        std::thread::spawn(move || {
            let now = shared.now.fetch_add(1, Ordering::SeqCst) + 1;
            shared.now_max.fetch_max(now, Ordering::SeqCst);
            if let Ok(copy) = stream.try_clone() {
                let mut open = shared.open.lock();
                // Forget closed connections, so that a long test does not run out of file
                // descriptors.
                open.retain(|stream| stream.peer_addr().is_ok());
                open.push(copy);
            }
            let mut dialog = Dialog::new(&stream, &shared);
            let _ = match shared.options.connections_max.is_some_and(|max| now > max) {
                true => (&stream).write_all(b"421 4.7.0 Too many connections\r\n"),
                false => dialog.run(),
            };
            let has_quit = dialog.has_quit;
            let _ = stream.shutdown(Shutdown::Both);
            shared.now.fetch_sub(usize::from(!has_quit), Ordering::SeqCst);
        });
    }
}

trait Wire: Read + Write {}
impl<T: Read + Write> Wire for T {}

/// One connection. An error ends it.
struct Dialog<'a> {
    wire: Box<dyn Wire + 'a>,
    stream: &'a TcpStream,
    shared: &'a Shared,
    tls: bool,
    pending: Vec<u8>,
    replies: Vec<u8>,
    mail: Option<String>,
    rcpt: Vec<String>,
    has_quit: bool,
}

impl<'a> Dialog<'a> {
    fn new(stream: &'a TcpStream, shared: &'a Shared) -> Self {
        let _ = stream.set_nodelay(true);
        Self {
            wire: Box::new(stream),
            stream,
            shared,
            tls: false,
            pending: Vec::new(),
            replies: Vec::new(),
            mail: None,
            rcpt: Vec::new(),
            has_quit: false,
        }
    }

    fn run(&mut self) -> std::io::Result<()> {
        self.answer(&Step::Connect, "220 sink.test ESMTP")?;
        loop {
            let line = self.line()?;
            let (verb, argument) = line.split_once(' ').unwrap_or((&line, ""));
            match verb.to_ascii_uppercase().as_str() {
                "EHLO" | "HELO" => self.hello(argument)?,
                "STARTTLS" => self.starttls()?,
                "MAIL" => self.mail(argument)?,
                "RCPT" => self.rcpt(argument)?,
                "DATA" => self.data()?,
                "RSET" => {
                    self.forget();
                    self.push_reply("250 2.0.0 reset");
                }
                "NOOP" => self.push_reply("250 2.0.0 yes"),
                "QUIT" => {
                    // The client may connect again before this thread ends.
                    self.has_quit = true;
                    self.shared.now.fetch_sub(1, Ordering::SeqCst);
                    self.push_reply("221 2.0.0 bye");
                    return self.flush();
                }
                // The start of a PROXY header. Replies to its binary rest would vary.
                "" => return Ok(()),
                _ => self.push_reply("502 5.5.1 what"),
            }
        }
    }

    fn hello(&mut self, client: &str) -> std::io::Result<()> {
        self.forget();
        let own = &self.shared.options.keywords;
        let mut lines = vec!["sink.test"];
        lines.extend(if own.is_empty() { USUAL } else { own.as_slice() });
        if self.shared.tls.is_some() && !self.tls {
            lines.push("STARTTLS");
        }
        let last = lines.pop().unwrap_or_default();
        let mut reply: String = lines.iter().map(|line| format!("250-{line}\r\n")).collect();
        reply.push_str(&format!("250 {last}"));
        self.answer(&Step::Hello(client), &reply).map(drop)
    }

    fn starttls(&mut self) -> std::io::Result<()> {
        let Some(config) = self.shared.tls.clone() else {
            self.push_reply("502 5.5.1 no TLS here");
            return Ok(());
        };
        self.push_reply("220 2.0.0 go ahead");
        self.flush()?;
        assert!(self.pending.is_empty(), "plain text behind STARTTLS: {:?}", self.pending);
        let connection = rustls::ServerConnection::new(config).map_err(std::io::Error::other)?;
        self.wire = Box::new(rustls::StreamOwned::new(connection, self.stream));
        self.tls = true;
        self.forget();
        Ok(())
    }

    fn mail(&mut self, argument: &str) -> std::io::Result<()> {
        let argument = after_colon(argument);
        if self.answer(&Step::Mail(&argument), "250 2.1.0 ok")? {
            self.mail = Some(argument);
        }
        Ok(())
    }

    fn rcpt(&mut self, argument: &str) -> std::io::Result<()> {
        let argument = after_colon(argument);
        if self.answer(&Step::Rcpt(&argument), "250 2.1.5 ok")? {
            self.rcpt.push(argument);
        }
        Ok(())
    }

    fn data(&mut self) -> std::io::Result<()> {
        if self.rcpt.is_empty() {
            self.push_reply("554 5.5.1 no recipients");
            return Ok(());
        }
        if !self.answer(&Step::Data, "354 go on")? {
            return Ok(());
        }
        let text = unstuffed(&self.text()?);
        let (kept, reply) = match self.act(&Step::Dot) {
            Action::Default => (true, Some(b"250 2.0.0 taken\r\n".to_vec())),
            Action::Reply(line) => {
                (line.starts_with('2'), Some(format!("{line}\r\n").into_bytes()))
            }
            Action::Raw(bytes) => (false, Some(bytes)),
            Action::Drop => (true, None),
        };
        let (mail, rcpt) = (self.mail.take().unwrap_or_default(), std::mem::take(&mut self.rcpt));
        if kept {
            let received = Received { mail, rcpt, text, tls: self.tls, at: Instant::now() };
            self.shared.received.lock().push(received);
        }
        let reply = reply.ok_or(std::io::ErrorKind::ConnectionAborted)?;
        self.replies.extend_from_slice(&reply);
        Ok(())
    }

    fn forget(&mut self) {
        self.mail = None;
        self.rcpt.clear();
    }

    fn act(&self, step: &Step<'_>) -> Action {
        self.shared.options.script.as_ref().map_or(Action::Default, |script| script(step))
    }

    /// Reply to a step. Returns whether the reply accepts it.
    fn answer(&mut self, step: &Step<'_>, usual: &str) -> std::io::Result<bool> {
        let line = match self.act(step) {
            Action::Default => usual.to_owned(),
            Action::Reply(line) => line,
            Action::Raw(bytes) => {
                self.replies.extend_from_slice(&bytes);
                return Ok(false);
            }
            Action::Drop => return Err(std::io::ErrorKind::ConnectionAborted.into()),
        };
        self.push_reply(&line);
        Ok(line.starts_with(['2', '3']))
    }

    fn push_reply(&mut self, line: &str) {
        self.replies.extend_from_slice(line.as_bytes());
        self.replies.extend_from_slice(b"\r\n");
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.wire.write_all(&self.replies)?;
        self.replies.clear();
        self.wire.flush()
    }

    fn read(&mut self) -> std::io::Result<()> {
        self.flush()?;
        let mut piece = [0; 65_536];
        match self.wire.read(&mut piece)? {
            0 => Err(std::io::ErrorKind::UnexpectedEof.into()),
            count => {
                self.pending.extend_from_slice(&piece[..count]);
                Ok(())
            }
        }
    }

    fn line(&mut self) -> std::io::Result<String> {
        loop {
            if let Some(end) = memmem::find(&self.pending, b"\r\n") {
                let line: Vec<u8> = self.pending.drain(..end + 2).collect();
                return Ok(String::from_utf8_lossy(&line[..end]).into_owned());
            }
            self.read()?;
        }
    }

    /// The dot-stuffed text without the final dot. Only CRLF.CRLF ends it.
    fn text(&mut self) -> std::io::Result<Vec<u8>> {
        let mut looked = 0;
        loop {
            if self.pending.starts_with(b".\r\n") {
                self.pending.drain(..3);
                return Ok(Vec::new());
            }
            if let Some(end) = memmem::find(&self.pending[looked..], b"\r\n.\r\n") {
                let rest = self.pending.split_off(looked + end + 5);
                let mut text = std::mem::replace(&mut self.pending, rest);
                text.truncate(looked + end + 2);
                return Ok(text);
            }
            looked = self.pending.len().saturating_sub(4);
            self.read()?;
        }
    }
}

fn after_colon(argument: &str) -> String {
    argument.split_once(':').map_or(argument, |(_, rest)| rest).trim().to_owned()
}

fn unstuffed(wire: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(wire.len());
    let mut rest = wire.strip_prefix(b".").unwrap_or(wire);
    while let Some(at) = memmem::find(rest, b"\r\n.") {
        text.extend_from_slice(&rest[..at + 2]);
        rest = &rest[at + 3..];
    }
    text.extend_from_slice(rest);
    text
}
