//! Runs operators' templates in a child process.
//!
//! The template engine's instruction limit (its fuel) does not bound the work within one
//! instruction, such as comparing values that contain themselves. Every leader would run the same
//! template, so a template must not be able to crash a node.

use std::io::{self, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use mxfleet_base::system::subprocess;
use mxfleet_cluster::block_in_place;
use parking_lot::Mutex;
use rustix::process::{Pid, Resource, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::NotificationKind;
use super::template::{self, TemplateError};
use super::variables::Variables;

/// The CPU limit of the child process. The longest notification needs less than a tenth of this
/// limit and of the memory limit.
const CPU_SECONDS_MAX: u64 = 3;
const MEMORY_BYTES_MAX: u64 = 256 << 20;
/// The time after which a child process is killed even if it uses no CPU, since all other templates
/// wait for it.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize)]
enum Job<V> {
    Check { kind: NotificationKind, template: String },
    Fill { variables: V, template: String },
}

/// The rendered subject and body, or the template's error. Both texts are empty after a mere check.
type RenderResult = Result<(String, String), TemplateError>;

/// Tests in a child process whether `template` renders with the example variables for `kind`.
///
/// # Errors
///
/// Fails if `template::check` rejects the template, or if the child process cannot run or exceeds
/// its time or memory limit.
pub fn check(kind: NotificationKind, template: &str) -> Result<(), TemplateError> {
    run(&Job::Check { kind, template: template.to_owned() }).map(drop)
}

pub(super) fn fill(template: &str, variables: &Variables) -> RenderResult {
    run(&Job::Fill { variables, template: template.to_owned() })
}

fn run(job: &Job<&Variables>) -> RenderResult {
    let answer = || {
        let job = serde_json::to_vec(job)?;
        // Unit tests run the job in this process, because their executable has no subcommands.
        if cfg!(test) { execute(job.as_slice()) } else { block_in_place(|| run_in_child(&job)) }
    };
    answer()
        .map_err(|error| TemplateError::new(None, format!("cannot run the template: {error}")))?
}

fn run_in_child(job: &[u8]) -> io::Result<RenderResult> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock();
    let mut child = subprocess::command("fill-template").spawn()?;
    let (pid, (running, ended)) = (Pid::from_child(&child), mpsc::channel::<()>());
    std::thread::Builder::new().spawn(move || match ended.recv_timeout(TIMEOUT) {
        Err(RecvTimeoutError::Timeout) => kill_process(pid, Signal::KILL),
        Ok(()) | Err(RecvTimeoutError::Disconnected) => Ok(()),
    })?;
    let sent = child.stdin.take().map_or(Ok(()), |mut input| input.write_all(job));
    let output = child.wait_with_output()?;
    drop(running);
    match output.status.code() {
        Some(0) => sent.and_then(|()| Ok(serde_json::from_slice(&output.stdout)?)),
        Some(_) => Err(io::Error::other(String::from_utf8_lossy(output.stderr.trim_ascii()))),
        None => Err(io::Error::other(format!(
            "it is nested too deeply, or needs more than {CPU_SECONDS_MAX} seconds or {} MiB",
            MEMORY_BYTES_MAX >> 20
        ))),
    }
}

/// Runs the child process: reads a job from standard input, and writes the result to standard
/// output.
///
/// # Errors
///
/// Fails if the resource limits cannot be set, the job cannot be read, or the result cannot be
/// written. A template's error is part of the result instead.
pub fn serve() -> io::Result<()> {
    subprocess::confine(&[(Resource::Cpu, CPU_SECONDS_MAX), (Resource::Data, MEMORY_BYTES_MAX)])?;
    let filled = execute(io::stdin().lock())?;
    writeln!(io::stdout(), "{}", serde_json::to_string(&filled)?)
}

fn execute(job: impl io::Read) -> io::Result<RenderResult> {
    Ok(match serde_json::from_reader::<_, Job<serde_json::Value>>(job)? {
        Job::Check { kind, template } => template::check(kind, &template).map(|()| <_>::default()),
        Job::Fill { variables, template } => template::fill(&template, &variables),
    })
}
