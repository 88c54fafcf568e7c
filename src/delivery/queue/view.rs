//! The queue as operators see it.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Destination, Quarantined};
use mxfleet_base::system::clock::{self, timestamp};
use mxfleet_base::system::queue_clock::Timeline;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{EntryId, Message, ReadError};
use mxfleet_state::OwnerId;
use mxfleet_state::incidents::{ProblemKind, ServerProblem};
use mxfleet_util::{UnixTime, spawn_blocking};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::recipient::{RecipientView, recipient, until};
use crate::matcher::Matcher;
use crate::route::RouteFailure;
use crate::schedule::{self, DestinationCounts, DestinationSummary, Repeats, ServerSummary};
use crate::worker::{OperateError, QueueManager};

/// The most messages that are listed while the schedule is locked once.
const PAGE_SIZE: usize = 10_000;
/// The most messages that are read in one blocking call. A shutdown has to wait for the call.
const READS_AT_ONCE: usize = 500;
/// How many unknown recipients count as one address guess until their server answers clearly.
const UNANSWERED_PER_GUESS: u64 = 10;

/// The totals of one host's queue, and the state of its destinations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueSummary<D = DestinationView> {
    pub messages: u64,
    /// The number of recipients that are still to be delivered.
    pub recipients: u64,
    /// The number of messages that an operator has put on hold.
    pub held: u64,
    /// The number of messages kept after failing. Other figures exclude them.
    pub kept: u64,
    /// The number of messages in the quarantine. Other figures exclude them.
    pub quarantined: u64,
    /// The number of messages that would be lost with their host, unless `spool.copies` is off.
    pub without_copy: u64,
    /// The total size of the queued messages in bytes.
    pub bytes: u64,
    /// Age of the oldest message.
    pub oldest_seconds: Option<u64>,
    /// The number of open connections to customers' servers.
    pub connections: usize,
    /// The destinations of the queued mail, those with the most messages first.
    pub destinations: Vec<D>,
}

/// The figures of the queue that are exported as metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueGauges {
    /// The number of recipients that are still to be delivered.
    pub recipients: u64,
    /// Age of the oldest message; 0 when there is none.
    pub oldest_seconds: u64,
    /// The number of destinations in each state.
    pub destinations: DestinationCounts,
}

/// The queued mail and the delivery state of one destination.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DestinationView {
    /// The domain, `WILDCARD:SUBDOMAIN` or `generated:DOMAIN`. It begins with `second:` for a second
    /// route, and ends with `#OWNER` if the mail waits because the domain has another owner now.
    pub domain: String,
    /// The owner of the domain at the time when the mail was queued.
    pub owner: Option<OwnerId>,
    pub state: DestinationState,
    /// The number of queued messages, including those that are held or being delivered.
    pub messages: usize,
    /// The number of queued recipients at this destination.
    pub recipients: u64,
    /// The number of messages that are due for a delivery attempt.
    pub due: usize,
    /// The number of messages that are being delivered.
    pub running: u32,
    /// The number of messages that an operator has put on hold.
    pub held: u32,
    /// Age of the oldest message that is neither held nor running.
    pub oldest_seconds: Option<u64>,
    /// The time until the next deferred message is due.
    pub next_due_seconds: Option<u64>,
    /// The number of open connections for this destination.
    pub connections: u32,
    /// The server that the mail goes to, which other destinations may share. Absent until a
    /// connection was tried.
    pub server: Option<ServerView>,
    /// How long connections for this destination have been failing.
    pub failing_seconds: Option<u64>,
    /// Since when the server has rejected this relay.
    pub rejected_since: Option<UnixTime>,
    /// The time until the failing destination is probed again.
    pub next_probe_seconds: Option<u64>,
    /// The last error that concerns the whole destination, not a single message.
    pub error: Option<String>,
    /// The last reply about the oldest message, if the destination itself works.
    pub last_reply: Option<String>,
    /// How many of `messages` the total of the domain must leave out, because they also wait for
    /// another of its routes or subdomains in this summary.
    #[serde(default)]
    pub repeated: usize,
    /// How many of `held` are repeated.
    #[serde(default)]
    pub repeated_held: u32,
    /// Like `repeated`, but among all domains of the customer. It is 0 unless the summary is of one
    /// customer.
    #[serde(default)]
    pub repeated_for_customer: usize,
    /// How many of `held` are repeated for the customer.
    #[serde(default)]
    pub repeated_held_for_customer: u32,
}

/// Whether mail to a destination is being delivered, or why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
pub enum DestinationState {
    Ok,
    /// Mail is due, but no delivery has been attempted for a long time.
    Stalled,
    /// The server rejects this relay.
    Rejected,
    /// The last connection to the server failed.
    Failing,
    /// Several probes of the server failed, so it counts as down.
    #[strum(serialize = "down")]
    Dead,
}

impl DestinationState {
    /// Returns the name for display. `Dead` is shown as "down", as in incidents.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The connections of this host to a server, for all its destinations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServerView {
    /// An IP address and port that identify the server.
    pub address: String,
    /// The number of connections that this host has to the server.
    pub connections: u32,
    /// The number of connections that are allowed now. It adapts to what the server accepts.
    pub window: u32,
    /// The most connections that this host may have to the server.
    pub limit: u32,
}

impl From<ServerSummary> for ServerView {
    fn from(server: ServerSummary) -> Self {
        let ServerSummary { address, connections, window, limit } = server;
        Self { address: address.to_string(), connections, window, limit }
    }
}

/// A queued or kept message, with the state of each recipient.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EntryView {
    /// The queue ID of the message.
    #[schemars(with = "String")]
    pub id: EntryId,
    /// When the message was received, in RFC 3339 format.
    pub received_at: String,
    /// How long the message has been in the queue.
    pub age_seconds: u64,
    /// The size of the message in bytes.
    pub bytes: u64,
    /// The envelope sender (MAIL FROM); empty for the null reverse-path.
    pub mail_from: String,
    /// The client that sent the message, as `helo[ip]`; absent for generated mail.
    pub client: Option<String>,
    /// Whether an operator has put the message on hold.
    pub held: bool,
    /// The description of the message, if it is or was in the quarantine.
    pub quarantined: Option<Box<Quarantined>>,
    /// All recipients of the message, including those that have a final outcome.
    pub recipients: Vec<RecipientView>,
}

impl QueueManager {
    /// Returns whether this destination failed at the last attempt.
    pub fn is_failing(&self, destination: &Destination) -> bool {
        self.with_schedule(|schedule| schedule.last_error(destination).is_some())
    }

    /// Returns how many of a destination's unknown recipients count as guessed addresses while they
    /// wait for the first reply of their server.
    ///
    /// All unknown recipients count if the server rejects most of them. If it is slow, like a
    /// tarpit, they may be real, so a tenth counts. None counts while the server is down.
    pub fn queued_guesses(&self, to: &Destination) -> u64 {
        let (queued, is_tried) = self.with_schedule(|schedule| schedule.unknown_recipients(to));
        let domain = to.period(&self.state());
        match domain.and_then(|it| self.health().rejects_unknown(&it, clock::wall_time())) {
            Some(true) => queued,
            None if is_tried => queued / UNANSWERED_PER_GUESS,
            Some(false) | None => 0,
        }
    }

    /// Returns the totals of the queue, and the state of all destinations.
    pub fn summary(&self) -> QueueSummary {
        self.summary_of(|_| true)
    }

    fn summary_of(&self, is_wanted: impl Fn(&Destination) -> bool) -> QueueSummary {
        let (stats, timeline) = (self.spool().stats(), self.timeline());
        let connections = self.with_schedule(|schedule| schedule.counts().connections);
        QueueSummary {
            messages: stats.messages,
            recipients: stats.recipients,
            held: stats.held,
            kept: stats.kept,
            quarantined: stats.quarantined,
            without_copy: u64::try_from(METRICS.messages_without_copy.get()).unwrap_or(0),
            bytes: stats.bytes,
            oldest_seconds: stats.oldest.map(|oldest| timeline.age(oldest).as_secs()),
            connections,
            destinations: self.destinations(is_wanted),
        }
    }

    /// Returns a summary with the largest wanted destinations, and how many with mail are omitted.
    /// The first `replies_max` that work get the last reply about their oldest message.
    ///
    /// # Errors
    ///
    /// Fails like [`QueueManager::read_matching`].
    pub async fn summary_with_replies(
        &self,
        is_wanted: impl Fn(&Destination) -> bool,
        destinations_max: usize,
        replies_max: usize,
    ) -> Result<(QueueSummary, usize), OperateError> {
        let (largest, omitted) = self.with_schedule(|schedule| {
            schedule::largest_destinations(schedule, is_wanted, destinations_max)
        });
        let mut summary = self.summary_of(|to| largest.contains(to));
        let answering = summary.destinations.iter_mut().filter(|found| found.error.is_none());
        for destination in answering.take(replies_max) {
            let to = destination.destination();
            let oldest = self.with_schedule(|schedule| {
                let id = schedule.jobs.list(Some(&to), None, 1).pop()?.id;
                Some((id, schedule.jobs.recipients(id, &to)))
            });
            let Some((id, own)) = oldest else { continue };
            let mut read = self.read_matching(&[id], &Matcher::default(), 1, |_, it| it).await?;
            let Some(message) = read.pop() else { continue };
            // The message may also wait for other destinations, whose servers gave other replies.
            let own = own.iter().filter_map(|index| recipient(self, &message, *index as usize));
            destination.last_reply =
                own.filter(RecipientView::is_waiting).find_map(|it| it.last_reply);
        }
        Ok((summary, omitted))
    }

    /// Returns the destinations that `is_wanted` accepts, those with the most messages first.
    pub fn destinations(&self, is_wanted: impl Fn(&Destination) -> bool) -> Vec<DestinationView> {
        let (now, timeline) = (clock::now(), self.timeline());
        let after = self.limits().stalled_after;
        let mut found: Vec<DestinationView> = self.with_schedule(|schedule| {
            let repeats =
                schedule.jobs.count_repeats(|to| to.relayed_domain().filter(|_| is_wanted(to)));
            let wanted = schedule::summary_where(schedule, is_wanted).map(|summary| {
                let repeats = repeats.get(&summary.destination).copied().unwrap_or_default();
                view(summary, repeats, now, &timeline, after)
            });
            wanted.collect()
        });
        let state = self.state();
        for view in &mut found {
            let to = view.destination();
            if to.has_new_owner(&state) {
                (view.domain, view.state) = (to.to_string(), DestinationState::Failing);
                view.error = Some(RouteFailure::EarlierOwner(to.domain().into()).to_string());
            } else if view.messages > 0
                && view.error.is_none()
                && let Some(domain) = to.period(&state)
                && let Some(ServerProblem { kind, since, reply, .. }) = self.health().obstacle(
                    &domain,
                    state.settings().get(mxfleet_state::settings::incident::AFTER),
                )
            {
                let is_rejected = kind == ProblemKind::RejectsRelay;
                view.state = if is_rejected {
                    DestinationState::Rejected
                } else {
                    DestinationState::Failing
                };
                (view.rejected_since, view.error) = (is_rejected.then_some(since), Some(reply));
            }
        }
        found.sort_by(|a, b| b.messages.cmp(&a.messages).then_with(|| a.domain.cmp(&b.domain)));
        found
    }

    /// Notes which messages repeat among `views`, which are the destinations of `customer`.
    pub fn count_repeats_for(&self, customer: &str, views: &mut [DestinationView]) {
        let own = HashSet::<_>::from_iter(views.iter().map(DestinationView::destination));
        let repeats = self.with_schedule(|schedule| {
            schedule.jobs.count_repeats(|to| own.contains(to).then_some(customer))
        });
        for view in views {
            let Repeats { messages, held } =
                repeats.get(&view.destination()).copied().unwrap_or_default();
            (view.repeated_for_customer, view.repeated_held_for_customer) = (messages, held);
        }
    }

    /// Returns the figures of the queue that are exported as metrics.
    pub fn gauges(&self) -> QueueGauges {
        let (stats, timeline) = (self.spool().stats(), self.timeline());
        let after = self.limits().stalled_after;
        let destinations = self
            .with_schedule(|schedule| schedule::count_destinations(schedule, clock::now(), after));
        QueueGauges {
            recipients: stats.recipients,
            oldest_seconds: stats.oldest.map_or(0, |oldest| timeline.age(oldest).as_secs()),
            destinations,
        }
    }

    /// Returns the first `limit` matching messages after the queue ID `after`, oldest first.
    ///
    /// # Errors
    ///
    /// Fails like [`QueueManager::read_matching`].
    pub async fn list(
        &self,
        matcher: &Matcher,
        mut after: Option<EntryId>,
        limit: usize,
    ) -> Result<Vec<EntryView>, OperateError> {
        let (mut entries, destination) = (Vec::new(), matcher.destination.as_ref());
        while entries.len() < limit {
            let page = if matcher.needs_envelope() { PAGE_SIZE } else { limit - entries.len() };
            let jobs = self.with_schedule(|schedule| schedule.jobs.list(destination, after, page));
            let is_end = jobs.len() < page;
            // IDs can repeat, because a message has a job for each of its destinations.
            let mut ids: Vec<EntryId> = jobs.into_iter().map(|job| job.id).collect();
            ids.dedup();
            after = ids.last().copied().or(after);
            let view = |queue: &Self, message| entry(queue, &message);
            entries.extend(self.read_matching(&ids, matcher, limit - entries.len(), view).await?);
            if is_end {
                break;
            }
        }
        Ok(entries)
    }

    /// Reads the messages `ids` in order, and returns the `view` of the first `limit` that match.
    /// Those that are only copies, are damaged, or have left the queue are skipped.
    ///
    /// # Errors
    ///
    /// Fails if the process lacks file descriptors or memory, or is stopping.
    pub async fn read_matching<T: Send + 'static>(
        &self,
        ids: &[EntryId],
        matcher: &Matcher,
        limit: usize,
        view: fn(&Self, Message) -> T,
    ) -> Result<Vec<T>, OperateError> {
        let mut found = Vec::new();
        for ids in ids.chunks(READS_AT_ONCE).map(<[_]>::to_vec) {
            let (queue, matcher, missing) = (self.clone(), matcher.clone(), limit - found.len());
            if missing == 0 {
                break;
            }
            let read = spawn_blocking(move || {
                let wanted = ids.iter().filter_map(|id| load(&queue, *id, &matcher).transpose());
                let views = wanted.map(|message| Ok(view(&queue, message?)));
                views.take(missing).collect::<Result<Vec<T>, ReadError>>()
            });
            found.extend(read.await.map_err(|_| OperateError::Stopping)??);
        }
        Ok(found)
    }

    /// Returns the IDs of the messages queued for `destination`, or of all, oldest first.
    pub fn ids(&self, destination: Option<&Destination>) -> Vec<EntryId> {
        let mut ids: Vec<EntryId> = Vec::new();
        loop {
            let after = ids.last().copied();
            let page =
                self.with_schedule(|schedule| schedule.jobs.list(destination, after, PAGE_SIZE));
            let is_end = page.len() < PAGE_SIZE;
            ids.extend(page.into_iter().map(|job| job.id));
            ids.dedup();
            if is_end {
                return ids;
            }
        }
    }

    /// Returns a queued or kept message with its envelope, recipients and their last replies.
    ///
    /// # Errors
    ///
    /// Fails if this host owns no such message, cannot read it, or is stopping.
    pub async fn show(&self, id: EntryId) -> Result<EntryView, OperateError> {
        Ok(entry(self, &self.read_queued_or_kept(id).await?))
    }
}

impl DestinationView {
    pub fn destination(&self) -> Destination {
        Destination::from(self.domain.as_str()).with_owner(self.owner)
    }

    /// Returns what this destination adds to the number of its domain's messages.
    pub fn distinct_messages(&self) -> u64 {
        self.messages.saturating_sub(self.repeated) as u64
    }

    /// Returns what this destination adds to the number of its domain's messages on hold.
    pub fn distinct_held(&self) -> u64 {
        self.held.saturating_sub(self.repeated_held).into()
    }
}

fn load(
    queue: &QueueManager,
    id: EntryId,
    matcher: &Matcher,
) -> Result<Option<Message>, ReadError> {
    match queue.spool().load(id) {
        Err(error) if error.is_damage() => Ok(None),
        read => Ok(read?.filter(|it| !it.hold.is_copy() && matcher.matches(&queue.state(), it))),
    }
}

fn entry(queue: &QueueManager, message: &Message) -> EntryView {
    let envelope = &message.envelope;
    let recipients = (0..message.states.len()).map(|index| recipient(queue, message, index));
    EntryView {
        id: message.id.public(),
        received_at: timestamp(UnixTime::from_us(message.received_at_us)).to_string(),
        age_seconds: queue.timeline().age(message.id.time()).as_secs(),
        bytes: message.bytes,
        mail_from: envelope.mail_from.as_ref().map(ToString::to_string).unwrap_or_default(),
        client: envelope.origin.ip.map(|ip| format!("{}[{ip}]", envelope.origin.helo)),
        held: message.hold.is_held(),
        quarantined: envelope.quarantined.clone(),
        recipients: recipients.flatten().collect(),
    }
}

fn view(
    summary: DestinationSummary<EntryId>,
    repeats: Repeats,
    now: Instant,
    timeline: &Timeline,
    stalled_after: Duration,
) -> DestinationView {
    let stuck = summary.stuck_since.map(|since| now.saturating_duration_since(since));
    let failing = summary.failing;
    DestinationView {
        domain: summary.destination.with_owner(None).to_string(),
        owner: summary.destination.owner(),
        state: match &failing {
            None if stuck.is_some_and(|stuck| stuck >= stalled_after) => DestinationState::Stalled,
            None => DestinationState::Ok,
            Some(failing) if failing.dead => DestinationState::Dead,
            Some(_) => DestinationState::Failing,
        },
        messages: summary.messages,
        recipients: summary.recipients,
        due: summary.due,
        running: summary.running,
        held: summary.held,
        repeated: repeats.messages,
        repeated_held: repeats.held,
        repeated_for_customer: 0,
        repeated_held_for_customer: 0,
        oldest_seconds: summary.oldest.map(|id| timeline.age(id.time()).as_secs()),
        next_due_seconds: summary.next_due.map(|due| until(due, now)),
        connections: summary.connections,
        server: summary.server.map(ServerView::from),
        failing_seconds: failing.as_ref().map(|failing| until(now, failing.since)),
        rejected_since: None,
        next_probe_seconds: failing.as_ref().map(|failing| until(failing.next_probe, now)),
        error: failing.map(|failing| failing.error),
        last_reply: None,
    }
}
