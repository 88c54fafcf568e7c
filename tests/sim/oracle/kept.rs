//! Mail that has failed is kept, so an operator can still have it delivered at the end of the run.

use std::sync::atomic::{AtomicBool, Ordering};

use mxfleet_base::telemetry::delivery_log::Status;

use super::Excuse;
use super::absence::absence;
use super::mail::{MAIL, Mail, Recipient};
use super::orders::Order;
use super::outcomes::loss_of;
use crate::history::{self, now};
use crate::injected::{self, Effect, Injected};

static IS_REQUEUING: AtomicBool = AtomicBool::new(false);

/// All other checks are done, and the operator queues the kept mail again.
pub(crate) fn begin_requeuing() {
    history::note(None, "the operator queues the kept mail again");
    IS_REQUEUING.store(true, Ordering::Relaxed);
}

pub(crate) fn is_requeuing() -> bool {
    IS_REQUEUING.load(Ordering::Relaxed)
}

pub(super) fn has_failed(recipient: &Recipient) -> bool {
    recipient.outcomes().any(|record| matches!(record.status, Status::Bounced | Status::Failed))
}

/// Each recipient that had failed has its message now.
pub(crate) fn check_requeued() {
    for mail in MAIL.lock().iter().filter(|mail| !mail.was_ordered(Order::Delete)) {
        for to in mail.recipients.iter().filter(|to| has_failed(to) && to.deliveries.is_empty()) {
            match cause_of_loss(mail) {
                Some(fault) => Excuse::KeptMailLost.grant(mail.number, fault),
                None => mail.fail(format!("failed mail was not kept: {}", to.address)),
            }
        }
    }
}

/// Kept mail has no copy, and a tombstone does not show that its message has failed.
fn cause_of_loss(mail: &Mail) -> Option<Injected> {
    let period = mail.submitted..=now();
    let outcomes = || mail.recipients.iter().flat_map(Recipient::outcomes);
    // The disks are only sampled, which misses a host that gets a message and fails it at once.
    let had_it = |host| mail.hosts.contains(&host) || outcomes().any(|it| it.host == host);
    let takes_disk = |fault: &Injected| {
        let leaves = matches!(fault.effect, Effect::Erased(_) | Effect::Removed | Effect::Draining);
        had_it(fault.host)
            && (leaves || fault.rejects_writes() || fault.effect == Effect::BadSector)
    };
    injected::during(period.clone())
        .find(takes_disk)
        .or_else(|| outcomes().find_map(loss_of))
        .or_else(|| mail.hosts.iter().find_map(|host| absence(host, period.clone())))
}
