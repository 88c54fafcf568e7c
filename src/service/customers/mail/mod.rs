//! Mail to customers: from a template and its variables to the queue.

mod examples;
mod kind;
mod notification;
pub mod sandbox;
pub mod template;
#[cfg(test)]
mod tests;
pub(crate) mod variables;

use mxfleet_cluster::{Cluster, Customer, MigrationMail, State, domain_of, settings};

pub use self::examples::example;
pub use self::kind::NotificationKind;
pub use self::notification::{Notification, paragraph};
pub use self::sandbox::check as check_template;
pub use self::template::TemplateError;
use self::variables::{KindVariables, Variables};
use mxfleet_base::authentication::signing;
use mxfleet_base::smtp::{Address, Envelope};
use mxfleet_base::system::clock::{wall_time, wall_us};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{Spool, SpoolError};

/// Puts notifications into this host's queue. Clones share it.
#[derive(Clone)]
pub struct Mailer {
    /// Has the DKIM key.
    pub cluster: Cluster,
    /// The queue on disk.
    pub spool: Spool,
    /// The queue in memory.
    pub deliveries: QueueManager,
    /// This host's name in SMTP.
    pub hostname: String,
}

/// Why a notification was not queued.
#[derive(Debug, thiserror::Error)]
pub enum MailError {
    /// There is no room.
    #[error("the spool is full")]
    Full(#[from] mxfleet_spool::Full),
    /// The disk failed.
    #[error(transparent)]
    Spool(#[from] SpoolError),
    /// Neither the setting nor the hostname makes an address.
    #[error("mail to customers has no sender; set service.address")]
    NoSender,
    /// An operator has switched notifications off.
    #[error("the setting service.notifications is off, or the fleet is on standby")]
    Off,
    /// Not even the built-in template works.
    #[error("the built-in template of the notification {} fails", .0.name())]
    Template(NotificationKind),
}

/// Whether the fleet writes to customers at all. During a pilot and on standby, it does not.
pub fn are_notifications_on(state: &State) -> bool {
    state.settings().get(settings::service::NOTIFICATIONS) == "on" && !state.hosts().is_standby()
}

/// Whether people read the replies to notifications: their sender is an address outside the fleet,
/// or operators get the mail to it.
pub fn are_replies_read(state: &State) -> bool {
    let address = state.settings().get(settings::service::ADDRESS).unwrap_or_default();
    let domain = domain_of(address).to_ascii_lowercase();
    let is_ours = address.is_empty()
        || state.settings().service_domain() == Some(domain.as_str())
        || state.names().get(&domain).is_some();
    !is_ours || state.settings().operators().next().is_some()
}

/// A notification before its template is filled.
#[derive(Debug, Clone)]
pub struct Draft {
    pub kind: NotificationKind,
    /// See [`Notification::id`].
    pub id: String,
    pub variables: Variables,
    /// Set if it is about a migration.
    pub migration: Option<MigrationMail>,
}

impl Draft {
    /// A notification to this customer.
    pub fn new(
        kind: NotificationKind,
        id: String,
        state: &State,
        to: &Customer,
        facts: KindVariables,
    ) -> Self {
        let variables = Variables {
            customer: to.name.clone(),
            customer_id: to.id.clone(),
            service: state.settings().get(settings::site::TITLE).to_owned(),
            site_url: state.settings().get(settings::site::URL).unwrap_or_default().to_owned(),
            replies_are_read: are_replies_read(state),
            facts,
        };
        Self { kind, id, variables, migration: None }
    }

    /// The notification that a template makes of it.
    pub fn fill(&self, template: &str) -> Result<Notification, TemplateError> {
        let (subject, body) = if template == self.kind.built_in() {
            template::fill(template, &self.variables)?
        } else {
            sandbox::fill(template, &self.variables)?
        };
        Ok(Notification { subject, id: self.id.clone(), body })
    }

    /// The notification that is sent. If the operator's template fails, the built-in one is used: a
    /// notification in English is better than none.
    pub fn notification(&self, state: &State) -> Result<Notification, MailError> {
        match state.notifications().get(self.kind.name()).map(|template| self.fill(template)) {
            Some(Ok(notification)) => return Ok(notification),
            // The reason may quote a login link.
            Some(Err(TemplateError { line, .. })) => tracing::warn!(
                notification = self.kind.name(),
                customer = self.variables.customer_id,
                line,
                "a template fails, so the built-in text is sent; `mxfleet notification preview` \
                 shows why"
            ),
            None => {}
        }
        self.fill(self.kind.built_in()).map_err(|_| MailError::Template(self.kind))
    }
}

impl Mailer {
    /// Queue a notification to a customer. When this returns `Ok`, it is on stable storage.
    pub async fn queue(
        &self,
        state: &State,
        to: &[Address],
        draft: &Draft,
    ) -> Result<(), MailError> {
        if !are_notifications_on(state) {
            return Err(MailError::Off);
        }
        self.queue_as_is(state, to, Some(draft), draft.notification(state)?).await
    }

    /// The same for any text, and even during a pilot. `draft` is what it was made of.
    pub async fn queue_as_is(
        &self,
        state: &State,
        to: &[Address],
        draft: Option<&Draft>,
        mut notification: Notification,
    ) -> Result<(), MailError> {
        let from = self.sender(state)?;
        // The zone is the same on all hosts, so a notification that is sent twice has the same ID.
        let domain = state.settings().get(settings::mx::ZONE).unwrap_or(from.domain());
        notification.id = format!("{}@{domain}", notification.id);
        let service = state.settings().get(settings::site::TITLE);
        if self.cluster.view().dkim_key().is_none()
            && let Err(error) = signing::create_key(&self.cluster, "node", None).await
        {
            tracing::warn!(%error, "cannot create the DKIM key");
        }
        let text = notification.render(service, &from, to, wall_time());
        let text = signing::signed(&self.cluster, &self.hostname, text);
        let smtputf8 = notification::needs_smtputf8(&from, to);
        let mut message = self.spool.begin(text.len() as u64)?;
        message.push(&text).await?;
        let customer = draft.map(|draft| state.customers().owner(&draft.variables.customer_id));
        let migration = draft.and_then(|draft| draft.migration.clone()).map(Box::new);
        let envelope = Envelope::own(to, &self.hostname, wall_us(), text.is_ascii(), smtputf8)
            .with_owners(state, customer);
        let queued =
            message.commit(Envelope { is_notification: true, migration, ..envelope }).await?;
        self.deliveries.accept(queued);
        Ok(())
    }

    /// Fails if a notification could not be queued now. Notifications that are limited in number
    /// are recorded first, and a record without a notification would use one up.
    pub fn check(&self, state: &State) -> Result<(), MailError> {
        self.spool.begin(0)?;
        if !are_notifications_on(state) {
            return Err(MailError::Off);
        }
        self.sender(state).map(drop)
    }

    /// The sender of notifications.
    pub fn sender(&self, state: &State) -> Result<Address, MailError> {
        let address = state.settings().service_address().unwrap_or_default();
        let fallback = format!("postmaster@{}", self.hostname);
        let parsed = Address::parse(&address, true).or_else(|_| Address::parse(&fallback, true));
        parsed.map_err(|_| MailError::NoSender)
    }
}
