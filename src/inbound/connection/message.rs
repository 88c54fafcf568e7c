//! Passes a message from the socket to the spool.

use std::io;

use futures_util::future::BoxFuture;
use mxfleet_base::authentication::{Authenticator, Client};
use mxfleet_base::smtp::canned::{self, Canned};
use mxfleet_base::smtp::dots::{Framing, Unstuffer};
use mxfleet_base::smtp::{Authentication, Recipient};
use mxfleet_base::system::clock;
use tokio::time::Instant;

use super::Inbound;
use super::filtered::FilteredMessage;
use super::intake::{Draft, Intake};
use super::original::OriginalText;
use crate::filter::{ArrivedMessage, PieceReader, RereadableText, Screening};
use crate::policy::IncomingMessage;
use crate::session::{IncomingEnvelope, OwnFields, Text};

/// A message being received.
pub(super) struct Message<D> {
    pub(super) text: Text,
    pub(super) incoming: Box<IncomingEnvelope>,
    /// The client's name in the Received field.
    client_name: Option<String>,
    /// Whether the Received field has been written to the draft.
    has_begun: bool,
    /// The deadline by which the client must send more of the text. Progress extends it.
    pub(super) due: Instant,
    /// The message's draft in the spool, or `None` once the message is going to be rejected.
    draft: Option<D>,
    /// Counts the text for the customers' shares of the spool.
    share: Option<IncomingMessage>,
    /// Input for SPF and DKIM, collected only if the result matters.
    evidence: Option<Box<OriginalText>>,
    /// The size of the stored text, for filters.
    size: Option<SizeCounter>,
}

/// Counts the bytes of a message text, excluding dot-stuffing.
#[derive(Default)]
struct SizeCounter {
    dots: Unstuffer,
    bytes: u64,
}

/// Why a message was not accepted.
pub(super) enum NotAccepted<D> {
    /// The message is rejected with a fixed reply.
    Rejected(Canned),
    /// A filter has rejected the message.
    Filtered(Box<FilteredMessage<D>>),
}

impl<D> From<Canned> for NotAccepted<D> {
    fn from(reply: Canned) -> Self {
        Self::Rejected(reply)
    }
}

/// Lets filters read the text of a draft in the spool.
struct DraftText<'a, D>(&'a mut D);

impl<D: Draft> RereadableText for DraftText<'_, D> {
    fn open(&mut self) -> BoxFuture<'_, io::Result<Box<dyn PieceReader>>> {
        Box::pin(self.0.text())
    }
}

impl<D: Draft> Message<D> {
    /// Begins a new message in the spool, or returns the reply for a full spool.
    pub(super) fn open<I: Intake<Draft = D>>(
        inbound: &Inbound<I>,
        incoming: Box<IncomingEnvelope>,
        framing: Framing,
        due: Instant,
    ) -> Result<Self, Canned> {
        let server = &inbound.server;
        let declared = incoming.declared_bytes();
        let draft = inbound.intake.begin(declared).map_err(|_| canned::SPOOL_FULL)?;
        let evidence =
            inbound.authenticator.begin_on_arrival(incoming.sender(), incoming.recipients());
        // The first recipient stands for all, because RCPT defers one whose domain has another
        // limit.
        let of_domain = incoming.recipients().first().and_then(|to| inbound.policy.bytes_max(to));
        let bytes_max = inbound.policy.message_bytes_max().min(of_domain.unwrap_or(u64::MAX));
        let own = own_fields(inbound, incoming.recipients());
        Ok(Self {
            text: Text::new(server, incoming.ip(), framing, own, bytes_max),
            client_name: None,
            has_begun: false,
            due,
            draft: Some(draft),
            share: Some(inbound.shares.begin_message(incoming.ip(), incoming.recipients())),
            evidence: evidence.map(|found| Box::new(OriginalText::new(found, inbound.limits()))),
            size: inbound.filters.checks_text().then(SizeCounter::default),
            incoming,
        })
    }

    /// Writes the Received field, once. Filters behind this relay see the client's name only there.
    /// The call is made with the first piece of text, which nearly always holds the whole header,
    /// so that the name is looked up together with the DNS records that the header needs.
    async fn write_received_field<I: Intake>(&mut self, inbound: &Inbound<I>) {
        if self.has_begun {
            return;
        }
        let Some(id) = self.draft.as_ref().map(D::id) else { return };
        let incoming = &self.incoming;
        if let Some(original) = &mut self.evidence {
            let (client, sender) =
                (Client { ip: incoming.ip(), helo: incoming.helo() }, incoming.sender().as_ref());
            // The future is boxed because it is large and few sessions need it at the same time.
            self.client_name = Box::pin(inbound.authenticator.resolve_client_and_prefetch(
                &mut original.evidence,
                client,
                sender,
            ))
            .await;
        }
        let (hostname, name) = (inbound.server.hostname(), self.client_name.as_deref());
        let trace = incoming.received_field(hostname, name, &id, clock::wall_us());
        // A relay must add this field at the top of the message (RFC 5321 section 4.4).
        self.push(trace.as_bytes()).await;
        self.has_begun = true;
    }

    /// Stores a piece of text, unless the message is going to be rejected. `nuls` lists the
    /// positions at which the piece had NUL bytes.
    pub(super) async fn store_piece<I: Intake>(
        &mut self,
        inbound: &Inbound<I>,
        piece: &[u8],
        nuls: &[usize],
    ) {
        // The text is normalized even after a fault, so that the reply does not depend on how the
        // text is split into pieces.
        let (header, body) = self.text.normalize(piece);
        if self.text.fault().is_some() {
            (self.draft, self.share, self.evidence) = (None, None, None);
            return;
        }
        if let Some(Err(fault)) = self.share.as_mut().map(|share| share.grow(piece.len())) {
            self.text.fail(fault);
            (self.draft, self.share, self.evidence) = (None, None, None);
            return;
        }
        // DKIM is checked against the text as it arrived, because normalizing may break a
        // signature.
        if let Some(evidence) = &mut self.evidence {
            evidence.push(piece, nuls);
        }
        self.write_received_field(inbound).await;
        self.push(&header).await;
        self.push(body).await;
    }

    async fn push(&mut self, text: &[u8]) {
        if let Some(SizeCounter { dots, bytes }) = &mut self.size {
            let mut rest = text;
            while let Some(part) = dots.next(&mut rest) {
                *bytes += part.len() as u64;
            }
        }
        if !text.is_empty()
            && let Some(draft) = &mut self.draft
            && draft.push(text).await.is_err()
        {
            self.text.fail(canned::NOT_STORED);
            self.draft = None;
        }
    }

    /// Authenticates, filters and stores the complete message, or returns why it is rejected.
    pub(super) async fn commit<I: Intake>(
        mut self,
        inbound: &Inbound<I>,
        screening: Screening,
    ) -> Result<Stored<D::Queued>, NotAccepted<D>> {
        let rest = self.text.finish();
        self.push(&rest).await;
        if let Some(fault) = self.text.fault() {
            return Err(fault.into());
        }
        let authentication = self.authenticate(&inbound.authenticator).await;
        let mut draft = self.draft.take().ok_or(canned::NOT_STORED)?;
        let id = draft.id().to_string();
        let (bytes, started) = (self.text.bytes(), self.incoming.started());
        let fields = self.text.header_fields();
        let mut envelope = self.incoming.take_envelope(clock::wall_us(), fields, authentication);
        envelope.origin.name = self.client_name;
        // An overloaded host spends no disk time on mail that it rejects.
        let may_quarantine = !inbound.admission.is_overloaded();
        let mut new_text = None;
        let arrived = ArrivedMessage {
            id: &id,
            envelope: &mut envelope,
            text: &mut DraftText(&mut draft),
            bytes: self.size.map(|size| size.bytes),
            may_quarantine,
            new_text: &mut new_text,
        };
        let verdict = inbound.filters.check_message(screening, arrived).await;
        if let Some(text) = new_text
            && (verdict.is_ok() || envelope.quarantined.is_some())
        {
            draft = replace_text(draft, text).await?;
        }
        if let Err(refusal) = verdict {
            let filtered = FilteredMessage { draft, envelope, bytes, refusal };
            return Err(NotAccepted::Filtered(Box::new(filtered)));
        }
        // With the 250 that follows, the fleet is responsible for the message (RFC 5321 section
        // 6.1).
        let queued = draft.commit(envelope).await.map_err(|_| canned::NOT_STORED)?;
        Ok(Stored { queued, id, bytes, started })
    }

    async fn authenticate(&mut self, authenticator: &Authenticator) -> Option<Authentication> {
        let incoming = &self.incoming;
        let Some(evidence) = self.evidence.take().map(|original| original.finish()) else {
            return authenticator.unchecked_result(incoming.recipients());
        };
        let client = Client { ip: incoming.ip(), helo: incoming.helo() };
        // The future is boxed because it is large and few sessions need it at the same time.
        Some(Box::pin(authenticator.check(evidence, client, incoming.sender().as_ref())).await)
    }
}

/// Returns the header fields that only the fleet may write in a message to these recipients.
fn own_fields<I: Intake>(inbound: &Inbound<I>, recipients: &[Recipient]) -> OwnFields {
    let view = inbound.policy.state();
    let is_filtered = recipients.iter().any(|to| view.is_filtered(to.address.domain()));
    OwnFields::new(view.authserv_ids(), inbound.server.hostname(), is_filtered)
}

/// Replaces the text of `draft` with the text that filters have changed.
async fn replace_text<D: Draft>(draft: D, mut text: Box<dyn PieceReader>) -> Result<D, Canned> {
    let mut draft = draft.restart();
    while let Some(piece) = text.next().await.map_err(|_| canned::NOT_STORED)? {
        draft.push(&piece).await.map_err(|_| canned::NOT_STORED)?;
    }
    Ok(draft)
}

/// A message that is committed to the spool, with the data for its reply and metrics.
pub(super) struct Stored<Q> {
    pub(super) queued: Q,
    pub(super) id: String,
    pub(super) bytes: u64,
    /// When MAIL was accepted.
    pub(super) started: std::time::Instant,
}
