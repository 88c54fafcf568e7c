//! Runs the local store in a child process, and replaces the process or the store's files if they
//! fail.
//!
//! To the parent, every failure looks the same: no answer in time. The parent then tries a new
//! process, then an empty folder, and finally gives up for [`FAILURE_PAUSE`].

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use mxfleet_util::workers::idle;
use rustix::process::Resource;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Action, PendingRequest, Request, StoreAnswer};
use crate::system::subprocess;

/// The time limit for one answer of the child process, which may include opening and sweeping a
/// full store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The child process is stopped after this time without a request, so that an idle node has no
/// extra process.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long requests fail immediately after the store has failed, so that messages do not each wait
/// for a timeout.
const FAILURE_PAUSE: Duration = Duration::from_mins(1);
/// The memory limit of the child process. sled trusts the lengths in a damaged file, and would
/// allocate that much.
const MEMORY_BYTES_MAX: u64 = 512 << 20;
/// The size limit of sled's file, about twice what full tables need. A store that exceeds it has
/// failed.
const FILE_BYTES_MAX: u64 = 512 << 20;

/// Forwards requests to the child process, starting and stopping it as needed, until the last
/// handle of the store is dropped.
pub(super) async fn supervise(dir: PathBuf, mut pending: mpsc::Receiver<PendingRequest>) {
    let mut running: Option<Child> = None;
    let mut failed: Option<Instant> = None;
    loop {
        let next = match running.take() {
            None => idle(pending.recv()).await,
            Some(child) => match timeout(IDLE_TIMEOUT, idle(pending.recv())).await {
                Ok(next) => {
                    running = Some(child);
                    next
                }
                Err(_) => {
                    child.stop().await;
                    continue;
                }
            },
        };
        let Some((request, caller)) = next else { return };
        if failed.is_some_and(|failed| failed.elapsed() < FAILURE_PAUSE) {
            continue;
        }
        match answer(&dir, &mut running, &request).await {
            Ok(outcome) => drop(caller.send(outcome)),
            Err(error) => {
                failed = Some(Instant::now());
                tracing::error!(
                    %error,
                    "cannot use the local store {}: bounces to \
                     VERP return paths wait; check the free space and permissions of its disk",
                    dir.display()
                );
            }
        }
    }
}

async fn answer(
    dir: &Path,
    running: &mut Option<Child>,
    request: &Request,
) -> io::Result<StoreAnswer> {
    let line = serde_json::to_string(request)? + "\n";
    if let Some(child) = running.take() {
        match child.ask(&line, running).await {
            Ok(outcome) => return Ok(outcome),
            // The child process may only have been killed, which is no reason to delete the store.
            Err(error) => tracing::warn!(%error, "restarting the process of the local store"),
        }
    }
    let needs_store = matches!(request.action, Action::Put { .. } | Action::Check { .. });
    if !needs_store && !tokio::fs::try_exists(dir).await? {
        return Ok(StoreAnswer::default());
    }
    match Child::start(dir)?.ask(&line, running).await {
        Ok(outcome) => return Ok(outcome),
        Err(error) => tracing::warn!(%error, "deleting the unusable local store {}", dir.display()),
    }
    match tokio::fs::remove_dir_all(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            tokio::fs::remove_file(dir).await?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed?,
    }
    Child::start(dir)?.ask(&line, running).await
}

struct Child {
    process: tokio::process::Child,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Child {
    fn start(dir: &Path) -> io::Result<Self> {
        let mut command = Command::from(subprocess::command("local-store"));
        let mut process = command.arg("--").arg(dir).kill_on_drop(true).spawn()?;
        let pipes = process.stdin.take().zip(process.stdout.take());
        let (requests, answers) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { process, requests, answers: BufReader::new(answers).lines() })
    }

    /// Sends one request to the child process. If the process answers, it is put into `running`; if
    /// not, it is stopped.
    async fn ask(mut self, line: &str, running: &mut Option<Self>) -> io::Result<StoreAnswer> {
        let exchange = async {
            self.requests.write_all(line.as_bytes()).await?;
            let answer = self.answers.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            io::Result::Ok(serde_json::from_str::<StoreAnswer>(&answer)?)
        };
        match timeout(ANSWER_TIMEOUT, exchange).await.unwrap_or_else(|late| Err(late.into())) {
            Ok(outcome) => {
                *running = Some(self);
                Ok(outcome)
            }
            Err(error) => Err(self.stop().await.map_or(error, io::Error::other)),
        }
    }

    /// Kills the child process and waits until it has released the folder. Returns the first line
    /// of its standard error.
    async fn stop(mut self) -> Option<String> {
        // The kill fails only if the process has already ended.
        _ = self.process.start_kill();
        let output = timeout(ANSWER_TIMEOUT, self.process.wait_with_output()).await.ok()?.ok()?;
        String::from_utf8_lossy(&output.stderr).lines().next().map(str::to_owned)
    }
}

/// Limits the memory and the file size of the calling process. The child process calls this at
/// startup.
pub(super) fn confine() -> io::Result<()> {
    subprocess::confine(&[(Resource::Data, MEMORY_BYTES_MAX), (Resource::Fsize, FILE_BYTES_MAX)])
}
