//! Records which process uses a data directory.

use std::io;
use std::path::Path;

/// The file in the data directory of a running node.
const PID_FILE: &str = "mxfleet.pid";

/// Record that this process uses `dir`. On a full disk the node runs without it.
pub fn write(dir: &Path) -> io::Result<()> {
    match std::fs::write(dir.join(PID_FILE), std::process::id().to_string()) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(%error, "cannot write the process ID to {}", dir.display());
            Ok(())
        }
        written => written,
    }
}

/// Remove the record at a normal exit.
pub fn remove(dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(dir.join(PID_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The running process that uses `dir`; `None` if it was killed.
pub fn running(dir: &Path) -> Option<u32> {
    let text = std::fs::read_to_string(dir.join(PID_FILE)).ok()?;
    let pid: u32 = text.trim().parse().ok()?;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // A zombie has exited and waits for its parent.
    let is_zombie = stat.rsplit_once(") ").map(|(_, rest)| rest.starts_with('Z'));
    (is_zombie == Some(false)).then_some(pid)
}
