//! Runs `postconf` and `postmap`, so that Postfix itself parses its files.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

/// The folder in which packages install `postconf` and `postmap`. It is not in the `PATH` of most
/// users.
const PROGRAM_FOLDER: &str = "/usr/sbin";

/// A runner of `postconf` and `postmap` for one Postfix configuration.
#[derive(Debug)]
pub(super) struct Programs {
    /// The folder with `main.cf`.
    pub(super) folder: PathBuf,
}

impl Programs {
    /// Runs `postconf` with `arguments` and returns its output.
    pub(super) fn postconf(&self, arguments: &[&str]) -> anyhow::Result<String> {
        // Without this override, `postconf` fails on a machine that lacks the addresses of the mail
        // server.
        let arguments = [&["-o", "inet_interfaces=all"], arguments].concat();
        run("postconf", Some(&self.folder), &arguments, "")
    }

    /// Returns the configured value of `inet_interfaces`, which [`Programs::postconf`] overrides.
    pub(super) fn interfaces(&self) -> anyhow::Result<String> {
        // `mynetworks` is overridden, because only its default requires this machine to have the
        // addresses in `inet_interfaces`.
        run("postconf", Some(&self.folder), &["-o", "mynetworks=", "-hx", "inet_interfaces"], "")
    }

    /// Returns all parameters of Postfix with their default values, as `postconf` prints them.
    pub(super) fn defaults(&self) -> anyhow::Result<String> {
        run("postconf", Some(&self.folder), &["-dx"], "")
    }

    /// Returns all entries of a lookup table, as pairs of key and value.
    pub(super) fn list(&self, table: &str) -> anyhow::Result<Vec<(String, String)>> {
        self.postmap(&["-s", table], "")
    }

    /// Looks up `keys`, one per line, in a table, and returns the entries that exist.
    pub(super) fn query(&self, table: &str, keys: &str) -> anyhow::Result<Vec<(String, String)>> {
        self.postmap(&["-q", "-", table], keys)
    }

    fn postmap(&self, arguments: &[&str], input: &str) -> anyhow::Result<Vec<(String, String)>> {
        let output = match run("postmap", Some(&self.folder), arguments, input) {
            // `postmap` has no option to override `inet_interfaces`, so it runs again without the
            // configuration folder. The tables do not depend on parameters.
            Err(error) if error.to_string().contains("inet_interfaces") => {
                run("postmap", None, arguments, input)
            }
            output => output,
        }?;
        let entries = output.lines().filter_map(|line| line.split_once('\t'));
        Ok(entries.map(|(key, value)| (key.to_owned(), value.trim().to_owned())).collect())
    }
}

fn run(
    program: &str,
    folder: Option<&Path>,
    arguments: &[&str],
    input: &str,
) -> anyhow::Result<String> {
    let start = |path: &Path| {
        let mut command = Command::new(path);
        if let Some(folder) = folder {
            command.arg("-c").arg(folder);
        }
        command.args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    };
    let mut child = match start(Path::new(program)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            start(&Path::new(PROGRAM_FOLDER).join(program))
        }
        child => child,
    }
    .with_context(|| format!("cannot run {program}; run this command on the host of Postfix"))?;
    let mut stdin = child.stdin.take().context("a program has no standard input")?;
    let (written, output) = std::thread::scope(|scope| {
        let writer = scope.spawn(move || stdin.write_all(input.as_bytes()));
        let output = child.wait_with_output();
        (writer.join(), output)
    });
    let output = output.with_context(|| format!("cannot read the output of {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    // `postmap -q` also exits with 1 if it finds none of the keys.
    let found_none = arguments.first() == Some(&"-q") && output.status.code() == Some(1);
    let fatal = errors.lines().find(|line| line.contains("fatal: "));
    if fatal.is_some() || !output.status.success() && !found_none {
        match fatal.or(errors.lines().last()) {
            Some(line) => bail!("{line}"),
            None => bail!("{program} failed with {}", output.status),
        }
    }
    anyhow::ensure!(matches!(written, Ok(Ok(()))), "{program} did not read all keys");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
