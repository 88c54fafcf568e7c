//! Finds the most specific rule for a sender or a client, in the table of the fleet or of a domain.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::pattern::{self, CLIENT_PREFIX, SUBDOMAIN_PREFIX};

/// What happens to mail from a sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SenderRule {
    /// The sender's mail is exempt from the spam score and the DNS lists.
    Allow,
    /// The sender's mail is rejected.
    Block,
}

/// A table of rules that allow or block senders and clients, keyed by pattern; see
/// [`super::sender_pattern`].
pub trait RuleTable {
    /// Returns the rule with exactly this pattern.
    fn get(&self, pattern: &str) -> Option<SenderRule>;

    /// Returns the smallest network that contains `client` and has a rule, with that rule.
    fn network_rule(&self, client: IpAddr) -> Option<(IpNet, SenderRule)>;

    /// Returns whether any rule needs the client's hostname, which takes two DNS lookups.
    fn has_client_names(&self) -> bool;

    /// Returns whether any address or domain has `rule`, so that the From field matters.
    fn has_senders(&self, rule: SenderRule) -> bool;

    /// Returns the rule for a sender. Like Postfix's access(5), it tries the address, the address
    /// without an extension that begins with one of `delimiters`, the domain, and the parent
    /// domains. `domain` is in lowercase A-labels.
    fn sender_rule(&self, local_part: &str, domain: &str, delimiters: &str) -> Option<SenderRule> {
        let local_part = local_part.to_ascii_lowercase();
        let address = |local_part: &str| self.get(&format!("{local_part}@{domain}"));
        let user = local_part.split_once(|c| delimiters.contains(c)).map(|(user, _)| user);
        address(&local_part).or_else(|| address(user?)).or_else(|| name_rule(self, "", domain))
    }

    /// Returns the rule for a client, trying its exact IP address, then its `name` and the parent
    /// domains, then the smallest network. `name` must resolve to the client in DNS.
    fn client_rule(&self, client: IpAddr, name: Option<&str>) -> Option<SenderRule> {
        match self.network_rule(client) {
            Some((network, rule)) if network.prefix_len() == network.max_prefix_len() => Some(rule),
            network => name
                .and_then(|name| name_rule(self, CLIENT_PREFIX, &name.to_ascii_lowercase()))
                .or(network.map(|(_, rule)| rule)),
        }
    }
}

/// Returns the rule for exactly `name`, or else the wildcard rule of its nearest parent domain.
/// `kind` is the prefix of the patterns.
fn name_rule(table: &(impl RuleTable + ?Sized), kind: &str, name: &str) -> Option<SenderRule> {
    // A sender whose domain is `192.0.2.7` must not match the rule for the client with that IP
    // address.
    if pattern::network(name).is_some() {
        return None;
    }
    let mut parents = name.match_indices('.').filter_map(|(at, _)| name.get(at + 1..));
    let exact = table.get(&format!("{kind}{name}"));
    // Cluster version 18 stored `*@DOMAIN` as it was typed. It means the senders of that domain.
    let as_typed = || kind.is_empty().then(|| table.get(&format!("*@{name}")))?;
    exact.or_else(as_typed).or_else(|| {
        parents.find_map(|parent| table.get(&format!("{kind}{SUBDOMAIN_PREFIX}{parent}")))
    })
}
