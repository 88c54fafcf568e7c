//! Passes a complete message through the milters and Rspamd. Each filter sees the changes of the
//! earlier ones.

use std::time::{Duration, Instant};

use mxfleet_base::share::Party;
use mxfleet_base::smtp::{Enhanced, Envelope, Recipient, Reply};
use mxfleet_state::settings::{FilterKind, FilterMode};
use mxfleet_state::{State, settings};

use super::body::BodyBuilder;
use super::breaker::{CheckResult, Failure};
use super::edit::{Changes, Edit};
use super::envelope::{self, EnvelopeEdit};
use super::milter::{Modifications, Request, Verdict};
use super::rspamd::{Action, Metadata, Report, Scan};
use super::rules::{self, Rules, SpamStatus};
use super::screening::{Milters, Objection, Screening};
use super::text::{PieceReader, RereadableText, Text};
use super::{Filters, Refusal, command_timeout, dmarc, is_customer_recipient, unreadable};

/// By how many bytes a new body may exceed `smtp.message_size_max`, so that the largest message
/// can still get a footer.
const GROWTH_BYTES_MAX: u64 = 4 << 20;

/// A message whose text has arrived completely, as input for the filters.
pub struct ArrivedMessage<'a> {
    /// The message's queue ID.
    pub id: &'a str,
    /// The message's envelope, which filters may change, and which holds the header fields that
    /// they add.
    pub envelope: &'a mut Envelope,
    /// The message's text, which begins with our Received field.
    pub text: &'a mut dyn RereadableText,
    /// The size of the text without dot-stuffing, or `None` if [`Filters::checks_text`] was false
    /// when the message began.
    pub bytes: Option<u64>,
    /// Whether the host has the time to prepare the message for the quarantine, if it is rejected.
    pub may_quarantine: bool,
    /// Receives the text if a filter has changed it, whether or not the message is accepted.
    pub new_text: &'a mut Option<Box<dyn PieceReader>>,
}

/// A message on its way through the filters.
struct Chain<'a> {
    filters: &'a Filters,
    state: &'a State,
    rules: Rules,
    /// All filters share `filter.timeout`, so that the client gets a reply before it gives up.
    deadline: Instant,
    id: &'a str,
    envelope: &'a mut Envelope,
    text: Text<'a>,
    objection: &'a mut Objection,
}

/// One stage of the filter chain that reads the message text.
enum Stage<'a> {
    Milters(Box<Milters>),
    Rspamd(&'a str),
}

impl<'a> Stage<'a> {
    fn of(kind: FilterKind, state: &'a State, screening: &mut Screening) -> Option<Self> {
        match kind {
            FilterKind::Milter => screening.milters.take().map(Self::Milters),
            FilterKind::Rspamd => state.settings().get(settings::filter::RSPAMD).map(Self::Rspamd),
            FilterKind::DnsList
            | FilterKind::BlockedSender
            | FilterKind::FleetBlockedSender
            | FilterKind::FleetBlockedClient
            | FilterKind::SenderDomain
            | FilterKind::Dmarc
            | FilterKind::FilterRules => None,
        }
    }
}

impl Filters {
    /// Filters a message before it is accepted.
    ///
    /// # Errors
    ///
    /// Returns the refusal for the client if a sender rule, DMARC, a milter or Rspamd rejects or
    /// defers the message. The refusal is temporary if the text cannot be read, or if a filter
    /// fails and may not be skipped. If the message belongs in the quarantine, its envelope then
    /// has the description.
    pub async fn check_message(
        &self,
        mut screening: Screening,
        mut arrived: ArrivedMessage<'_>,
    ) -> Result<(), Refusal> {
        let Some(mut rules) = screening.rules else { return Ok(()) };
        // Without the box, this future would add 11 KB to each session.
        Box::pin(async move {
            let (screening, arrived) = (&mut screening, &mut arrived);
            let checked = match self.check_senders(&mut rules, screening, arrived).await {
                Ok(()) => self.run_chain(rules, screening, arrived).await,
                Err(refusal) => Err(refusal),
            };
            if let Err(refusal) = &checked {
                self.prepare_quarantine(refusal, rules, screening, arrived).await;
            }
            checked
        })
        .await
    }

    /// Applies the rules about the From field and DMARC, which also decide whether a rule allows
    /// the message.
    async fn check_senders(
        &self,
        rules: &mut Rules,
        screening: &mut Screening,
        ArrivedMessage { id, envelope, text, .. }: &mut ArrivedMessage<'_>,
    ) -> Result<(), Refusal> {
        let state = self.view.state();
        envelope.filter_notes.extend(screening.rule_note.take());
        let checked =
            screening.authors.check(&state, id, envelope, *text).await.and_then(|is_allowed| {
                rules.is_allowed |= is_allowed;
                dmarc::apply(rules, &state, envelope)
            });
        // All customers among the recipients see the notes, which reveal the rules of one.
        if envelope.recipients.windows(2).any(|pair| pair[0].owner != pair[1].owner) {
            envelope.filter_notes.clear();
        }
        checked
    }

    pub(super) async fn run_chain(
        &self,
        rules: Rules,
        screening: &mut Screening,
        ArrivedMessage { id, envelope, text, bytes, new_text, .. }: &mut ArrivedMessage<'_>,
    ) -> Result<(), Refusal> {
        let state = self.view.state();
        // Mail for no customer's domain goes to the operators, who must receive even reports of
        // spam.
        if rules.mode == FilterMode::Off
            || !envelope.recipients.iter().any(|to| is_customer_recipient(&state, to))
        {
            return Ok(());
        }
        if rules.marks_listed()
            && let Some(client) = envelope.origin.ip
            && let Some(why) = self.listing_reason(screening, &state, client).await
        {
            rules::mark_as_spam(&mut envelope.filter_fields, why);
        }
        let readers: Vec<_> = FilterKind::ALL
            .iter()
            .filter_map(|kind| Some((*kind, Stage::of(*kind, &state, screening)?)))
            .collect();
        let (Some(bytes), Some(&(check, _))) = (*bytes, readers.first()) else { return Ok(()) };
        let unreadable = |error| unreadable(id, check, &error);
        let text = Text::read(*text, bytes).await.map_err(unreadable)?;
        let deadline = Instant::now() + state.settings().get(settings::filter::TIMEOUT);
        let (filters, state, objection) = (self, &*state, &mut screening.objection);
        let mut chain = Chain { filters, state, rules, deadline, id, envelope, text, objection };
        let mut verdict = Ok(());
        for (_, stage) in readers {
            verdict = match stage {
                _ if verdict.is_err() => break,
                Stage::Milters(milters) => chain.ask_milters(*milters).await,
                Stage::Rspamd(url) => chain.ask_rspamd(url).await,
            };
        }
        // The quarantine keeps the changes too, because a filter may have removed something harmful.
        (chain.envelope.insertions, **new_text) = chain.text.finish().await.map_err(unreadable)?;
        verdict
    }
}

impl Chain<'_> {
    /// Returns the timeout for the next filter. Even the last filter gets at least the command
    /// timeout, since less would make it fail its health test.
    fn next_timeout(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).max(command_timeout(self.state))
    }

    fn new_body(&self) -> BodyBuilder {
        let memory = self.filters.body_memory.portion(Party::of_origin(self.envelope));
        let bytes_max = self.state.settings().get(settings::smtp::MESSAGE_SIZE_MAX);
        BodyBuilder::new(memory, bytes_max + GROWTH_BYTES_MAX)
    }

    fn apply(&mut self, edits: Vec<Edit>, body: BodyBuilder) {
        self.text.header.apply(edits);
        if let Some(body) = body.finish() {
            self.text.replace_body(body);
        }
    }

    /// Defers a message that `filter` has not checked, unless the domain wants it anyway.
    fn handle_failure(&mut self, filter: FilterKind, failure: Failure) -> Result<(), Refusal> {
        *self.objection = Objection::Malware;
        self.rules.handle_failure(filter, failure, &mut self.envelope.filter_fields)
    }

    /// Passes the message through each milter. A milter may have found malware, so its rejection is
    /// never softened to a spam mark.
    async fn ask_milters(&mut self, Milters { opening, sessions }: Milters) -> Result<(), Refusal> {
        // Every milter sees the original recipients, which it got at RCPT, as in Postfix.
        let recipients =
            self.envelope.recipients.iter().filter(|to| is_customer_recipient(self.state, to));
        let recipients: Vec<Recipient> = recipients.cloned().collect();
        let mut edits = Vec::new();
        for mut session in sessions {
            self.text.header.set_own(&self.envelope.own_fields());
            let mut ending = Modifications { changes: Changes::default(), body: self.new_body() };
            let wait = self.next_timeout();
            let request = Request {
                state: self.state,
                opening: &opening,
                id: self.id,
                recipients: &recipients,
                text: &mut self.text,
                ending: &mut ending,
            };
            match session.check_message(request, wait).await {
                Ok(Verdict::Accept) => {
                    self.apply(ending.changes.header, ending.body);
                    edits.extend(ending.changes.envelope);
                }
                Ok(Verdict::Refuse(reply)) => {
                    *self.objection = Objection::Malware;
                    return Err(Refusal { reply, check: FilterKind::Milter });
                }
                Err(failure) => self.handle_failure(FilterKind::Milter, failure)?,
            }
        }
        self.change_envelope(FilterKind::Milter, edits)
    }

    async fn ask_rspamd(&mut self, url: &str) -> Result<(), Refusal> {
        let Self { filters, state, rules, id, .. } = *self;
        let (wait, mut body) = (self.next_timeout(), self.new_body());
        let client_name = match self.envelope.origin.ip {
            Some(client) => filters.client_name(client).await,
            None => None,
        };
        self.text.header.set_own(&self.envelope.own_fields());
        let (hostname, client_name) = (&*filters.hostname, client_name.as_deref());
        let about = Metadata { hostname, client_name, id, envelope: self.envelope };
        let ask = async {
            let mut report = filters.rspamd.check(url, about, &mut self.text, &mut body).await?;
            // An invalid change is a failure, unless the message is refused anyway.
            if rules.outcome(&report).is_ok() {
                let changes = report.changes?;
                envelope::check(&changes.envelope, state)?;
                report.changes = Ok(changes);
            }
            Ok(report)
        };
        match filters.rspamd_breaker().run(wait, || filters.rspamd.test(url), ask).await {
            Ok(report) => self.obey_rspamd(report, body),
            Err(failure) => self.handle_failure(FilterKind::Rspamd, failure),
        }
    }

    fn obey_rspamd(&mut self, report: Report, body: BodyBuilder) -> Result<(), Refusal> {
        let (check, fits) = (FilterKind::Rspamd, body.check_size());
        let outcome = fits.clone().and_then(|()| self.rules.outcome(&report));
        let Report { action, score, is_forced, scan, changes, .. } = report;
        self.envelope.spam_score = Some(score);
        if scan != Scan::Clean || changes.is_err() || fits.is_err() {
            *self.objection = Objection::Malware;
        } else if is_forced {
            *self.objection = Objection::Forced.max(*self.objection);
        }
        self.filters.rspamd_breaker().count(match &outcome {
            Ok(_) if scan == Scan::Failed => CheckResult::Failed,
            Ok(SpamStatus::Clean) => CheckResult::Accept,
            Ok(SpamStatus::Spam) => CheckResult::Tag,
            Err(reply) if reply.is_transient() => CheckResult::Defer,
            Err(_) => CheckResult::Reject,
        });
        let mut changes = changes.unwrap_or_default();
        // A rule, the domain's own scores or a release may overrule Rspamd's verdict.
        if action != Action::Accept && outcome != Ok(SpamStatus::Spam) {
            changes.header.retain(|edit| !edit.reports_spam());
        }
        if fits.is_ok() {
            self.apply(changes.header, body);
        }
        let status = outcome.map_err(|reply| Refusal { reply, check })?;
        if scan == Scan::Failed {
            tracing::warn!("a virus scanner of Rspamd has failed on the message {}", self.id);
            self.handle_failure(check, Failure::Down)?;
        }
        if status == SpamStatus::Spam {
            let why = format!("score={score:.1}, Rspamd");
            rules::mark_as_spam(&mut self.envelope.filter_fields, &why);
        }
        self.change_envelope(check, changes.envelope)
    }

    fn change_envelope(
        &mut self,
        check: FilterKind,
        edits: Vec<EnvelopeEdit>,
    ) -> Result<(), Refusal> {
        if envelope::apply(edits, self.envelope, self.state) {
            return Ok(());
        }
        let reply = Reply::new(550, Enhanced(5, 7, 1), "the message is not accepted");
        Err(Refusal { reply, check })
    }
}
