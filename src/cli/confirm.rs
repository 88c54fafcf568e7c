//! Asks the operator to confirm destructive commands.

use std::io::{BufRead as _, IsTerminal as _, Write as _};

/// Asks the operator to confirm `consequence`, unless `--yes` was given. Without a terminal,
/// `--yes` is required.
pub(super) fn confirm(yes: bool, consequence: &str) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    anyhow::ensure!(
        std::io::stdin().is_terminal(),
        "{consequence}; nothing was changed. Add --yes to continue without confirmation"
    );
    ask(consequence)
}

/// Asks the operator to confirm `consequence` like [`confirm`], but scripts need no `--yes`.
pub(super) fn confirm_if_interactive(yes: bool, consequence: &str) -> anyhow::Result<()> {
    confirm(yes || !std::io::stdin().is_terminal(), consequence)
}

fn ask(consequence: &str) -> anyhow::Result<()> {
    let mut prompt = std::io::stderr();
    write!(prompt, "{}. Continue? [y/N] ", super::output::sanitize(consequence))?;
    prompt.flush()?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    let is_yes = ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str());
    anyhow::ensure!(is_yes, "nothing was changed");
    Ok(())
}
