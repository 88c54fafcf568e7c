//! Finds out whether the previous process has crashed, or was ended from outside.
//!
//! A panic, a stack overflow, a failed allocation and systemd's watchdog all end in SIGABRT, whose
//! handler appends a byte to a file. The OOM killer sends SIGKILL, as an operator would, but the
//! kernel counts its victims. So the file begins with that count at the start of the process.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;
use std::sync::Arc;

use mxfleet_delivery::worker::PreviousExit;
use signal_hook::consts::SIGABRT;

/// Returns how the previous process ended, and resets the file at `path` to record how this process
/// ends.
pub(super) fn read_and_reset(path: &Path) -> PreviousExit {
    try_read_and_reset(path).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot record crashes, so a poison message is held later");
        PreviousExit::Unexplained
    })
}

fn try_read_and_reset(path: &Path) -> io::Result<PreviousExit> {
    let mut file =
        File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    let (mut record, oom_kills) = (Vec::new(), oom_kills().unwrap_or(0));
    file.read_to_end(&mut record)?;
    // The file is overwritten in place, which also works on a full disk.
    file.rewind()?;
    file.write_all(&oom_kills.to_le_bytes())?;
    file.set_len(size_of::<u64>() as u64)?;
    signal_hook::low_level::pipe::register(SIGABRT, file)?;
    signal_hook::flag::register_conditional_default(SIGABRT, Arc::new(true.into()))?;
    Ok(classify_exit(&record, oom_kills))
}

fn classify_exit(record: &[u8], oom_kills: u64) -> PreviousExit {
    match record.split_first_chunk() {
        Some((before, aborts)) if !aborts.is_empty() || oom_kills > u64::from_le_bytes(*before) => {
            PreviousExit::Crash
        }
        Some(_) | None => PreviousExit::Unexplained,
    }
}

/// Returns the number of OOM kills since boot, including those for cgroup limits (proc_vmstat(5)).
fn oom_kills() -> Option<u64> {
    let counts = std::fs::read_to_string("/proc/vmstat").ok()?;
    counts.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_abort_or_a_new_victim_of_the_oom_killer_is_a_crash() {
        let started = 3_u64.to_le_bytes();
        assert_eq!(classify_exit(&[&started[..], b"X"].concat(), 3), PreviousExit::Crash);
        assert_eq!(classify_exit(&started, 4), PreviousExit::Crash);
        assert_eq!(classify_exit(&started, 3), PreviousExit::Unexplained);
        assert_eq!(
            classify_exit(&started, 0),
            PreviousExit::Unexplained,
            "the machine has restarted"
        );
        assert_eq!(classify_exit(b"", 4), PreviousExit::Unexplained);
    }
}
