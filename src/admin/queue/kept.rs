//! Answers calls about the mail that this node keeps after a failure.

use futures_util::future::join_all;
use mxfleet_base::system::clock::{format_exact_time, wall_time};
use mxfleet_cluster::{State, UnixTime, settings};
use mxfleet_delivery::kept::KeptFilter;
use mxfleet_delivery::queue::EntryView;
use mxfleet_delivery::worker::{OperateError, QueueManager};
use mxfleet_fleet::copies::Copies;
use mxfleet_spool::EntryId;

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
    let filter = &selection.kept_filter()?;
    change(queue, copies, filter, |id| queue.requeue(id, filter, actor)).await
}

pub(super) async fn delete(
    queue: &QueueManager,
    copies: &Copies,
    selection: &Selection,
    actor: &str,
) -> Answer<QueueChanged> {
    // Deleting all kept mail requires `--all`, so that an empty variable in a script does not
    // select everything.
    if selection.ids.is_empty() && selection.conditions == Conditions::kept() && !selection.all {
        return Err(ApiError::invalid("select messages by queue ID, by conditions, or with --all"));
    }
    let filter = &selection.kept_filter()?;
    let delete = |id| async move { queue.discard(id, filter, actor).await.map(|()| true) };
    change(queue, copies, filter, delete).await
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
/// message never failed.
///
/// The trace does not record when kept mail expires or is displaced, because nearly all such
/// records would be about junk.
pub(super) fn why_no_longer_kept(trace: &FleetTrace, state: &State) -> Option<String> {
    let recipients = trace.histories.iter().flat_map(|host| {
        host.row.history.recipients.iter().map(move |recipient| (&host.host, &recipient.attempts))
    });
    let failed = recipients.filter(|(_, all)| all.iter().any(|one| one.status.is_failure()));
    let ends = failed.filter_map(|(host, attempts)| Some((host, attempts.last()?)));
    let (host, last) = ends.max_by_key(|(_, last)| last.last_us)?;
    let (at, lifetime) =
        (UnixTime::from_us(last.last_us), state.settings().get(settings::queue::KEEP_FAILED));
    let (when, end) = (format_exact_time(at), format_exact_time(at + lifetime));
    let is_in_fleet = state.hosts().named(host).is_some_and(|row| !row.is_retired());
    Some(if !last.status.is_failure() {
        format!("on {when}, it was {}", last.reply)
    } else if lifetime.is_zero() {
        format!("it failed on {when}, and this fleet keeps no failed mail")
    } else if at + lifetime <= wall_time() {
        format!("it failed on {when}, and its time ended on {end}")
    } else if is_in_fleet {
        format!("it failed on {when}, and was displaced by other mail or erased")
    } else {
        format!("it failed on {when} on {host}, which has left the fleet")
    })
}
