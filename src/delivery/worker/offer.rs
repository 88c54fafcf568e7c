//! Offers one message to the servers of its route.

use std::sync::Arc;

use mxfleet_base::smtp::Response;
use mxfleet_state::settings;
use mxfleet_util::panics;

use super::Engine;
use super::delivery::LoadError;
use super::servers::{RouteServers, ServerConnection, TriedServers};
use super::state::Job;
use crate::attempt::{self, Attempt, AttemptResults, LoadedMessage, NextStep, Progress};
use crate::schedule::Permit;

/// A message on its way through the servers of its route.
struct Offer<'a> {
    permit: &'a Permit,
    servers: &'a mut RouteServers,
    job: &'a Job,
    message: &'a Arc<LoadedMessage>,
    progress: Progress,
    tried: TriedServers,
    /// The last transaction that a server has answered, with the results that are not recorded yet.
    last: Option<(Attempt, AttemptResults)>,
}

/// How one transaction has ended.
enum Transaction {
    /// No server is left to connect to.
    NoServer,
    /// The job must wait, for this reason. No server has answered for any recipient.
    Skipped(LoadError),
    /// The server hung up before it answered for any recipient.
    HungUp,
    Answered(Attempt, AttemptResults),
}

impl Engine {
    /// Offers a message to the servers of its route in the order of their preference (RFC 5321
    /// section 5.1), until no recipient is left that the next server may accept. Returns the next
    /// job of the connection.
    ///
    /// The message is loaded once, and then goes through transactions:
    ///
    /// | A transaction ends with | Then |
    /// | --- | --- |
    /// | No server left | The offer ends |
    /// | No permit to deliver, or a mailbox that has moved | The job is postponed |
    /// | A server that hung up | It is connected again, or the next one is |
    /// | Answers for all recipients that any server may accept | The offer ends |
    /// | Recipients left for the same server | It goes on, unless other mail should go first |
    /// | Recipients that the next server may accept | It goes on, if there is one |
    ///
    /// Final results are recorded before it goes on, and all others when the offer ends.
    pub(super) async fn offer(
        self: &Arc<Self>,
        permit: &Permit,
        servers: &mut RouteServers,
        mut job: Job,
    ) -> Option<Job> {
        let (tried, messages_max) =
            (TriedServers::default(), self.host.limits.messages_per_connection_max);
        let message = match self.load(&mut job).await {
            Ok(message) => message,
            Err(error) => {
                let sent = servers.sent_if_reusable(&tried, messages_max);
                return self.skip_job(permit, job, &error, sent);
            }
        };
        let mut progress = Progress::new(job.ticket.recipients.as_slice(), |one| message.rank(one));
        progress.form().is_separate = job.ticket.is_separate;
        let mut offer =
            Offer { permit, servers, job: &job, message: &message, progress, tried, last: None };
        loop {
            let goes_on = match self.transact(&mut offer).await {
                Transaction::NoServer => false,
                Transaction::Skipped(why) => {
                    let sent = offer.servers.sent_if_reusable(&offer.tried, messages_max);
                    return self.skip_job(permit, job, &why, sent);
                }
                Transaction::HungUp => {
                    self.update(|state, now| state.release_next_job(permit, now));
                    offer.servers.handle_disconnect(&mut offer.tried).await;
                    true
                }
                Transaction::Answered(attempt, judged) => {
                    let has_more = match offer.progress.advance(&judged) {
                        NextStep::Finish => false,
                        NextStep::SameServer => !self.should_yield(&mut offer, &judged),
                        NextStep::NextServer => {
                            offer.servers.move_to_next_server(&mut offer.tried).await
                        }
                    };
                    self.keep_results(&mut offer, (attempt, judged), has_more).await
                }
            };
            if !goes_on {
                break;
            }
        }
        let Offer { tried, last, .. } = offer;
        let Some((attempt, mut judged)) = last else {
            // No server was reached, so the recipients have no attempt to count.
            job.message = Some(message);
            self.end_without_attempt(permit, job, tried).await;
            return None;
        };
        // Recipients that were never tried come first in the next attempt, so immediate retries
        // cannot repeat endlessly.
        let has_new = judged.untried.iter().any(|one| message.attempts(*one) == 0);
        judged.has_progress |= judged.is_interrupted && !tried.has_moved && has_new;
        let sent = servers.sent_if_reusable(&tried, messages_max);
        self.finish(permit, job, attempt, judged, sent).await
    }

    /// Sends the message to its next batch of recipients, and judges the server's responses.
    async fn transact(self: &Arc<Self>, offer: &mut Offer<'_>) -> Transaction {
        let Offer { permit, servers, job, message, progress, tried, last } = offer;
        let (origin, domain) = (&message.envelope.origin, servers.domain.clone());
        let Some(server) = servers.next_connection(self, permit, origin, tried).await else {
            return Transaction::NoServer;
        };
        // The intent is declared only once a server answers, so that mail for a server that is
        // down stays parked, and a takeover repeats none of it.
        if last.is_none() && !self.declare_intent(permit, job).await {
            return Transaction::Skipped(LoadError::NoPermit);
        }
        // A server can take long to greet, and a mailbox may have moved meanwhile.
        if self.is_misrouted(&job.ticket, &message.envelope) {
            return match last {
                None => Transaction::Skipped(LoadError::Misrouted),
                Some(_) => Transaction::NoServer,
            };
        }
        panics::failpoint("deliver", || format!("{:?}", message.envelope.recipients));
        let before = *progress.form();
        // This is read before the attempt, because a later delivery may follow a repair that
        // came too late for this message.
        let delivered_at = domain.as_ref().and_then(|it| self.health().last_delivery_at(it));
        let (responses, later) = self.send_transaction(server, job, message, progress).await;
        if responses.iter().all(|(_, response)| *response == Response::NotTried) {
            // A server that hangs up after refusing one form of the message has not failed, so
            // the refusal counts as a transaction.
            server.sent += u32::from(*progress.form() != before);
            return Transaction::HungUp;
        }
        server.sent += 1;
        let attempt = self.describe_smtp_attempt(domain, server, job, message);
        let facts = (server.connection.role(), delivered_at);
        let has_other = |one| servers.has_other_server(tried) || progress.is_deferred(one);
        let mut judged = self.judge(&attempt, responses, facts, has_other);
        self.excuse_moved(permit.destination(), servers, &attempt, &mut judged).await;
        judged.untried.extend(later);
        judged.is_separate = progress.form().is_separate;
        Transaction::Answered(attempt, judged)
    }

    /// Adds the results of a transaction to the offer. If the offer `has_more` transactions, it
    /// records those that are final. Returns whether the offer goes on.
    async fn keep_results(
        self: &Arc<Self>,
        offer: &mut Offer<'_>,
        (attempt, mut judged): (Attempt, AttemptResults),
        has_more: bool,
    ) -> bool {
        // Recipients that the previous server deferred keep that result, unless this one has
        // answered for them.
        if let Some((_, earlier)) = offer.last.take() {
            judged.merge(earlier);
        }
        let goes_on = has_more && self.record_final_results(&attempt, &mut judged).await;
        if goes_on {
            // This server's success is recorded now, because the next connection may go to
            // another server, or fail.
            self.update(|state, now| {
                state.schedule.record_success(offer.permit, now);
                state.release_next_job(offer.permit, now);
            });
        }
        offer.last = Some((attempt, AttemptResults { is_interrupted: goes_on, ..judged }));
        goes_on
    }

    /// Sends a message to its next batch of recipients. Returns the server's response for each, and
    /// the recipients that are left for later transactions.
    async fn send_transaction(
        &self,
        server: &mut ServerConnection,
        job: &Job,
        message: &LoadedMessage,
        progress: &mut Progress,
    ) -> (Vec<(u32, Response)>, Vec<u32>) {
        let (now, later) = progress.recipients(server.server);
        let (now, later) = (now.to_vec(), later.to_vec());
        let delimiters =
            self.host.cluster.view().settings().get(settings::recipient::DELIMITER).to_owned();
        let (paths, how) = (&*self.handlers.return_paths, (progress.form(), &*delimiters));
        let entry = (&self.host.spool, job.ticket.id);
        (attempt::send(&mut server.connection, paths, entry, message, &now, how).await, later)
    }

    /// Returns whether a message should let other mail go first before it opens another connection
    /// or sends its text again. With a thousand recipients, it may have to do either a hundred
    /// times.
    fn should_yield(&self, offer: &mut Offer<'_>, judged: &AttemptResults) -> bool {
        let Offer { permit, servers, progress, tried, .. } = offer;
        progress.can_pause()
            && (judged.is_separate || servers.sent_if_reusable(tried, u32::MAX).is_none())
            && !tried.has_moved
            && self.lock().schedule.has_waiting_jobs(permit)
    }
}
