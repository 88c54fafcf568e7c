//! Mail to customers: from a letter's text to the queue.

mod letter;

use mxfleet_cluster::{State, domain_of, settings};

pub use self::letter::{Letter, moment, paragraph};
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

/// The end of every letter: how to reply, who wrote it, and where to check that it is genuine.
fn closing(state: &State) -> String {
    let reply = match are_replies_read(state) {
        true => "If you have questions, reply to this message.\n\n",
        false => "",
    };
    let title = state.settings().get(settings::site::TITLE);
    let url = state.settings().get(settings::site::URL);
    let status = url.map(|url| format!("Status page: {url}\n")).unwrap_or_default();
    format!("\n\n{reply}{title}\n{status}")
}

impl Mailer {
    /// Queue a letter. When this returns `Ok`, it is on stable storage.
    pub async fn queue(
        &self,
        state: &State,
        to: &[Address],
        mut letter: Letter,
    ) -> Result<(), MailError> {
        let from = self.sender(state)?;
        letter.body.push_str(&closing(state));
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
        self.sender(state).map(drop)
    }

    fn sender(&self, state: &State) -> Result<Address, MailError> {
        if !are_letters_on(state) {
            return Err(MailError::Off);
        }
        let address = state.settings().get(settings::service::ADDRESS).unwrap_or_default();
        let fallback = format!("postmaster@{}", self.hostname);
        let parsed = Address::parse(address, true).or_else(|_| Address::parse(&fallback, true));
        parsed.map_err(|_| MailError::NoSender)
    }
}
