//! `mxfleet import postfix`: converts the configuration of Postfix to a file for `apply`.
//!
//! It converts the relay domains (`domains`), their transports with TLS (`hop`, `tls`) and their
//! recipients (`recipients`).
//!
//! **Invariant:** every other line of `postconf -n` is listed as not converted (`parameters`). A
//! recipient list is written only if it is complete, and a route is never guessed.
//!
//! There is no model of the restrictions or the address rewriting of Postfix: an operator needs the
//! import for a few weeks, and enters the rest with a few commands.

mod config;
mod customers;
mod domains;
mod file;
mod hop;
mod next_hop;
mod notes;
mod parameters;
mod programs;
mod recipients;
mod second;
mod tables;
mod tls;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;

use self::config::Config;
use self::customers::CustomerFile;
use self::domains::Site;
use self::file::{Conversion, UNCONVERTED};
use self::notes::Notes;
use self::programs::Programs;
use self::tables::Tables;
use super::output::{pluralize, write_out};
use super::{EXIT_DIFFERS, input};

/// What can be imported.
#[derive(Debug, Subcommand)]
pub(super) enum Source {
    /// Print a file for `apply` with Postfix's relay domains, routes and recipients; needs no node
    #[command(after_help = "Run it on the host of Postfix, as a user who can read its tables. \
        All other lines of `postconf -n` are listed as not converted, in the file and on standard \
        error. Exits with 3 if a domain, a route or a recipient list is not converted exactly.\n\n\
        Example:\n  \
        mxfleet import postfix --config-dir /etc/postfix > fleet.toml")]
    Postfix {
        /// Folder with main.cf and master.cf
        #[arg(long, value_name = "DIR")]
        config_dir: PathBuf,
        /// File with lines of DOMAIN,CUSTOMER and any contacts; without it, each domain is its own
        /// customer
        #[arg(long, value_name = "CSV")]
        customers: Option<PathBuf>,
    },
}

pub(super) fn import(source: &Source) -> anyhow::Result<ExitCode> {
    let Source::Postfix { config_dir, customers } = source;
    let billing = match customers {
        Some(path) => CustomerFile::parse(&path.display().to_string(), &input::read(path)?)?,
        None => CustomerFile::default(),
    };
    let converted = convert(config_dir, &billing)?;
    write_out(&converted.to_toml()?)?;
    converted.notes.summary().iter().for_each(|line| eprintln!("{line}"));
    if !converted.unconverted.is_empty() {
        eprintln!("not exact: {UNCONVERTED}: {}", converted.unconverted.join(", "));
    }
    eprintln!(
        "converted {} of {}; the top of the file has all differences",
        pluralize(converted.rows.len() as u64, "domain"),
        pluralize(converted.customers.all.len() as u64, "customer"),
    );
    if converted.rows.is_empty() {
        eprintln!("warning: no domain was found whose mail Postfix relays with SMTP");
    }
    let is_exact = converted.notes.is_empty() && !converted.rows.is_empty();
    Ok(if is_exact { ExitCode::SUCCESS } else { EXIT_DIFFERS.into() })
}

fn convert(folder: &Path, billing: &CustomerFile) -> anyhow::Result<Conversion> {
    let main = folder.join("main.cf");
    std::fs::File::open(&main).with_context(|| format!("cannot read {}", main.display()))?;
    let programs = Programs { folder: std::path::absolute(folder)? };
    let (config, mut notes) = (Config::read(&programs)?, Notes::default());
    let mut site = Site::read(&config, Tables::new(&programs), &mut notes)?;
    let mut rows = site.rows(&mut notes)?;
    second::convert(&config, &mut site.into_tables(), &mut rows, &mut notes)?;
    Ok(Conversion {
        settings: parameters::settings(&config),
        customers: billing.customers(&rows, &mut notes),
        rows,
        notes,
        unconverted: parameters::unconverted(&config),
    })
}
