//! Records which process uses a data directory.

use std::io;
use std::path::Path;

/// The name of the file that holds a running node's process ID, in its data folder.
const PID_FILE: &str = "mxfleet.pid";

/// Writes the ID of this process to the PID file in `dir`.
///
/// # Errors
///
/// Fails if the file cannot be written. A full disk is only logged, so that the node runs without
/// the file.
pub fn write(dir: &Path) -> io::Result<()> {
    match std::fs::write(dir.join(PID_FILE), std::process::id().to_string()) {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!(%error, "cannot write the process ID to {}", dir.display());
            Ok(())
        }
        written => written,
    }
}

/// Removes the PID file from `dir` at a normal exit.
///
/// # Errors
///
/// Fails if the file exists and cannot be deleted.
pub fn remove(dir: &Path) -> io::Result<()> {
    match std::fs::remove_file(dir.join(PID_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns the ID of the process that uses `dir`, or `None` if there is no PID file or the process
/// has ended.
pub fn running_pid(dir: &Path) -> Option<u32> {
    let text = std::fs::read_to_string(dir.join(PID_FILE)).ok()?;
    let pid: u32 = text.trim().parse().ok()?;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // A zombie does not count as running: it has exited, and only waits for its parent.
    let is_zombie = stat.rsplit_once(") ").map(|(_, rest)| rest.starts_with('Z'));
    (is_zombie == Some(false)).then_some(pid)
}
