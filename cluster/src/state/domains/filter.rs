//! How mail for a domain is filtered.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::state::CommandError;
use crate::state::senders::{RuleTable, SenderRule, pattern};
use crate::state::settings::{FilterFailure, FilterMode};

/// Senders of one domain with rules of their own.
const SENDERS_MAX: usize = 1000;
/// The highest score, in tenths.
const SCORE_MAX: u32 = 10_000;

/// A domain's own values; `None` is the fleet's setting.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FilterPolicy {
    /// As the setting `filter.mode`.
    pub mode: Option<FilterMode>,
    /// As the setting `filter.on_failure`.
    pub on_failure: Option<FilterFailure>,
    /// The score from which on a message is marked as spam, in tenths; `None` is the filter's own.
    pub tag_score: Option<u32>,
    /// The score from which on a message is rejected, in tenths; `None` is the filter's own.
    pub reject_score: Option<u32>,
    /// Senders and clients that are allowed or blocked; see [`crate::sender_pattern`].
    pub senders: BTreeMap<String, SenderRule>,
}

/// New values for a [`FilterPolicy`]; `None` keeps the old one, `Some(None)` restores the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FilterChange {
    /// What happens to spam.
    pub mode: Option<Option<FilterMode>>,
    /// What happens if a filter fails.
    pub on_failure: Option<Option<FilterFailure>>,
    /// The score of marked messages.
    pub tag_score: Option<Option<u32>>,
    /// The score of rejected messages.
    pub reject_score: Option<Option<u32>>,
    /// Patterns and their new rules; `None` removes one.
    pub senders: Vec<(String, Option<SenderRule>)>,
}

impl FilterPolicy {
    pub(super) fn check(&self) -> Result<(), CommandError> {
        if let Some(pattern) = self.senders.keys().find(|pattern| !pattern::is_pattern(pattern)) {
            return Err(CommandError::invalid(format!(
                "{} is not an address, a domain or a network such as 192.0.2.0/24",
                pattern.escape_debug()
            )));
        }
        if self.senders.len() > SENDERS_MAX {
            return Err(CommandError::invalid("a domain has rules for at most 1000 senders"));
        }
        let scores = [self.tag_score, self.reject_score];
        if scores.into_iter().flatten().any(|score| score == 0 || score > SCORE_MAX) {
            return Err(CommandError::invalid("a score is between 0.1 and 1000"));
        }
        Ok(())
    }
}

/// A domain has few rules, and its networks may be stored in any spelling.
impl RuleTable for FilterPolicy {
    fn get(&self, pattern: &str) -> Option<SenderRule> {
        self.senders.get(pattern).copied()
    }

    fn network_rule(&self, client: IpAddr) -> Option<(IpNet, SenderRule)> {
        let networks = self.senders.iter().filter_map(|(pattern, rule)| {
            Some((pattern::network(pattern).filter(|network| network.contains(&client))?, *rule))
        });
        networks.max_by_key(|(network, _)| network.prefix_len())
    }

    fn has_client_names(&self) -> bool {
        self.senders.keys().any(|pattern| pattern::is_client_name(pattern))
    }

    fn blocks_senders(&self) -> bool {
        let mut rules = self.senders.iter();
        rules.any(|(pattern, rule)| *rule == SenderRule::Block && pattern::is_sender(pattern))
    }
}

impl FilterChange {
    /// Apply the change.
    pub fn apply(&self, policy: &mut FilterPolicy) {
        policy.mode = self.mode.unwrap_or(policy.mode);
        policy.on_failure = self.on_failure.unwrap_or(policy.on_failure);
        policy.tag_score = self.tag_score.unwrap_or(policy.tag_score);
        policy.reject_score = self.reject_score.unwrap_or(policy.reject_score);
        for (pattern, rule) in &self.senders {
            match rule {
                Some(rule) => policy.senders.insert(pattern.clone(), *rule),
                None => policy.senders.remove(pattern),
            };
        }
    }
}

impl fmt::Display for FilterChange {
    /// As options of a command line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(mode) = self.mode {
            write!(f, " --filter {}", mode.map_or("default", FilterMode::as_str))?;
        }
        if let Some(rule) = self.on_failure {
            write!(f, " --filter-failure {}", rule.map_or("default", FilterFailure::as_str))?;
        }
        for (name, score) in [("tag", self.tag_score), ("reject", self.reject_score)] {
            if let Some(score) = score {
                let score = score.unwrap_or(0);
                write!(f, " --{name}-score {}.{}", score / 10, score % 10)?;
            }
        }
        for (pattern, rule) in &self.senders {
            let option = match rule {
                Some(SenderRule::Allow) => "allow",
                Some(SenderRule::Block) => "block",
                None => "forget",
            };
            write!(f, " --{option}-sender {pattern}")?;
        }
        Ok(())
    }
}
