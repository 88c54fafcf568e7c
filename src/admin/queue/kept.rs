//! Answers calls about the mail that this node keeps after a failure, or in the quarantine.

use std::collections::{BTreeMap, HashSet};

use futures_util::future::join_all;
use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_delivery::kept::KeptFilter;
use mxfleet_delivery::queue::EntryView;
use mxfleet_delivery::worker::{OperateError, PARALLEL_MAX, QueueManager};
use mxfleet_fleet::copies::Copies;
use mxfleet_reports::trace::TraceStatus;
use mxfleet_spool::EntryId;
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;

use super::{Conditions, QueueChanged, Reading, Selection, parse_queue_id};
use crate::Answer;
use crate::protocol::ApiError;
use crate::trace::FleetTrace;

/// The most new queue IDs in one host's answer, which has a limited size.
const NEW_IDS_MAX: usize = 100;

pub(super) async fn list(
    queue: &QueueManager,
    conditions: &Conditions,
    after: Option<&str>,
    limit: usize,
) -> Answer<Vec<EntryView>> {
    let (after, mut entries) = (after.map(parse_queue_id).transpose()?, Vec::new());
    let mut ids = queue
        .kept_ids(&conditions.kept_filter(&queue.state(), Reading::Search)?)
        .await?
        .into_iter();
    while entries.len() < limit
        && let Some(id) = ids.find(|id| Some(id.public()) > after)
    {
        match queue.show(id).await {
            Err(error) if error.is_skippable() => {}
            entry => entries.push(entry?),
        }
    }
    Ok(entries)
}

pub(super) async fn requeue(
    queue: &QueueManager,
    copies: &Copies,
    selection: &Selection,
    actor: &str,
) -> Answer<QueueChanged> {
    require_choice(selection, &Conditions::quarantine())?;
    let filter = &selection.kept_filter(&queue.state())?;
    let requeue = |id| async move {
        if selection.allow {
            queue.allow_sender(id, filter, actor).await?;
        }
        Ok(queue.requeue(id, filter, actor).await?.map_or(Change::None, Change::QueuedAs))
    };
    change(queue, copies, filter, requeue).await
}

pub(super) async fn delete(
    queue: &QueueManager,
    copies: &Copies,
    selection: &Selection,
    actor: &str,
) -> Answer<QueueChanged> {
    require_choice(selection, &Conditions::kept())?;
    require_choice(selection, &Conditions::quarantine())?;
    let filter = &selection.kept_filter(&queue.state())?;
    let delete =
        |id| async move { queue.discard(id, filter, actor).await.map(|()| Change::Deleted) };
    change(queue, copies, filter, delete).await
}

/// Requires `--all` for a selection of `everything`, so that an empty variable in a script does not
/// delete all kept mail, or release all spam.
fn require_choice(selection: &Selection, everything: &Conditions) -> Answer<()> {
    if selection.ids.is_empty() && selection.conditions == *everything && !selection.all {
        return Err(ApiError::invalid("select messages by queue ID, by conditions, or with --all"));
    }
    Ok(())
}

/// What a request has done to a kept message.
enum Change {
    None,
    QueuedAs(EntryId),
    Deleted,
}

async fn change<F: Future<Output = Result<Change, OperateError>>>(
    queue: &QueueManager,
    copies: &Copies,
    filter: &KeptFilter,
    change_one: impl Fn(EntryId) -> F,
) -> Answer<QueueChanged> {
    let ids = Vec::from_iter(queue.kept_ids(filter).await?);
    if let ([named, ..], []) = (&filter.ids[..], &ids[..]) {
        return Err(OperateError::NotFound(*named).into());
    }
    // Mail from before cluster version 19 has no open record, and no copy that must learn of this.
    let is_uncopied = |id: &&EntryId| queue.spool().ownership_of(**id).is_none();
    let uncopied = HashSet::<&EntryId>::from_iter(ids.iter().filter(is_uncopied));
    let (mut counts, mut changed, mut failure) = (QueueChanged::default(), Vec::new(), None);
    for batch in ids.chunks(PARALLEL_MAX) {
        let results = join_all(batch.iter().copied().map(&change_one)).await;
        for (id, result) in batch.iter().zip(results) {
            match result {
                Ok(Change::None) => counts.count(false),
                Ok(Change::QueuedAs(new)) if counts.new_ids.len() < NEW_IDS_MAX => {
                    counts.new_ids.insert(id.to_string(), new.to_string());
                    changed.push(*id);
                }
                Ok(Change::QueuedAs(_) | Change::Deleted) => changed.push(*id),
                Err(OperateError::Running(_)) => counts.busy += 1,
                Err(OperateError::InTransfer(_)) if filter.ids.is_empty() => counts.busy += 1,
                Err(OperateError::Refused(..)) if filter.ids.is_empty() => counts.count(false),
                Err(error @ (OperateError::Refused(..) | OperateError::InTransfer(_))) => {
                    return Err(error.into());
                }
                // A concurrent request has already removed the message.
                Err(OperateError::NotFound(_)) => {}
                Err(error) if error.is_skippable() && filter.ids.is_empty() => {}
                Err(error) => failure = Some(error),
            }
        }
    }
    let count = changed.len();
    counts.changed = count as u64;
    changed.retain(|id| !uncopied.contains(id));
    counts.unconfirmed = copies.sync_records(&changed).await;
    failure.map_or(Ok(counts), |error| {
        Err(ApiError::unavailable(format!("only {count} of its messages were changed: {error}")))
    })
}

/// Explains from the trace of a message why no host keeps it any more for the recipients that
/// `conditions` select. Returns `None` if it neither failed nor was rejected for any of them, or if
/// it may still be kept.
///
/// The trace does not record when kept mail gets too old, because nearly all such records would be
/// about junk.
pub(super) fn why_no_longer_kept(
    trace: &FleetTrace,
    state: &State,
    conditions: Option<&Conditions>,
    have_all_answered: bool,
) -> Option<String> {
    let conditions = conditions.cloned().unwrap_or_else(Conditions::kept);
    let to = conditions.matcher(state, Reading::Search).ok()?.to;
    // The trace cannot tell whether kept mail has merely failed one of the other conditions.
    let others = Conditions { to: None, owner: None, ..conditions };
    if others != Conditions::kept() && others != Conditions::quarantine() {
        return None;
    }
    let is_meant = |address: &str| to.as_ref().is_none_or(|to| to.finds(address));
    // After a transfer, the failure and the end are in the traces of different hosts.
    let mut attempts = BTreeMap::<&str, Vec<_>>::new();
    for to in trace.histories.iter().flat_map(|host| &host.row.history.recipients) {
        attempts.entry(&to.address).or_default().extend(&to.attempts);
    }
    let can_be_kept = |status: TraceStatus| status.is_failure() || status == TraceStatus::Rejected;
    attempts.retain(|to, all| is_meant(to) && all.iter().any(|one| can_be_kept(one.status)));
    let ends = attempts.values().filter_map(|all| all.iter().max_by_key(|one| one.last_us));
    if !have_all_answered && ends.clone().any(|end| can_be_kept(end.status)) {
        return None;
    }
    let last = ends.max_by_key(|end| end.last_us)?;
    let (at, lifetime) =
        (UnixTime::from_us(last.last_us), state.settings().get(settings::queue::KEEP_FAILED));
    let when = format_exact_time(at);
    let is_rejected = last.status == TraceStatus::Rejected;
    let what = if is_rejected { "was rejected" } else { "failed" };
    Some(if matches!(last.status, TraceStatus::Requeued | TraceStatus::Removed) {
        format!("on {when}, it was {}", last.reply)
    } else if !can_be_kept(last.status) {
        return None;
    } else if lifetime.is_zero() {
        format!("it {what} on {when}, and this fleet keeps no such mail")
    } else if at + lifetime <= wall_time() {
        // The end is not named, because an outage or a report may have put it off.
        format!("it {what} on {when}, and its time has ended")
    } else if is_rejected {
        format!("it {what} on {when}, and was not quarantined, or was erased")
    } else {
        format!("it {what} on {when}, and was erased")
    })
}
