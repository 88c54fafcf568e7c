//! Mail to customers: from a template and its variables to the queue.

mod examples;
pub mod facts;
mod kind;
mod letter;
mod template;
#[cfg(test)]
mod tests;

use mxfleet_cluster::{Customer, State, domain_of, settings};

pub use self::examples::example;
use self::facts::{Facts, Variables};
pub use self::kind::LetterKind;
pub use self::letter::{Letter, paragraph};
pub use self::template::{TemplateError, check as check_template};
use crate::base::smtp::{Address, Envelope};
use crate::base::system::clock::{wall_ms, wall_us};
use crate::delivery::worker::QueueManager;
use crate::spool::{self, Spool, SpoolError};

/// Puts letters into this host's queue. Clones share it.
#[derive(Clone)]
pub struct Mailer {
    /// The queue on disk.
    pub spool: Spool,
    /// The queue in memory.
    pub deliveries: QueueManager,
    /// This host's name in SMTP.
    pub hostname: String,
}

/// Why a letter was not queued.
#[derive(Debug, thiserror::Error)]
pub enum MailError {
    /// There is no room.
    #[error("the spool is full")]
    Full(#[from] spool::Full),
    /// The disk failed.
    #[error(transparent)]
    Spool(#[from] SpoolError),
    /// Neither the setting nor the hostname makes an address.
    #[error("mail to customers has no sender; set service.address")]
    NoSender,
    /// An operator has switched letters off.
    #[error("the setting service.letters is off")]
    Off,
    /// Not even the built-in template works.
    #[error("the built-in template of the letter {} fails", .0.name())]
    Template(LetterKind),
}

/// Whether the fleet writes to customers at all. During a pilot, it does not.
pub fn are_letters_on(state: &State) -> bool {
    state.settings().get(settings::service::LETTERS) == "on"
}

/// Whether people read the replies to letters: their sender is an address outside the fleet, or
/// operators get the mail to it.
pub fn are_replies_read(state: &State) -> bool {
    let address = state.settings().get(settings::service::ADDRESS).unwrap_or_default();
    let domain = domain_of(address).to_ascii_lowercase();
    let is_ours = address.is_empty()
        || state.settings().service_domain() == Some(domain.as_str())
        || state.names().get(&domain).is_some();
    !is_ours || state.settings().operators().next().is_some()
}

/// A letter before its template is filled.
#[derive(Debug, Clone)]
pub struct Draft {
    pub kind: LetterKind,
    /// See [`Letter::id`].
    pub id: String,
    pub variables: Variables,
}

impl Draft {
    /// A letter to this customer.
    pub fn new(kind: LetterKind, id: String, state: &State, to: &Customer, facts: Facts) -> Self {
        let variables = Variables {
            customer: to.name.clone(),
            customer_id: to.id.clone(),
            service: state.settings().get(settings::site::TITLE).to_owned(),
            site_url: state.settings().get(settings::site::URL).unwrap_or_default().to_owned(),
            replies_are_read: are_replies_read(state),
            facts,
        };
        Self { kind, id, variables }
    }

    /// The letter that a template makes of it.
    pub fn fill(&self, template: &str) -> Result<Letter, TemplateError> {
        let (subject, body) = template::fill(template, &self.variables)?;
        Ok(Letter { subject, id: self.id.clone(), body })
    }

    /// The letter that is sent. If the operator's template fails, the built-in one is used: a
    /// letter in English is better than none.
    pub fn letter(&self, state: &State) -> Result<Letter, MailError> {
        match state.letters().get(self.kind.name()).map(|template| self.fill(template)) {
            Some(Ok(letter)) => return Ok(letter),
            // The reason may quote a login link.
            Some(Err(TemplateError { line, .. })) => tracing::warn!(
                letter = self.kind.name(),
                customer = self.variables.customer_id,
                line,
                "a template fails, so the built-in text is sent; `mxfleet letter preview` shows why"
            ),
            None => {}
        }
        self.fill(self.kind.built_in()).map_err(|_| MailError::Template(self.kind))
    }
}

impl Mailer {
    /// Queue a letter to a customer. When this returns `Ok`, it is on stable storage.
    pub async fn queue(
        &self,
        state: &State,
        to: &[Address],
        draft: &Draft,
    ) -> Result<(), MailError> {
        if !are_letters_on(state) {
            return Err(MailError::Off);
        }
        self.queue_as_is(state, to, draft.letter(state)?).await
    }

    /// The same for any text, and even during a pilot.
    pub async fn queue_as_is(
        &self,
        state: &State,
        to: &[Address],
        mut letter: Letter,
    ) -> Result<(), MailError> {
        let from = self.sender(state)?;
        // The zone is the same on all hosts, so a letter that is sent twice has the same ID.
        let domain = state.settings().get(settings::mx::ZONE).unwrap_or(from.domain());
        letter.id = format!("{}@{domain}", letter.id);
        let service = state.settings().get(settings::site::TITLE);
        let text = letter.render(service, &from, to, wall_ms());
        let smtputf8 = letter::needs_smtputf8(&from, to);
        let mut message = self.spool.begin(text.len() as u64)?;
        message.push(&text).await?;
        let envelope = Envelope::own(to, &self.hostname, wall_us(), text.is_ascii(), smtputf8);
        let queued = message.commit(Envelope { is_letter: true, ..envelope }).await?;
        self.deliveries.accept(queued);
        Ok(())
    }

    /// Fails if a letter could not be queued now. Letters that are limited in number are recorded
    /// first, and a record without a letter would use one up.
    pub fn check(&self, state: &State) -> Result<(), MailError> {
        self.spool.begin(0)?;
        if !are_letters_on(state) {
            return Err(MailError::Off);
        }
        self.sender(state).map(drop)
    }

    /// The sender of letters.
    pub fn sender(&self, state: &State) -> Result<Address, MailError> {
        let address = state.settings().get(settings::service::ADDRESS).unwrap_or_default();
        let fallback = format!("postmaster@{}", self.hostname);
        let parsed = Address::parse(address, true).or_else(|_| Address::parse(&fallback, true));
        parsed.map_err(|_| MailError::NoSender)
    }
}
