//! HTTP listeners: public pages with health checks, and metrics. Neither serves the admin API.

mod listener;
pub mod metrics;
pub mod public;
mod visitor;

use std::future::IntoFuture;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

pub use self::visitor::{Peer, Visitor};

/// How long an incomplete request may delay the stop of the node.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// Runs `server` until it ends, but for at most `STOP_GRACE` after `stop` is canceled.
pub(crate) async fn until_stopped(
    server: impl IntoFuture<Output = std::io::Result<()>>,
    stop: CancellationToken,
) -> std::io::Result<()> {
    tokio::select! {
        ended = server.into_future() => ended,
        () = async { stop.cancelled().await; tokio::time::sleep(STOP_GRACE).await } => Ok(()),
    }
}
