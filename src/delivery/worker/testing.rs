//! Stands in for the higher layers in tests.

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Destination, Failure};
use mxfleet_spool::EntryId;

use super::QueueManager;
use super::interface::{DeliveryPermit, Holders, LocalDelivery};
use crate::attempt::{AttemptResults, LoadedMessage};

/// There are no other hosts, and no local addresses.
pub struct Absent;

impl Holders for Absent {
    fn declare_intent<'a>(
        &'a self,
        _: EntryId,
        _: &'a Destination,
    ) -> BoxFuture<'a, DeliveryPermit> {
        Box::pin(async { DeliveryPermit::Send })
    }

    fn unreachable(&self, _: &Destination) {}

    fn report_crashes(&self, _: Vec<(EntryId, u8)>) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl LocalDelivery for Absent {
    fn accepts(&self, _: &Destination) -> bool {
        false
    }

    fn deliver<'a>(
        &'a self,
        _: &'a QueueManager,
        _: EntryId,
        _: &'a LoadedMessage,
        _: &'a [u32],
    ) -> BoxFuture<'a, Result<AttemptResults, Failure>> {
        unreachable!("it accepts no destination")
    }
}
