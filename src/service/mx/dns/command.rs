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

use super::sets::{RecordSet, RecordSets, SetName};

/// How many bytes are kept from the end of the program's output. A traceback ends with the cause.
const KEPT_BYTES_MAX: usize = 600;
/// The most bytes that the program may write to one stream before it is killed. More indicates a
/// loop, which takes CPU time from mail.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// The environment variables that systemd sets for the node alone, and that the program must not
/// inherit.
const SYSTEMD_VARIABLES: [&str; 6] = [
    "NOTIFY_SOCKET",
    "WATCHDOG_PID",
    "WATCHDOG_USEC",
    "LISTEN_PID",
    "LISTEN_FDS",
    "LISTEN_FDNAMES",
];

/// A shared handle to this host's `dns.command`, which a reload of the configuration can change.
#[derive(Debug, Clone, Default)]
pub struct DnsCommand {
    program: Arc<Mutex<Option<Program>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// The executable, arguments and timeout that `dns.command` is configured with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::mx) struct Program {
    path: String,
    arguments: Vec<String>,
    timeout: Duration,
    /// The number of configuration reloads. Every reload counts as a change, because the operator
    /// may have repaired something outside the configuration.
    reloads: u64,
}

/// The result of one run of the DNS command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RunResult {
    pub(super) failure: Option<Failure>,
    /// The end of the program's standard error, or of its standard output if that is empty, on one
    /// line.
    pub(super) output: String,
}

/// Why a run of the DNS command failed. Each message continues a sentence that begins with the
/// command's name.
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
    /// Creates the handle with the `dns.command` of `config`, which may be unset.
    pub fn new(config: &Config) -> Self {
        let command = Self::default();
        command.configure(config);
        command
    }

    /// Applies `config` from the next run on. DNS changes that have failed are retried at once.
    pub fn configure(&self, config: &Config) {
        if let Some(problem) = Self::config_problem(config) {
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

    /// Returns why the `dns.command` of `config` cannot be run or is unsafe to run, if there is a
    /// reason.
    pub fn config_problem(config: &Config) -> Option<String> {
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

    /// Waits until no other run is in progress, so that operators' programs need no locks of their
    /// own.
    pub(super) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }
}

impl Program {
    /// Runs the program with `sets` as its input. Dropping the future kills all of the program's
    /// processes.
    pub(super) async fn run(&self, zone: &str, sets: &RecordSets) -> RunResult {
        let (mut out, mut errors) = (Vec::new(), Vec::new());
        let failure = self.supervise(&json_input(zone, sets), &mut out, &mut errors).await.err();
        let output = Some(one_line(&errors)).filter(|text| !text.is_empty());
        RunResult { failure, output: output.unwrap_or_else(|| one_line(&out)) }
    }

    async fn supervise(
        &self,
        input: &str,
        out: &mut Vec<u8>,
        errors: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let mut group = self.start()?;
        let ProcessGroup(child) = &mut group;
        let (stdin, stdout, stderr) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let write = async {
            let Some(mut stdin) = stdin else { return Ok(()) };
            match stdin.write_all(input.as_bytes()).await {
                // A broken pipe is ignored: if the program reads no input, its exit status gives
                // the reason.
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
                Ok(()) | Err(_) => Ok(()),
            }
        };
        let work = async {
            tokio::try_join!(write, read_tail(stdout, out), read_tail(stderr, errors))?;
            // The child is reaped last, because until then no other process can reuse the ID of its
            // process group.
            let status = child.wait().await?;
            if status.success() { Ok(()) } else { Err(Failure::Status(status)) }
        };
        timeout(self.timeout, work).await.unwrap_or(Err(Failure::Late(self.timeout)))
    }

    fn start(&self) -> Result<ProcessGroup, Failure> {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).process_group(0).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        for name in SYSTEMD_VARIABLES {
            command.env_remove(name);
        }
        let failed = |error: io::Error| Failure::NotStarted {
            path: self.path.clone(),
            why: error.to_string(),
        };
        command.spawn().map(ProcessGroup).map_err(failed)
    }
}

/// The leader of a process group. The group is killed on drop, unless the leader was waited for.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let id = self.0.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        if let Some(Err(error)) = id.map(|id| kill_process_group(id, Signal::KILL)) {
            tracing::warn!(%error, "cannot kill the processes of dns.command");
        }
    }
}

/// Reads a stream to its end, and keeps the last bytes in `kept`.
async fn read_tail(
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

/// Returns `output` as one line without control characters, so that it cannot forge log lines or
/// control a terminal.
fn one_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Builds the standard input of the program: one line of JSON. Operators' programs depend on this
/// format.
fn json_input(zone: &str, sets: &RecordSets) -> String {
    let change = |(name, set): (&SetName, &RecordSet)| {
        let values: Vec<String> = set.data.iter().map(ToString::to_string).collect();
        let kind = name.kind.to_string();
        json!({ "name": name.name, "type": kind, "ttl": set.ttl_s, "values": values })
    };
    let changes: Vec<Value> = sets.iter().map(change).collect();
    format!("{}\n", json!({ "zone": zone, "changes": changes }))
}
