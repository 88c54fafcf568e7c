//! Answers calls about the mail that this node keeps after a failure, or in the quarantine.

use futures_util::future::join_all;
use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_delivery::kept::KeptFilter;
use mxfleet_delivery::queue::EntryView;
use mxfleet_delivery::worker::{OperateError, QueueManager};
use mxfleet_fleet::copies::Copies;
use mxfleet_reports::trace::Outcome;
use mxfleet_spool::EntryId;
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;

use super::{Conditions, QueueChanged, Selection, parse_queue_id};
use crate::Answer;
use crate::protocol::ApiError;
use crate::trace::FleetTrace;

/// The number of messages that are changed concurrently, so that they share disk syncs and network
/// round trips.
const PARALLEL_MAX: usize = 32;

pub(super) async fn list(
    queue: &QueueManager,
    conditions: &Conditions,
    after: Option<&str>,
    limit: usize,
) -> Answer<Vec<EntryView>> {
    let (after, mut entries) = (after.map(parse_queue_id).transpose()?, Vec::new());
    let mut ids = queue.kept_ids(&conditions.kept_filter()?).await?.into_iter();
    while entries.len() < limit
        && let Some(id) = ids.find(|id| Some(*id) > after)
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
    let filter = &selection.kept_filter()?;
    let requeue = |id| async move {
        if selection.allow {
            queue.allow_sender(id, filter, actor).await?;
        }
        queue.requeue(id, filter, actor).await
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
    let filter = &selection.kept_filter()?;
    let delete = |id| async move { queue.discard(id, filter, actor).await.map(|()| true) };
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

async fn change<F: Future<Output = Result<bool, OperateError>>>(
    queue: &QueueManager,
    copies: &Copies,
    filter: &KeptFilter,
    change_one: impl Fn(EntryId) -> F,
) -> Answer<QueueChanged> {
    let mut ids = Vec::from_iter(queue.kept_ids(filter).await?);
    if let ([named, ..], []) = (&filter.ids[..], &ids[..]) {
        return Err(OperateError::NotFound(*named).into());
    }
    let (mut counts, mut failure) = (QueueChanged::default(), None);
    for batch in ids.chunks(PARALLEL_MAX) {
        for result in join_all(batch.iter().copied().map(&change_one)).await {
            match result {
                Ok(has_changed) => counts.count(has_changed),
                Err(OperateError::Running(_)) => counts.busy += 1,
                Err(OperateError::Refused(..)) if filter.ids.is_empty() => counts.count(false),
                Err(error @ OperateError::Refused(..)) => return Err(error.into()),
                // A concurrent request has already removed the message.
                Err(OperateError::NotFound(_)) => {}
                Err(error) if error.is_skippable() && filter.ids.is_empty() => {}
                Err(error) => failure = Some(error),
            }
        }
    }
    // A message that is still queued for other recipients has a copy on another host, which must
    // receive the change too.
    ids.retain(|id| queue.spool().owns(*id));
    counts.unconfirmed = copies.sync_records(&ids).await;
    failure.map_or(Ok(counts), |error| {
        Err(ApiError::unavailable(format!(
            "only {} of its messages were changed: {error}",
            counts.changed
        )))
    })
}

/// Explains from the trace of a message why no host keeps it any more. Returns `None` if the
/// message neither failed nor was rejected.
///
/// The trace does not record when kept mail expires or is displaced, because nearly all such
/// records would be about junk.
pub(super) fn why_no_longer_kept(trace: &FleetTrace, state: &State) -> Option<String> {
    let recipients = trace.histories.iter().flat_map(|host| {
        host.row.history.recipients.iter().map(move |recipient| (&host.host, &recipient.attempts))
    });
    let can_be_kept = |status: Outcome| status.is_failure() || status == Outcome::Rejected;
    let failed = recipients.filter(|(_, all)| all.iter().any(|one| can_be_kept(one.status)));
    let ends = failed.filter_map(|(host, attempts)| Some((host, attempts.last()?)));
    let (host, last) = ends.max_by_key(|(_, last)| last.last_us)?;
    let (at, lifetime) =
        (UnixTime::from_us(last.last_us), state.settings().get(settings::queue::KEEP_FAILED));
    let (when, end) = (format_exact_time(at), format_exact_time(at + lifetime));
    let is_in_fleet = state.hosts().named(host).is_some_and(|row| !row.is_retired());
    let is_rejected = last.status == Outcome::Rejected;
    let what = if is_rejected { "was rejected" } else { "failed" };
    Some(if !can_be_kept(last.status) {
        format!("on {when}, it was {}", last.reply)
    } else if lifetime.is_zero() {
        format!("it {what} on {when}, and this fleet keeps no such mail")
    } else if at + lifetime <= wall_time() {
        format!("it {what} on {when}, and its time ended on {end}")
    } else if !is_in_fleet {
        format!("it {what} on {when} on {host}, which has left the fleet")
    } else if is_rejected {
        format!("it {what} on {when}, and was not quarantined, or was displaced or erased")
    } else {
        format!("it {what} on {when}, and was displaced by other mail or erased")
    })
}
