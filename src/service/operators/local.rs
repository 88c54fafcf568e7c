//! Delivers mail to this host's own addresses: bounces to VERP return paths, mail to the operators,
//! and alerts to the webhook.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Destination, Enhanced, Failure, Reply, Role};
use mxfleet_delivery::attempt::{AttemptResults, LoadedMessage, RecipientResult};
use mxfleet_delivery::verdict::Verdict;
use mxfleet_delivery::worker::{LocalDelivery, QueueManager};
use mxfleet_reports::bounce::verp::VerpReceiver;
use mxfleet_spool::EntryId;

use super::alert;
use super::inbox::{Inbox, defer};
use super::webhook::PostError;

/// The [`LocalDelivery`] for role addresses, VERP return paths and webhook alerts.
pub struct LocalMail {
    /// The handler of mail to role addresses, such as `postmaster`.
    pub inbox: Arc<Inbox>,
    /// The handler of bounces to VERP return paths.
    pub verp: Arc<VerpReceiver>,
}

impl LocalMail {
    async fn deliver_message(
        &self,
        queue: &QueueManager,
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
            let verdict = self.inbox.forward(queue, id, message, &roles, generated).await;
            let result = |recipient| RecipientResult::new(recipient, verdict.clone());
            replies.results.extend(roles.into_iter().map(result));
        }
        replies
    }

    async fn post_alert(
        &self,
        message: &LoadedMessage,
        recipients: &[u32],
    ) -> Result<AttemptResults, Failure> {
        let verdict = match &self.inbox.webhook {
            None => defer("this host has no webhook (service.webhook_url_file)"),
            Some(webhook) => {
                let mut line = Vec::new();
                let read = message.read(alert::BYTES_MAX, |piece| line.extend_from_slice(piece));
                match read.await {
                    Err(error) => defer(&format!("cannot read the alert: {error}")),
                    Ok(()) => match webhook.post(line.trim_ascii_end().to_vec()).await {
                        Ok(status) => {
                            let text = format!("accepted: {status}");
                            Verdict::Delivered { reply: Reply::new(250, Enhanced(2, 0, 0), text) }
                        }
                        // The webhook is reachable but has answered with an error status, so only
                        // this alert is deferred.
                        Err(error @ PostError::Refused(_)) => defer(&error.to_string()),
                        Err(error) => {
                            return Err(Failure::local(Enhanced(4, 4, 1), error.to_string()));
                        }
                    },
                }
            }
        };
        Ok(AttemptResults::with_verdict(recipients, &verdict))
    }
}

impl LocalDelivery for LocalMail {
    fn accepts(&self, destination: &Destination) -> bool {
        match destination {
            Destination::Webhook => true,
            Destination::Relayed(domain, _) => self.inbox.notifier.domains.contains(domain),
            Destination::Subdomain(..) | Destination::Generated(..) => false,
        }
    }

    fn deliver<'a>(
        &'a self,
        queue: &'a QueueManager,
        id: EntryId,
        message: &'a LoadedMessage,
        recipients: &'a [u32],
    ) -> BoxFuture<'a, Result<AttemptResults, Failure>> {
        Box::pin(async move {
            if message.envelope.is_generated() {
                return self.post_alert(message, recipients).await;
            }
            Ok(self.deliver_message(queue, id, message, recipients).await)
        })
    }
}
