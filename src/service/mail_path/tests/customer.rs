//! A customer's server whose replies the tests control.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use test_servers::mail::{Action, Listener, Script, Session, Step, address, converse};

/// How it behaves; can be changed at any time.
#[derive(Debug, Clone, Default)]
pub(super) struct Manners {
    /// Sent instead of a greeting, before it closes.
    pub(super) greeting: Option<&'static str>,
    /// It accepts connections, and sends nothing.
    pub(super) is_silent: bool,
    /// The number of the only connection that it refuses, counted from 1.
    pub(super) refuses: Option<usize>,
    /// A line of its answer to EHLO.
    pub(super) offer: Option<&'static str>,
    /// It closes instead of answering the final dot, though it keeps the message.
    pub(super) forgets_to_answer: bool,
    /// The reply to MAIL instead of 250.
    pub(super) mail: Option<&'static str>,
    /// That reply is only for commands that contain this.
    pub(super) mail_word: &'static str,
    /// Replies to RCPT, by the beginning of the address.
    pub(super) rcpt: BTreeMap<&'static str, &'static str>,
    /// The reply to DATA instead of 354.
    pub(super) data: Option<&'static str>,
    /// The reply to a text that contains the first of these, which is not accepted then.
    pub(super) text: Option<(&'static str, &'static str)>,
    /// The number of recipients in a transaction before it replies 451 to the others.
    pub(super) recipients_max: Option<usize>,
    /// The number of messages on a connection before it closes without a reply.
    pub(super) messages_max: Option<usize>,
    /// How long it thinks about a message.
    pub(super) pause: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Recipients and text of each message taken.
    pub(super) taken: Vec<(Vec<String>, String)>,
    /// MAIL and RCPT commands, as they came.
    pub(super) commands: Vec<String>,
    /// Recipients of each message, by how often it was offered.
    pub(super) offered: BTreeMap<String, usize>,
    pub(super) connections: usize,
    pub(super) open: usize,
    pub(super) open_max: usize,
    pub(super) quits: usize,
}

#[derive(Clone)]
pub(super) struct CustomerServer {
    pub(super) address: SocketAddr,
    pub(super) manners: Arc<Mutex<Manners>>,
    pub(super) seen: Arc<Mutex<Seen>>,
    listener: Listener,
}

impl CustomerServer {
    pub(super) async fn start(manners: Manners) -> Self {
        Self::start_at(super::free_address(), manners).await
    }

    pub(super) async fn start_at(address: SocketAddr, manners: Manners) -> Self {
        let (manners, seen) = (Arc::new(Mutex::new(manners)), Arc::<Mutex<Seen>>::default());
        let shared = (Arc::clone(&manners), Arc::clone(&seen));
        let listener = Listener::start(address, move |wire, number| {
            let (manners, seen) = shared.clone();
            let mut visit = Visit { manners, seen, number, messages: 0, is_open: true };
            visit.begin();
            async move { converse(wire, &mut visit).await }
        });
        Self { address: listener.address, manners, seen, listener }
    }

    pub(super) fn behave(&self, change: impl FnOnce(&mut Manners)) {
        change(&mut self.manners.lock());
    }

    /// Take no more connections, and drop those there are.
    pub(super) fn close(&self) {
        self.listener.stop();
    }

    pub(super) fn taken(&self) -> usize {
        self.seen.lock().taken.len()
    }

    /// Every recipient of every message taken, in order of address.
    pub(super) fn recipients(&self) -> Vec<String> {
        let seen = self.seen.lock();
        let mut all: Vec<String> = seen.taken.iter().flat_map(|(to, _)| to.clone()).collect();
        all.sort();
        all
    }
}

/// One connection.
struct Visit {
    manners: Arc<Mutex<Manners>>,
    seen: Arc<Mutex<Seen>>,
    number: usize,
    messages: usize,
    is_open: bool,
}

impl Script for Visit {
    async fn act(&mut self, step: &Step<'_>, session: &mut Session) -> Action {
        let manners = self.manners.lock().clone();
        if let Step::Mail(_) | Step::Rcpt(_) = step {
            self.seen.lock().commands.push(session.line.clone());
        }
        let reply = match step {
            Step::Connect => return self.greet(&manners, session).await,
            Step::Dot => return self.take(&manners, session).await,
            Step::Mail(_) => manners.mail.filter(|_| session.line.contains(manners.mail_word)),
            Step::Rcpt(to) => self.refusal(&manners, address(to), session.rcpt.len()),
            Step::Data => manners.data,
            Step::Other("QUIT") => {
                self.seen.lock().quits += 1;
                self.end(); // the next connection may come before this one has ended
                None
            }
            Step::Hello(_) | Step::Other(_) => None,
        };
        reply.map_or(Action::Default, action)
    }

    fn keywords(&self, _: &Session) -> Vec<String> {
        ["PIPELINING", self.manners.lock().offer.unwrap_or("8BITMIME")].map(str::to_owned).into()
    }
}

impl Visit {
    fn begin(&self) {
        let mut seen = self.seen.lock();
        seen.connections += 1;
        seen.open += 1;
        seen.open_max = seen.open_max.max(seen.open);
    }

    fn end(&mut self) {
        self.seen.lock().open -= usize::from(std::mem::take(&mut self.is_open));
    }

    async fn greet(&self, manners: &Manners, session: &mut Session) -> Action {
        if manners.is_silent {
            session.wire.silence().await;
            return Action::Drop;
        }
        let refusal = (manners.refuses == Some(self.number)).then_some("421 4.3.2 busy");
        manners.greeting.or(refusal).map_or(Action::Default, |line| Action::Last(line.to_owned()))
    }

    fn refusal(&self, manners: &Manners, to: &str, accepted: usize) -> Option<&'static str> {
        *self.seen.lock().offered.entry(to.to_owned()).or_default() += 1;
        let refusal = manners.rcpt.iter().find(|(start, _)| to.starts_with(**start));
        let is_full = manners.recipients_max.is_some_and(|max| accepted >= max);
        refusal.map(|(_, reply)| *reply).or(is_full.then_some("451 4.3.0 later"))
    }

    async fn take(&mut self, manners: &Manners, session: &mut Session) -> Action {
        // The pause stands for a server that scans for viruses.
        tokio::time::sleep(manners.pause).await;
        let text = String::from_utf8_lossy(&session.text).replace("\r\n", "\n");
        if let Some((_, reply)) = manners.text.filter(|(part, _)| text.contains(part)) {
            return action(reply);
        }
        self.seen.lock().taken.push((session.recipients(), text));
        self.messages += 1;
        if self.manners.lock().forgets_to_answer {
            return Action::Drop;
        }
        match manners.messages_max.is_some_and(|max| self.messages >= max) {
            true => Action::Last("250 2.0.0 taken".to_owned()),
            false => Action::Default,
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.end();
    }
}

/// The server closes the connection after 421.
fn action(reply: &str) -> Action {
    match reply.starts_with("421") {
        true => Action::Last(reply.to_owned()),
        false => Action::Reply(reply.to_owned()),
    }
}
