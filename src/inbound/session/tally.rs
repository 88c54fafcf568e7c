//! Counts a client's errors and junk commands since its last accepted message, as Postfix does.

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::command::Command;

/// The errors and junk commands since the last accepted message. Each method returns whether the
/// session must end.
#[derive(Debug, Default)]
pub(super) struct ErrorCounts {
    errors: u32,
    junk: u32,
}

impl ErrorCounts {
    pub(super) fn count_error(&mut self, limits: &Limits) -> bool {
        exceeds(&mut self.errors, limits.session_errors_max)
    }

    pub(super) fn count_command(&mut self, command: &Command, limits: &Limits) -> bool {
        is_junk(command)
            && exceeds(&mut self.junk, limits.session_junk_commands_max)
            && self.count_error(limits)
    }
}

fn exceeds(count: &mut u32, limit: u32) -> bool {
    *count = count.saturating_add(1);
    *count > limit
}

/// Returns whether a command can succeed any number of times without making progress toward a
/// message.
fn is_junk(command: &Command) -> bool {
    match command {
        Command::Noop
        | Command::Rset
        | Command::Vrfy
        | Command::Help
        | Command::Etrn(_)
        | Command::Ehlo(_)
        | Command::Helo(_) => true,
        Command::Bdat(chunk) => chunk.bytes == 0 && !chunk.last,
        Command::Mail(_)
        | Command::Rcpt(_)
        | Command::Data
        | Command::StartTls
        | Command::Quit
        | Command::BdatBroken
        | Command::Unsupported
        | Command::Foreign => false,
    }
}
