//! Renders notifications to customers from templates, and queues them.

mod examples;
mod files;
mod html;
mod kind;
mod notification;
mod template;
#[cfg(test)]
mod tests;
pub(crate) mod variables;

use std::collections::BTreeSet;

use mxfleet_base::smtp::{Address, Envelope};
use mxfleet_base::system::clock::{wall_time, wall_us};
use mxfleet_cluster::Cluster;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_reports::signing;
use mxfleet_spool::{Queued, Spool, SpoolError};
use mxfleet_state::customers::Customer;
use mxfleet_state::migrations::MigrationMail;
use mxfleet_state::{State, domain_of, settings};

pub use self::examples::example;
pub use self::files::Templates;
pub use self::kind::NotificationKind;
pub use self::notification::{Notification, wrap_paragraph};
pub use self::template::TemplateError;
use self::variables::{KindVariables, Variables};

/// Signs notifications and puts them into this host's queue. Clones use the same queue.
#[derive(Clone)]
pub struct Mailer {
    /// The replicated state, which has the DKIM key for signing notifications.
    pub cluster: Cluster,
    /// The spool that stores notifications durably.
    pub spool: Spool,
    /// The queue manager that delivers the stored notifications.
    pub deliveries: QueueManager,
    /// This host's name in SMTP.
    pub hostname: String,
    /// The templates from which this host renders notifications.
    pub templates: Templates,
}

/// Why a notification was not queued.
#[derive(Debug, thiserror::Error)]
pub enum MailError {
    /// The spool has no room for the notification.
    #[error("the spool is full")]
    Full(#[from] mxfleet_spool::Full),
    /// The spool could not write the notification to disk.
    #[error(transparent)]
    Spool(#[from] SpoolError),
    /// Neither the settings nor `postmaster@` this host give a valid sender address.
    #[error("mail to customers has no sender; set service.address")]
    NoSender,
    /// An operator has switched notifications off, or the fleet is on standby.
    #[error("the setting service.notifications is off, or the fleet is on standby")]
    Off,
    /// The built-in template, which is the last fallback, could not be rendered.
    #[error("the built-in template of the notification {} fails", .0.name())]
    Template(NotificationKind),
}

/// Returns whether the fleet sends notifications to customers. It does not if
/// `service.notifications` is off, as in a pilot, or on standby.
pub fn are_notifications_on(state: &State) -> bool {
    state.settings().get(settings::service::NOTIFICATIONS) == "on" && !state.hosts().is_standby()
}

/// Returns whether replies to notifications reach a person: the sender's address is outside the
/// fleet, or operators receive its mail.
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
    /// The left part of the Message-ID; see [`Notification::id`].
    pub id: String,
    pub variables: Variables,
    /// The migration that the notification is about, if any, for recording its delivery result.
    pub migration: Option<MigrationMail>,
}

impl Draft {
    /// Creates a draft for the customer `to`, from `facts` and the variables that all templates
    /// have.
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

    /// Renders the notification with the text `template`.
    fn fill(&self, template: &str) -> Result<Notification, TemplateError> {
        let (subject, body) = template::fill(template, &self.variables)?;
        let mut notification =
            Notification { subject, id: self.id.clone(), body, ..Default::default() };
        if let Variables { facts: KindVariables::Report(report), site_url, .. } = &self.variables {
            let Notification { subject, body, .. } = &notification;
            notification.html = Some(html::render(subject, body, site_url));
            notification.unsubscribe = Some(report.unsubscribe.clone()).filter(|it| !it.is_empty());
        }
        Ok(notification)
    }
}

impl Mailer {
    /// Renders and queues a notification to a customer. On success, it is on stable storage.
    ///
    /// # Errors
    ///
    /// Returns [`MailError::Off`] if notifications are off, [`MailError::Template`] if no template
    /// works, and otherwise the errors of `store_rendered`.
    pub async fn queue(
        &self,
        state: &State,
        to: &[Address],
        draft: &Draft,
    ) -> Result<(), MailError> {
        self.store(state, to, draft).await.map(|stored| self.deliveries.accept(stored))
    }

    /// Does the same, but leaves it to the caller to pass the notification to `deliveries`.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::queue`].
    pub async fn store(
        &self,
        state: &State,
        to: &[Address],
        draft: &Draft,
    ) -> Result<Queued, MailError> {
        if !are_notifications_on(state) {
            return Err(MailError::Off);
        }
        self.store_rendered(state, to, Some(draft), self.templates.notification(draft)?).await
    }

    /// Signs and stores a rendered notification, even if notifications are off. `draft` is its
    /// source, if it has one.
    ///
    /// # Errors
    ///
    /// Returns [`MailError::NoSender`] without a valid sender address, and [`MailError::Full`] or
    /// [`MailError::Spool`] if the spool cannot store the message.
    pub async fn store_rendered(
        &self,
        state: &State,
        to: &[Address],
        draft: Option<&Draft>,
        mut notification: Notification,
    ) -> Result<Queued, MailError> {
        let from = self.sender(state)?;
        // `mx.zone` is the same on all hosts, so a notification that is sent twice has the same
        // Message-ID.
        let domain = state.settings().get(settings::mx::ZONE).unwrap_or(from.domain());
        notification.id = format!("{}@{domain}", notification.id);
        let service = state.settings().get(settings::site::TITLE);
        if self.cluster.view().dkim_key().is_none()
            && let Err(error) = signing::create_key(&self.cluster, "node", None).await
        {
            tracing::warn!(%error, "cannot create the DKIM key");
        }
        let text = notification.render(service, &from, to, wall_time());
        let text = signing::sign_message(&self.cluster, &self.hostname, text);
        let smtputf8 = notification::needs_smtputf8(&from, to);
        let mut message = self.spool.begin(text.len() as u64)?;
        message.push(&text).await?;
        let customer = draft.map(|draft| state.customers().owner(&draft.variables.customer_id));
        let migration = draft.and_then(|draft| draft.migration.clone()).map(Box::new);
        let mut envelope =
            Envelope::for_generated(to, &self.hostname, wall_us(), text.is_ascii(), smtputf8)
                .with_owners(state, customer);
        envelope.origin.message_id = Some(format!("<{}>", notification.id));
        Ok(message.commit(Envelope { is_notification: true, migration, ..envelope }).await?)
    }

    /// Checks that a notification could be queued now. Call this before recording a rate-limited
    /// notification, so that a failure does not use up the allowance.
    ///
    /// # Errors
    ///
    /// Fails if the spool is full, notifications are off, or there is no valid sender address.
    pub fn check_can_queue(&self, state: &State) -> Result<(), MailError> {
        self.spool.begin(0)?;
        if !are_notifications_on(state) {
            return Err(MailError::Off);
        }
        self.sender(state).map(drop)
    }

    /// Returns the domains that the Message-ID of a notification can have, whichever host has sent it.
    pub fn id_domains(&self, state: &State) -> BTreeSet<String> {
        let address = state.settings().service_address();
        match state.settings().get(settings::mx::ZONE).or(address.as_deref().map(domain_of)) {
            Some(domain) => [domain.to_owned()].into(),
            None => state.hosts().iter().map(|host| host.outbound.hostname.clone()).collect(),
        }
    }

    /// Returns the sender of notifications: the service's address, or else `postmaster@` this host.
    ///
    /// # Errors
    ///
    /// Returns [`MailError::NoSender`] if neither address is valid.
    pub fn sender(&self, state: &State) -> Result<Address, MailError> {
        let address = state.settings().service_address().unwrap_or_default();
        let fallback = format!("postmaster@{}", self.hostname);
        let parsed = Address::parse(&address, true).or_else(|_| Address::parse(&fallback, true));
        parsed.map_err(|_| MailError::NoSender)
    }
}
