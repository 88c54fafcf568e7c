//! The log of the node: one line per event on standard error, as text or JSON.
//!
//! A separate thread writes the log. If standard error is not read, or its disk is full, lines are
//! dropped and counted, and the node continues.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use super::line_writer::{LineWriter, Target};
use super::metrics::METRICS;
use crate::config::LogFormat;

/// The log filter that applies unless `MXFLEET_LOG` is set.
///
/// Openraft logs an error for each call that a host does not answer, even if the host is only
/// restarting. Alerts report hosts that stay down. If Raft stops, the node logs why.
const DEFAULT_FILTER: &str = "warn,mxfleet=info,openraft=off";
/// How long an exiting process waits for its last log lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle for writing to the node's log on standard error.
#[derive(Debug, Clone)]
pub struct NodeLog {
    writer: Arc<LineWriter>,
    /// Whether lines begin with their priority, which the journal of systemd reads.
    is_journal: bool,
    /// The level of the lines that this handle writes.
    level: Level,
}

/// Starts logging, with a buffer of `lines_max` lines for a slow reader. Installs a hook that logs
/// each panic, and aborts the process unless the panic is contained.
///
/// # Errors
///
/// Fails if the writer thread cannot be spawned.
pub fn start(format: LogFormat, lines_max: usize) -> io::Result<NodeLog> {
    let target = Target::Stream(Box::new(io::stderr()));
    // Nothing can report that this log is too slow, except the log itself when it works again.
    let writer = LineWriter::start("the log of the node", target, lines_max, || {})?;
    let log = NodeLog { writer: Arc::new(writer), is_journal: is_journal(), level: Level::ERROR };
    let filter =
        EnvFilter::try_from_env("MXFLEET_LOG").unwrap_or_else(|_| EnvFilter::new(DEFAULT_FILTER));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // The subscriber would print its own errors to standard error, and panic if that fails.
        .log_internal_errors(false)
        .with_writer(log.clone());
    let started = match format {
        LogFormat::Text => builder.with_ansi(false).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
    if started.is_err() {
        tracing::debug!("logging is already running");
    }
    let panics = log.clone();
    std::panic::set_hook(Box::new(move |panic| {
        let trace = std::backtrace::Backtrace::capture();
        tracing::error!("{panic}\n{trace}");
        if mxfleet_util::panics::is_contained() {
            return METRICS.panics_total.inc();
        }
        panics.flush();
        std::process::abort();
    }));
    Ok(log)
}

impl NodeLog {
    /// Writes the error message `text` to the log without a timestamp or level.
    pub fn write_plain_line(&self, text: &str) {
        self.send(format!("{text}\n"));
    }

    fn send(&self, lines: String) {
        self.writer.send(if self.is_journal { with_priority(self.level, &lines) } else { lines });
    }

    /// Waits up to `FLUSH_TIMEOUT` for all buffered lines to be written.
    pub fn flush(&self) {
        self.writer.flush(FLUSH_TIMEOUT);
    }
}

/// Returns whether standard error is connected to the journal (`systemd.exec(5)`). Child processes
/// inherit `JOURNAL_STREAM`, so its device and inode must be compared.
fn is_journal() -> bool {
    let own =
        rustix::fs::fstat(io::stderr()).map(|file| format!("{}:{}", file.st_dev, file.st_ino));
    own.is_ok_and(|own| std::env::var("JOURNAL_STREAM") == Ok(own))
}

/// Prefixes each line with the syslog priority of `level`, as `sd-daemon(3)` defines.
fn with_priority(level: Level, lines: &str) -> String {
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    };
    lines.lines().map(|line| format!("<{priority}>{line}\n")).collect()
}

impl MakeWriter<'_> for NodeLog {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { level: *event.level(), ..self.clone() }
    }
}

/// Each call of `write` must pass one complete log event.
impl Write for NodeLog {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.send(String::from_utf8_lossy(event).into_owned());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
