//! Hosts that others cannot reach: when they may be declared lost, and what they may deliver.
//!
//! A host is declared lost only if a fault has silenced it. An isolated host withholds copied mail
//! for `spool.isolation_wait`, unless it is one of two voters, and so long it requeues none either.
//! A node exits within 20 seconds if its spool fails with EIO, and for no other cause. A silence
//! counts 4 seconds longer than its fault.

use std::fmt::Display;
use std::time::Duration;

use super::mail::{Mail, Recipient, Transaction};
use super::{Excuse, GIVE_UP, RECONNECT, REPAIR, RETRY};
use crate::history::{self, Situation, now};
use crate::host::{HOSTS, Host};
use crate::injected::{self, Effect, Injected, Period};
use crate::network::OUTSIDE;
use crate::settings::SETTINGS;

/// A host that is cut off begins no more deliveries of copied mail after this time.
const NOTICE: Duration = Duration::from_secs(15);

/// The fault for which a host may count as lost at some time in a period.
pub(super) fn absence(host: &Host, period: Period) -> Option<Injected> {
    let silences = |fault: &Injected| {
        fault.affects(host) && !matches!(fault.effect, Effect::Stopping | Effect::Draining)
    };
    let faults = injected::during(Duration::ZERO..=*period.end()).filter(silences);
    faults.clone().find_map(|first| {
        let end = injected::done_at(first.from, RECONNECT, silences);
        let is_long = end.min(*period.end() + RECONNECT) >= first.from + SETTINGS.lost_after;
        let is_cause = |fault: &Injected| {
            let is_total = fault.is_downtime() || matches!(fault.effect, Effect::CutOff(_));
            (first.from..=end).contains(&fault.from)
                && (is_long && is_total || fault.effect == Effect::Removed)
        };
        // A cut link silences its other end only if no third host reaches that.
        let is_apart =
            |other| injected::during(first.from..=end).any(|it| it.separates(host, other));
        let is_relevant =
            end + REPAIR >= *period.start() && host.others().into_iter().all(is_apart);
        faults.clone().find(is_cause).filter(|_| is_relevant)
    })
}

/// The fleet has declared a host lost.
pub(crate) fn declared_lost(host: &Host) {
    history::reach(Situation::HostLost);
    if absence(host, now()..=now()).is_none() {
        history::fail(None, format!("a host is declared lost without a cause: {}", host.name));
    }
}

/// A process ends by itself, or does not start. Only a disk with errors is a cause for that.
pub(crate) fn gave_up(host: &Host, why: impl Display) {
    host.note(&format!("exits: {why}"));
    history::reach(Situation::HostExited);
    let is_cause = |fault: Injected| {
        fault.host == host && matches!(fault.effect, Effect::WritesFail | Effect::ReadsFail)
    };
    if !injected::recent(RECONNECT).any(is_cause) {
        history::fail(None, format!("a host exits without a cause: {}", host.name));
    }
}

/// A host whose spool has failed for good does not go on, even after a restart.
pub(super) fn check_failed_disks() {
    for failed in injected::recent(Duration::ZERO).filter(|it| it.effect == Effect::WritesFail) {
        let host = failed.host;
        let delays = |it: &Injected| {
            it.host == host && it.hinders_disk() && it.effect != Effect::WritesFail
                || it.effect == Effect::WritesFail && it.host == host && it.until < now()
        };
        let is_running = host.node().is_some_and(|node| !node.workers.stop.is_cancelled());
        if is_running && injected::done_at(failed.from, GIVE_UP, delays) < now() {
            history::fail(None, format!("a host goes on without its spool: {}", host.name));
        }
    }
}

/// Since when a host has been cut off from all other hosts, if it is.
pub(super) fn isolated_since(host: &Host) -> Option<Duration> {
    let cut = |other: &Host| {
        let mut cuts = injected::recent(Duration::ZERO).filter(|fault| fault.host == host);
        Some(cuts.find(|fault| fault.effect == Effect::CutOff(other.ip))?.from)
    };
    host.others().into_iter().map(cut).collect::<Option<Vec<_>>>()?.into_iter().max()
}

/// Whether only two hosts may have voted `at` that time, because a third one was being replaced.
fn may_have_two_voters(at: Duration) -> bool {
    let leaves = |fault: Injected| fault.is_departure();
    HOSTS.len() == 2
        || HOSTS.len() < 5 && injected::during(at.saturating_sub(RETRY)..=at).any(leaves)
}

/// Since when `host` is isolated, if it must therefore withhold `mail` `at` this time.
///
/// An isolated host must not send on mail that has a copy before `spool.isolation_wait` is over.
/// One of two voters may, because no other host can take the mail over.
fn withholds_since(host: &Host, mail: &Mail, at: Duration) -> Option<Duration> {
    let since = isolated_since(host).filter(|at| !may_have_two_voters(*at))?;
    // After an earlier fault, the host may have been waiting already.
    let faults = injected::during(Duration::ZERO..=since);
    let lasts = |fault: &Injected| injected::done_at(fault.from, REPAIR, |_| true) >= since;
    let waits_since = faults.filter(lasts).map(|fault| fault.from).min().unwrap_or(since);
    let forbidden = since + NOTICE..waits_since + SETTINGS.isolation_wait;
    (mail.has_copy && forbidden.contains(&at)).then_some(since)
}

/// A host has stored a successor of `original`, whose holder may requeue it too.
pub(super) fn check_isolated_requeue(original: &Mail, host: &Host) {
    let Some(since) = withholds_since(host, original, now()) else { return };
    let is_slow = |fault: &Injected| fault.host == host && fault.hinders_disk();
    match injected::during(since..=now()).find(is_slow) {
        Some(fault) => Excuse::AttemptDelayed.grant(original.number, fault),
        None => original.fail("an isolated host requeues it before spool.isolation_wait is over"),
    }
}

pub(super) fn check_isolation(mail: &Mail, transaction: &Transaction) {
    let Transaction { host, began, .. } = *transaction;
    let Some(since) = withholds_since(host, mail, began) else { return };
    let is_held = |fault: &Injected| fault.host == host && fault.peer() == Some(OUTSIDE);
    let was_delayed = |to: &&Recipient| to.server.has_delayed(host, &(since..=since + NOTICE));
    if let Some(fault) = injected::during(since..=began).find(is_held) {
        Excuse::AttemptDelayed.grant(mail.number, fault);
    } else if let Some(to) = mail.recipients.iter().find(was_delayed) {
        Excuse::AttemptDelayed.grant(mail.number, format!("the server of {}", to.server.customer));
    } else {
        mail.fail("an isolated host delivers it before spool.isolation_wait is over");
    }
}
