//! The log of the node: one line per event on standard error, as text or JSON.
//!
//! A thread writes it. If nobody reads it, or its disk is full, lines are dropped and counted, and
//! the node continues.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use tracing_subscriber::EnvFilter;

use super::line_writer::{LineWriter, Target};
use super::metrics::METRICS;
use crate::config::LogFormat;

/// The filter, unless `MXFLEET_LOG` sets another.
///
/// Openraft logs an error for each call that a host does not answer, even if the host is only
/// restarting. Alerts report hosts that stay down. If Raft stops, the node logs why.
const DEFAULT_FILTER: &str = "warn,mxfleet=info,openraft=off";
/// How long a process that ends waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The running log.
#[derive(Debug, Clone)]
pub struct NodeLog(Arc<LineWriter>);

/// Start logging. `lines_max` lines may wait for a slow reader. From now on, a panic is logged, and
/// ends the process unless it is contained.
pub fn start(format: LogFormat, lines_max: usize) -> io::Result<NodeLog> {
    let target = Target::Stream(Box::new(io::stderr()));
    // Nothing can report that this log is too slow, except the log itself when it works again.
    let writer = LineWriter::start("the log of the node", target, lines_max, || {})?;
    let log = NodeLog(Arc::new(writer));
    let filter =
        EnvFilter::try_from_env("MXFLEET_LOG").unwrap_or_else(|_| EnvFilter::new(DEFAULT_FILTER));
    let lines = log.clone();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // It would write errors to standard error, and panic if that fails.
        .log_internal_errors(false)
        .with_writer(move || lines.clone());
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
        if mxfleet_cluster::panics::is_contained() {
            return METRICS.panics_total.inc();
        }
        panics.flush();
        std::process::abort();
    }));
    Ok(log)
}

impl NodeLog {
    /// Write a line without time and level.
    pub fn line(&self, text: &str) {
        self.0.send(format!("{text}\n"));
    }

    /// Wait until the last lines are written, unless nobody reads them.
    pub fn flush(&self) {
        self.0.flush(FLUSH_TIMEOUT);
    }
}

/// Each write is a whole event.
impl Write for NodeLog {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0.send(String::from_utf8_lossy(event).into_owned());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
