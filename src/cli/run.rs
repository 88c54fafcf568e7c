//! The commands `mxfleet run`, `mxfleet check-config` and `mxfleet dev`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use mxfleet_base::config::{self, Config};
use mxfleet_base::system::supervisor::InheritedSockets;
use mxfleet_base::system::text_file;
use mxfleet_base::telemetry::tracing as log;
use mxfleet_fleet::FleetError;

use super::output::pluralize;
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::dev;

/// Arguments of `mxfleet run`.
#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// Configuration file of the node
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

/// Arguments of `mxfleet check-config`.
#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// The configuration file
    file: PathBuf,
}

/// Arguments of `mxfleet dev`.
#[derive(Debug, Args)]
pub(super) struct DevArgs {
    /// Folder for the state of the fleet
    #[arg(long, default_value = "mxfleet-dev")]
    dir: PathBuf,
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Add sample customers, one with a server that is down, and keep sending them mail and junk
    #[arg(long)]
    traffic: bool,
}

pub(super) fn run(args: &RunArgs) -> ExitCode {
    let config = match load_config(&args.config) {
        Ok(config) => config,
        Err(code) => return code,
    };
    // Taking the inherited sockets changes the environment, so no other thread may exist yet.
    let inherited = match InheritedSockets::take() {
        Ok(inherited) => inherited,
        Err(error) => {
            eprintln!("mxfleet: cannot use the sockets passed by the supervisor: {error}");
            return ExitCode::from(EXIT_FAILED);
        }
    };
    let log = match log::start(config.log.format, config.limits.log_lines_max) {
        Ok(log) => log,
        Err(error) => {
            eprintln!("mxfleet: cannot start a thread for the log: {error}");
            return ExitCode::from(EXIT_FAILED);
        }
    };
    let ended = mxfleet_node::run(config, &args.config, inherited);
    if let Err(error) = &ended {
        // The error goes through the log, because a direct write to standard error may block or
        // fail.
        log.write_plain_line(&format!("mxfleet: {}", super::output::error_text(error)));
    }
    log.flush();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        // systemd must not restart a clone: it would take the original's place at its next restart.
        Err(error) if error.downcast_ref().is_some_and(FleetError::is_permanent) => {
            EXIT_CONFIG.into()
        }
        Err(error) if error.is::<mxfleet_node::PermanentError>() => EXIT_CONFIG.into(),
        Err(_) => EXIT_FAILED.into(),
    }
}

pub(super) fn check_config(args: &CheckArgs) -> ExitCode {
    match load_config(&args.file) {
        Ok(config) => {
            let problems = mxfleet_node::files::problems(&config);
            if problems.is_empty() {
                eprintln!("{}: no problem found", args.file.display());
                return ExitCode::SUCCESS;
            }
            print_problems(&args.file, &problems);
            ExitCode::from(EXIT_CONFIG)
        }
        Err(code) => code,
    }
}

pub(super) fn dev(args: &DevArgs) -> ExitCode {
    in_runtime(dev::run(&args.dir, args.nodes, args.traffic))
}

/// Reads and checks a configuration file, and prints all its problems.
pub(super) fn load_config(path: &Path) -> Result<Config, ExitCode> {
    let text = text_file::read(path).map_err(|error| {
        eprintln!("mxfleet: cannot read {}: {error}", path.display());
        ExitCode::from(EXIT_CONFIG)
    })?;
    config::check(&text).map_err(|problems| {
        print_problems(path, &problems);
        ExitCode::from(EXIT_CONFIG)
    })
}

fn print_problems(path: &Path, problems: &[impl std::fmt::Display]) {
    for problem in problems {
        eprintln!("{}: {problem}", path.display());
    }
    eprintln!("mxfleet: {} in the configuration", pluralize(problems.len() as u64, "problem"));
}

pub(super) fn in_runtime(main: impl Future<Output = anyhow::Result<()>>) -> ExitCode {
    match block_on(main) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("mxfleet: {}", super::output::error_text(&error));
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Runs `main` to completion on a new Tokio runtime.
fn block_on(main: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(main)
}
