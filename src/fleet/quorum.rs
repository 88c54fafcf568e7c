//! Records the times in which the fleet had no quorum, for the status page.
//!
//! Nothing can be recorded without a quorum, and all hosts may be down. So each host keeps the time
//! at which its state was last current. If the host is the leader at the moment when its state is
//! current again, it has ended a time without a quorum. If it is not, only this host was absent.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_state::availability::QuorumLoss;
use mxfleet_state::{Command, settings};
use mxfleet_util::{Ticks, UnixTime};
use tokio::task::JoinHandle;

/// How often the quorum is checked. The interval is shorter than any leadership. It is also the
/// precision with which a loss of quorum is dated if it begins with the end of this process.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The actor in whose name a loss of quorum is recorded.
const ACTOR: &str = "fleet";

/// Records losses of quorum until the stop. The modification time of the empty file `path`
/// stores when this host last had a quorum.
pub async fn watch(cluster: Cluster, path: PathBuf) {
    let saved = path.metadata().and_then(|file| file.modified()).ok();
    // A host without the file is new, or was restored from a backup.
    let saved = saved.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let saved_at =
        saved.map_or_else(|| cluster.view().changed_at(), |since| UnixTime::EPOCH + since);
    let mut before_start = wall_time() - saved_at;
    let mut confirmed = Instant::now();
    let (mut checks, mut unrecorded) = (Ticks::new(CHECK_EVERY), None);
    let mut saving: Option<JoinHandle<()>> = None;
    while checks.tick().await {
        if !cluster.is_current() {
            continue;
        }
        let absence = before_start + confirmed.elapsed();
        let (state, ends_at) = (cluster.view(), cluster.clock(wall_time()).earliest());
        // A short gap, such as a restart, is no outage. The threshold is the same as for declaring
        // a host lost.
        let is_long = absence >= state.settings().get(settings::host::LOST_AFTER);
        if is_long && cluster.is_leader() && state.availability().since().is_some() {
            // A command confirms the leadership, because a leader that was frozen may not know of
            // its successor yet.
            if cluster.change(ACTOR, ends_at, Command::Tick).await.is_err() || !cluster.is_leader()
            {
                continue;
            }
            let starts_at = unrecorded.map_or(ends_at - absence, |(ms, _)| ms);
            unrecorded = Some((starts_at, ends_at));
        }
        (confirmed, before_start) = (Instant::now(), Duration::ZERO);
        if let Some((starts_at, end)) = unrecorded {
            let loss = Command::QuorumLoss(QuorumLoss { starts_at, ends_at: end });
            match cluster.change(ACTOR, ends_at, loss).await {
                Ok(Ok(_)) => unrecorded = None,
                Ok(Err(refusal)) => tracing::debug!(%refusal, "an outage is not recorded"),
                Err(error) => tracing::debug!(%error, "an outage is recorded later"),
            }
        } else {
            let path = path.clone();
            // The loop does not wait for the save, because a stalled disk must not look like a time
            // without a quorum.
            if saving.as_ref().is_none_or(JoinHandle::is_finished) {
                saving = Some(tokio::task::spawn_blocking(move || save(&path)));
            }
        }
    }
}

fn save(path: &Path) {
    let touch = || -> io::Result<()> {
        let file = File::options().create(true).append(true).mode(0o600).open(path)?;
        file.set_modified(UNIX_EPOCH + (wall_time() - UnixTime::EPOCH))
    };
    if let Err(error) = touch() {
        tracing::debug!(%error, "cannot save the time of the last quorum");
    }
}
