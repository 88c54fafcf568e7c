//! A delivery is repeated only if a fault has kept its result from the host that repeats it. Even
//! then, the duplicate needs a mark on a disk.
//!
//! Marks are counted for each recipient, and not matched with deliveries. A mark must precede its
//! duplicate only if the host that crashed had accepted the message, or repeats the delivery
//! itself.

use std::time::Duration;

use mxfleet_base::telemetry::delivery_log::Status;

use super::absence::absence;
use super::mail::{Delivery, Mail, Recipient, Record};
use super::outcomes::loss_of;
use super::{Excuse, RECONNECT, REPAIR, REPORT, RETRY, SYNC, WRITE};
use crate::injected::{self, Effect, Injected};
use crate::network::OUTSIDE;
use crate::settings::SETTINGS;

/// A delivery, and the next one to the same recipient.
struct Duplicate<'a> {
    mail: &'a Mail,
    recipient: &'a Recipient,
    first: &'a Delivery,
    second: &'a Delivery,
}

pub(super) fn check(mail: &Mail, recipient: &Recipient) {
    let marks = || recipient.records.iter().filter(|record| record.is_mark);
    let mut written = marks().filter_map(|record| record.written);
    let mut dropped = marks().filter(|record| record.written.is_none()).filter_map(drop_of);
    for (first, second) in recipient.deliveries.iter().zip(recipient.deliveries.iter().skip(1)) {
        let duplicate = Duplicate { mail, recipient, first, second };
        duplicate.check_cause();
        if written.next().is_some() {
            duplicate.check_marked_in_time();
        } else if let Some(fault) = dropped.next() {
            Excuse::RecordDropped.grant(mail.number, fault);
        } else if let Some(fault) = duplicate.erased() {
            Excuse::MarkImpossible.grant(mail.number, fault);
        } else {
            mail.fail(format!("a duplicate has no mark on a disk: {}", recipient.address));
        }
    }
}

/// The full disk that has made the trace drop a mark.
fn drop_of(mark: &Record) -> Option<Injected> {
    loss_of(mark).filter(|fault| fault.effect == Effect::DiskFull)
}

impl Duplicate<'_> {
    fn check_cause(&self) {
        let Self { mail, recipient, second, .. } = self;
        let text = |fault: Option<Injected>| fault.map(|fault| fault.to_string());
        let causes = [
            (Excuse::ReplyLost, self.lost_reply()),
            (Excuse::ResultNotSynced, text(self.not_synced())),
            (Excuse::ResultNotReported, text(self.not_reported())),
            (Excuse::ResultErased, text(self.erased())),
        ];
        match causes.into_iter().find_map(|(excuse, fault)| Some((excuse, fault?))) {
            Some((excuse, fault)) => excuse.grant(mail.number, fault),
            None => mail.fail(format!(
                "no fault explains a duplicate: {} at {:?}",
                recipient.address, second.at
            )),
        }
    }

    /// The host that recovers from a crash syncs its mark first, since it may crash, too.
    fn check_marked_in_time(&self) {
        let Self { mail, recipient, first, second } = self;
        let is_recovery =
            self.not_synced().is_some() && [second.host, mail.accepted_by].contains(&first.host);
        let mut marks = recipient.records.iter().filter(|record| record.is_mark);
        if is_recovery
            && marks.all(|mark| mark.written.map_or(drop_of(mark).is_none(), |at| at > second.at))
        {
            mail.fail(format!(
                "a duplicate is sent before its mark is synced: {}",
                recipient.address
            ));
        }
    }

    /// When the server replied to the first delivery.
    fn replied(&self) -> Duration {
        self.first.replied.unwrap_or(self.first.at)
    }

    /// The first host has not received the reply of the server.
    fn lost_reply(&self) -> Option<String> {
        let (Delivery { host, began, at, replied, .. }, limits) = (*self.first, SETTINGS.limits());
        let mut outcomes = self.recipient.outcomes().filter(|record| record.host == host);
        if outcomes
            .any(|one| one.status == Status::Sent && (at..self.second.began).contains(&one.at))
        {
            return None;
        }
        let Some(replied) = replied.filter(|time| *time < at + limits.final_reply_timeout) else {
            return Some(format!("the server at {at:?}"));
        };
        let interrupts = |fault: &Injected| {
            let is_late = fault.from + limits.shutdown_timeout <= replied + WRITE;
            fault.peer() == Some(OUTSIDE) || fault.effect == Effect::Stopping && is_late
        };
        let faults = injected::during(began.saturating_sub(WRITE)..=replied + WRITE);
        Some(faults.filter(|fault| fault.host == host).find(interrupts)?.to_string())
    }

    /// The process of the first host has ended before the result could be on its disk.
    fn not_synced(&self) -> Option<Injected> {
        let is_here = |fault: &Injected| fault.host == self.first.host;
        let delays =
            |it: &Injected| is_here(it) && (it.hinders_disk() || it.peer() == Some(OUTSIDE));
        let since = self.first.at.saturating_sub(WRITE);
        let mut ends = injected::during(since..=self.second.at)
            .filter(|it| is_here(it) && it.is_downtime() && it.until > self.first.began);
        let done = |time| injected::done_at(self.replied(), time, delays);
        let end = ends.next().filter(|end| end.from <= done(SYNC))?;
        let mut faults = injected::during(self.first.at..=end.from);
        if faults.any(|it| is_here(&it) && it.rejects_writes()) {
            return self.missed_by_holder(end);
        } else if end.effect != Effect::Killed || end.from <= done(WRITE) {
            return end.is_crash().then_some(end);
        }
        // The kernel has the result, and the next process syncs it when it recovers the spool.
        let synced =
            injected::done_at(end.from, RETRY, |it| delays(it) || is_here(it) && it.is_downtime());
        ends.find(|next| next.effect == Effect::PoweredOff && next.from <= synced)
    }

    /// The first host could not write the result until its process came to an `end`. That alone is
    /// no excuse, because its holder has the result.
    fn missed_by_holder(&self, end: Injected) -> Option<Injected> {
        let is_sudden = end.is_crash() && end.from <= self.replied() + REPORT;
        let is_own_restart = |it: &Injected| {
            it.host == self.first.host && (it.is_downtime() || it.effect == Effect::Stopping)
        };
        let mut faults = injected::during(self.first.at.saturating_sub(RETRY)..=self.second.at);
        let other = faults.find(|it| self.is_obstacle(it) && !is_own_restart(it));
        other.or((is_sudden || !self.first.had_copy).then_some(end))
    }

    /// Whether a fault stands between the first host and another one that has had the message. A
    /// host that cannot write can still report.
    fn is_obstacle(&self, fault: &Injected) -> bool {
        let mut others = self.mail.hosts.iter().filter(|host| **host != self.first.host);
        !(fault.host == self.first.host && fault.rejects_writes())
            && others.any(|other| fault.separates(self.first.host, other))
    }

    /// The first fault that has kept the result from another host.
    fn obstacle(&self) -> Option<Injected> {
        let period = self.first.at.saturating_sub(RETRY)..=self.replied() + REPORT;
        injected::during(period).filter(|fault| self.is_obstacle(fault)).last()
    }

    /// Whether a fault has given the message a second owner.
    fn was_taken_over(&self) -> bool {
        let period = self.mail.submitted..=self.second.at;
        let is_erased = |fault: Injected| {
            matches!(fault.effect, Effect::Erased(_)) && self.mail.hosts.contains(&fault.host)
        };
        self.mail.hosts.iter().any(|host| absence(host, period.clone()).is_some())
            || injected::during(period).any(is_erased)
    }

    /// The message has had two owners, and they were apart from one delivery until the other.
    fn not_reported(&self) -> Option<Injected> {
        let fault = self.obstacle().filter(|_| self.was_taken_over())?;
        let is_destroyed = injected::during(self.first.at..=self.second.at)
            .any(|it| matches!(it.effect, Effect::Erased(_)) && it.host == self.first.host);
        // A host that has been down must ask the others, so that is no excuse for itself.
        let was_apart = injected::during(self.second.began.saturating_sub(REPAIR)..=self.second.at)
            .any(|it| self.is_obstacle(&it) && !(it.host == self.second.host && it.is_downtime()));
        let merged = injected::done_at(fault.from, REPAIR, |it| self.is_obstacle(it));
        let is_other = self.first.host != self.second.host;
        (is_destroyed || is_other && was_apart && self.second.began <= merged).then_some(fault)
    }

    /// The fault that has brought back a snapshot with the message.
    fn revert(&self) -> Option<Injected> {
        let known = injected::done_at(self.replied(), RETRY, |fault| self.is_obstacle(fault));
        injected::during(self.mail.submitted..=self.second.at).filter(|fault| {
                matches!(fault.effect, Effect::Erased(snapshot) if (self.mail.submitted..=known).contains(&snapshot))
                    && self.mail.hosts.contains(&fault.host)
            })
            .last()
    }

    /// A snapshot has brought the message back, and no host with the result can be asked.
    fn erased(&self) -> Option<Injected> {
        let (Self { mail, first, second, .. }, revert) = (self, self.revert()?);
        let is_own_downtime = |it: &Injected| it.host == revert.host && it.peer().is_none();
        let mut downtime = injected::during(revert.from..=revert.from);
        let start = downtime.find(|it| it.host == revert.host && it.is_downtime())?.until;
        let mut faults = injected::during(start.saturating_sub(RECONNECT)..=second.began);
        let silences = |it: Injected| {
            let mut others = mail.hosts.iter().filter(|host| **host != revert.host);
            let is_mild = matches!(it.effect, Effect::DiskSlow | Effect::Delayed(_));
            !is_mild
                && !is_own_downtime(&it)
                && others.any(|other| it.separates(revert.host, other))
        };
        (faults.any(silences) || !first.had_copy && first.host == revert.host).then_some(revert)
    }
}
