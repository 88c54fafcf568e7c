//! A host that was lost asks the others what they have taken over, and returns to the fleet.

use std::sync::Arc;

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::{Host, HostId, LossCommand};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Hold};

use super::verify::Verified;
use super::{bulk, find, verify};
use crate::copies::context::{Context, has_left};
use crate::copies::messages::Call;
use crate::copies::protocol::Loss;

/// How often a host that is up is asked to take over. It may be catching up, or have much to do.
const TRIES: usize = 3;
/// For the audit log.
const ACTOR: &str = "node";

/// Return from a `loss`. `is_late`: `spool.isolation_wait` is over.
pub(super) async fn run(
    cx: &Arc<Context>,
    queue: &QueueManager,
    loss: Loss,
    is_late: bool,
) -> Result<(), String> {
    // A new host with an old disk works meanwhile, so it can wait for all answers.
    let needs_all = loss.host != cx.node && !is_late;
    let doubt = Some(DuplicateCause::HostUnreachable);
    let inquiry = Inquiry { loss, doubt, needs_all };
    let (verified, silent) = inquiry.run(cx, queue, || cx.entries(Hold::is_ours)).await?;
    if verified.busy > 0 && !is_late {
        return Err("it is delivering messages that another host has taken over".to_owned());
    }
    let ids = cx.entries(Hold::is_ours);
    let exposed = cx.owner(|owner| owner.exposed_to(&silent, &ids));
    if !exposed.is_empty() {
        let names: Vec<String> = silent.iter().map(|host| cx.name_of(*host)).collect();
        let (count, names) = (exposed.len(), names.join(", "));
        tracing::warn!("no answer from {names}, which may have taken over {count} messages");
        bulk::mark(cx, queue, &exposed, move |_| doubt).await;
    }
    if !is_late {
        cx.owner(|owner| owner.dispute(loss, exposed));
    }
    announce(cx, loss, verified.superseded.len()).await;
    Ok(())
}

/// Ask again about disputed messages, and end the dispute if all hosts answer.
pub(super) async fn settle(cx: &Arc<Context>, queue: &QueueManager, loss: Loss, ids: Vec<EntryId>) {
    if !cx.is_sole_owner() {
        return;
    }
    match (Inquiry { loss, doubt: None, needs_all: false }).run(cx, queue, || ids.clone()).await {
        Ok((_, silent)) if silent.is_empty() => cx.owner(|owner| owner.settle(&ids)),
        Ok(_) => {}
        Err(why) => tracing::debug!("cannot find out yet which messages were taken over: {why}"),
    }
}

/// Lets all hosts take over their copies, and keeps these messages only as copies for them.
struct Inquiry {
    loss: Loss,
    /// Why messages that may have been sent are marked; `None` if they have their marks.
    doubt: Option<DuplicateCause>,
    /// It fails unless all hosts answer.
    needs_all: bool,
}

impl Inquiry {
    /// Returns what was done, and the hosts that have not answered.
    async fn run(
        &self,
        cx: &Arc<Context>,
        queue: &QueueManager,
        ids: impl FnOnce() -> Vec<EntryId>,
    ) -> Result<(Verified, Vec<HostId>), String> {
        let state = cx.cluster.view();
        // A host that was lost before this one has taken over nothing since.
        let may_have_taken_over = |host: &&Host| {
            host.id != cx.node
                && !has_left(host)
                && state.losses().epoch(host.id).is_none_or(|since| since > self.loss.epoch)
        };
        let mut hosts: Vec<HostId> =
            state.hosts().iter().filter(may_have_taken_over).map(|host| host.id).collect();
        let ask = async |host| (!self.let_take_over(cx, host).await).then_some(host);
        let mut silent =
            Vec::from_iter(join_all(hosts.iter().copied().map(ask)).await.into_iter().flatten());
        hosts.retain(|host| !silent.contains(host));
        let ids = ids();
        let mut findings = find::ask(cx, &hosts, self.loss.host, &ids).await;
        silent.extend(&findings.missing);
        findings.missing.extend(&silent);
        if let Some(host) = silent.first().filter(|_| self.needs_all) {
            return Err(format!(
                "{} may have taken over messages, and does not answer",
                cx.name_of(*host)
            ));
        }
        let verdicts = cx.owner(|owner| owner.judge(&ids, &findings, self.doubt));
        let verified = verify::apply(cx, queue, verdicts).await;
        let now = cx.cluster.view();
        let is_same = |host: &Host| {
            let loss = now.losses().epoch(host.id);
            state.hosts().get(host.id).is_some() && state.losses().epoch(host.id) == loss
        };
        match now.hosts().iter().all(is_same) {
            true => Ok((verified, silent)),
            false => Err("a host that has joined or returned meanwhile may have copies".to_owned()),
        }
    }

    /// Returns whether a host has taken over all that it ever will because of this loss.
    async fn let_take_over(&self, cx: &Context, host: HostId) -> bool {
        let call = Call::TakeOver { host: self.loss.host, epoch: self.loss.epoch, is_owner: true };
        for _ in 0..TRIES {
            if cx.status_of(host).await.is_none() {
                break;
            }
            match cx.ask(host, &call).await {
                Ok(_) => return true,
                Err(why) => tracing::debug!(host, "a host has not taken over its copies: {why}"),
            }
        }
        false
    }
}

/// Return to the fleet, which has taken over `count` messages.
async fn announce(cx: &Context, loss: Loss, count: usize) {
    let name = cx.name_of(cx.node);
    let command = match loss.host == cx.node {
        true => LossCommand::Return { name, epoch: loss.epoch },
        false => LossCommand::Succeed { name, removed: loss.host },
    };
    match cx.cluster.change(ACTOR, wall_time(), command).await {
        Ok(Ok(_)) => {
            tracing::info!("this host has returned; others took over {count} messages");
            cx.wake.anti_entropy.notify_one(); // its new mail needs copies
        }
        Ok(Err(refusal)) => tracing::warn!(%refusal, "cannot return to the fleet"),
        Err(error) => tracing::debug!(%error, "cannot return to the fleet yet"),
    }
}
