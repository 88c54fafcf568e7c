//! Passes mail to role addresses on to the operators: a copy by mail, an alert to the webhook, and
//! an acknowledgement to the author.
//!
//! The copy, the alert and the acknowledgement are spooled as generated messages before the
//! original counts as delivered. Their envelopes name the original, so that none is written twice
//! after a crash.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::authentication::signing::sign_message;
use mxfleet_base::config::Limits;
use mxfleet_base::smtp::dots::Unstuffer;
use mxfleet_base::smtp::{
    Address, Authentication, Enhanced, Envelope, Failure, Generated, GeneratedKind, OperatorMail,
    Reply, Role,
};
use mxfleet_base::store::{Presence, Store, Table};
use mxfleet_base::system::clock::{timestamp, wall_us};
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{UnixTime, settings};
use mxfleet_delivery::attempt::LoadedMessage;
use mxfleet_delivery::client::{Text, TextError};
use mxfleet_delivery::verdict::{DeferralScope, Reason, Verdict};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_reports::bounce::notify::Notifier;
use mxfleet_reports::trace::Trace;
use mxfleet_spool::{Draft, EntryId, Queued, SpoolError};

use super::acknowledgement::{self, Acknowledgement};
use super::alert::Alert;
use super::alerts::AlertLimiter;
use super::copy::OperatorCopy;
use super::lookup::{DiagnosticsLookup, ReceivedMessage};
use super::mail::{Mail, READ_BYTES_MAX};
use super::webhook::Webhook;

/// The minimum time between two automatic replies to one author (RFC 3834 section 2).
const ACKNOWLEDGEMENT_PAUSE: Duration = Duration::from_hours(24);

/// The handler that forwards this node's mail for role addresses to the operators.
pub struct Inbox {
    pub notifier: Arc<Notifier>,
    pub(super) webhook: Option<Webhook>,
    store: Store,
    limits: Arc<Limits>,
    alerts: AlertLimiter,
    lookup: DiagnosticsLookup,
}

/// A message that is being forwarded to the operators, with the facts gathered about it.
struct Forwarding<'a> {
    id: EntryId,
    message: &'a LoadedMessage,
    /// The indexes in the envelope of the recipients that are role addresses.
    recipients: &'a [u32],
    written_to: Vec<(Role, Address)>,
    operators: Vec<Address>,
    mail: Mail,
    authentication: Option<Authentication>,
    diagnostics: String,
}

/// A generated message that is not durable yet.
type DraftedMessage = (Draft, Envelope);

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
    /// Creates the inbox. Without a `webhook`, mail to `trouble@` raises no alerts.
    pub fn new(
        notifier: Arc<Notifier>,
        webhook: Option<Webhook>,
        store: Store,
        trace: Trace,
        limits: Arc<Limits>,
    ) -> Self {
        for role in Role::ALL {
            METRICS.operator_mail_received_total.with_label_values(&[role.as_str()]);
        }
        for part in [OperatorMail::Copy, OperatorMail::Alert, OperatorMail::Acknowledgement] {
            for result in ["delivered", "deferred", "failed"] {
                METRICS.operator_mail_attempts_total.with_label_values(&[part.as_str(), result]);
            }
        }
        let cluster = notifier.cluster.clone();
        let alerts = AlertLimiter::new(cluster.clone(), limits.webhook_alerts_max);
        let lookup = DiagnosticsLookup::new(cluster, trace, notifier.hostname.clone());
        Self { notifier, webhook, store, limits, alerts, lookup }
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
    /// resulting messages to `generated`, for the caller to queue.
    pub async fn forward(
        &self,
        queue: &QueueManager,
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
        if operators.is_empty() && !self.raises_alert(&written_to) {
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
        let authentication = self.notifier.authentication(message).await;
        let mut forwarding = Forwarding {
            id,
            message,
            recipients,
            written_to,
            operators,
            mail,
            authentication,
            diagnostics: String::new(),
        };
        let subject = ReceivedMessage {
            id,
            envelope: &message.envelope,
            author: forwarding.mail.author.as_ref(),
            authentication: forwarding.authentication.as_ref(),
            is_authentic: forwarding.is_authentic(),
        };
        forwarding.diagnostics = self.lookup.diagnostics(queue, subject).await;
        self.write(queue, &forwarding, generated).await
    }

    async fn write(
        &self,
        queue: &QueueManager,
        forwarding: &Forwarding<'_>,
        generated: &mut Vec<Queued>,
    ) -> Verdict {
        let raises_alert = self.raises_alert(&forwarding.written_to)
            && !self.is_written(forwarding, OperatorMail::Alert);
        let author = forwarding.mail.author.as_ref().filter(|_| forwarding.is_authentic());
        let slot = if raises_alert { self.alerts.reserve(author).await } else { None };
        if raises_alert && slot.is_none() && forwarding.operators.is_empty() {
            return defer("the limit of alerts per hour is reached (webhook_alerts_max)");
        }
        if let Err(error) = self.write_parts(forwarding, slot.is_some(), generated).await {
            return defer(&error.to_string());
        }
        self.notifier.generated.remove_operator_mail(forwarding.id);
        match (slot, forwarding.trouble()) {
            (Some(slot), _) => slot.keep(),
            (None, Some((_, to))) if raises_alert => {
                let hostname = &self.notifier.hostname;
                self.alerts.summarize_later(queue, hostname, forwarding.id, to.clone());
            }
            (None, _) => {}
        }
        let text = match forwarding.operators.len() {
            0 => "passed to the webhook".to_owned(),
            count => format!("passed to {count} operators"),
        };
        Verdict::Delivered { reply: Reply::new(250, Enhanced(2, 0, 0), text) }
    }

    /// Returns the operators' addresses, except for any that would lead back to this host.
    fn operators(&self) -> Vec<Address> {
        let view = self.notifier.cluster.view();
        let parsed = view.settings().operators().filter_map(|text| Address::parse(text, true).ok());
        parsed.filter(|address| !self.notifier.domains.contains(address.domain())).collect()
    }

    fn raises_alert(&self, written_to: &[(Role, Address)]) -> bool {
        let is_trouble = written_to.iter().any(|(role, _)| *role == Role::Trouble);
        is_trouble && self.webhook.is_some()
    }

    /// Spools the copy, the alert and the acknowledgement, unless they exist already. All are
    /// drafted before the first is committed, so that a full disk leaves nothing that would be
    /// written again.
    async fn write_parts(
        &self,
        forwarding: &Forwarding<'_>,
        with_alert: bool,
        generated: &mut Vec<Queued>,
    ) -> Result<(), ForwardError> {
        let mut parts = Vec::new();
        if !forwarding.operators.is_empty() && !self.is_written(forwarding, OperatorMail::Copy) {
            parts.push(self.draft_copy(forwarding).await?);
        }
        if with_alert {
            parts.push(self.draft_alert(forwarding).await?);
        }
        if !self.is_written(forwarding, OperatorMail::Acknowledgement) {
            parts.extend(self.draft_acknowledgement(forwarding).await?);
        }
        for (draft, envelope) in parts {
            let queued = draft.commit(envelope).await?;
            if let Some(part) = &queued.envelope.generated {
                self.notifier.generated.add(forwarding.id, part);
            }
            generated.push(queued);
        }
        Ok(())
    }

    async fn draft_copy(
        &self,
        forwarding: &Forwarding<'_>,
    ) -> Result<DraftedMessage, ForwardError> {
        let bytes = forwarding.message.stored_bytes();
        let mut left = self.limits.role_copy_bytes_max;
        let mut draft = self.begin(bytes.min(left as u64))?;
        let mut diagnostics = forwarding.diagnostics.clone();
        if bytes > left as u64 {
            let _ = write!(diagnostics, "\nThe first {left} of {bytes} bytes are attached.");
        }
        let boundary = format!("=_role_{:016x}{:016x}", random_u64(), random_u64());
        let copy = OperatorCopy {
            written_to: &forwarding.written_to,
            operators: &forwarding.operators,
            author: forwarding.mail.author.as_ref(),
            subject: &forwarding.mail.subject,
            diagnostics: &diagnostics,
            id: &draft.id().to_string(),
            host: &self.notifier.hostname,
            now_us: wall_us(),
            boundary: &boundary,
            smtputf8: forwarding.message.envelope.smtputf8
                || !forwarding.operators.iter().all(Address::is_ascii),
        };
        let head = copy.head();
        let mut is_ascii = head.is_ascii();
        draft.push(head.as_bytes()).await?;
        match forwarding.message.text() {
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
        draft.push(copy.closing_boundary().as_bytes()).await?;
        let to = forwarding.operators.iter();
        let envelope = self.envelope(to, is_ascii, copy.smtputf8);
        Ok((draft, forwarding.generated(OperatorMail::Copy, envelope)))
    }

    async fn draft_alert(
        &self,
        forwarding: &Forwarding<'_>,
    ) -> Result<DraftedMessage, ForwardError> {
        let to = forwarding.trouble().map(|(_, address)| address);
        let mut draft = self.begin(0)?;
        let alert = Alert {
            id: draft.id().to_string(),
            to: to.map(ToString::to_string).unwrap_or_default(),
            from: String::new(),
            authenticated: forwarding.is_authentic(),
            subject: String::new(),
            text: String::new(),
            queue_id: forwarding.id.to_string(),
            node: self.notifier.hostname.clone(),
            time: timestamp(UnixTime::from_us(forwarding.message.envelope.origin.received_at_us))
                .to_string(),
            diagnostics: forwarding.diagnostics.clone(),
        };
        let line = alert.with_mail(&forwarding.mail).line();
        draft.push(line.as_bytes()).await?;
        let envelope = self.envelope(to, line.is_ascii(), false);
        Ok((draft, forwarding.generated(OperatorMail::Alert, envelope)))
    }

    /// Drafts the automatic reply to the author, or returns `None` if no reply should be sent.
    async fn draft_acknowledgement(
        &self,
        forwarding: &Forwarding<'_>,
    ) -> Result<Option<DraftedMessage>, ForwardError> {
        let sender = forwarding.message.envelope.mail_from.as_ref();
        let found = forwarding.authentication.as_ref();
        let is_authentic =
            |sender: &Address| found.is_some_and(|found| found.confirms_sender(sender.domain()));
        let input = acknowledgement::AutoReplyInput {
            sender,
            mail: &forwarding.mail,
            is_authentic: sender.is_some_and(is_authentic),
            is_ours: sender.is_some_and(|sender| self.is_ours(sender, forwarding)),
        };
        let id = forwarding.id;
        if let Some(why) = acknowledgement::reason_not_to_reply(input) {
            tracing::debug!(%id, why, "not acknowledged");
            return Ok(None);
        }
        // Authors who also wrote to `trouble` must see that an alert was raised.
        let from = forwarding.trouble().or(forwarding.written_to.first());
        let (Some(to), Some((role, from))) = (sender, from) else { return Ok(None) };
        // The draft comes first, so that no reply is recorded as sent if the spool is full.
        let mut draft = self.begin(0)?;
        // The reply is recorded before it is sent, so that a crash loses it instead of duplicating
        // it.
        let author = to.as_str().to_lowercase();
        match self.store.add(Table::AutoReplies, &author, ACKNOWLEDGEMENT_PAUSE).await {
            Ok(Presence::Absent) => {}
            Ok(Presence::Present | Presence::Full) => return Ok(None),
            Err(error) => {
                tracing::warn!(%id, %error, "not acknowledged, because it cannot be recorded");
                return Ok(None);
            }
        }
        let view = self.notifier.cluster.view();
        let answer = Acknowledgement {
            from: (*role, from),
            to,
            mail: &forwarding.mail,
            about: &id.to_string(),
            id: &draft.id().to_string(),
            host: &self.notifier.hostname,
            now_us: wall_us(),
            site: view.settings().get(settings::site::URL).unwrap_or_default(),
        };
        let (text, smtputf8) = (answer.text(), answer.needs_smtputf8());
        let text = sign_message(&self.notifier.cluster, &self.notifier.hostname, text.into_bytes());
        draft.push(&text).await?;
        let envelope = self.envelope(std::iter::once(to), text.is_ascii(), smtputf8);
        Ok(Some((draft, forwarding.generated(OperatorMail::Acknowledgement, envelope))))
    }

    /// Returns whether a reply to `sender` would come back to the fleet, or would go to an
    /// operator.
    fn is_ours(&self, sender: &Address, forwarding: &Forwarding<'_>) -> bool {
        let is_operator =
            forwarding.operators.iter().any(|operator| operator.is_same_mailbox(sender));
        self.notifier.domains.contains(sender.domain()) || is_operator
    }

    fn begin(&self, bytes: u64) -> Result<Draft, ForwardError> {
        self.notifier.spool.begin(bytes).map_err(|_| ForwardError::Full)
    }

    fn envelope<'a>(
        &self,
        to: impl IntoIterator<Item = &'a Address>,
        is_ascii: bool,
        smtputf8: bool,
    ) -> Envelope {
        Envelope::for_generated(to, &self.notifier.hostname, wall_us(), is_ascii, smtputf8)
            .with_owners(&self.notifier.cluster.view(), None)
    }

    fn is_written(&self, forwarding: &Forwarding<'_>, part: OperatorMail) -> bool {
        let (id, kind) = (forwarding.id, GeneratedKind::Role(part));
        let is_written = |recipient: &u32| self.notifier.generated.contains(id, kind, *recipient);
        forwarding.recipients.iter().all(is_written)
    }
}

impl Forwarding<'_> {
    fn generated(&self, part: OperatorMail, envelope: Envelope) -> Envelope {
        let (kind, recipients) = (GeneratedKind::Role(part), self.recipients.to_vec());
        let generated = Generated { kind, id: self.id.to_string(), recipients };
        Envelope { generated: Some(generated), ..envelope }
    }

    /// Returns the `trouble@` address that the message was sent to, if any.
    fn trouble(&self) -> Option<&(Role, Address)> {
        self.written_to.iter().find(|(role, _)| *role == Role::Trouble)
    }

    /// Returns whether SPF or DKIM confirms the author's domain.
    fn is_authentic(&self) -> bool {
        let sender = self.message.envelope.mail_from.as_ref().map_or("", Address::domain);
        let found = self.authentication.as_ref();
        let author = self.mail.author.as_ref();
        author.is_some_and(|author| {
            found.is_some_and(|found| found.confirms_author(author.domain(), sender))
        })
    }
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

pub(super) fn defer(text: &str) -> Verdict {
    Verdict::Retry {
        scope: DeferralScope::Message,
        failure: Failure::local(Enhanced(4, 3, 5), text),
    }
}
