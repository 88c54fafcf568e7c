//! Forwards mail for role addresses to the operators.
//!
//! The operators' copy is spooled as a generated message before the original counts as delivered.
//! Its envelope names the original, so that it is not written twice after a crash.

use std::fmt::Write as _;
use std::sync::Arc;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::dots::Unstuffer;
use mxfleet_base::smtp::{
    Address, Enhanced, Envelope, Failure, Generated, GeneratedKind, Reply, Role,
};
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::attempt::LoadedMessage;
use mxfleet_delivery::client::{Text, TextError};
use mxfleet_delivery::verdict::{DeferralScope, Reason, Verdict};
use mxfleet_reports::bounce::notify::Notifier;
use mxfleet_spool::{Draft, EntryId, Queued, SpoolError};

use super::copy::OperatorCopy;
use super::mail::{Mail, READ_BYTES_MAX};

/// The handler that forwards this node's mail for role addresses to the operators.
pub struct Inbox {
    pub notifier: Arc<Notifier>,
    limits: Arc<Limits>,
}

/// A message that is being forwarded to the operators.
struct Forwarding<'a> {
    id: EntryId,
    message: &'a LoadedMessage,
    /// The indexes in the envelope of the recipients that are role addresses.
    recipients: &'a [u32],
    written_to: Vec<(Role, Address)>,
    operators: Vec<Address>,
    mail: Mail,
}

/// Why a message cannot be forwarded to the operators now.
#[derive(Debug, thiserror::Error)]
enum ForwardError {
    #[error("the spool is full")]
    Full,
    #[error(transparent)]
    Spool(#[from] SpoolError),
    #[error("cannot read the message: {0}")]
    Text(#[from] TextError),
}

impl Inbox {
    /// Creates the inbox. Its metrics start at zero, so that Prometheus sees their first increase.
    pub fn new(notifier: Arc<Notifier>, limits: Arc<Limits>) -> Self {
        for role in Role::ALL {
            METRICS.operator_mail_received_total.with_label_values(&[role.as_str()]);
        }
        for outcome in ["delivered", "deferred", "failed"] {
            METRICS.operator_mail_attempts_total.with_label_values(&[outcome]);
        }
        Self { notifier, limits }
    }

    /// Counts the role addresses among a new message's recipients in the metrics.
    pub fn count(&self, envelope: &Envelope) {
        if envelope.is_generated() {
            return;
        }
        for recipient in &envelope.recipients {
            if let Some(role) = Role::of(&recipient.address)
                && self.notifier.domains.contains_recipient(recipient)
            {
                METRICS.operator_mail_received_total.with_label_values(&[role.as_str()]).inc();
            }
        }
    }

    /// Forwards a message for the role addresses `recipients` to the operators. Appends the
    /// copy to `generated`, for the caller to queue.
    pub async fn forward(
        &self,
        id: EntryId,
        message: &LoadedMessage,
        recipients: &[u32],
        generated: &mut Vec<Queued>,
    ) -> Verdict {
        let written_to: Vec<(Role, Address)> = recipients
            .iter()
            .filter_map(|index| message.envelope.recipients.get(*index as usize))
            .filter_map(|to| Some((Role::of(&to.address)?, to.address.clone())))
            .collect();
        let operators = self.operators();
        if operators.is_empty() {
            return defer("there are no operators to read this message: set service.operators");
        }
        let (mut beginning, mut dots) = (Vec::new(), Unstuffer::default());
        let read = message.read(READ_BYTES_MAX, |mut piece| {
            while let Some(part) = dots.next(&mut piece) {
                beginning.extend_from_slice(part);
            }
        });
        if let Err(error) = read.await {
            return defer(&format!("cannot read the message: {error}"));
        }
        let mail = Mail::read(&beginning);
        if mail.was_delivered_to(written_to.iter().map(|(_, address)| address)) {
            let failure =
                Failure::local(Enhanced(5, 4, 6), "mail loop: the operators' copy came back");
            return Verdict::Fail { reason: Reason::Loop, failure };
        }
        let text = format!("passed to {} operators", operators.len());
        let forwarding = Forwarding { id, message, recipients, written_to, operators, mail };
        if !self.is_written(&forwarding) {
            match self.store_copy(&forwarding).await {
                Ok(copy) => generated.push(copy),
                Err(error) => return defer(&error.to_string()),
            }
        }
        Verdict::Delivered { reply: Reply::new(250, Enhanced(2, 0, 0), text) }
    }

    /// Returns the operators' addresses, except for any that would lead back to this host.
    fn operators(&self) -> Vec<Address> {
        let view = self.notifier.cluster.view();
        let parsed = view.settings().operators().filter_map(|text| Address::parse(text, true).ok());
        parsed.filter(|address| !self.notifier.domains.contains(address.domain())).collect()
    }

    /// Returns whether the copy was stored before a crash.
    fn is_written(&self, forwarding: &Forwarding<'_>) -> bool {
        let is_written = |recipient: &u32| {
            self.notifier.generated.contains(forwarding.id, GeneratedKind::OperatorCopy, *recipient)
        };
        forwarding.recipients.iter().all(is_written)
    }

    /// Writes the operators' copy to the spool, and waits until it is on stable storage.
    async fn store_copy(&self, forwarding: &Forwarding<'_>) -> Result<Queued, ForwardError> {
        let Forwarding { id, message, operators, .. } = forwarding;
        let host = &self.notifier.hostname;
        let (bytes, bytes_max) = (message.stored_bytes(), self.limits.role_copy_bytes_max);
        let draft = self.notifier.spool.begin(bytes.min(bytes_max as u64));
        let mut draft = draft.map_err(|_| ForwardError::Full)?;
        let mut preface =
            format!("{host} received the attached message as {id}. Its author may be forged.");
        if bytes > bytes_max as u64 {
            let _ = write!(preface, "\nThe first {bytes_max} of {bytes} bytes are attached.");
        }
        let boundary = format!("=_role_{:016x}{:016x}", random_u64(), random_u64());
        let copy = OperatorCopy {
            written_to: &forwarding.written_to,
            operators,
            author: forwarding.mail.author.as_ref(),
            subject: &forwarding.mail.subject,
            preface: &preface,
            id: &draft.id().to_string(),
            host,
            now_us: wall_us(),
            boundary: &boundary,
            smtputf8: message.envelope.smtputf8 || !operators.iter().all(Address::is_ascii),
        };
        let head = copy.head();
        draft.push(head.as_bytes()).await?;
        let is_ascii = attach(&mut draft, message, bytes_max).await? && head.is_ascii();
        draft.push(copy.closing_boundary().as_bytes()).await?;

        let envelope = Envelope::for_generated(operators, host, wall_us(), is_ascii, copy.smtputf8)
            .with_owners(&self.notifier.cluster.view(), None);
        let generated = Generated {
            kind: GeneratedKind::OperatorCopy,
            id: id.to_string(),
            recipients: forwarding.recipients.to_vec(),
        };
        Ok(draft.commit(Envelope { generated: Some(generated), ..envelope }).await?)
    }
}

/// Appends at most `bytes_max` of the text of `message` to `draft`. Returns whether all that it has
/// appended is ASCII.
async fn attach(
    draft: &mut Draft,
    message: &LoadedMessage,
    bytes_max: usize,
) -> Result<bool, ForwardError> {
    let (mut left, mut is_ascii) = (bytes_max, true);
    match message.text() {
        Text::Whole(text) => {
            let text = take_prefix(&text, &mut left);
            is_ascii &= text.is_ascii();
            draft.push(text).await?;
        }
        Text::Pieces(mut pieces) => {
            while left > 0
                && let Some(piece) = pieces.next_piece().await?
            {
                let piece = take_prefix(&piece, &mut left);
                is_ascii &= piece.is_ascii();
                draft.push(piece).await?;
            }
        }
    }
    Ok(is_ascii)
}

/// Returns the prefix of `piece` that fits in `left` bytes, and reduces `left`. A truncated piece
/// ends with a complete line if possible, and never between CR and LF.
fn take_prefix<'a>(piece: &'a [u8], left: &mut usize) -> &'a [u8] {
    if piece.len() <= *left {
        *left -= piece.len();
        return piece;
    }
    let cut = &piece[..std::mem::take(left)];
    match memchr::memrchr(b'\n', cut) {
        Some(end) => &cut[..=end],
        None => cut.strip_suffix(b"\r").unwrap_or(cut),
    }
}

fn defer(text: &str) -> Verdict {
    Verdict::Retry {
        scope: DeferralScope::Message,
        failure: Failure::local(Enhanced(4, 3, 5), text),
    }
}
