//! What is known about each message. All times count from the start of the run.

use std::fmt::Display;
use std::time::Duration;

use mxfleet_base::smtp::Envelope;
use mxfleet_base::telemetry::delivery_log::Status;
use mxfleet_spool::EntryId;
use parking_lot::Mutex;

use super::kept::{self, Kept};
use super::orders::{Command, Order};
use super::{REPAIR, RETRY};
use crate::history::{self, now};
use crate::host::{HOSTS, Host};
use crate::servers::Server;

/// All messages, by their number. One that is requeued gets a number of its own.
pub(super) static MAIL: Mutex<Vec<Mail>> = Mutex::new(Vec::new());

pub(super) struct Mail {
    pub(super) number: usize,
    pub(super) id: EntryId,
    /// The number of the first message with its text.
    pub(super) root: usize,
    /// Whether it was rejected after its text. It counts as acknowledged once it is stored.
    pub(super) is_quarantined: bool,
    pub(super) accepted_by: &'static Host,
    pub(super) submitted: Duration,
    pub(super) acknowledged: Option<Duration>,
    /// When its sender got `451`, and will therefore send it again.
    pub(super) refused: Option<Duration>,
    /// Whether it was acknowledged with a copy, or has had the time to get one, and no fault has
    /// erased a disk with it since.
    pub(super) has_copy: bool,
    pub(super) recipients: Vec<Recipient>,
    pub(super) commands: Vec<Command>,
    /// The hosts whose disks had it at the last check.
    pub(super) disks: Vec<&'static Host>,
    /// The hosts whose disks have ever had it.
    pub(super) hosts: Vec<&'static Host>,
    /// A fault has erased it from its only disk.
    pub(super) is_destroyed: bool,
    /// When a host last gave it up because it could not read it.
    pub(super) given_up: Option<Duration>,
}

pub(super) struct Recipient {
    pub(super) address: String,
    pub(super) server: &'static Server,
    pub(super) deliveries: Vec<Delivery>,
    /// Its server has replied that it does not exist.
    pub(super) is_rejected: bool,
    pub(super) records: Vec<Record>,
    pub(super) kept: Kept,
}

/// An SMTP transaction, as the server sees it.
#[derive(Clone)]
pub(crate) struct Transaction {
    /// The number of the message.
    pub(crate) number: usize,
    pub(crate) host: &'static Host,
    /// The time of the MAIL command.
    pub(crate) began: Duration,
    pub(crate) recipients: Vec<String>,
}

/// A server has accepted a message for a recipient.
#[derive(Clone, Copy)]
pub(super) struct Delivery {
    pub(super) host: &'static Host,
    pub(super) began: Duration,
    pub(super) at: Duration,
    /// When the server sent its reply, if it did.
    pub(super) replied: Option<Duration>,
    /// [`Mail::has_copy`] at that time.
    pub(super) had_copy: bool,
}

/// A line of the delivery log.
pub(super) struct Record {
    pub(super) host: &'static Host,
    pub(super) at: Duration,
    pub(super) status: Status,
    /// It marks a possible duplicate.
    pub(super) is_mark: bool,
    /// When a trace first wrote it to a disk.
    pub(super) written: Option<Duration>,
}

/// The number of a message is the local part of its sender.
pub(crate) fn number_of(sender: &str) -> usize {
    sender.split('@').next().unwrap().parse().unwrap()
}

pub(super) fn number_with(id: EntryId) -> usize {
    MAIL.lock().iter().rposition(|mail| mail.id == id).unwrap()
}

pub(crate) fn knows(id: EntryId) -> bool {
    MAIL.lock().iter().any(|mail| mail.id == id)
}

/// The number of a message that may be a requeued one, and may not have been seen before.
pub(crate) fn number_for(id: EntryId, envelope: &Envelope) -> usize {
    envelope.requeued_from.iter().for_each(|original| kept::found_successor(id, original));
    number_with(id)
}

/// The text of a message. Every tenth one is stored and copied in several pieces.
pub(crate) fn text(number: usize) -> String {
    let body = format!("{number:0900}\r\n").repeat(if number % 10 == 9 { 10 } else { 0 });
    format!("Subject: Test\r\n\r\n{body}{}", last_line(number))
}

pub(super) fn last_line(number: usize) -> String {
    format!("The end of message {number}.\r\n")
}

/// A sender begins a message. Returns its number.
pub(crate) fn submitted(host: &'static Host, id: EntryId, recipients: &[String]) -> usize {
    let all = &mut *MAIL.lock();
    let number = all.len();
    history::note(Some(number), format!("receives it as {id}, for {}", recipients.join(", ")));
    let recipient = |address: &String| Recipient {
        address: address.clone(),
        server: Server::of(address),
        deliveries: Vec::new(),
        is_rejected: false,
        records: Vec::new(),
        kept: Kept::default(),
    };
    all.push(Mail {
        number,
        id,
        root: number,
        is_quarantined: false,
        accepted_by: host,
        submitted: now(),
        acknowledged: None,
        refused: None,
        has_copy: false,
        recipients: recipients.iter().map(recipient).collect(),
        commands: Vec::new(),
        disks: Vec::new(),
        hosts: vec![host],
        is_destroyed: false,
        given_up: None,
    });
    number
}

impl Mail {
    /// A bad sector takes effect when it is read, so the time for the repair begins then. Mail in the
    /// quarantine gets its first copy from the repair.
    pub(super) fn awaits_repair(&self) -> bool {
        self.given_up.is_some_and(|at| now() < at + REPAIR)
            || self.is_quarantined && self.acknowledged.is_some_and(|at| now() < at + RETRY)
    }

    pub(super) fn note(&self, text: impl Display) {
        history::note(Some(self.number), text);
    }

    pub(super) fn fail(&self, why: impl Display) -> ! {
        history::fail(Some(self.number), why)
    }

    /// The position of a recipient in the envelope.
    pub(super) fn position(&self, address: &str) -> usize {
        let position = self.recipients.iter().position(|to| to.address == address);
        position.unwrap_or_else(|| self.fail(format!("it has gained a recipient: {address}")))
    }

    /// The hosts that have its text on stable storage, even if they have deleted the message.
    pub(super) fn find_text(&mut self) -> Vec<&'static Host> {
        let line = last_line(self.root);
        let has_text = |host: &&Host| host.disk().files.is_durable(line.as_bytes());
        let found = Vec::from_iter(HOSTS.iter().filter(has_text));
        self.add_hosts(&found);
        found
    }

    pub(super) fn add_hosts(&mut self, hosts: &[&'static Host]) {
        self.hosts.retain(|known| !hosts.contains(known));
        self.hosts.extend(hosts);
    }

    /// The positions of the recipients for which the fleet certainly has to keep it.
    pub(super) fn needed(&self) -> Vec<usize> {
        if self.acknowledged.is_none() || self.is_destroyed || self.was_ordered(Order::Delete) {
            return Vec::new();
        }
        let is_needed = |to| self.waits_for(to) || kept::is_owed(self, to);
        (0..self.recipients.len()).filter(|at| is_needed(&self.recipients[*at])).collect()
    }

    /// Those of them that wait for their delivery.
    pub(super) fn waiting(&self) -> Vec<usize> {
        self.needed().into_iter().filter(|at| self.waits_for(&self.recipients[*at])).collect()
    }

    /// A false outcome has ended the run when it was logged. A delivery alone is not enough,
    /// because the host may never get the reply.
    fn waits_for(&self, recipient: &Recipient) -> bool {
        !self.is_quarantined && recipient.outcomes().next().is_none()
    }

    pub(super) fn was_ordered(&self, order: Order) -> bool {
        self.commands.iter().any(|command| command.order == order)
    }
}

impl Recipient {
    pub(super) fn outcomes(&self) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(|record| record.status != Status::Deferred)
    }
}
