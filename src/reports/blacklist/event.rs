//! Creates blacklist events from the replies of customers' servers.

use mxfleet_base::smtp::printable;
use mxfleet_spool::EntryId;
use mxfleet_state::blacklist::{MessageKey, RecipientEvent};
use mxfleet_state::domains::OwnerStamp;
use mxfleet_util::UnixTime;

/// The length at which a server's reply is truncated when it is stored with a rejection.
const REPLY_BYTES_MAX: usize = 120;

/// Creates the event for a recipient of the message `id` that was rejected as unknown. `address` is
/// its key in the blacklist. Only the start of `reply` is kept.
pub fn rejection(
    id: EntryId,
    address: String,
    at: UnixTime,
    reply: &str,
    owner: OwnerStamp,
) -> RecipientEvent {
    let message = MessageKey { node: id.node(), accepted_us: id.micros() };
    RecipientEvent::Rejected { address, at, reply: excerpt(reply), message, owner }
}

/// Returns the start of a server's reply, without control characters.
pub fn excerpt(reply: &str) -> String {
    printable(&mxfleet_state::shorten_reply(reply, REPLY_BYTES_MAX))
}
