//! Runs libraries that cannot be bounded in a child process, where the kernel bounds them.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::{Resource, Rlimit, Signal};

/// This program with a hidden subcommand, and with pipes for all three streams.
pub fn command(subcommand: &str) -> Command {
    // Unlike the program's path, this is the running version also after an upgrade.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("mxfleet").arg(subcommand);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Limit what the child process can do to its host (setrlimit(2)). It calls this itself.
pub fn confine(limits: &[(Resource, u64)]) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    for (resource, most) in limits.iter().copied().chain([(Resource::Core, 0)]) {
        let most = Some(rustix::process::getrlimit(resource).current.unwrap_or(most).min(most));
        rustix::process::setrlimit(resource, Rlimit { current: most, maximum: most })?;
    }
    // Other threads would wait forever for one that has panicked.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("internal error: {}", panic.payload_as_str().unwrap_or_default());
        std::process::exit(1);
    }));
    Ok(())
}
