//! Delivers mail to this host's own addresses: bounces to VERP return paths, and mail to the
//! operators.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Destination, Role};
use mxfleet_delivery::attempt::{AttemptResults, LoadedMessage, RecipientResult};
use mxfleet_delivery::worker::LocalDelivery;
use mxfleet_reports::bounce::verp::VerpReceiver;
use mxfleet_spool::EntryId;

use super::inbox::Inbox;

/// The [`LocalDelivery`] for role addresses and VERP return paths.
pub struct LocalMail {
    /// The handler of mail to role addresses, such as `postmaster`.
    pub inbox: Arc<Inbox>,
    /// The handler of bounces to VERP return paths.
    pub verp: Arc<VerpReceiver>,
}

impl LocalMail {
    async fn deliver_message(
        &self,
        id: EntryId,
        message: &LoadedMessage,
        recipients: &[u32],
    ) -> AttemptResults {
        let role = |recipient: u32| {
            Role::of(&message.envelope.recipients.get(recipient as usize)?.address)
        };
        let mut replies = AttemptResults::default();
        let generated = &mut replies.generated;
        let (roles, others): (Vec<u32>, Vec<u32>) =
            recipients.iter().partition(|recipient| role(**recipient).is_some());
        for recipient in others {
            let verdict = self.verp.receive(id, message, recipient, generated).await;
            replies.results.push(RecipientResult::new(recipient, verdict));
        }
        if !roles.is_empty() {
            let verdict = self.inbox.forward(id, message, &roles, generated).await;
            let result = |recipient| RecipientResult::new(recipient, verdict.clone());
            replies.results.extend(roles.into_iter().map(result));
        }
        replies
    }
}

impl LocalDelivery for LocalMail {
    fn accepts(&self, destination: &Destination) -> bool {
        match destination {
            Destination::Relayed(domain, _) => self.inbox.notifier.domains.contains(domain),
            Destination::Subdomain(..) | Destination::Generated(..) | Destination::Second(_) => {
                false
            }
        }
    }

    fn deliver<'a>(
        &'a self,
        id: EntryId,
        message: &'a LoadedMessage,
        recipients: &'a [u32],
    ) -> BoxFuture<'a, AttemptResults> {
        Box::pin(self.deliver_message(id, message, recipients))
    }
}
