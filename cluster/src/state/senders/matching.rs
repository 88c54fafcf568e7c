//! Finds the most specific rule for a sender or a client, in the table of the fleet or of a domain.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::pattern::{self, BELOW, CLIENT};

/// What happens to mail from a sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SenderRule {
    /// Only milters check it, since they may find malware.
    Allow,
    /// It is rejected.
    Block,
}

/// Rules by pattern; see [`super::sender_pattern`].
pub trait RuleTable {
    /// The rule with exactly this pattern.
    fn get(&self, pattern: &str) -> Option<SenderRule>;

    /// The smallest network with a rule that contains a client.
    fn network_rule(&self, client: IpAddr) -> Option<(IpNet, SenderRule)>;

    /// Whether a rule needs the name of a client, which takes two lookups in DNS.
    fn has_client_names(&self) -> bool;

    /// Whether a rule blocks an address or a domain, so that the From field matters.
    fn blocks_senders(&self) -> bool;

    /// The rule for a sender, in the order of Postfix's access(5): its address, its address without
    /// the extension that begins with one of `delimiters`, its domain, and the parents of that.
    /// `domain` is a lowercase A-label.
    fn sender_rule(&self, local_part: &str, domain: &str, delimiters: &str) -> Option<SenderRule> {
        let local_part = local_part.to_ascii_lowercase();
        let address = |local_part: &str| self.get(&format!("{local_part}@{domain}"));
        let user = local_part.split_once(|c| delimiters.contains(c)).map(|(user, _)| user);
        address(&local_part).or_else(|| address(user?)).or_else(|| name_rule(self, "", domain))
    }

    /// The rule for a client: for its address, its `name` or a parent of that, or else the smallest
    /// network. `name` must lead back to the client in DNS.
    fn client_rule(&self, client: IpAddr, name: Option<&str>) -> Option<SenderRule> {
        match self.network_rule(client) {
            Some((network, rule)) if network.prefix_len() == network.max_prefix_len() => Some(rule),
            network => name
                .and_then(|name| name_rule(self, CLIENT, &name.to_ascii_lowercase()))
                .or(network.map(|(_, rule)| rule)),
        }
    }
}

/// The rule for a name, or else for the subdomains of its nearest parent.
fn name_rule(table: &(impl RuleTable + ?Sized), kind: &str, name: &str) -> Option<SenderRule> {
    // A sender at `192.0.2.7` must not get the rule of that client.
    if pattern::network(name).is_some() {
        return None;
    }
    let mut parents = name.match_indices('.').filter_map(|(at, _)| name.get(at + 1..));
    let exact = table.get(&format!("{kind}{name}"));
    exact.or_else(|| parents.find_map(|parent| table.get(&format!("{kind}{BELOW}{parent}"))))
}
