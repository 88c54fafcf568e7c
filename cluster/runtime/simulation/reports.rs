//! Nodes that report rejections, one batch at a time, with retries until a batch is applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::blacklist::{BlacklistCommand, MessageKey, RecipientEvent};
use mxfleet_state::{Command, HostId, Request, State};
use mxfleet_util::UnixTime;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::Bug;
use super::runtime::{below, next};
use crate::node::propose::Forwarder;

const AT: UnixTime = UnixTime::from_ms(1_700_000_000_000);
const EVENTS_MAX: u64 = 4;

/// The pending reports of a node. They survive crashes, so that each must count exactly once.
#[derive(Default)]
struct Reporter {
    /// The number of the newest batch.
    sequence: u64,
    /// The newest batch, until it is applied.
    batch: Option<Request>,
    is_sent: bool,
    /// Addresses of all batches.
    addresses: Vec<String>,
}

/// The reports of all nodes.
pub(super) struct Reports {
    reporters: BTreeMap<HostId, Arc<Mutex<Reporter>>>,
    bug: Option<Bug>,
}

impl Reporter {
    /// Create the next batch, with new addresses.
    fn begin(&mut self, node: HostId) -> Request {
        self.sequence += 1;
        let sequence = self.sequence;
        let address = |n| format!("u{sequence}.{n}@mx{node}.test");
        let addresses: Vec<String> = (0..=below(EVENTS_MAX)).map(address).collect();
        let rejected = |address: &String| RecipientEvent::Rejected {
            address: address.clone(),
            at: AT,
            reply: "550".to_owned(),
            // A message from the future is never searched for, so only the ID prevents a repeat.
            message: MessageKey { node, accepted_us: 2 * AT.us() },
            owner: Default::default(),
        };
        let events = addresses.iter().map(rejected).collect();
        self.addresses.extend(addresses);
        let id = id();
        let request = Request::new(id, "node", AT, BlacklistCommand::Report { node, id, events });
        self.batch = Some(request.clone());
        request
    }

    /// Give the batch another ID, as if it were a new one.
    fn rename(&mut self) {
        let Some(Request {
            id: request,
            command: Command::Blacklist(BlacklistCommand::Report { id: report, .. }),
            ..
        }) = &mut self.batch
        else {
            return;
        };
        *request = id();
        *report = *request;
    }
}

fn id() -> u128 {
    (u128::from(next()) << 64) | u128::from(next())
}

impl Reports {
    pub(super) fn of(nodes: HostId, bug: Option<Bug>) -> Self {
        Self { reporters: (1..=nodes).map(|id| (id, Arc::default())).collect(), bug }
    }

    /// Send the pending batch of a node, unless that is in progress. With `more`, create one if
    /// needed.
    pub(super) fn send(&self, node: HostId, forwarder: Forwarder, more: bool) {
        let reporter = Arc::clone(&self.reporters[&node]);
        let request = {
            let mut reporter = reporter.lock();
            let request = match reporter.batch.clone() {
                _ if reporter.is_sent => return,
                Some(batch) => batch,
                None if more => reporter.begin(node),
                None => return,
            };
            reporter.is_sent = true;
            request
        };
        let bug = self.bug;
        tokio::spawn(async move {
            // A node that crashes does not answer.
            let outcome = timeout(Duration::from_secs(8), forwarder.propose(request)).await;
            let mut reporter = reporter.lock();
            reporter.is_sent = false;
            if matches!(outcome, Ok(Ok(Ok(_)))) {
                reporter.batch = None;
            } else if bug == Some(Bug::CountedTwice) {
                reporter.rename();
            }
        });
    }

    /// Whether all batches are applied.
    pub(super) fn are_applied(&self) -> bool {
        self.reporters.values().all(|reporter| reporter.lock().batch.is_none())
    }

    /// Check that each rejection was counted exactly once.
    pub(super) fn check(&self, state: &State) -> Result<usize, String> {
        let mut reported = 0;
        for reporter in self.reporters.values() {
            for address in &reporter.lock().addresses {
                let entry = state.blacklist().entry(address, AT);
                let counted = entry.map_or(0, |entry| entry.rejections.len());
                if counted != 1 {
                    return Err(format!("the rejection of {address} was counted {counted} times"));
                }
                reported += 1;
            }
        }
        Ok(reported)
    }
}
