//! Refuses recipients that have passed the policy, when the message is too large for their domain,
//! or a customer or client has used up its share of a common resource.

use std::time::Instant;

use mxfleet_base::authentication::Client;
use mxfleet_base::smtp::{Address, Enhanced, Recipient, Reply};
use mxfleet_base::telemetry::metrics::METRICS;

use super::Inbound;
use super::intake::Intake;
use crate::policy::contacts::customers_of;
use crate::session::Session;

/// The name of the spool share check in logs and metrics.
const SHARE_CHECK: &str = "spool_share";
const ROLE_QUOTA_CHECK: &str = "role_quota";
const SIZE_CHECK: &str = "message_size";

/// The reply that refuses a recipient, and the name of the check that caused it.
type Rejection = (Reply, &'static str);

impl<I: Intake> Inbound<I> {
    /// Rejects the recipient if the declared size exceeds its domain's limit. Defers a recipient
    /// whose limit differs from the first recipient's, because the text gets one reply for all
    /// recipients.
    pub(super) fn check_size(&self, session: &Session, to: &Recipient) -> Option<Rejection> {
        let (limit, address) = (self.policy.bytes_max(to), to.given_address());
        let declared = session.mail_command()?.parameters.size.unwrap_or(0);
        if let Some(limit) = limit.filter(|limit| declared > *limit) {
            let text = format!("<{address}>: this domain accepts at most {limit} bytes");
            return Some(rejection(Reply::new(552, Enhanced(5, 3, 4), text), SIZE_CHECK));
        }
        (self.policy.bytes_max(session.recipients().first()?) != limit).then(|| {
            let text = format!("<{address}>... has another size limit, send a separate message");
            rejection(Reply::new(452, Enhanced(4, 5, 3), text), SIZE_CHECK)
        })
    }

    /// Defers the recipient if its customer has used up its share of the spool.
    pub(super) fn check_share(&self, to: &Recipient) -> Option<Rejection> {
        (!self.shares.has_room(to)).then(|| {
            let text = format!("<{}>: too much mail is waiting for this domain", to.address);
            rejection(Reply::new(452, Enhanced(4, 3, 1), text), SHARE_CHECK)
        })
    }

    /// Defers mail to a role address if this client, or all clients together, have sent too much.
    pub(super) async fn check_role_quota(
        &self,
        session: &Session,
        recipient: &Address,
    ) -> Option<Rejection> {
        let has_room = {
            let mut quota = self.role_quota.lock();
            quota.take(session.ip(), Instant::now())
        };
        if has_room || self.take_contact_quota(session).await {
            return None;
        }
        let text = format!("<{recipient}>: too many messages within this hour, try again later");
        Some(rejection(Reply::new(450, Enhanced(4, 7, 1), text), ROLE_QUOTA_CHECK))
    }

    /// Returns whether the sender is an authenticated contact of a customer and is within its own
    /// quota. If so, the message counts against that quota.
    async fn take_contact_quota(&self, session: &Session) -> bool {
        let Some(sender) = session.sender() else {
            return false;
        };
        let Ok(_turn) = self.contact_search.acquire().await else { return false };
        let (view, contact) = (self.policy.state(), sender.clone());
        let search = move || !customers_of(&view, &contact, 1).is_empty();
        if !tokio::task::spawn_blocking(search).await.unwrap_or(false) {
            return false;
        }
        let client = Client { ip: session.ip(), helo: session.helo().unwrap_or_default() };
        if !self.authenticator.passes_spf(client, sender).await {
            return false;
        }
        let mut quota = self.role_quota.lock();
        quota.take_contact(sender.as_str().to_lowercase(), Instant::now())
    }
}

fn rejection(reply: Reply, name: &'static str) -> Rejection {
    METRICS.policy_decisions_total.with_label_values(&[name, "reject"]).inc();
    (reply, name)
}
