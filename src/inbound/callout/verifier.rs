//! A verifier: a task that makes callouts to the server of one domain, one after the other.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::share::{Author, Party};
use mxfleet_base::smtp::{Address, Cause, Destination, Recipient, Response, Stage};
use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::client::Connection;
use mxfleet_delivery::route::RouteInUse;
use mxfleet_delivery::verdict::{RejectionClass, classify};
use mxfleet_reports::blacklist::excerpt;
use mxfleet_state::recipients::RecipientObservation;
use tokio::time::timeout;

use super::{Finding, Inner};

/// The timeout for a server's greeting, and again for its reply about a recipient. Clients wait
/// only for `callout_timeout`, but a late answer is cached. Exchange delays each rejection by 5
/// seconds, and tarpits by up to a minute.
const STEP_TIMEOUT: Duration = Duration::from_secs(75);

/// Makes the callouts for `destination` until its queue is empty, or the server
/// is unreachable.
pub(super) async fn run(inner: Arc<Inner>, destination: Destination) {
    let party = Party::of_mail(destination.owner(), Author::Client);
    let _turn = inner.connections.take(party).await;
    let domain = destination.to_string();
    let route = RouteInUse::new(inner.host.cluster.view());
    let mut verifier = Verifier { inner, destination, domain, connection: None, route };
    loop {
        let next = verifier.inner.queue.lock().next(&verifier.domain);
        match next {
            Some((key, recipient)) => verifier.verify(&key, &recipient).await,
            None => verifier.quit().await,
        }
        let is_connected = verifier.connection.is_some();
        if !is_connected
            && verifier.inner.queue.lock().remove_verifier(&verifier.domain, Instant::now())
        {
            return;
        }
    }
}

struct Verifier {
    inner: Arc<Inner>,
    destination: Destination,
    /// The text form of `destination`, which is its key in the queue.
    domain: String,
    connection: Option<Connection>,
    route: RouteInUse,
}

impl Verifier {
    /// Makes one callout, and sends its result to the waiting sessions and to the fleet.
    async fn verify(&mut self, key: &str, recipient: &Recipient) {
        // The result is valid for the domain as it was configured before the callout.
        let state = self.inner.host.cluster.view();
        let version = state.domains().version(recipient.domain_or_wildcard());
        let owner = self.destination.period(&state).map(|domain| domain.stamp(&state));
        let (finding, reply) = self.ask(&recipient.address).await;
        let is_declared = reply.starts_with('5')
            && state.is_unknown_recipient_reply(recipient.domain_or_wildcard(), &reply);
        let finding =
            if finding == Finding::Unclear && is_declared { Finding::Unknown } else { finding };
        // What a server says about a mailbox that has left it counts for nothing.
        let is_random = key == self.destination.route_name();
        let is_second =
            self.destination.has_on_second_route(&self.inner.host.cluster.view(), recipient);
        if !is_random && is_second != self.destination.is_second() {
            return self.inner.queue.lock().finish(&self.domain, key, Finding::Unclear);
        }
        let (is_known, at) = (finding.is_known(), clock::wall_time());
        // An unclear reply is recorded to show operators why a recipient is still blacklisted.
        let explains = || finding == Finding::Unclear && state.blacklist().is_listed(key, at);
        let observation = if is_random {
            METRICS.callouts_total.with_label_values(&["random"]).inc();
            is_known.map(|is_catch_all| RecipientObservation::CatchAll {
                domain: key.to_owned(),
                is_catch_all,
                version,
                at,
            })
        } else {
            let owner = owner.filter(|_| is_known.is_some() || explains());
            owner.map(|owner| RecipientObservation::Answered {
                address: key.to_owned(),
                is_known,
                version,
                at,
                reply: excerpt(&reply),
                owner,
            })
        };
        let is_quiet = finding != Finding::Valid
            && self.inner.doubts.lock().is_being_checked(recipient.domain_or_wildcard(), key);
        if let Some(observation) = observation.filter(|_| !is_quiet) {
            self.inner.observations.report(observation);
        }
        match finding {
            Finding::Unreachable | Finding::Refused | Finding::Timeout => {
                self.give_up(finding).await
            }
            Finding::Valid | Finding::Unknown | Finding::Unclear | Finding::Busy => {
                self.inner.queue.lock().finish(&self.domain, key, finding);
            }
        }
    }

    /// Asks the server about `recipient`, and returns the finding with the reply text. Reconnects
    /// if the cached connection was closed meanwhile.
    async fn ask(&mut self, recipient: &Address) -> (Finding, String) {
        loop {
            let was_kept = self.connection.is_some();
            let Some(connection) = self.usable_connection().await else {
                return (Finding::Unreachable, String::new());
            };
            let Ok(response) = timeout(STEP_TIMEOUT, connection.verify(recipient)).await else {
                self.connection = None; // it is in the middle of a command
                return (Finding::Timeout, String::new());
            };
            if response != Response::NotTried || !was_kept {
                return (interpret(&response), reply_text(&response));
            }
            self.connection = None;
        }
    }

    /// Returns the cached connection or opens a new one. Returns `None` if no server greets.
    async fn usable_connection(&mut self) -> Option<&mut Connection> {
        let state = self.inner.host.cluster.view();
        let is_current = self.route.is_current(&self.destination, Arc::clone(&state));
        if !is_current || !self.connection.as_mut().is_some_and(Connection::is_usable) {
            (self.connection, self.route) = (None, RouteInUse::new(state));
            self.connection = self.connect().await;
        }
        self.connection.as_mut()
    }

    /// Connects to the first server of the route that answers, as a delivery would.
    async fn connect(&self) -> Option<Connection> {
        let host = &self.inner.host;
        for hop in host.router.hops(&self.destination).await.ok()? {
            match timeout(STEP_TIMEOUT, host.client.connect(&hop)).await {
                Ok(Ok(connection)) => return Some(connection),
                Ok(Err(failure)) => tracing::debug!(relay = hop.relay(), "no callout: {failure}"),
                Err(_) => tracing::debug!(relay = hop.relay(), "no callout: no greeting"),
            }
        }
        None
    }

    async fn quit(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.quit().await;
        }
    }

    /// Ends all callouts to this server with the finding `why`, and suspends new ones for
    /// `callout_pause`.
    async fn give_up(&mut self, why: Finding) {
        let pause = self.inner.host.limits.callout_pause;
        self.inner.queue.lock().pause(&self.domain, why, Instant::now() + pause);
        self.quit().await;
    }
}

/// Returns the server's reply, or a description of what the server does not support. The text is
/// empty if the connection broke.
fn reply_text(response: &Response) -> String {
    match response {
        Response::Failed(failure) if failure.cause.is_broken() => String::new(),
        Response::Accepted { .. } | Response::Failed(_) => response.text(),
        Response::NotTried => String::new(),
    }
}

/// Converts a server's response to the result of a callout. Only an "unknown user" reply marks the
/// recipient as unknown: a server may reject callouts, or this relay, for other reasons.
pub(super) fn interpret(response: &Response) -> Finding {
    let failure = match response {
        Response::Accepted { .. } => return Finding::Valid,
        Response::Failed(failure) => failure,
        Response::NotTried => return Finding::Refused,
    };
    match (&failure.reply, failure.cause) {
        (Some(reply), _) if failure.stage == Stage::Rcpt => {
            match classify(Stage::Rcpt, reply).class {
                RejectionClass::UnknownUser => Finding::Unknown,
                RejectionClass::RelayRejected
                | RejectionClass::OtherPermanent
                | RejectionClass::Temporary => Finding::Unclear,
            }
        }
        // A server that hangs up at one recipient may answer about others.
        _ if failure.stage == Stage::Rcpt => Finding::Unclear,
        // The server cannot accept this address at all, for example without SMTPUTF8.
        (None, Cause::Unsupported | Cause::Tls) => Finding::Unclear,
        // A failure before RCPT is a problem of the server, not of the recipient.
        _ => Finding::Refused,
    }
}
