//! Decides what happens to a message, given the report of a filter. Does no I/O.

use mxfleet_base::smtp::spam::SPAM_FLAG;
use mxfleet_base::smtp::{Enhanced, Reply, printable};
use mxfleet_state::domains::{Domain, Score};
use mxfleet_state::settings::{FilterFailure, FilterKind, FilterMode};
use mxfleet_state::{State, settings};

use super::Refusal;
use super::breaker::Failure;
use super::rspamd::{Action, Report, Scan};

/// Whether an accepted message is clean or is marked as spam.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpamStatus {
    Clean,
    Spam,
}

/// The filter options that apply to a message, from its domain and the fleet's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) mode: FilterMode,
    /// What happens to mail that fails DMARC.
    pub(super) dmarc: FilterMode,
    pub(super) on_failure: FilterFailure,
    /// The Rspamd score, in tenths, from which mail is marked as spam; `None` follows Rspamd's
    /// action. `reject_score` does the same for rejection.
    pub(super) tag_score: Option<u32>,
    pub(super) reject_score: Option<u32>,
    /// Whether a rule allows the sender. That lifts only the spam score and the DNS lists.
    pub(super) is_allowed: bool,
}

impl Rules {
    /// Resolves the filter options of `domain`. `is_allowed` means that a rule allows the sender.
    pub(super) fn new(state: &State, domain: &Domain, is_allowed: bool) -> Self {
        let (own, settings) = (&domain.options, state.settings());
        let mode = own.filter.unwrap_or_else(|| settings.get(settings::filter::MODE));
        let on_failure = own.filter_failure;
        let dmarc = own.dmarc.unwrap_or_else(|| settings.get(settings::filter::DMARC).min(mode));
        Self {
            mode,
            dmarc: if state.filters().authentication { dmarc } else { FilterMode::Off },
            on_failure: on_failure.unwrap_or_else(|| settings.get(settings::filter::ON_FAILURE)),
            tag_score: own.tag_score.map(Score::tenths),
            reject_score: own.reject_score.map(Score::tenths),
            is_allowed,
        }
    }

    /// Returns whether mail from a client on the DNS blocklists is marked as spam.
    pub(super) fn marks_listed(self) -> bool {
        self.mode == FilterMode::Tag && !self.is_allowed
    }

    /// Checks whether mail may skip a filter that has failed. Mail never skips a filter if the
    /// sender may have caused the failure.
    pub(super) fn check_bypass(self, filter: FilterKind, failure: Failure) -> Result<(), Refusal> {
        let why = match (failure, self.on_failure) {
            (Failure::Down, FilterFailure::Accept) => return Ok(()),
            (Failure::Down, FilterFailure::Defer) => {
                "the message cannot be checked at the moment, try again later".to_owned()
            }
            (Failure::Message(why), _) => format!("a filter could not check this message: {why}"),
        };
        Err(Refusal { reply: Reply::new(451, Enhanced(4, 7, 1), why), check: filter })
    }

    /// Handles a filter's failure to check the message: defers the message, or lets it pass with a
    /// note in the header `fields`.
    pub(super) fn handle_failure(
        self,
        filter: FilterKind,
        failure: Failure,
        fields: &mut String,
    ) -> Result<(), Refusal> {
        self.check_bypass(filter, failure)?;
        fields.push_str(&format!("X-Spam-Status: Unknown, {filter} did not answer\r\n"));
        Ok(())
    }

    /// Decides from Rspamd's report whether a message is clean or spam, or returns the reply that
    /// rejects or defers it.
    pub(super) fn outcome(self, report: &Report) -> Result<SpamStatus, Reply> {
        let Report { action, score, is_forced, scan, ref text, .. } = *report;
        let reaches = |tenths: u32| score * 10.0 >= f64::from(tenths);
        let is_found = scan == Scan::Found;
        // The options of a domain and its rules concern only the score, never malware or what the
        // operator has told Rspamd to do.
        let action = if is_forced || (is_found && action == Action::Reject) {
            action
        } else if self.is_allowed && !is_found {
            if action == Action::Defer { action } else { Action::Accept }
        } else {
            let is_high = self.reject_score.map_or(action == Action::Reject, reaches);
            let is_marked = matches!(action, Action::Reject | Action::Mark);
            match action {
                _ if is_high && self.mode == FilterMode::Reject => Action::Reject,
                Action::Defer => Action::Defer,
                _ if is_high || self.tag_score.map_or(is_marked, reaches) => Action::Mark,
                Action::Accept | Action::Mark | Action::Reject => Action::Accept,
            }
        };
        let refuse = |code, enhanced, default: &str| {
            Err(Reply::new(code, enhanced, text.as_deref().unwrap_or(default)))
        };
        match action {
            Action::Accept => Ok(SpamStatus::Clean),
            Action::Mark => Ok(SpamStatus::Spam),
            Action::Defer => refuse(451, Enhanced(4, 7, 1), "try again later"),
            Action::Reject => refuse(550, Enhanced(5, 7, 1), "the message was identified as spam"),
        }
    }
}

/// Adds the header fields that mark a message as spam. A message that is already marked only gets
/// another reason.
pub(super) fn mark_as_spam(fields: &mut String, why: &str) {
    if !fields.contains(SPAM_FLAG) {
        fields.push_str(SPAM_FLAG);
    }
    let why = printable(why);
    fields.push_str(&format!("X-Spam-Status: Yes, {why}\r\n"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::edit::Changes;

    const RULES: Rules = Rules {
        mode: FilterMode::Reject,
        dmarc: FilterMode::Tag,
        on_failure: FilterFailure::Accept,
        tag_score: None,
        reject_score: None,
        is_allowed: false,
    };

    fn report(action: Action, score: f64) -> Report {
        let changes = Ok(Changes::default());
        Report { action, score, is_forced: false, scan: Scan::Clean, text: None, changes }
    }

    #[test]
    fn no_option_or_rule_lifts_a_forced_action_or_a_scanner() {
        for rules in [
            Rules { tag_score: Some(10), reject_score: Some(20), ..RULES },
            Rules { reject_score: Some(200), ..RULES },
            Rules { mode: FilterMode::Tag, ..RULES },
            Rules { is_allowed: true, ..RULES },
        ] {
            let forced = |action| Report { is_forced: true, ..report(action, 15.0) };
            let found = Report { scan: Scan::Found, ..report(Action::Reject, 15.0) };
            assert_eq!(rules.outcome(&forced(Action::Accept)), Ok(SpamStatus::Clean));
            assert_eq!(rules.outcome(&forced(Action::Reject)).unwrap_err().code, 550);
            assert_eq!(rules.outcome(&found).unwrap_err().code, 550);
        }
    }

    #[test]
    fn a_filter_decides_unless_the_domain_has_its_own_scores() {
        let own = Rules { tag_score: Some(30), reject_score: Some(80), ..RULES };
        let tag = Rules { mode: FilterMode::Tag, ..RULES };
        let (clean, spam) = (Ok(SpamStatus::Clean), Ok(SpamStatus::Spam));
        for (rules, action, score, expected) in [
            (RULES, Action::Accept, 99.0, clean),
            (RULES, Action::Reject, 1.0, Err(550)),
            (RULES, Action::Defer, 1.0, Err(451)),
            (RULES, Action::Mark, 7.0, spam),
            (tag, Action::Reject, 20.0, spam),
            (tag, Action::Defer, 5.0, Err(451)),
            (Rules { is_allowed: true, ..own }, Action::Reject, 20.0, clean),
            (Rules { is_allowed: true, ..own }, Action::Defer, 20.0, Err(451)),
            (own, Action::Accept, 2.9, clean),
            (own, Action::Accept, 3.0, spam),
            (own, Action::Reject, 7.9, spam),
            (own, Action::Mark, 8.0, Err(550)),
        ] {
            let found = rules.outcome(&report(action, score)).map_err(|reply| reply.code);
            assert_eq!(found, expected, "{rules:?} {action:?} {score}");
        }
    }
}
