//! The customer page: login links, and what each node has of a customer's mail.
//!
//! **Invariant:** the secret of a link is in the notification and in the URL of the page only. The
//! replicated state has its hash; logs and metrics contain neither.

mod links;
mod summary;

use std::time::Duration;

use mxfleet_cluster::{Cluster, CommandError, ProposeError};

pub use self::links::{Links, Recipient, holder, path, url};
pub use self::summary::{
    FailureScope, MailSummary, SummaryHandler, SummaryQuery, Suppressed, Waiting,
};
use mxfleet_fleet::peers::QueryAll;
use mxfleet_reports::trace::Trace;

use crate::customers::mail::{MailError, Mailer};

/// How long nodes have to start the delivery of a customer's mail.
const DELIVER_TIMEOUT: Duration = Duration::from_secs(4);

/// What customer pages are made of. Clones share it.
#[derive(Clone)]
pub struct Portal {
    /// Login links.
    pub links: Links,
    /// What all nodes have of a customer's mail.
    pub summaries: QueryAll<SummaryHandler>,
}

/// Why a customer was not notified, or a link not created or used.
#[derive(Debug, thiserror::Error)]
pub enum PortalError {
    /// The change of the replicated state was not decided.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The change was rejected.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// The notification was not queued.
    #[error(transparent)]
    Mail(#[from] MailError),
    /// Links need the address of the site.
    #[error("the address of the site is not configured; set site.url")]
    NoSiteUrl,
    /// No secret can be generated.
    #[error("the system provides no random bytes")]
    NoRandomness,
}

impl Portal {
    /// The pages of the node `name`.
    pub fn new(cluster: Cluster, name: &str, mailer: Mailer, trace: Trace) -> Self {
        let summaries = SummaryHandler::new(cluster.clone(), mailer.deliveries.clone(), trace);
        let summaries = QueryAll::new(cluster.clone(), name, summaries);
        Self { links: Links::new(cluster, mailer), summaries }
    }

    /// Attempt the delivery of a customer's mail on every node. One that does not answer in time
    /// delivers at its next attempt.
    pub async fn deliver_now(&self, customer: &str) {
        let owner = self.summaries.local().cluster.view().customers().owner(customer);
        let query =
            SummaryQuery { owner, customer: customer.to_owned(), deliver: true, failures: None };
        let mut replies = self.summaries.ask(&query, DELIVER_TIMEOUT);
        while let Some(reply) = replies.receiver.recv().await {
            if let Err(error) = reply.answer {
                tracing::warn!(node = reply.node, %error, "cannot start a customer's delivery");
            }
        }
    }
}
