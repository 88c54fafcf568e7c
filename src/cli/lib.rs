//! The command line. Each group of commands, such as `customer`, has a file that prints the answers
//! of the admin API. The arguments of the commands are the call types of [`mxfleet_admin`].
//!
//! # Example
//!
//! The program only calls [`main`], which parses the arguments of the process and runs the command.
//! [`command()`] returns the parser, which can check a command line without running it.
//!
//! ```
//! let words = ["mxfleet", "settings", "set", "queue.lifetime", "3d"];
//! let matches = mxfleet_cli::command().try_get_matches_from(words)?;
//! assert_eq!(matches.subcommand_name(), Some("settings"));
//!
//! // The command `run` needs the option `--config`.
//! assert!(mxfleet_cli::command().try_get_matches_from(["mxfleet", "run"]).is_err());
//! # Ok::<(), clap::Error>(())
//! ```

mod blacklist;
mod cell;
mod certificate;
mod classify;
mod cluster;
mod compare;
mod confirm;
mod customer;
mod desired;
pub mod dev;
mod doctor;
mod domain;
mod drain;
mod explain;
mod forget;
mod generate;
mod health;
mod help;
mod host;
mod input;
mod migration;
mod name;
mod notice;
mod notification;
mod onboarding;
mod operator;
mod output;
mod pagination;
mod postfix;
mod probe;
mod queue;
mod restore;
mod run;
mod sender;
mod settings;
mod stats;
mod survey;
mod trace;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use mxfleet_admin::call::Call;
use mxfleet_admin::client::{AdminClient, ClientError};
use mxfleet_admin::protocol::{ApiError, CallOptions};
use mxfleet_base::store;
use mxfleet_base::system::private;
use mxfleet_state::shell_quote;

pub use help::COMMAND_GROUPS;
pub use output::Output;

/// Exit code of a command that failed.
pub const EXIT_FAILED: u8 = 1;
/// Exit code of a comparison, an import or a check that has found differences or problems.
pub const EXIT_DIFFERS: u8 = 3;
/// Exit code of an invalid configuration (`EX_CONFIG`).
pub const EXIT_CONFIG: u8 = 78;

/// A fleet of MX hosts that behaves as one mail relay
#[derive(Debug, Parser)]
#[command(name = "mxfleet", version, long_about = LONG_ABOUT, max_term_width = 100)]
struct Cli {
    /// Admin socket of the node [env: MXFLEET_ADMIN]
    // `main` reads `MXFLEET_ADMIN` itself: if clap read the variable, usage errors would show
    // `--admin` as required.
    #[arg(long, global = true, value_name = "PATH", value_parser = path_parser())]
    #[arg(help_heading = GLOBAL_OPTIONS_HEADING)]
    admin: Option<PathBuf>,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(help_heading = GLOBAL_OPTIONS_HEADING)]
    output: Output,
    /// Do not ask for confirmation
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    yes: bool,
    /// Request ID from an error message, to safely retry a change whose result is unknown: it is
    /// applied only once
    #[arg(long, global = true, value_name = "ID", value_parser = request_id)]
    #[arg(help_heading = GLOBAL_OPTIONS_HEADING, hide_short_help = true)]
    request_id: Option<u128>,
    /// Change only an object that still has this version, as shown by `--output json`; 0 means that
    /// it must not exist yet
    #[arg(long, global = true, value_name = "VERSION")]
    #[arg(help_heading = GLOBAL_OPTIONS_HEADING, hide_short_help = true)]
    expect_version: Option<u64>,
    #[command(subcommand)]
    subject: Subject,
}

const GLOBAL_OPTIONS_HEADING: &str = "Global options";

/// Returns a parser for path arguments. Unlike clap's own parser, it accepts an empty path, which
/// then counts as absent.
fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

const LONG_ABOUT: &str = "A fleet of MX hosts that behaves as one mail relay.\n\n\
    Each host runs a node that accepts mail for customers' domains, stores it safely and relays it \
    to the customers' servers.\n\n\
    Try it:  mxfleet dev";

#[derive(Debug, Subcommand)]
enum Subject {
    /// Run a node in the foreground
    Run(run::RunArgs),
    /// Check a configuration file and print all problems
    CheckConfig(run::CheckArgs),
    /// Try a fleet on this machine, with a simulated customer
    Dev(run::DevArgs),
    /// Check the health of the node on this host
    Health(health::HealthArgs),
    /// Create, join, back up and recover the fleet; remove hosts
    #[command(subcommand)]
    Cluster(cluster::Verb),
    #[command(flatten)]
    Call(Call),
    /// Print settings, customers and domains as a file for `apply`
    Export,
    /// Change settings, customers and domains to those in a TOML file
    Apply(desired::ApplyArgs),
    /// Convert the configuration of Postfix to a file for `apply`
    #[command(subcommand)]
    Import(postfix::Source),
    /// List mail in Postfix's logs that would be treated differently
    Compare(compare::CompareArgs),
    /// Classify SMTP replies, one a line; prints a JSON object for each
    #[command(hide = true)]
    Classify(classify::ClassifyArgs),
    /// Classify delivery status notifications; prints a JSON object for each recipient
    #[command(hide = true)]
    ClassifyDsn(classify::ClassifyDsnArgs),
    /// Print a completion script for a shell
    Completions(generate::CompletionsArgs),
    /// Write manual pages to a folder
    #[command(hide = true)]
    Man(generate::ManArgs),
    /// Serve the local store in a folder; a node starts this as its child process
    #[command(hide = true)]
    LocalStore { folder: PathBuf },
}

/// Returns the clap definition of all commands, with their options and help texts.
pub fn command() -> clap::Command {
    help::with_grouped_help(Cli::command())
}

/// Parses the process's arguments, runs the command, and returns its exit code.
pub fn main() -> ExitCode {
    private::restrict_new_files();
    let cli = Cli::from_arg_matches(&command().get_matches()).unwrap_or_else(|error| error.exit());
    let options = CallOptions {
        is_restricted: false,
        customer: None,
        // Under `sudo`, pass on the invoking user, so that the audit log names the operator instead
        // of root.
        actor: std::env::var("SUDO_USER")
            .ok()
            .filter(|name| name.chars().all(|c| c.is_ascii_graphic()))
            .unwrap_or_default(),
        request_id: cli.request_id,
        expected_version: cli.expect_version,
    };
    let socket = cli.admin.or_else(|| std::env::var_os("MXFLEET_ADMIN").map(PathBuf::from));
    let socket = socket.filter(|socket| !socket.as_os_str().is_empty());
    let client = || AdminClient::new(socket, options);
    let call = match cli.subject {
        Subject::Run(args) => return run::run(&args),
        Subject::CheckConfig(args) => return run::check_config(&args),
        Subject::Dev(args) => return run::dev(&args),
        Subject::Health(args) => return health::health(&args),
        Subject::Cluster(cluster::Verb::Offline(verb)) => {
            return cluster::run_offline(&verb, cli.yes);
        }
        Subject::Classify(args) => return report_result(classify::classify(&args)),
        Subject::ClassifyDsn(args) => return report_result(classify::dsn(&args)),
        Subject::Completions(args) => {
            return report_result(generate::completions(command(), &args));
        }
        Subject::Man(args) => return report_result(generate::man(command(), &args)),
        Subject::LocalStore { folder } => {
            return report_result(store::serve(&folder).map_err(Into::into));
        }
        Subject::Export => {
            return report_result(client().and_then(|client| desired::export(&client)));
        }
        Subject::Apply(args) => {
            let applied =
                client().and_then(|client| desired::apply(&args, cli.yes, &client, cli.output));
            return applied.unwrap_or_else(|error| report_result(Err(error)));
        }
        Subject::Import(source) => {
            return postfix::import(&source).unwrap_or_else(|error| report_result(Err(error)));
        }
        Subject::Compare(args) => {
            let compared = client().and_then(|client| compare::compare(&args, &client, cli.output));
            return compared.unwrap_or_else(|error| report_result(Err(error)));
        }
        Subject::Call(Call::Doctor) => {
            let checked = client().and_then(|client| doctor::run(&client, cli.output));
            return checked.unwrap_or_else(|error| report_result(Err(error)));
        }
        Subject::Cluster(cluster::Verb::Call(call)) => Call::Cluster(call),
        Subject::Call(call) => call,
    };
    report_result(client().and_then(|client| run_call(call, cli.yes, &client, cli.output)))
}

fn run_call(call: Call, yes: bool, client: &AdminClient, output: Output) -> anyhow::Result<()> {
    match call {
        Call::Customer(call) => customer::run(call, client, output),
        Call::Domain(call) => domain::run(call, yes, client, output),
        Call::Doctor => doctor::run(client, output).map(drop),
        Call::Trace(call) => trace::run(&call, client, output),
        Call::Queues(call) => queue::run(call, yes, client, output),
        Call::Queue(call) => queue::run(call.into(), yes, client, output),
        Call::Blacklist(call) => blacklist::run(call, client, output),
        Call::Sender(call) => sender::run(call, client, output),
        Call::Explain(call) => explain::run(call, client, output),
        Call::Probe(call) => probe::run(call, client, output),
        Call::Host(call) => host::run(call, yes, client, output),
        Call::Name(call) => name::run(call, client, output),
        Call::Migration(call) => migration::run(call, client, output),
        Call::Stats(call) => stats::run(call, client, output),
        Call::Survey(call) => survey::run(call, client, output),
        Call::Notification(call) => notification::run(&call, client, output),
        Call::Notice(call) => notice::run(call, client, output),
        Call::Operator(call) => operator::run(call, client, output),
        Call::Settings(call) => settings::run(call, yes, client, output),
        Call::Forget(call) => forget::run(call, yes, client, output),
        Call::Cluster(call) => cluster::run(call, client, output),
        Call::Desired(_) => anyhow::bail!("only `export` and `apply` make this call"),
    }
}

fn report_result(result: anyhow::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("mxfleet: {}", output::sanitize(&output::error_text(&error)));
    if let Some(command) = retry_command(&error, std::env::args_os()) {
        eprintln!("mxfleet: the change may have been made; to find out, run\n  {command}");
    }
    ExitCode::from(EXIT_FAILED)
}

/// Returns the command line that safely repeats a change, if `error` means that the change's result
/// is unknown.
fn retry_command(error: &anyhow::Error, words: impl Iterator<Item = OsString>) -> Option<String> {
    let error = error.chain().next()?.downcast_ref();
    let Some(ClientError::Api(ApiError { request_id: Some(id), .. })) = error else {
        return None;
    };
    let words = words.skip(1).map(|word| word.to_string_lossy().into_owned());
    let words = words.scan(false, |skip, word| {
        // Drop any `--request-id` from the original arguments, because the ID from the error
        // replaces it.
        let is_old = std::mem::take(skip) || word.starts_with("--request-id");
        *skip = word == "--request-id";
        Some((!is_old).then(|| shell_quote(&word)))
    });
    let words: Vec<String> = words.flatten().collect();
    Some(format!("mxfleet {} --request-id {id}", words.join(" ")))
}

fn request_id(text: &str) -> Result<u128, String> {
    u128::from_str_radix(text, 16).map_err(|_| "an ID is a hexadecimal number".to_owned())
}

#[cfg(test)]
mod tests {
    use mxfleet_admin::protocol::ErrorKind;

    use super::*;

    #[test]
    fn examples_have_no_dates_that_pass() {
        let is_date = |word: &[u8]| {
            word.iter().enumerate().all(|(at, byte)| match at {
                4 | 7 => *byte == b'-',
                _ => byte.is_ascii_digit(),
            })
        };
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(!help.as_bytes().windows(10).any(is_date), "{help}");
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn all_options_and_help_texts_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_change_of_unknown_result_can_be_repeated() {
        let error = |request_id: Option<&str>| {
            let request_id = request_id.map(str::to_owned);
            let error = ApiError { request_id, ..ApiError::new("why", ErrorKind::Unavailable) };
            anyhow::Error::from(ClientError::Api(error))
        };
        let words =
            |line: &str| line.split('|').map(OsString::from).collect::<Vec<_>>().into_iter();
        let add =
            words("mxfleet|customer|add|gamma|--name|Gamma's shop|--request-id|7|--contact|a@b.c");
        assert_eq!(
            retry_command(&error(Some("e094")), add).unwrap(),
            r"mxfleet customer add gamma --name 'Gamma'\''s shop' --contact a@b.c --request-id e094"
        );
        assert_eq!(retry_command(&error(None), words("mxfleet|x")), None);
    }
}
