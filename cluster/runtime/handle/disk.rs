//! Finds out when Raft can run again after an error of its disk.
//!
//! A failed sync may have dropped what was written, so only a new process can go on: it reads back
//! what the disk really has.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use mxfleet_util::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::Cluster;
use crate::raft::halt::HaltReason;

/// How often a disk that has stopped Raft is tested.
const TEST_EVERY: Duration = Duration::from_secs(2);
/// A node runs at least this long. If an error returns after each start although the test passes,
/// the host still relays mail most of the time.
const UPTIME_MIN: Duration = Duration::from_secs(10);

impl Cluster {
    /// Waits until an error of the disk has stopped Raft, and the disk works again. The process
    /// should then exit, so that its supervisor starts it again. Returns the error.
    pub async fn wait_for_repaired_disk(&self) -> String {
        let earliest = Instant::now() + UPTIME_MIN;
        let (Ok(node), HaltReason::Disk(error)) = (self.node(), self.shared.view.halt.wait().await)
        else {
            return std::future::pending().await;
        };
        sleep_until(earliest).await;
        loop {
            let (dir, log) = (node.data_dir.dir().to_owned(), node.data_dir.log());
            match spawn_blocking(move || test_disk(&dir, &log)).await {
                Ok(Ok(())) => return error.clone(),
                Ok(Err(_)) | Err(_) => sleep(TEST_EVERY).await,
            }
        }
    }
}

/// Writes and syncs a file in the cluster's folder `dir`, and reads the files in `log`.
fn test_disk(dir: &Path, log: &Path) -> io::Result<()> {
    let path = dir.join("disk-test");
    let mut file = File::create(&path)?;
    let written = file.write_all(b"test").and_then(|()| file.sync_all());
    fs::remove_file(path).and(written)?;
    for entry in fs::read_dir(log)? {
        io::copy(&mut File::open(entry?.path())?, &mut io::sink())?;
    }
    Ok(())
}
