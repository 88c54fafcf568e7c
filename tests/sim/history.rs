//! What has happened in a run, in order, and how often each named situation was reached.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write as _};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Write as _;
use std::time::Duration;

use mxfleet_util::simulation::machine;
use parking_lot::Mutex;
use strum::{EnumIter, IntoEnumIterator as _};
use tracing::Level;
use tracing::field::Field;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::faults::Fault;
use crate::settings::Timers;

/// A long run fails if one of these never occurs, because it would prove less than it seems to.
#[derive(Debug, Clone, Copy, EnumIter)]
pub(crate) enum Situation {
    Acknowledged,
    AcknowledgedWithoutCopy,
    NotAcknowledged,
    Delivered,
    DeliveredByAnotherHost,
    DeliveredOnSecondRoute,
    DeliveredTwice,
    Rejected,
    Expired,
    Held,
    Deleted,
    Quarantined,
    Requeued,
    RequeuedByAnotherHost,
    Discarded,
    Evicted,
    AcknowledgedInOneZone,
    GivenUpUnread,
    HostExited,
    HostLost,
    HostReturned,
    MovedToAnotherHost,
    MarkedAfterCrash,
    MarkedAfterRollback,
    MarkedAfterTakeover,
    MarkedInIsolation,
    MarkedWithoutReply,
}

#[derive(Hash)]
struct Event {
    at: Duration,
    /// The number of the message that it is about.
    message: Option<usize>,
    text: String,
}

struct History {
    now: Duration,
    events: Vec<Event>,
    counts: BTreeMap<String, u64>,
    is_printed: bool,
}

static HISTORY: Mutex<History> = Mutex::new(History {
    now: Duration::ZERO,
    events: Vec::new(),
    counts: BTreeMap::new(),
    is_printed: false,
});

impl Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = self.message.map(|number| format!("#{number}")).unwrap_or_default();
        write!(f, "{:8.3} {message:5} {}", self.at.as_secs_f64(), self.text)
    }
}

/// Record the logs of the hosts, too. If it `is_printed`, each event appears at once.
pub(crate) fn start(is_printed: bool) {
    let situations = Situation::iter().map(|one| format!("{one:?}"));
    let names = situations.chain(Fault::iter().map(|one| format!("fault: {one:?}")));
    let names = names.chain(Timers::iter().map(|one| format!("timers: {one:?}")));
    let names = names.chain((2..=5).map(|count| format!("hosts: {count}")));
    HISTORY.lock().counts = names.map(|name| (name, 0)).collect();
    HISTORY.lock().is_printed = is_printed;
    let ours = Targets::new()
        .with_target("mxfleet", Level::WARN)
        .with_target("mxfleet_fleet", Level::INFO);
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(ours).with(Logs))
        .unwrap();
}

pub(crate) fn set_time(now: Duration) {
    HISTORY.lock().now = now;
}

/// The time since the start of the run.
pub(crate) fn now() -> Duration {
    HISTORY.lock().now
}

/// Add an event, with the name of the host on which it happens.
pub(crate) fn note(message: Option<usize>, text: impl Display) {
    let text = format!("{:4}{text}", machine().as_ref().map_or("", |host| host.name()));
    let event = Event { at: now(), message, text };
    let mut history = HISTORY.lock();
    if history.is_printed {
        print(&event);
    }
    history.events.push(event);
}

pub(crate) fn reach(situation: Situation) {
    count(format!("{situation:?}"));
}

pub(crate) fn count(name: String) {
    *HISTORY.lock().counts.entry(name).or_default() += 1;
}

/// End the run. The report has the events of the hosts, and those of one message.
pub(crate) fn fail(message: Option<usize>, why: impl Display) -> ! {
    note(message, format!("BROKEN: {why}"));
    let history = HISTORY.lock();
    for event in history.events.iter().filter(|_| !history.is_printed) {
        if event.message.is_none() || event.message == message {
            print(event);
        }
    }
    exit()
}

/// Print a line, or end the run if nobody reads it. `println!` would panic, and the report of the
/// panic would wait for the lock of the history.
fn print(line: impl Display) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        exit();
    }
}

fn exit() -> ! {
    crate::run::remove_files();
    std::process::exit(1)
}

/// Print the digest of the history, and each count with a tab before its name.
pub(crate) fn print_summary() {
    let (history, mut digest) = (HISTORY.lock(), DefaultHasher::new());
    history.events.hash(&mut digest);
    print(format!("history {:016x}", digest.finish()));
    print(format!("{}\tsimulated seconds", history.now.as_secs()));
    history.counts.iter().for_each(|(name, count)| print(format!("{count}\t{name}")));
}

struct Logs;

impl<S: tracing::Subscriber> Layer<S> for Logs {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if machine().is_none() {
            return; // the oracle reads a disk
        }
        let mut line = "logs:".to_owned();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
            "message" => write!(line, " {value:?}").unwrap(),
            name => write!(line, " {name}={value:?}").unwrap(),
        });
        note(None, line);
    }
}
