//! A domain's own rules about senders and clients.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::CommandError;
use crate::senders::{RuleTable, SenderRule, pattern};

/// The most sender rules that one domain may have.
const SENDERS_MAX: usize = 1000;

/// The sender rules of a domain, keyed by pattern; see [`crate::senders::sender_pattern`].
pub type SenderRules = BTreeMap<String, SenderRule>;

pub(super) fn check(rules: &SenderRules) -> Result<(), CommandError> {
    if let Some(pattern) = rules.keys().find(|pattern| !pattern::is_pattern(pattern)) {
        return Err(CommandError::invalid(format!(
            "{} is not an address, a domain or a network such as 192.0.2.0/24",
            pattern.escape_debug()
        )));
    }
    if rules.len() > SENDERS_MAX {
        return Err(CommandError::invalid("a domain has rules for at most 1000 senders"));
    }
    Ok(())
}

/// A domain has few rules, so they need no index.
impl RuleTable for SenderRules {
    fn get(&self, pattern: &str) -> Option<SenderRule> {
        Self::get(self, pattern).copied()
    }

    fn network_rule(&self, client: IpAddr) -> Option<(IpNet, SenderRule)> {
        let networks = self.iter().filter_map(|(pattern, rule)| {
            Some((pattern::network(pattern).filter(|network| network.contains(&client))?, *rule))
        });
        networks.max_by_key(|(network, _)| network.prefix_len())
    }

    fn has_client_names(&self) -> bool {
        self.keys().any(|pattern| pattern::is_client_name(pattern))
    }

    fn has_senders(&self, rule: SenderRule) -> bool {
        self.iter().any(|(pattern, other)| *other == rule && pattern::is_sender(pattern))
    }
}
