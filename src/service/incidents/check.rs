//! Checks whether a customer's server can be reached, without sending mail.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::{Finding, ProblemKind, ServerProblem};
use tokio::time::timeout;

use crate::base::smtp::Cause;
use crate::base::system::clock::wall_ms;
use crate::delivery::client::Client;
use crate::delivery::route::Router;

/// Time for the connection, the greeting and EHLO. A delivery waits longer.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Connects to customers' servers.
#[derive(Clone)]
pub(super) struct ServerCheck {
    pub(super) router: Router,
    pub(super) client: Arc<Client>,
}

impl ServerCheck {
    /// Whether a server of the domain greets this host.
    pub(super) async fn check(&self, domain: &str) -> Finding {
        let since_ms = wall_ms();
        let fails =
            |reply| Finding::Fails(ServerProblem { kind: ProblemKind::Down, since_ms, reply });
        let hops = match self.router.hops(&domain.into()).await {
            Ok(hops) => hops,
            Err(failure) => return fails(failure.to_string()),
        };
        let mut error = String::new();
        for hop in hops {
            let why = match timeout(TIMEOUT, self.client.connect(&hop)).await {
                Ok(Ok(connection)) => {
                    connection.quit().await;
                    return Finding::Works { at_ms: since_ms };
                }
                // The servers before it are the cause, and those after it get no mail.
                Ok(Err(failure)) if failure.cause == Cause::Loop && !error.is_empty() => break,
                Ok(Err(failure)) => failure.to_string(),
                Err(_) => format!("no greeting within {} seconds", TIMEOUT.as_secs()),
            };
            error = format!("{}: {why}", hop.relay());
        }
        fails(error)
    }
}
