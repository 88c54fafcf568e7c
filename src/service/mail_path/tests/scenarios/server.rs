//! A server of a scenario. It accepts everything, except by rules such as `rcpt joe: 450 busy`.
//!
//! A rule has a stage (`banner`, `helo`, `mail`, `rcpt`, `data`, `final-dot`), and may have a word
//! that the command or the text must contain. The word `tls` matches encrypted sessions,
//! `XCLIENT` the banner after that command, and `from=NAME` a sender that begins so. The action is
//! a reply, `close` or `silence`. The newest rule that matches applies.

use std::sync::atomic::{AtomicUsize, Ordering};

use mxfleet_base::smtp::Stage;
use mxfleet_base::testing::self_signed;
use test_servers::mail::{Acceptor, Action, Listener, Script, Session, Step, converse};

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
struct Rules {
    /// Stage, word and action.
    rules: Vec<(Stage, String, String)>,
    offers: Vec<String>,
}

pub(super) struct Server {
    pub(super) address: SocketAddr,
    shared: Arc<Shared>,
    /// `None` while it is down.
    listening: Option<Listener>,
}

struct Shared {
    name: String,
    script: Mutex<Rules>,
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
            self.listening.take().unwrap().stop();
        } else {
            assert_eq!(command, "works");
            script.rules.clear();
            self.listening.get_or_insert_with(|| listen(self.address, Arc::clone(&self.shared)));
        }
    }
}

fn listen(address: SocketAddr, shared: Arc<Shared>) -> Listener {
    Listener::start(address, move |wire, _| {
        let mut visit = Visit { shared: Arc::clone(&shared), mail: String::new() };
        async move { converse(wire, &mut visit).await }
    })
}

/// One connection.
struct Visit {
    shared: Arc<Shared>,
    /// The last MAIL command.
    mail: String,
}

impl Script for Visit {
    async fn act(&mut self, step: &Step<'_>, session: &mut Session) -> Action {
        let (stage, input, usual) = match step {
            Step::Connect => (Stage::Banner, String::new(), Some("220 here")),
            Step::Other("XCLIENT") => (Stage::Banner, "XCLIENT".to_owned(), Some("220 here")),
            Step::Hello(_) => (Stage::Helo, String::new(), None),
            Step::Mail(_) => {
                self.mail.clone_from(&session.line);
                (Stage::Mail, session.line.clone(), None)
            }
            Step::Rcpt(_) => (Stage::Rcpt, session.line.clone(), None),
            Step::Data => (Stage::Data, String::new(), None),
            Step::Dot => (Stage::FinalDot, self.receive(session), Some("250 2.0.0 ok")),
            Step::Other(_) => return Action::Default,
        };
        let Some(action) = self.rule(stage, &input, session.wire.is_encrypted) else {
            return usual.map_or(Action::Default, |reply| Action::Reply(reply.to_owned()));
        };
        match action.as_str() {
            "close" => _ = session.wire.flush().await,
            "silence" => {
                self.shared.activity.silent.fetch_add(1, Ordering::Relaxed);
                session.wire.silence().await;
                self.shared.activity.silent.fetch_sub(1, Ordering::Relaxed);
            }
            // It closes after 421, and after what is no reply. It also does after a rejection of
            // DATA, because the client would wait for surplus replies.
            reply if reply.starts_with("421") || stage == Stage::Data => {
                return Action::Last(action);
            }
            reply if !reply.starts_with(char::is_numeric) => return Action::Last(action),
            _ => return Action::Reply(action),
        }
        Action::Drop
    }

    fn keywords(&self, _: &Session) -> Vec<String> {
        [self.shared.script.lock().offers.clone(), vec!["8BITMIME".to_owned()]].concat()
    }

    fn tls(&self) -> Option<Acceptor> {
        Some(self_signed("server.test").into())
    }
}

impl Visit {
    /// Records the arrival of a text, and returns the number in its subject.
    fn receive(&self, session: &Session) -> String {
        let text = String::from_utf8_lossy(&session.text);
        let number = text.lines().find_map(|line| line.strip_prefix("Subject: ")).unwrap();
        let (name, to) = (&self.shared.name, session.recipients().join(", "));
        let how = if session.wire.is_encrypted { " over TLS" } else { "" };
        self.shared.activity.events.lock().push(format!("{name} receives {number} for {to}{how}"));
        number.to_owned()
    }

    /// Returns the action of the newest rule that matches.
    fn rule(&self, stage: Stage, input: &str, is_encrypted: bool) -> Option<String> {
        let applies = |word: &str| match word.strip_prefix("from=") {
            Some(name) => self.mail.contains(&format!("<{name}")),
            None => input.contains(word) || (word == "tls" && is_encrypted),
        };
        let rules = &self.shared.script.lock().rules;
        let (.., action) = rules.iter().rfind(|(at, word, _)| *at == stage && applies(word))?;
        Some(action.clone())
    }
}
