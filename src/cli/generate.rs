//! `mxfleet completions` and `mxfleet man`, which generate shell completions and manual pages for
//! packaging.

use std::path::PathBuf;

use anyhow::Context as _;
use clap::{Args, Command};
use clap_complete::Shell;

use super::output::write_out;

/// Arguments of `mxfleet completions`.
#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

/// Arguments of `mxfleet man`.
#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Folder for the pages
    dir: PathBuf,
}

/// Prints the completion script for the requested shell.
pub(super) fn completions(mut command: Command, args: &CompletionsArgs) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "mxfleet", &mut script);
    write_out(&String::from_utf8_lossy(&script))
}

/// Writes the manual pages of all commands to the requested folder.
pub(super) fn man(command: Command, args: &ManArgs) -> anyhow::Result<()> {
    // The program normally creates private files, but manual pages must be readable by everyone.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let shown = args.dir.display();
    std::fs::create_dir_all(&args.dir).with_context(|| format!("cannot create {shown}"))?;
    clap_mangen::generate_to(command, &args.dir).with_context(|| format!("cannot write to {shown}"))
}
