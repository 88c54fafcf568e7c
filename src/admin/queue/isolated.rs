//! Lists and releases isolated messages. Another host may have taken these messages over, so they
//! are not in the delivery schedule.

use mxfleet_delivery::matcher::Matcher;
use mxfleet_delivery::queue::{EntryView, RecipientStatus};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::copies::Copies;
use mxfleet_spool::EntryId;

use super::super::Answer;
use super::{ParsedSelection, Selection};

const ISOLATION_REASON: &str = "isolated: waits for other hosts, which may have delivered it";

/// Returns the first `limit` isolated messages that match and whose IDs follow `after`, oldest
/// first.
pub(super) async fn list(
    queue: &QueueManager,
    copies: &Copies,
    matcher: &Matcher,
    after: Option<EntryId>,
    limit: usize,
) -> Answer<Vec<EntryView>> {
    let mut entries = Vec::new();
    for id in matching_ids(queue, copies, matcher, after, limit).await? {
        match queue.show(id).await {
            Err(error) if error.is_skippable() => {}
            entry => entries.push(with_isolation_reason(entry?)),
        }
    }
    Ok(entries)
}

/// Returns `entry` with isolation shown as the reason why each pending recipient waits.
pub(super) fn with_isolation_reason(mut entry: EntryView) -> EntryView {
    let state = if entry.held { RecipientStatus::Held } else { RecipientStatus::Waiting };
    for recipient in entry.recipients.iter_mut().filter(|recipient| recipient.is_waiting()) {
        (recipient.state, recipient.last_reply) = (state, Some(ISOLATION_REASON.to_owned()));
    }
    entry
}

/// Ends the isolation of the selected messages, which returns them to the delivery schedule.
pub(super) async fn end_wait(
    queue: &QueueManager,
    copies: &Copies,
    selection: &Selection,
) -> Answer<()> {
    let ids = match selection.messages(&queue.state())? {
        ParsedSelection::Ids(ids) => ids,
        ParsedSelection::Matching(matcher) => {
            matching_ids(queue, copies, &matcher, None, usize::MAX).await?
        }
    };
    copies.end_isolation(queue, ids).await;
    Ok(())
}

async fn matching_ids(
    queue: &QueueManager,
    copies: &Copies,
    matcher: &Matcher,
    after: Option<EntryId>,
    limit: usize,
) -> Answer<Vec<EntryId>> {
    let later = copies.suspended().into_iter().filter(|id| Some(*id) > after);
    if *matcher == Matcher::default() {
        return Ok(later.take(limit).collect());
    }
    Ok(queue.read_matching(&Vec::from_iter(later), matcher, limit, |_, message| message.id).await?)
}
