//! Rules about senders and clients for the whole fleet. Domains have their own rules, with the same
//! patterns and the same matching.

mod commands;
mod matching;
pub(super) mod pattern;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

pub use commands::SenderCommand;
use compact_str::CompactString;
use ipnet::IpNet;
pub use matching::{RuleTable, SenderRule};
pub use pattern::{PatternError, sender_pattern};

use crate::State;
use crate::collections::Sharded;
use crate::parts::{Reader, Writer};
use crate::table::Table;

/// The most memory that the fleet's sender rules may take on each host: enough for more than
/// 300,000 typical rules.
const BYTES_MAX: usize = 32 << 20;
/// The memory that one rule takes in addition to its pattern.
const RULE_OVERHEAD_BYTES: usize = 64;

/// Returns the pattern that a change of a rule names with `text`. A rule that is to be removed may
/// be one of the `stored` ones that [`sender_pattern`] refuses or spells differently.
///
/// # Errors
///
/// Fails like [`sender_pattern`].
pub fn pattern_to_change(
    text: &str,
    rule: Option<SenderRule>,
    stored: &dyn RuleTable,
) -> Result<String, PatternError> {
    if rule.is_none() && stored.get(text).is_some() {
        return Ok(text.to_owned());
    }
    sender_pattern(text)
}

/// The fleet-wide rules that allow or block senders and clients. A lookup takes the same time for
/// any number of rules.
#[derive(Debug, Clone, Default)]
pub struct Senders {
    rows: Sharded<CompactString, SenderRule>,
    /// The number of rules of each kind and network prefix length, so that lookups try only those
    /// in use.
    shapes: Arc<BTreeMap<RuleKind, usize>>,
    /// The estimated memory of all rules, which is limited by [`BYTES_MAX`].
    bytes: usize,
}

impl Table for Senders {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(self.iter())
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|(pattern, rule): (String, _)| {
            self.set(&pattern, Some(rule));
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RuleKind {
    AllowedSender,
    BlockedSender,
    ClientName,
    Network { is_v6: bool, prefix_len: u8 },
}

impl RuleKind {
    fn of(pattern: &str, rule: SenderRule) -> Self {
        match (pattern::network(pattern), rule) {
            (Some(network), _) => {
                Self::Network { is_v6: network.addr().is_ipv6(), prefix_len: network.prefix_len() }
            }
            (None, _) if pattern::is_client_name(pattern) => Self::ClientName,
            (None, SenderRule::Allow) => Self::AllowedSender,
            (None, SenderRule::Block) => Self::BlockedSender,
        }
    }
}

impl Senders {
    /// Returns whether the fleet has no sender rules.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the rule with exactly this pattern.
    pub fn get(&self, pattern: &str) -> Option<SenderRule> {
        self.rows.get(pattern).map(|row| row.value)
    }

    /// Returns all patterns with their rules, ordered by pattern. Each call sorts the whole table.
    pub fn iter(&self) -> impl Iterator<Item = (&str, SenderRule)> {
        self.rows.sorted().into_iter().map(|row| (row.key.as_str(), row.value))
    }

    /// Returns the first `count` rules whose patterns sort after `after` and contain `text`.
    pub fn page(
        &self,
        after: &str,
        count: usize,
        text: &str,
    ) -> impl Iterator<Item = (&str, SenderRule)> {
        let rows = self.rows.first(count, |row| row.key.as_str() > after && row.key.contains(text));
        rows.into_iter().map(|row| (row.key.as_str(), row.value))
    }

    /// Adds or replaces the rule for `pattern`, or removes it if `rule` is `None`. Returns whether
    /// anything changed.
    fn set(&mut self, pattern: &str, rule: Option<SenderRule>) -> bool {
        let old = self.get(pattern);
        if old == rule {
            return false;
        }
        let shapes = Arc::make_mut(&mut self.shapes);
        if let Some(old) = old {
            self.rows.remove(pattern);
            self.bytes -= pattern.len() + RULE_OVERHEAD_BYTES;
            shapes.entry(RuleKind::of(pattern, old)).and_modify(|count| *count -= 1);
            shapes.retain(|_, count| *count > 0);
        }
        if let Some(rule) = rule {
            self.rows.put(pattern.into(), 0, rule);
            self.bytes += pattern.len() + RULE_OVERHEAD_BYTES;
            *shapes.entry(RuleKind::of(pattern, rule)).or_default() += 1;
        }
        true
    }
}

impl RuleTable for Senders {
    fn get(&self, pattern: &str) -> Option<SenderRule> {
        Self::get(self, pattern)
    }

    fn network_rule(&self, client: IpAddr) -> Option<(IpNet, SenderRule)> {
        self.shapes.keys().rev().find_map(|shape| match *shape {
            RuleKind::Network { is_v6, prefix_len } if is_v6 == client.is_ipv6() => {
                let network = IpNet::new(client, prefix_len).ok()?.trunc();
                Some((network, self.get(&pattern::network_pattern(network))?))
            }
            _ => None,
        })
    }

    fn has_client_names(&self) -> bool {
        self.shapes.contains_key(&RuleKind::ClientName)
    }

    fn has_senders(&self, rule: SenderRule) -> bool {
        self.shapes.contains_key(&match rule {
            SenderRule::Allow => RuleKind::AllowedSender,
            SenderRule::Block => RuleKind::BlockedSender,
        })
    }
}

impl State {
    /// Returns the fleet's rules about senders and clients.
    pub fn senders(&self) -> &Senders {
        &self.senders
    }
}
