//! A customer's server in the test process. It keeps the exact bytes that it receives, and a script
//! can change each reply.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use test_servers::mail::{ANYWHERE, Acceptor, Listener, Script, Session, converse};
pub use test_servers::mail::{Action, Step, address};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;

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

type Rules = dyn Fn(&Step<'_>) -> Action + Send + Sync;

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
    /// The script that controls the replies. It may block, and does not see `Step::Other`. After
    /// the final dot, a reply with 2xx and `Action::Drop` keep the message.
    pub script: Option<Box<Rules>>,
}

const USUAL: &[&str] =
    &["PIPELINING", "SIZE 104857600", "8BITMIME", "SMTPUTF8", "DSN", "ENHANCEDSTATUSCODES"];

/// The runtime of all sinks. Each script that blocks has a thread of its own.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).max_blocking_threads(10_000).enable_all().build().unwrap()
});

#[derive(Default)]
struct Shared {
    options: SinkOptions,
    tls: Option<Acceptor>,
    received: Mutex<Vec<Received>>,
    connections: AtomicUsize,
    now: AtomicUsize,
    now_max: AtomicUsize,
}

/// The server, stopped on drop.
pub struct Sink {
    listener: Listener,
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
        let address = options.listen.unwrap_or(ANYWHERE);
        let tls = options.tls.take().map(|config| TlsAcceptor::from(Arc::new(config)).into());
        let shared = Arc::new(Shared { options, tls, ..Shared::default() });
        let (serving, _runtime) = (Arc::clone(&shared), RUNTIME.enter());
        let listener = Listener::start(address, move |wire, _| {
            let mut visit = Visit::begin(Arc::clone(&serving));
            async move { converse(wire, &mut visit).await }
        });
        Self { listener, shared }
    }

    /// Its address.
    pub fn address(&self) -> SocketAddr {
        self.listener.address
    }

    /// Its address as a route.
    pub fn route(&self) -> String {
        self.address().to_string()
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
        self.listener.stop();
    }
}

/// Identifies the connection for which a script is called.
pub fn connection() -> tokio::task::Id {
    tokio::task::id()
}

/// One connection.
struct Visit {
    shared: Arc<Shared>,
    is_open: bool,
    is_one_too_many: bool,
}

impl Visit {
    fn begin(shared: Arc<Shared>) -> Self {
        shared.connections.fetch_add(1, Ordering::SeqCst);
        let now = shared.now.fetch_add(1, Ordering::SeqCst) + 1;
        shared.now_max.fetch_max(now, Ordering::SeqCst);
        let is_one_too_many = shared.options.connections_max.is_some_and(|max| now > max);
        Self { shared, is_open: true, is_one_too_many }
    }

    fn end(&mut self) {
        self.shared.now.fetch_sub(std::mem::take(&mut self.is_open).into(), Ordering::SeqCst);
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.end();
    }
}

impl Script for Visit {
    async fn act(&mut self, step: &Step<'_>, session: &mut Session) -> Action {
        let action = match (step, &self.shared.options.script) {
            _ if self.is_one_too_many => Action::Last("421 4.7.0 Too many connections".to_owned()),
            (Step::Other("QUIT"), _) => {
                // The client may connect again before this task ends.
                self.end();
                Action::Default
            }
            (Step::Data, _) if session.rcpt.is_empty() => Action::Default,
            (Step::Other(_), _) | (_, None) => Action::Default,
            (_, Some(script)) => tokio::task::block_in_place(|| script(step)),
        };
        let is_kept = match &action {
            Action::Default | Action::Drop => true,
            Action::Reply(line) | Action::Last(line) => line.starts_with('2'),
            Action::Raw(_) => false,
        };
        if matches!(step, Step::Dot) && is_kept {
            let (mail, rcpt) = (session.mail.clone(), session.rcpt.clone());
            let (text, tls) = (std::mem::take(&mut session.text), session.wire.is_encrypted);
            self.shared.received.lock().push(Received {
                mail,
                rcpt,
                text,
                tls,
                at: Instant::now(),
            });
        }
        action
    }

    fn keywords(&self, session: &Session) -> Vec<String> {
        let own = self.shared.options.keywords.as_slice();
        let tls = (self.shared.tls.is_some() && !session.wire.is_encrypted).then_some(&"STARTTLS");
        let usual = if own.is_empty() { USUAL } else { own };
        usual.iter().chain(tls).map(ToString::to_string).collect()
    }

    fn tls(&self) -> Option<Acceptor> {
        self.shared.tls.clone()
    }
}
