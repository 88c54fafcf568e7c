//! A customer's server that follows its [`Manners`].

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Stage;
use parking_lot::Mutex;
use test_servers::corpus;

use super::plan::{Manners, Quirk, Reaction};
use crate::support::sink::{Action, Sink, SinkOptions, Step, address, connection};

/// The rejections after which [`Quirk::Bans`] bans a host.
pub const REJECTIONS_UNTIL_BAN: usize = 5;
/// The messages of a connection that [`Quirk::CountsMessages`] delivers at once.
const MESSAGES_AT_ONCE: usize = 5;
const FAILS_SPF: &str = "550 5.7.23 The message was rejected because of an SPF violation";

/// What a server knows about one connection.
#[derive(Clone, Default)]
struct Client {
    /// The name in EHLO, by which a server knows a host: all hosts have the same address here.
    host: String,
    /// The sender of the current transaction.
    sender: String,
    /// The messages that the connection has delivered.
    messages: usize,
}

impl Client {
    fn count_message(&mut self) -> usize {
        self.messages += 1;
        self.messages
    }
}

/// What the servers behind one relay have in common.
#[derive(Default)]
pub struct Common {
    /// When the day began.
    pub start: OnceLock<Instant>,
    /// The texts that they have received, whatever they replied.
    pub texts: AtomicUsize,
}

/// What a server remembers.
pub struct Server {
    manners: Manners,
    common: Arc<Common>,
    clients: Mutex<HashMap<tokio::task::Id, Client>>,
    /// The senders and recipients that were greylisted.
    seen: Mutex<HashSet<(String, String)>>,
    /// The negative replies from MAIL on, by host.
    strikes: Mutex<HashMap<String, usize>>,
    /// The same by sender, for each sender that it has seen.
    pub rejections: Mutex<HashMap<String, usize>>,
    /// The time of the day at which it has first banned a host.
    pub banned_at: OnceLock<Duration>,
}

impl Server {
    /// Start a server at this address.
    pub fn start(listen: SocketAddr, manners: &Manners, common: &Arc<Common>) -> (Sink, Arc<Self>) {
        let connections_max = matches!(manners.quirk, Some(Quirk::FewConnections)).then_some(2);
        let (manners, common) = (manners.clone(), Arc::clone(common));
        let (clients, seen, strikes, rejections, banned_at) = Default::default();
        let server =
            Arc::new(Self { manners, common, clients, seen, strikes, rejections, banned_at });
        let playing = Arc::clone(&server);
        let sink = Sink::with(SinkOptions {
            listen: Some(listen),
            connections_max,
            script: Some(Box::new(move |step| playing.act(step))),
            ..SinkOptions::default()
        });
        (sink, server)
    }

    /// Reads or changes what is known about the current connection.
    fn client<T>(&self, visit: impl FnOnce(&mut Client) -> T) -> T {
        visit(self.clients.lock().entry(connection()).or_default())
    }

    fn act(&self, step: &Step<'_>) -> Action {
        if self.common.start.get().is_none() {
            return Action::Default; // yesterday, every server worked
        }
        match step {
            Step::Hello(host) => self.client(|it| it.host = (*host).to_owned()),
            Step::Mail(argument) => {
                self.client(|it| it.sender = address(argument).to_owned());
                self.rejections.lock().entry(address(argument).to_owned()).or_default();
            }
            Step::Dot => _ = self.common.texts.fetch_add(1, Ordering::Relaxed),
            Step::Connect | Step::Rcpt(_) | Step::Data | Step::Other(_) => {}
        }
        let sender = self.client(|it| it.sender.clone());
        let (reaction, about) = match step {
            Step::Connect | Step::Hello(_) if self.is_unreachable() => return Action::Drop,
            Step::Connect | Step::Hello(_) | Step::Other(_) => return Action::Default,
            Step::Mail(_) => (self.to_sender(Stage::Mail, &sender), &*sender),
            Step::Rcpt(argument) => match self.to_sender(Stage::Rcpt, &sender) {
                None => (self.to_recipient(&sender, address(argument)), address(argument)),
                reaction => (reaction, &*sender),
            },
            Step::Data => (self.to_sender(Stage::Data, &sender), &*sender),
            Step::Dot => (self.to_sender(Stage::FinalDot, &sender), &*sender),
        };
        let Some(Reaction { pause, reply }) = reaction else { return self.accept(step) };
        std::thread::sleep(pause);
        let Some(reply) = reply else { return Action::Drop };
        self.count_rejection();
        Action::Reply(reply.replace("ADDRESS", about))
    }

    fn accept(&self, step: &Step<'_>) -> Action {
        let counts =
            matches!((step, &self.manners.quirk), (Step::Dot, Some(Quirk::CountsMessages)));
        if counts && self.client(Client::count_message) > MESSAGES_AT_ONCE {
            // The sink does not keep this message, as if the next queue run came after the day.
            return Action::Raw(b"250 2.0.0 no immediate delivery\r\n".to_vec());
        }
        Action::Default
    }

    fn count_rejection(&self) {
        let Client { host, sender, .. } = self.client(|it| it.clone());
        *self.rejections.lock().entry(sender).or_default() += 1;
        *self.strikes.lock().entry(host).or_default() += 1;
        if self.is_banned() {
            self.banned_at.get_or_init(|| self.common.start.get().unwrap().elapsed());
        }
    }

    fn is_banned(&self) -> bool {
        let host = self.client(|it| it.host.clone());
        let count = self.strikes.lock().get(&host).copied();
        matches!(self.manners.quirk, Some(Quirk::Bans)) && count >= Some(REJECTIONS_UNTIL_BAN)
    }

    fn is_unreachable(&self) -> bool {
        matches!(&self.manners.quirk, Some(Quirk::Outage(time) | Quirk::Refuses(time, ..)) if self.is_now(time))
            || self.is_banned()
    }

    fn is_now(&self, time: &Range<Duration>) -> bool {
        self.common.start.get().is_some_and(|start| time.contains(&start.elapsed()))
    }

    fn to_sender(&self, stage: Stage, sender: &str) -> Option<Reaction> {
        let at_dot = |reply| (Stage::FinalDot, Reaction::replying(reply));
        let (forgery, spf) = (at_dot(corpus::FAILS_DMARC), at_dot(FAILS_SPF));
        let Manners { spam, authentic_spam, quirk, .. } = &self.manners;
        let mut rules = vec![("spam", spam), ("bulk", authentic_spam), ("forgery", &forgery)];
        if let Some(Quirk::Refuses(outage, refused_at, reply)) = quirk
            && *refused_at == stage
            && self.is_now(&(outage.end..Duration::MAX))
        {
            return Some(Reaction::replying(reply));
        }
        if matches!(quirk, Some(Quirk::ChecksSpf)) {
            rules.extend([("good0", &spf), ("good1", &spf)]);
        }
        let rule =
            rules.into_iter().find(|(kind, rule)| sender.starts_with(kind) && rule.0 == stage);
        rule.map(|(_, (_, reaction))| reaction.clone())
    }

    fn to_recipient(&self, sender: &str, recipient: &str) -> Option<Reaction> {
        if let Some(Quirk::BadHalfMinute(time, reply)) = &self.manners.quirk
            && self.is_now(time)
        {
            return Some(Reaction::replying(reply));
        }
        if recipient.starts_with("guess") {
            return self.manners.unknown.clone();
        }
        let is_new = || self.seen.lock().insert((sender.to_owned(), recipient.to_owned()));
        let reply = "450 4.2.0 <ADDRESS>: Recipient address rejected: Greylisted";
        (self.manners.greylists && is_new()).then(|| Reaction::replying(reply))
    }
}
