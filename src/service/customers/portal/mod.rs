//! The back end of customer pages: login links, and summaries of a customer's mail on each node.
//!
//! **Invariant:** the secret of a link is in the notification and in the URL of the page only. The
//! replicated state has its hash; logs and metrics contain neither.

mod links;
mod summary;

use std::time::Duration;

use mxfleet_cluster::{Cluster, ProposeError};
use mxfleet_fleet::peers::QueryAll;
use mxfleet_reports::trace::Trace;
use mxfleet_state::CommandError;

pub use self::links::{Links, Recipient, link_actor, path, url};
pub use self::summary::{MailSummary, SummaryHandler, SummaryQuery, Suppressed, Waiting};
use crate::customers::mail::{MailError, Mailer};

/// How long nodes have to start the delivery of a customer's mail.
const DELIVER_TIMEOUT: Duration = Duration::from_secs(4);

/// The services behind the customer pages. Clones share their state.
#[derive(Clone)]
pub struct Portal {
    /// The service that issues login links and makes changes with them.
    pub links: Links,
    /// The query that collects a summary of a customer's mail from every node.
    pub summaries: QueryAll<SummaryHandler>,
}

/// Why a login link could not be created, mailed or used.
#[derive(Debug, thiserror::Error)]
pub enum PortalError {
    /// Proposing the change to the fleet failed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The replicated state rejected the change.
    #[error(transparent)]
    Refused(#[from] CommandError),
    /// The notification was not queued.
    #[error(transparent)]
    Mail(#[from] MailError),
    /// The link's URL cannot be built, because `site.url` is not set.
    #[error("the address of the site is not configured; set site.url")]
    NoSiteUrl,
    /// The operating system provides no random bytes for the link's secret.
    #[error("the system provides no random bytes")]
    NoRandomness,
}

impl Portal {
    /// Creates the services for the customer pages on the node `name`.
    pub fn new(cluster: Cluster, name: &str, mailer: Mailer, trace: Trace) -> Self {
        let summaries = SummaryHandler::new(cluster.clone(), mailer.deliveries.clone(), trace);
        let summaries = QueryAll::new(cluster.clone(), name, summaries);
        Self { links: Links::new(cluster, mailer), summaries }
    }

    /// Asks every node to attempt the delivery of a customer's mail now. A node that does not
    /// answer in time delivers at its next regular attempt.
    pub async fn deliver_now(&self, customer: &str) {
        let owner = self.summaries.local().cluster.view().customers().owner(customer);
        let query = SummaryQuery {
            owner,
            customer: customer.to_owned(),
            deliver: true,
            with_failures: false,
        };
        let mut replies = self.summaries.ask(&query, DELIVER_TIMEOUT);
        while let Some(reply) = replies.receiver.recv().await {
            if let Err(error) = reply.answer {
                tracing::warn!(node = reply.node, %error, "cannot start a customer's delivery");
            }
        }
    }
}
