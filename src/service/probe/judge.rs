//! Decides what a server's reply in a test means for mail. This module does no I/O.

use mxfleet_base::smtp::{Reply, Response, Stage};
use mxfleet_delivery::client::Grade;
use mxfleet_delivery::verdict::{self, FailureContext, Reason, Verdict};

const NO_POSTMASTER: &str = "there is no postmaster mailbox, which RFC 5321 section 4.5.1 \
                             requires; mail to other recipients is not affected";
const ONLY_POSTMASTER_HINT: &str =
    "this may concern only postmaster; test with a recipient that exists";

/// Grades a server's response to a test, with an optional remark. A rejected recipient is only a
/// warning if `is_postmaster`, because the server may accept other mail.
pub(super) fn judge(response: &Response, is_postmaster: bool) -> (Grade, Option<&'static str>) {
    let failure = match response {
        Response::Accepted { .. } => return (Grade::Good, None),
        Response::Failed(failure) => failure,
        Response::NotTried => return (Grade::Bad, None),
    };
    match verdict::judge(failure.clone(), &FailureContext::NONE) {
        Verdict::Fail { reason, .. } if is_postmaster && failure.stage == Stage::Rcpt => {
            let remark =
                if reason == Reason::UnknownUser { NO_POSTMASTER } else { ONLY_POSTMASTER_HINT };
            (Grade::Fair, Some(remark))
        }
        _ if failure.reply.as_ref().is_some_and(Reply::is_transient) => (Grade::Fair, None),
        // Any other failure is bad, even if mail would stay queued, because the server has not
        // asked for a retry.
        _ => (Grade::Bad, None),
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_base::smtp::{Cause, Enhanced, Failure};

    use super::*;

    fn grade(code: u16, enhanced: Option<Enhanced>, text: &str, is_postmaster: bool) -> Grade {
        let reply = Reply { code, enhanced, lines: vec![text.to_owned()] };
        judge(&Response::from_reply(Stage::Rcpt, reply), is_postmaster).0
    }

    #[test]
    fn a_missing_postmaster_mailbox_is_a_warning() {
        let unknown = Some(Enhanced(5, 1, 1));
        assert_eq!(grade(550, unknown, "no such user here", true), Grade::Fair);
        assert_eq!(grade(550, unknown, "no such user here", false), Grade::Bad);
        assert_eq!(grade(550, None, "mailbox disabled", true), Grade::Fair);
        assert_eq!(grade(250, None, "ok", true), Grade::Good);
    }

    #[test]
    fn a_server_that_rejects_the_relay_fails_also_for_postmaster() {
        let blocked = "Service unavailable; client host blocked using our blocklist";
        assert_eq!(grade(550, Some(Enhanced(5, 7, 1)), blocked, true), Grade::Bad);
        assert_eq!(grade(554, Some(Enhanced(5, 7, 1)), "Relay access denied", true), Grade::Bad);
        assert_eq!(grade(450, None, "greylisted, come back later", true), Grade::Fair);
        let broken =
            Response::Failed(Failure::broken(Stage::Rcpt, Cause::Closed, "lost connection"));
        assert_eq!(judge(&broken, true), (Grade::Bad, None));
    }
}
