//! The command that changes the fleet's rules about senders and clients.

use serde::{Deserialize, Serialize};

use super::{BYTES_MAX, pattern};
use crate::senders::SenderRule;
use crate::table::TableCommand;
use crate::{CommandError, CommandResult, State};

/// A command that changes the fleet-wide rules about senders and clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SenderCommand {
    /// Adds, replaces and removes rules atomically. The outcome is the number of rules that
    /// changed.
    Change {
        /// Patterns as [`super::sender_pattern`] returns them, each with its new rule; `None`
        /// removes the rule.
        rules: Vec<(String, Option<SenderRule>)>,
    },
}

impl TableCommand for SenderCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let Self::Change { rules } = self;
        let (mut senders, mut changed) = (state.senders.clone(), 0);
        for (text, rule) in rules {
            let is_found =
                pattern::network(text).is_none_or(|n| pattern::network_pattern(n) == *text);
            if !pattern::is_pattern(text) || !is_found {
                return Err(CommandError::invalid(format!("{text:?} is not a normalized pattern")));
            }
            changed += u64::from(senders.set(text, *rule));
        }
        if senders.bytes > BYTES_MAX {
            return Err(CommandError::conflict(format!(
                "the fleet's rules about senders would need more than {} MiB; remove some with \
                 `mxfleet sender forget`, or use a DNS list (filter.dns_lists)",
                BYTES_MAX >> 20
            )));
        }
        state.senders = senders;
        Ok(changed)
    }

    fn summary(&self) -> Option<String> {
        let Self::Change { rules } = self;
        let verbs = [
            ("block", Some(SenderRule::Block)),
            ("allow", Some(SenderRule::Allow)),
            ("forget", None),
        ];
        let lines = verbs.into_iter().filter_map(|(verb, wanted)| {
            let patterns = rules.iter().filter(|(_, rule)| *rule == wanted);
            let patterns: Vec<&str> = patterns.map(|(pattern, _)| pattern.as_str()).collect();
            (!patterns.is_empty()).then(|| format!("sender {verb} {}", patterns.join(" ")))
        });
        Some(lines.collect::<Vec<_>>().join("; "))
    }
}

impl SenderCommand {
    /// The most rules in one command, chosen so that it fits into a request even with the longest
    /// patterns.
    pub const RULES_MAX: usize = 1500;
}
