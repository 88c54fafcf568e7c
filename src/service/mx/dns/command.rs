//! Runs the operator's program that publishes record sets: `command` in the section `[dns]`.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Config;
use parking_lot::Mutex;
use rustix::fs::Access;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::sets::{Set, SetName, Sets};

/// The end of the output that is kept: a traceback ends with its reason.
const KEPT_BYTES_MAX: usize = 600;
/// Bytes on one stream before the program is killed: more is a loop, which takes CPU from mail.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// Variables that systemd has set for the node only.
const NOT_INHERITED: [&str; 6] = [
    "NOTIFY_SOCKET",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
    "LISTEN_PID",
    "LISTEN_FDS",
    "LISTEN_FDNAMES",
];

/// The DNS command of this host, which a reload can change. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct DnsCommand {
    program: Arc<Mutex<Option<Program>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// A configured command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::mx) struct Program {
    path: String,
    arguments: Vec<String>,
    timeout: Duration,
    /// Counts reloads: the operator may have repaired something else than the configuration.
    reloads: u64,
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) failure: Option<Failure>,
    /// The end of its standard error, or else of its standard output, on one line.
    pub(super) output: String,
}

/// Why a run failed. The text follows the name of the command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(in crate::mx) enum Failure {
    #[error("cannot start {path} or its interpreter ({why})")]
    NotStarted { path: String, why: String },
    #[error("failed ({0})")]
    Status(ExitStatus),
    #[error("timed out after {0:?} (limits.dns_command_timeout) and was killed")]
    Late(Duration),
    #[error("wrote more than {} MiB and was killed", OUTPUT_BYTES_MAX >> 20)]
    TooMuchOutput,
    #[error("failed ({0})")]
    Io(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error.to_string())
    }
}

impl DnsCommand {
    /// The command of this configuration, if it has one.
    pub fn new(config: &Config) -> Self {
        let command = Self::default();
        command.configure(config);
        command
    }

    /// Use this configuration from the next run on. Changes that have failed are retried at once.
    pub fn configure(&self, config: &Config) {
        if let Some(problem) = Self::problem(config) {
            tracing::error!("{problem}; no MX name can move while this node is the leader");
        }
        let mut program = self.program.lock();
        let reloads = program.as_ref().map_or(0, |before| before.reloads + 1);
        *program = config.dns_command.split_first().map(|(path, arguments)| Program {
            path: path.clone(),
            arguments: arguments.to_vec(),
            timeout: config.limits.dns_command_timeout,
            reloads,
        });
    }

    /// Why the program of this configuration cannot be run, or should not be.
    pub fn problem(config: &Config) -> Option<String> {
        let name = config.dns_command.first()?;
        let folders = std::env::var_os("PATH").unwrap_or_default();
        let path = match Path::new(name).is_absolute() {
            true => Some(PathBuf::from(name)),
            false => {
                std::env::split_paths(&folders).map(|at| at.join(name)).find(|at| at.is_file())
            }
        };
        let Some(path) = path else { return Some(format!("dns.command: {name} is not in PATH")) };
        let why = match std::fs::metadata(&path) {
            Err(error) => error.to_string(),
            Ok(file) if !file.is_file() || rustix::fs::access(&path, Access::EXEC_OK).is_err() => {
                "is not an executable file".to_owned()
            }
            Ok(file) if file.mode() & 0o002 != 0 => {
                "everybody can change it; run `chmod o-w` on it".to_owned()
            }
            Ok(_) => return None,
        };
        Some(format!("dns.command: {}: {why}", path.display()))
    }

    pub(in crate::mx) fn program(&self) -> Option<Program> {
        self.program.lock().clone()
    }

    /// Wait until no other run is under way, so that programs need no locks.
    pub(super) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }
}

impl Program {
    /// Give it these sets. If the future is dropped, all its processes are killed.
    pub(super) async fn run(&self, zone: &str, sets: &Sets) -> Run {
        let (mut out, mut errors) = (Vec::new(), Vec::new());
        let failure = self.supervise(&input(zone, sets), &mut out, &mut errors).await.err();
        let output = Some(one_line(&errors)).filter(|text| !text.is_empty());
        Run { failure, output: output.unwrap_or_else(|| one_line(&out)) }
    }

    async fn supervise(
        &self,
        input: &str,
        out: &mut Vec<u8>,
        errors: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let mut group = self.start()?;
        let Group(child) = &mut group;
        let (stdin, stdout, stderr) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let write = async {
            let Some(mut stdin) = stdin else { return Ok(()) };
            match stdin.write_all(input.as_bytes()).await {
                // If it reads no input, its exit status has the reason.
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
                Ok(()) | Err(_) => Ok(()),
            }
        };
        let work = async {
            tokio::try_join!(write, keep_end(stdout, out), keep_end(stderr, errors))?;
            // Only now: until it is reaped, no other process can get the ID of its group.
            let status = child.wait().await?;
            if status.success() { Ok(()) } else { Err(Failure::Status(status)) }
        };
        timeout(self.timeout, work).await.unwrap_or(Err(Failure::Late(self.timeout)))
    }

    fn start(&self) -> Result<Group, Failure> {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).process_group(0).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        for name in NOT_INHERITED {
            command.env_remove(name);
        }
        let failed = |error: io::Error| Failure::NotStarted {
            path: self.path.clone(),
            why: error.to_string(),
        };
        command.spawn().map(Group).map_err(failed)
    }
}

/// The leader of a process group. The group is killed on drop, unless the leader was waited for.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        let id = self.0.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        if let Some(Err(error)) = id.map(|id| kill_process_group(id, Signal::KILL)) {
            tracing::warn!(%error, "cannot kill the processes of dns.command");
        }
    }
}

/// Read a stream to its end, and keep the last bytes.
async fn keep_end(
    stream: Option<impl AsyncRead + Unpin>,
    kept: &mut Vec<u8>,
) -> Result<(), Failure> {
    let Some(mut stream) = stream else { return Ok(()) };
    let (mut buffer, mut total) = (vec![0; 64 << 10], 0);
    while total <= OUTPUT_BYTES_MAX {
        let count = stream.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        total += count;
        kept.extend_from_slice(&buffer[..count]);
        kept.drain(..kept.len().saturating_sub(KEPT_BYTES_MAX));
    }
    Err(Failure::TooMuchOutput)
}

/// Output without control characters, so that it can forge neither log lines nor a terminal.
fn one_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

/// The standard input of the program: one line of JSON. Operators' programs depend on this format.
fn input(zone: &str, sets: &Sets) -> String {
    let change = |(name, set): (&SetName, &Set)| {
        let values: Vec<String> = set.data.iter().map(ToString::to_string).collect();
        let kind = name.kind.to_string();
        json!({ "name": name.name, "type": kind, "ttl": set.ttl_s, "values": values })
    };
    let changes: Vec<Value> = sets.iter().map(change).collect();
    format!("{}\n", json!({ "zone": zone, "changes": changes }))
}
