//! A backlog in which each envelope follows the previous text, with servers that fail at any point.

use test_servers::mail::{ANYWHERE, Action, Listener, Script, Session, Step, converse};

use super::*;

/// Messages for each server. Envelopes follow texts from the third to the sixth.
const MESSAGES: usize = 16;
/// The lines of a transaction: MAIL, RCPT, DATA, one of text, and the dot.
const LINES: usize = 5;

/// What a server does wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// It closes its first connection after this many lines, and sends its pending replies or not.
    Breaks {
        after: usize,
        flushes: bool,
    },
    /// It discards commands that follow a text.
    Discards,
    /// It sends this instead of accepting a text that commands follow.
    Refuses(&'static str),
    /// It confirms the first text that commands follow only when the test lets it.
    Hesitates,
}

#[derive(Default)]
struct Seen {
    /// The recipient of each accepted message.
    taken: Vec<String>,
    /// Texts that commands have followed.
    followed: usize,
    may_confirm: bool,
}

/// One connection, with the number of lines that it has read.
struct Visit {
    fault: Fault,
    seen: Arc<Mutex<Seen>>,
    lines: usize,
}

impl Script for Visit {
    async fn act(&mut self, step: &Step<'_>, session: &mut Session) -> Action {
        self.lines += match step {
            Step::Connect => 0,
            Step::Dot => 2,
            _ => 1,
        };
        // The server breaks within the text, so it never sees the dot.
        if matches!(self.fault, Fault::Breaks { after, .. } if after < self.lines) {
            return Action::Drop;
        }
        let reply = match step {
            Step::Connect => "220 here",
            Step::Hello(_) => "250-here\r\n250 PIPELINING",
            Step::Data => "354 go on",
            Step::Dot => self.end_text(session),
            _ => "250 ok",
        };
        while self.fault == Fault::Hesitates && is_waiting(&self.seen.lock()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        match self.fault {
            Fault::Breaks { after, flushes } if after == self.lines => {
                if flushes {
                    Action::Last(reply.to_owned())
                } else {
                    Action::Drop
                }
            }
            _ => Action::Reply(reply.to_owned()),
        }
    }

    fn keywords(&self, _: &Session) -> Vec<String> {
        Vec::new()
    }
}

impl Visit {
    fn end_text(&self, session: &mut Session) -> &'static str {
        // On one thread, the client has written its commands before this task runs.
        let (is_followed, mut seen) = (!session.wire.input.is_empty(), self.seen.lock());
        seen.followed += usize::from(is_followed);
        match self.fault {
            Fault::Refuses(reply) if is_followed => return reply.trim_end(),
            Fault::Discards => session.wire.input.clear(),
            Fault::None | Fault::Breaks { .. } | Fault::Refuses(_) | Fault::Hesitates => {}
        }
        seen.taken.extend(session.recipients());
        "250 taken"
    }
}

fn is_waiting(seen: &Seen) -> bool {
    seen.followed > 0 && !seen.may_confirm
}

/// Starts a server with a fault, and returns its route.
fn serve(fault: Fault, seen: Arc<Mutex<Seen>>) -> String {
    let listener = Listener::start(ANYWHERE, move |wire, number| {
        let is_healed = number > 1 && matches!(fault, Fault::Breaks { .. });
        let fault = if is_healed { Fault::None } else { fault };
        let mut visit = Visit { fault, seen: Arc::clone(&seen), lines: 0 };
        async move { converse(wire, &mut visit).await }
    });
    listener.address.to_string()
}

/// Deliver a backlog to a server with each fault, and check that every message arrives, and twice
/// only if it is marked. Returns the duplicates and the followed texts of each.
async fn deliver(faults: &[Fault]) -> Vec<(usize, usize)> {
    let names: Vec<String> = (0..faults.len()).map(|number| format!("d{number}.test")).collect();
    let (mut domains, mut servers) = (Vec::new(), Vec::new());
    for (name, fault) in names.iter().zip(faults) {
        servers.push(Arc::<Mutex<Seen>>::default());
        domains.push((name.as_str(), serve(*fault, Arc::clone(&servers[domains.len()]))));
    }
    let mut world = World::new(&domains).await;
    world.set("delivery.connections_max", "1").await;
    let address = |name: &str, number: usize| format!("u{number}@{name}");
    let all = names.iter().flat_map(|name| (0..MESSAGES).map(move |number| address(name, number)));
    let stored = all.map(|to| world.store(envelope(&[&to]), "text\r\n"));
    let stored = futures_util::future::join_all(stored).await;
    let ids: Vec<EntryId> = stored.iter().map(|queued| queued.id).collect();
    stored.into_iter().for_each(|queued| world.deliveries.accept(queued));
    world.empty().await;
    assert!(world.trace.flush(Duration::from_secs(20)));
    let is_marked = |id: EntryId| {
        let history = world.trace.history(id).unwrap().unwrap();
        history.recipients[0].attempts.iter().any(|attempt| attempt.possible_duplicate.is_some())
    };
    let check = |(at, ids): (usize, &[EntryId])| {
        let seen = servers[at].lock();
        for (number, id) in ids.iter().enumerate() {
            let times = seen.taken.iter().filter(|to| **to == address(&names[at], number)).count();
            assert!(
                times == 1 || times == 2 && is_marked(*id),
                "{:?}: {number}: {times}",
                faults[at]
            );
        }
        (seen.taken.len() - MESSAGES, seen.followed)
    };
    ids.chunks(MESSAGES).enumerate().map(check).collect()
}

#[tokio::test]
async fn a_connection_that_breaks_at_any_point_loses_nothing_and_each_duplicate_is_marked() {
    let points = (0..=1 + 7 * LINES)
        .flat_map(|after| [true, false].map(|flushes| Fault::Breaks { after, flushes }));
    let faults: Vec<Fault> = [Fault::None].into_iter().chain(points).collect();
    let results = deliver(&faults).await;
    assert_eq!(results[0], (0, 4), "texts are followed while ten messages are due");
    assert!(results.iter().any(|(duplicates, _)| *duplicates == 1));
    assert!(results.iter().all(|(duplicates, _)| *duplicates <= 1), "{results:?}");
}

#[tokio::test]
async fn a_server_that_cannot_cope_gets_each_message_once_and_no_more_commands_after_a_text() {
    let faults = [
        Fault::Discards,
        Fault::Refuses("554 5.5.0 Error: improper command pipelining\r\n"),
        // The reply to MAIL must not be taken for the reply to the text.
        Fault::Refuses("Error: the disk is full\r\n"),
        Fault::Refuses("451-Error: the disk is full\r\n"),
    ];
    assert_eq!(deliver(&faults).await, [(0, 1); 4]);
    let unexplained = deliver(&[Fault::Refuses("550 5.7.1 no\r\n")]).await;
    assert_eq!(unexplained[0].0, 0);
}

#[tokio::test]
async fn a_message_that_is_held_after_its_envelope_was_sent_is_not_delivered() {
    let seen = Arc::<Mutex<Seen>>::default();
    let route = serve(Fault::Hesitates, Arc::clone(&seen));
    let mut world = World::new(&[("acme.test", route)]).await;
    world.set("delivery.connections_max", "1").await;
    let stored = (0..MESSAGES).map(|_| world.store(envelope(&["jane@acme.test"]), "text\r\n"));
    let stored = futures_util::future::join_all(stored).await;
    stored.into_iter().for_each(|queued| world.deliveries.accept(queued));
    wait_until("a text that an envelope follows", || is_waiting(&seen.lock())).await;
    let taken = seen.lock().taken.len();
    for id in world.deliveries.ids(None) {
        // The results of earlier messages may be recorded meanwhile.
        drop(world.deliveries.hold(id, OPERATOR).await);
    }
    seen.lock().may_confirm = true;
    wait_until("the end of the connection", || world.deliveries.summary().connections == 0).await;
    assert_eq!(
        (seen.lock().taken.len(), world.deliveries.ids(None).len()),
        (taken, MESSAGES - taken)
    );
}
