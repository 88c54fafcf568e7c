//! Words the answers of calls that change the queue. This module does no I/O.

use mxfleet_admin::queue::{FromHosts, QueueChanged};

use crate::components::{Flash, Level, pluralize};

/// Returns "1 message is", or "2 messages are".
fn messages_are(count: u64) -> String {
    format!("{} {}", pluralize(count, "message"), if count == 1 { "is" } else { "are" })
}

/// Reports `done`, followed by each of the `reasons` that has kept messages from a change.
fn report(done: Option<String>, none: &str, reasons: &[(u64, &str)], problems: &[String]) -> Flash {
    let reasons = reasons.iter().filter(|(count, _)| *count > 0);
    let reasons = reasons.map(|(count, why)| format!("{} {why}", messages_are(*count)));
    let warnings = Vec::from_iter(reasons.chain(problems.iter().cloned()));
    match done {
        Some(done) => Flash::new(Level::Good, done).warn(warnings),
        None if warnings.is_empty() => Flash::new(Level::Planned, none),
        None => Flash::default().warn([none.to_owned()].into_iter().chain(warnings)),
    }
}

/// Reports a retry of queued mail. Whether the server takes the mail shows only later.
pub(crate) fn retried(FromHosts { result, problems }: &FromHosts<QueueChanged>) -> Flash {
    let QueueChanged { changed, unchanged, busy, in_maintenance, .. } = *result;
    let done = format!("We are trying to deliver {} now.", pluralize(changed, "message"));
    let reasons = [
        (in_maintenance, "waiting for the end of maintenance"),
        (unchanged, "on hold"),
        (busy, "being delivered already"),
    ];
    let is_empty = reasons.iter().all(|(count, _)| *count == 0) && problems.is_empty();
    let none = if is_empty { "No mail is waiting." } else { "No delivery was started." };
    report((changed > 0).then_some(done), none, &reasons, problems)
}

/// Reports that kept mail was queued. `verb` says how, such as `released`.
pub(super) fn queued(
    verb: &str,
    FromHosts { result, problems }: &FromHosts<QueueChanged>,
) -> Flash {
    let QueueChanged { changed, unchanged, busy, ref new_ids, .. } = *result;
    let done = match new_ids.values().next() {
        Some(id) if changed == 1 => format!("1 message was {verb} as message {id}."),
        _ if changed == 1 => format!("1 message was {verb}."),
        _ => format!("{} were {verb}.", pluralize(changed, "message")),
    };
    let reasons = [
        (unchanged, "left, because of repeated failures or a domain that was removed"),
        (busy, "being handled by somebody else"),
    ];
    report((changed > 0).then_some(done), &format!("No mail was {verb}."), &reasons, problems)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(result: QueueChanged, problems: &[&str]) -> String {
        let problems = problems.iter().map(ToString::to_string).collect();
        retried(&FromHosts { result, problems }).render("").0
    }

    #[test]
    fn a_retry_claims_only_the_deliveries_that_it_has_started() {
        let none = QueueChanged::default;
        let waiting = words(QueueChanged { in_maintenance: 72, ..none() }, &[]);
        assert!(waiting.contains("No delivery was started. 72 messages are waiting for the end"));
        let held = words(QueueChanged { unchanged: 1, ..none() }, &[]);
        assert!(held.contains("1 message is on hold."));
        let silent = words(none(), &["mx2 did not answer"]);
        assert!(silent.contains("No delivery was started. mx2 did not answer."));
        for text in [waiting, held, silent, words(none(), &[])] {
            assert!(!text.contains("good"), "{text}");
        }
        let some = words(QueueChanged { changed: 2, unchanged: 3, ..none() }, &[]);
        assert!(some.contains("deliver 2 messages now") && some.contains("3 messages are on hold"));
    }
}
