//! Checks whether a customer's server can be reached, without sending mail.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Cause, Destination, Failure, Stage};
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::incidents::{Finding, ServerProblem};
use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;
use crate::health::problem_kind;
use crate::route::{RouteFailure, Router};

/// The time that a check allows for the connection, the greeting and EHLO. A delivery waits longer.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How often `check_with_retries` reconnects to a server that fails at once.
const RETRIES: u32 = 3;

/// Checks whether the servers of a customer's domain accept a connection and greet this host.
#[derive(Clone)]
pub struct ServerCheck {
    /// Finds the servers of a domain.
    pub router: Router,
    /// The SMTP client that connects to the servers.
    pub client: Arc<Client>,
}

impl ServerCheck {
    /// Repeats a failed [`ServerCheck::check`] for `patience`, but no longer than a server may take
    /// to greet. So the restart of a server does not count as a problem.
    pub async fn check_with_retries(
        &self,
        destination: &Destination,
        patience: Duration,
    ) -> Finding {
        let (began, patience) = (Instant::now(), patience.min(TIMEOUT));
        loop {
            let found = self.check(destination).await;
            if began.elapsed() >= patience || !matches!(found, Finding::Fails(_)) {
                return found;
            }
            sleep(patience / RETRIES).await;
        }
    }

    /// Checks whether any server of the destination greets this host.
    pub async fn check(&self, destination: &Destination) -> Finding {
        let since = wall_time();
        let fails = |failure: &Failure, reply| {
            Finding::Fails(ServerProblem {
                kind: problem_kind(failure),
                since,
                is_partial: false,
                reply,
            })
        };
        let hops = match self.router.hops(destination).await {
            Ok(hops) => hops,
            Err(failure) => return fails(&Failure::from(&failure), failure.to_string()),
        };
        let mut last = None;
        for hop in hops {
            let failure = match timeout(TIMEOUT, self.client.connect(&hop)).await {
                Ok(Ok(connection)) => {
                    connection.quit().await;
                    return Finding::Greets { at: since };
                }
                // This hop leads back to the fleet. So the failure of the servers before it is the
                // cause, and the servers after it get no mail.
                Ok(Err(failure)) if failure.cause == Cause::Loop && last.is_some() => break,
                Ok(Err(failure)) => failure,
                Err(_) => {
                    let text = format!("no greeting within {} seconds", TIMEOUT.as_secs());
                    Failure::broken(Stage::Banner, Cause::Timeout, text)
                }
            };
            last = Some(fails(&failure, format!("{}: {failure}", hop.relay())));
        }
        let no_server =
            || Failure::from(&RouteFailure::NoAddress(destination.mx_domain().to_owned()));
        last.unwrap_or_else(|| fails(&no_server(), no_server().text))
    }
}
