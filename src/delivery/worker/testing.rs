//! Test doubles for the traits through which the queue manager calls higher layers.

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Destination;
use mxfleet_spool::EntryId;

use super::QueueManager;
use super::interface::{Holders, LocalDelivery};
use crate::attempt::{AttemptResults, LoadedMessage};

/// A test double for a fleet without other hosts and without local addresses.
pub struct LoneHostStub;

impl Holders for LoneHostStub {
    fn declare_intent<'a>(
        &'a self,
        _: &'a QueueManager,
        _: EntryId,
        _: &'a Destination,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async { true })
    }

    fn is_transferring(&self, _: EntryId) -> bool {
        false
    }

    fn report_crashes(&self, _: Vec<(EntryId, u8)>) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl LocalDelivery for LoneHostStub {
    fn accepts(&self, _: &Destination) -> bool {
        false
    }

    fn deliver<'a>(
        &'a self,
        _: EntryId,
        _: &'a LoadedMessage,
        _: &'a [u32],
    ) -> BoxFuture<'a, AttemptResults> {
        unreachable!("it accepts no destination")
    }
}
