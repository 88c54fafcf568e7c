//! Answers calls about the queue of this node.

use mxfleet_base::smtp::Destination;
use mxfleet_delivery::kept::KeptSummary;
use mxfleet_delivery::matcher::Matcher;
use mxfleet_delivery::queue::{EntryView, QueueSummary, TextPart};
use mxfleet_delivery::worker::{OperateError, QueueManager};
use mxfleet_fleet::copies::Copies;
use mxfleet_spool::EntryId;

use super::super::Answer;
use super::super::answer::answers;
use super::super::protocol::{ApiError, ErrorKind};
use super::Reading;
use super::{
    ParsedSelection, QueueCall, QueueChanged, Scope, Selection, isolated, kept, parse_destination,
    parse_queue_id,
};

/// The maximum number of messages in one answer to `queue list`.
pub(super) const LIST_MAX: usize = 10_000;
/// The maximum number of destinations for which a summary shows the server's last reply, because
/// each reply is read from disk.
const REPLIES_MAX: usize = 100;

/// A change that an operator makes to one queued message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Retry,
    Hold,
    Release,
    Delete,
    Bounce,
}

answers! {
    QueueCall(queue: &QueueManager, copies: &Copies, actor: &str);
    Summary(scope) => QueueSummary = summary(queue, &scope, usize::MAX).await?.0;
    Kept(conditions) => KeptSummary = {
        let filter = conditions.kept_filter(&queue.state(), Reading::Search)?;
        queue.kept_summary(&filter, conditions.kept_page()?).await?
    };
    List { conditions, after, limit } if conditions.is_kept() => Vec<EntryView> =
        kept::list(queue, &conditions, after.as_deref(), limit.min(LIST_MAX)).await?;
    Retry(selection) if selection.conditions.is_kept() => QueueChanged =
        kept::requeue(queue, copies, &selection, actor).await?;
    Delete(selection) if selection.conditions.is_kept() => QueueChanged =
        kept::delete(queue, copies, &selection, actor).await?;
    Text { id, position } => TextPart = queue.text(parse_queue_id(&id)?, position).await?;
    List { conditions, after, limit } => Vec<EntryView> = {
        let matcher = conditions.queued_matcher(&queue.state(), Reading::Search)?;
        let after = after.as_deref().map(parse_queue_id).transpose()?;
        let limit = limit.min(LIST_MAX);
        let mut entries = queue.list(&matcher, after, limit).await?;
        entries.extend(isolated::list(queue, copies, &matcher, after, limit).await?);
        entries.sort_by_key(|entry| entry.id);
        entries.dedup_by_key(|entry| entry.id);
        entries.truncate(limit);
        entries
    };
    Show { id, .. } => EntryView = {
        let entry = queue.show(parse_queue_id(&id)?).await?;
        if copies.suspended().contains(&entry.id) { isolated::with_isolation_reason(entry) } else { entry }
    };
    Retry(selection) => QueueChanged = retry(queue, &selection, actor).await?;
    Hold(selection) => QueueChanged =
        change_and_confirm(queue, copies, &selection, Operation::Hold, actor).await?;
    Release(selection) => QueueChanged =
        change_and_confirm(queue, copies, &selection, Operation::Release, actor).await?;
    Delete(selection) => QueueChanged =
        change_and_confirm(queue, copies, &selection, Operation::Delete, actor).await?;
    Bounce(selection) => QueueChanged =
        change_and_confirm(queue, copies, &selection, Operation::Bounce, actor).await?;
}

/// Returns the summary of this node's queue, and the number of destinations that were omitted
/// because of `destinations_max`.
pub(super) async fn summary(
    queue: &QueueManager,
    scope: &Scope,
    destinations_max: usize,
) -> Answer<(QueueSummary, usize)> {
    let state = queue.state();
    let domain = scope.domain.as_deref().map(|text| parse_destination(&state, text)).transpose()?;
    let target = domain.as_ref().and_then(|name| state.target_of(name.relayed_domain()?));
    let is_wanted = |to: &Destination| {
        let row = || to.row(&state);
        let is_named = |name: &Destination| {
            to.with_owner(None) == name.with_owner(None)
                || row().is_some_and(|row| Some(&row.name) == target.map(|target| &target.name))
        };
        // A bare name stands for both routes.
        let has_route = |name: &Destination| {
            name.is_second() == to.is_second() || (!name.is_second() && name.owner().is_none())
        };
        domain.as_ref().is_none_or(|name| is_named(name) && has_route(name))
            && scope.customer.as_ref().is_none_or(|id| row().is_some_and(|row| row.customer == *id))
            && scope
                .customers
                .as_ref()
                .is_none_or(|ids| row().is_some_and(|row| ids.contains(&row.customer)))
    };
    let (mut summary, omitted) =
        queue.summary_with_replies(is_wanted, destinations_max, REPLIES_MAX).await?;
    if let Some(customer) = &scope.customer {
        queue.count_repeats_for(customer, &mut summary.destinations);
    }
    Ok((summary, omitted))
}

/// Applies `operation` to the selected messages, and waits until their copies on other hosts have
/// the change.
async fn change_and_confirm(
    queue: &QueueManager,
    copies: &Copies,
    selection: &Selection,
    operation: Operation,
    actor: &str,
) -> Answer<QueueChanged> {
    let mut selected = Vec::new();
    let counts = change(queue, selection, operation, actor, &mut selected).await;
    let unconfirmed = copies.sync_records(&selected).await;
    Ok(QueueChanged { unconfirmed, ..counts? })
}

async fn retry(
    queue: &QueueManager,
    selection: &Selection,
    actor: &str,
) -> Result<QueueChanged, ApiError> {
    match selection.messages(&queue.state())? {
        ParsedSelection::Matching(matcher) if !matcher.needs_envelope() => {
            Ok(QueueChanged::from(match matcher.destination {
                None => queue.retry_all(actor),
                Some(destination) => queue.retry_destination(&destination, actor),
            }))
        }
        ParsedSelection::Matching(_) | ParsedSelection::Ids(_) => {
            change(queue, selection, Operation::Retry, actor, &mut Vec::new()).await
        }
    }
}

/// Applies `operation` to the selected messages, and adds those that are now in the requested state
/// to `done`. A message that is busy, damaged or gone is an error only if it was selected by ID.
async fn change(
    queue: &QueueManager,
    selection: &Selection,
    operation: Operation,
    actor: &str,
    done: &mut Vec<EntryId>,
) -> Result<QueueChanged, ApiError> {
    let mut counts = QueueChanged::default();
    let (mut ids, matcher) = match selection.messages(&queue.state())? {
        ParsedSelection::Ids(ids) => {
            for id in ids {
                counts.add(change_one(queue, id, &Matcher::default(), operation, actor).await?);
                done.push(id);
            }
            return Ok(counts);
        }
        ParsedSelection::Matching(matcher) => (queue.ids(matcher.destination.as_ref()), matcher),
    };
    if matcher.needs_envelope() {
        ids = queue.read_matching(&ids, &matcher, usize::MAX, |_, message| message.id).await?;
    }
    for id in ids {
        // A bounce by conditions skips held messages, because the operator who held a message wants
        // to decide about it.
        if operation == Operation::Bounce && queue.is_held(id) {
            counts.count(false);
            continue;
        }
        match change_one(queue, id, &matcher, operation, actor).await {
            Ok(one) => {
                counts.add(one);
                done.push(id);
            }
            Err(OperateError::Running(_) | OperateError::InTransfer(_)) => counts.busy += 1,
            Err(error) if error.is_skippable() => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(counts)
}

async fn change_one(
    queue: &QueueManager,
    id: EntryId,
    meant: &Matcher,
    operation: Operation,
    actor: &str,
) -> Result<QueueChanged, OperateError> {
    let mut counts = QueueChanged::default();
    counts.count(match operation {
        Operation::Retry => return Ok(queue.retry(id, actor).await?.into()),
        Operation::Hold => queue.hold(id, actor).await?,
        Operation::Release => queue.release(id, actor).await?,
        Operation::Delete => queue.delete(id, meant, actor).await.map(|()| true)?,
        Operation::Bounce => queue.bounce(id, meant, actor).await.map(|()| true)?,
    });
    Ok(counts)
}

impl From<OperateError> for ApiError {
    fn from(error: OperateError) -> Self {
        let kind = match error {
            OperateError::NotFound(_) => ErrorKind::NotFound,
            OperateError::Running(_) | OperateError::InTransfer(_) | OperateError::Refused(..) => {
                ErrorKind::Conflict
            }
            OperateError::Unreadable(_)
            | OperateError::NotReported(..)
            | OperateError::NotStored(_)
            | OperateError::Stopping => ErrorKind::Unavailable,
        };
        Self::new(error.to_string(), kind)
    }
}
