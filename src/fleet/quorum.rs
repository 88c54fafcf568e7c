//! Records the times in which the fleet had no quorum, for the status page.
//!
//! Nothing can be recorded meanwhile, and all hosts may be down. So each host keeps the time at
//! which its state was last current. If it is the leader at the moment when its state is current
//! again, it has ended a time without a quorum. Otherwise only this host was absent.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use mxfleet_base::system::clock::{millis, ticks, wall_ms};
use mxfleet_cluster::{Cluster, Command, settings};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Shorter than any leadership.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The precision of a loss that begins with the end of this process.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// For the log of commands.
const ACTOR: &str = "fleet";

/// Run until `stop`. The time of modification of the empty file `path` is that of the last quorum.
pub async fn watch(cluster: Cluster, path: PathBuf, stop: CancellationToken) {
    let saved = path.metadata().and_then(|file| file.modified()).ok();
    // A host without the file is new, or was restored from a backup.
    let saved = saved.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map(millis);
    let saved_ms = saved.unwrap_or_else(|| cluster.view().changed_ms());
    let mut before_start = Duration::from_millis(wall_ms().saturating_sub(saved_ms));
    let (mut confirmed, mut written) = (Instant::now(), None::<Instant>);
    let (mut checks, mut unrecorded) = (ticks(CHECK_EVERY), None);
    let mut saving: Option<JoinHandle<()>> = None;
    while stop.run_until_cancelled(checks.tick()).await.is_some() {
        if !cluster.is_current() {
            continue;
        }
        let absence = before_start + confirmed.elapsed();
        let (state, to_ms) = (cluster.view(), cluster.clock(wall_ms()).earliest_ms());
        // As for a host, a restart is no outage.
        let is_long = absence >= state.settings().get(settings::host::LOST_AFTER);
        if is_long && cluster.is_leader() && state.availability().since_ms().is_some() {
            // A leader that was frozen learns of its successor at the latest with a command.
            let tick = stop.run_until_cancelled(cluster.change(ACTOR, to_ms, Command::Tick)).await;
            if !matches!(tick, Some(Ok(_))) || !cluster.is_leader() {
                continue;
            }
            let from_ms = unrecorded.map_or(to_ms.saturating_sub(millis(absence)), |(ms, _)| ms);
            unrecorded = Some((from_ms, to_ms));
        }
        (confirmed, before_start) = (Instant::now(), Duration::ZERO);
        if let Some((from_ms, end_ms)) = unrecorded {
            let loss = Command::QuorumLoss { from_ms, to_ms: end_ms };
            match stop.run_until_cancelled(cluster.change(ACTOR, to_ms, loss)).await {
                Some(Ok(Ok(_))) => unrecorded = None,
                Some(Ok(Err(refusal))) => tracing::debug!(%refusal, "an outage is not recorded"),
                Some(Err(error)) => tracing::debug!(%error, "an outage is recorded later"),
                None => {}
            }
        } else if written.is_none_or(|at| at.elapsed() >= SAVE_EVERY) {
            written = Some(confirmed);
            let path = path.clone();
            // A disk that stalls must not look like an absence, so nothing waits for this.
            if saving.as_ref().is_none_or(JoinHandle::is_finished) {
                saving = Some(tokio::task::spawn_blocking(move || save(&path)));
            }
        }
    }
}

fn save(path: &Path) {
    let touch = || -> io::Result<()> {
        let file = File::options().create(true).append(true).mode(0o600).open(path)?;
        file.set_modified(UNIX_EPOCH + Duration::from_millis(wall_ms()))
    };
    if let Err(error) = touch() {
        tracing::debug!(%error, "cannot save the time of the last quorum");
    }
}
