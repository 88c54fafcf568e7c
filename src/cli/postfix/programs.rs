//! Runs `postconf` and `postmap`, so that Postfix itself parses its files.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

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
        run("postconf", Some(&self.folder), &arguments)
    }

    /// Returns the names in the output of `postconf -n`.
    pub(super) fn written(&self) -> anyhow::Result<Vec<String>> {
        // Either override lets `postconf` run without the addresses of the mail server, but is
        // printed like a line of `main.cf`. The real lines are in both outputs.
        let names = |option| -> anyhow::Result<Vec<String>> {
            let output = run("postconf", Some(&self.folder), &["-o", option, "-n"])?;
            let names = output.lines().filter_map(|line| line.split_whitespace().next());
            Ok(names.map(str::to_owned).collect())
        };
        let (mut written, others) = (names("inet_interfaces=all")?, names("mynetworks=")?);
        written.retain(|name| others.contains(name));
        Ok(written)
    }

    /// Returns all entries of a lookup table, as pairs of key and value.
    pub(super) fn list(&self, table: &str) -> anyhow::Result<Vec<(String, String)>> {
        let output = self.postmap(&["-s", table])?;
        let entries = output.lines().filter_map(|line| line.split_once('\t'));
        Ok(entries.map(|(key, value)| (key.to_owned(), value.trim().to_owned())).collect())
    }

    /// Returns the value of `key` in a lookup table, if it has one.
    pub(super) fn query(&self, table: &str, key: &str) -> anyhow::Result<Option<String>> {
        let output = self.postmap(&["-q", key, table])?;
        Ok(output.lines().next().map(|value| value.trim().to_owned()))
    }

    fn postmap(&self, arguments: &[&str]) -> anyhow::Result<String> {
        match run("postmap", Some(&self.folder), arguments) {
            // `postmap` has no option to override `inet_interfaces`, so it runs again without the
            // configuration folder. The tables do not depend on parameters.
            Err(error) if error.to_string().contains("inet_interfaces") => {
                run("postmap", None, arguments)
            }
            output => output,
        }
    }
}

fn run(program: &str, folder: Option<&Path>, arguments: &[&str]) -> anyhow::Result<String> {
    let start = |path: &Path| {
        let mut command = Command::new(path);
        if let Some(folder) = folder {
            command.arg("-c").arg(folder);
        }
        command.args(arguments).output()
    };
    let output = match start(Path::new(program)) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            start(&Path::new(PROGRAM_FOLDER).join(program))
        }
        output => output,
    }
    .with_context(|| format!("cannot run {program}; run this command on the host of Postfix"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    // `postmap -q` also exits with 1 if it does not find the key.
    let found_none = arguments.first() == Some(&"-q") && output.status.code() == Some(1);
    let fatal = errors.lines().find(|line| line.contains("fatal: "));
    if fatal.is_some() || !output.status.success() && !found_none {
        match fatal.or(errors.lines().last()) {
            Some(line) => bail!("{line}"),
            None => bail!("{program} failed with {}", output.status),
        }
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
