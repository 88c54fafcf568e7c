//! `mxfleet import postfix`: converts the configuration of Postfix to a file for `apply`.
//!
//! The modules `programs`, `config`, `load` and `site` read the configuration. `restrictions` and
//! `disposition` model Postfix's behavior. `survey`, `domains`, `senders` and `settings` query that
//! model, and find rows, rules and settings that behave alike.
//!
//! **Invariant:** everything that affects acceptance, next hop or recipient is either converted or
//! reported as a difference. A check that rejects mail is converted only together with all its
//! exemptions.

mod address;
mod config;
mod customers;
mod disposition;
mod domains;
mod exemptions;
mod file;
mod hop;
mod load;
mod networks;
mod notes;
mod parameters;
mod programs;
mod reach;
mod report;
mod restrictions;
mod senders;
mod settings;
mod site;
mod step;
mod survey;
mod table;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use clap::Subcommand;

use self::config::Config;
use self::customers::CustomerFile;
use self::file::Conversion;
use self::load::Loader;
use self::notes::{Notes, Risk};
use self::programs::Programs;
use self::site::Site;
use super::output::{pluralize, write_out};
use super::{EXIT_DIFFERS, input};

/// The maximum number of conversion rounds. Each round follows aliases one step further through
/// lookup tables whose keys cannot be listed.
const ROUNDS_MAX: usize = 120;

/// What can be imported.
#[derive(Debug, Subcommand)]
pub(super) enum Source {
    /// Print a file for `apply` that treats mail as Postfix does; needs no running node
    #[command(after_help = "Run it on the host of Postfix, as a user who can read its tables. \
        The file lists all that is not converted exactly, and standard error has a summary. Exits \
        with 3 if a domain is not converted exactly, or mail is at risk.\n\n\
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
    report::summary(&converted.notes).iter().for_each(|line| eprintln!("{line}"));
    let inexact = report::inexact_domains(&converted.notes).len() as u64;
    eprintln!(
        "converted {} of {}; {} inexact or left out; the top of the file has all differences",
        pluralize(converted.rows.len() as u64, "domain"),
        pluralize(converted.customers.all.len() as u64, "customer"),
        pluralize(inexact, "domain"),
    );
    if converted.rows.is_empty() {
        eprintln!("warning: no domain was found whose mail Postfix relays with SMTP");
    }
    let is_at_risk = converted.notes.iter().any(|note| note.risk == Risk::Mail);
    let is_exact = inexact == 0 && !is_at_risk && !converted.rows.is_empty();
    Ok(if is_exact { ExitCode::SUCCESS } else { EXIT_DIFFERS.into() })
}

fn convert(folder: &Path, billing: &CustomerFile) -> anyhow::Result<Conversion> {
    let main = folder.join("main.cf");
    std::fs::File::open(&main).with_context(|| format!("cannot read {}", main.display()))?;
    let programs = Programs { folder: std::path::absolute(folder)? };
    let mut loader = Loader::new(&programs);
    let site = Site::read(Config::read(&programs)?, &mut loader)?;
    let names = site.names();
    for _ in 0..ROUNDS_MAX {
        let mut notes = Notes::new();
        let rows = domains::rows(&site, &names, &mut notes);
        let senders = senders::rules(&site, &mut notes);
        if loader.answer_queries() {
            continue;
        }
        let settings = settings::values(&site, &mut notes);
        let customers = billing.customers(&rows, &mut notes);
        parameters::note_unconverted(&site.config, &mut notes);
        site.check_tables(&mut notes)?;
        return Ok(Conversion { settings, senders, customers, rows, notes });
    }
    bail!("a table that cannot be listed rewrites addresses without end")
}
