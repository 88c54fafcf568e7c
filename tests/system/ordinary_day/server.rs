//! A customer's server that follows its [`Manners`].

use std::cell::RefCell;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use mxfleet_base::smtp::Stage;
use parking_lot::Mutex;

use super::plan::{Manners, Reaction};
use crate::support::corpus;
use crate::support::sink::{Action, Sink, SinkOptions, Step, address};

thread_local! {
    /// The sender of the current transaction. A sink has a thread for each connection.
    static SENDER: RefCell<String> = const { RefCell::new(String::new()) };
}

/// What the servers behind one relay have in common.
#[derive(Default)]
pub struct Common {
    /// When the day began.
    pub start: OnceLock<Instant>,
    /// The texts that they have received, whatever they replied.
    pub texts: AtomicUsize,
}

struct Server {
    manners: Manners,
    common: Arc<Common>,
    /// The senders and recipients that were greylisted.
    seen: Mutex<HashSet<(String, String)>>,
}

/// Start a server at this address.
pub fn start(listen: SocketAddr, manners: &Manners, common: &Arc<Common>) -> Sink {
    let (manners, common) = (manners.clone(), Arc::clone(common));
    let server = Server { manners, common, seen: Mutex::default() };
    let script = Box::new(move |step: &Step<'_>| server.act(step));
    Sink::with(SinkOptions { listen: Some(listen), script: Some(script), ..SinkOptions::default() })
}

impl Server {
    fn act(&self, step: &Step<'_>) -> Action {
        if let Step::Mail(argument) = step {
            SENDER.set(address(argument).to_owned());
        }
        let sender = SENDER.with_borrow(Clone::clone);
        let (reaction, about) = match step {
            Step::Connect if self.is_down() => return Action::Drop,
            Step::Connect | Step::Hello(_) => return Action::Default,
            Step::Mail(_) => (self.to_sender(Stage::Mail, &sender), &*sender),
            Step::Rcpt(argument) => match self.to_sender(Stage::Rcpt, &sender) {
                None => (self.to_recipient(&sender, address(argument)), address(argument)),
                reaction => (reaction, &*sender),
            },
            Step::Data => (self.to_sender(Stage::Data, &sender), &*sender),
            Step::Dot => {
                self.common.texts.fetch_add(1, Ordering::Relaxed);
                (self.to_sender(Stage::FinalDot, &sender), &*sender)
            }
        };
        let Some(Reaction { pause, reply }) = reaction else { return Action::Default };
        std::thread::sleep(pause);
        reply.map_or(Action::Drop, |reply| Action::Reply(reply.replace("ADDRESS", about)))
    }

    fn is_down(&self) -> bool {
        let both = self.manners.outage.as_ref().zip(self.common.start.get());
        both.is_some_and(|(outage, start)| outage.contains(&start.elapsed()))
    }

    fn to_sender(&self, stage: Stage, sender: &str) -> Option<Reaction> {
        let forgery = (Stage::FinalDot, Reaction::replying(corpus::FAILS_DMARC));
        let Manners { spam, authentic_spam, .. } = &self.manners;
        let rules = [("spam", spam), ("bulk", authentic_spam), ("forgery", &forgery)];
        let rule =
            rules.into_iter().find(|(kind, rule)| sender.starts_with(kind) && rule.0 == stage);
        rule.map(|(_, (_, reaction))| reaction.clone())
    }

    fn to_recipient(&self, sender: &str, recipient: &str) -> Option<Reaction> {
        if recipient.starts_with("guess") {
            return self.manners.unknown.clone();
        }
        let is_new = || self.seen.lock().insert((sender.to_owned(), recipient.to_owned()));
        let reply = "450 4.2.0 <ADDRESS>: Recipient address rejected: Greylisted";
        (self.manners.greylists && is_new()).then(|| Reaction::replying(reply))
    }
}
