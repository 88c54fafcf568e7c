//! Runs libraries that have no resource limits in a child process, which the kernel limits.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::{Resource, Rlimit, Signal};

/// Returns a command that runs this program with a hidden subcommand and piped standard streams.
pub fn command(subcommand: &str) -> Command {
    // Unlike the program's path, `/proc/self/exe` is the running version even after an upgrade.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("mxfleet").arg(subcommand);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Applies resource limits (setrlimit(2)) to the calling child process, disables core dumps, and
/// makes the process exit when it panics or its parent dies.
///
/// # Errors
///
/// Fails if the kernel refuses a limit or the parent-death signal. The process may then be only
/// partly confined.
pub fn confine(limits: &[(Resource, u64)]) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    for (resource, most) in limits.iter().copied().chain([(Resource::Core, 0)]) {
        let most = Some(rustix::process::getrlimit(resource).current.unwrap_or(most).min(most));
        rustix::process::setrlimit(resource, Rlimit { current: most, maximum: most })?;
    }
    // A panic ends the process, because other threads would wait forever for the panicked thread.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("internal error: {}", panic.payload_as_str().unwrap_or_default());
        std::process::exit(1);
    }));
    Ok(())
}
