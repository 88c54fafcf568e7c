//! Connects the queue manager with what follows a delivery: bounces, the blacklist, return paths
//! and the mailboxes of the operators.

use std::sync::Arc;

use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_delivery::worker::Handlers;
use mxfleet_reports::bounce::verp::{VerpReceiver, VerpSender};
use mxfleet_reports::bounce::{Notifier, ResultReporter};

use crate::operators::local::LocalMail;

/// Creates the handlers of a node, which share their notifier and their records with `local`.
/// The networks of good senders are added to `known`.
///
/// The simulator has handlers of its own, because these need SQLite and DNS.
pub fn handlers(local: LocalMail, known: KnownNetworks) -> Handlers {
    let VerpReceiver { notifier, records, blacklist, .. } = &*local.verp;
    Handlers {
        reporter: Arc::new(ResultReporter {
            known,
            notifier: Arc::clone(notifier),
            blacklist: blacklist.clone(),
        }),
        recovery: Arc::<Notifier>::clone(notifier),
        return_paths: Arc::new(VerpSender {
            notifier: Arc::clone(notifier),
            records: records.clone(),
            blacklist: blacklist.clone(),
        }),
        local: Arc::new(local),
    }
}
