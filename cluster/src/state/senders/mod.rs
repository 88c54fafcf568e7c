//! Rules about senders and clients for the whole fleet. Domains have their own rules, with the same
//! patterns and the same matching.

mod commands;
mod matching;
pub(super) mod pattern;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use compact_str::CompactString;
use ipnet::IpNet;

pub use commands::SenderCommand;
pub use matching::{RuleTable, SenderRule};
pub use pattern::{PatternError, sender_pattern};

use super::collections::Sharded;

/// The memory of all rules on each host: enough for more than 300,000 usual ones.
const BYTES_MAX: usize = 32 << 20;
/// The memory of a rule besides its pattern.
const ROW_BYTES: usize = 64;

/// The fleet's rules. A lookup takes the same time for any number of them.
#[derive(Debug, Clone, Default)]
pub struct Senders {
    rows: Sharded<CompactString, SenderRule>,
    /// The number of rules of each shape, so that only shapes in use are looked up.
    shapes: Arc<BTreeMap<Shape, usize>>,
    /// Counts against [`BYTES_MAX`].
    bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Shape {
    AllowedSender,
    BlockedSender,
    ClientName,
    Network { is_v6: bool, prefix_len: u8 },
}

impl Shape {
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
    /// Whether there is no rule.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// The rule with exactly this pattern.
    pub fn get(&self, pattern: &str) -> Option<SenderRule> {
        self.rows.get(pattern).map(|row| row.value)
    }

    /// All patterns with their rules, in order of pattern. It sorts them first.
    pub fn iter(&self) -> impl Iterator<Item = (&str, SenderRule)> {
        self.rows.sorted().into_iter().map(|row| (row.key.as_str(), row.value))
    }

    /// The first `count` rules whose patterns come after `after` and contain `text`.
    pub fn page(
        &self,
        after: &str,
        count: usize,
        text: &str,
    ) -> impl Iterator<Item = (&str, SenderRule)> {
        let rows = self.rows.first(count, |row| row.key.as_str() > after && row.key.contains(text));
        rows.into_iter().map(|row| (row.key.as_str(), row.value))
    }

    /// Add, replace or remove a rule. Returns whether it differed.
    fn set(&mut self, pattern: &str, rule: Option<SenderRule>) -> bool {
        let old = self.get(pattern);
        if old == rule {
            return false;
        }
        let shapes = Arc::make_mut(&mut self.shapes);
        if let Some(old) = old {
            self.rows.remove(pattern);
            self.bytes -= pattern.len() + ROW_BYTES;
            shapes.entry(Shape::of(pattern, old)).and_modify(|count| *count -= 1);
            shapes.retain(|_, count| *count > 0);
        }
        if let Some(rule) = rule {
            self.rows.put(pattern.into(), 0, rule);
            self.bytes += pattern.len() + ROW_BYTES;
            *shapes.entry(Shape::of(pattern, rule)).or_default() += 1;
        }
        true
    }

    /// The rules as a snapshot stores them.
    pub(super) fn rows(&self) -> impl Iterator<Item = (String, SenderRule)> {
        self.iter().map(|(pattern, rule)| (pattern.to_owned(), rule))
    }

    pub(super) fn restore(&mut self, rows: Vec<(String, SenderRule)>) {
        for (pattern, rule) in rows {
            self.set(&pattern, Some(rule));
        }
    }
}

impl RuleTable for Senders {
    fn get(&self, pattern: &str) -> Option<SenderRule> {
        Self::get(self, pattern)
    }

    fn network_rule(&self, client: IpAddr) -> Option<(IpNet, SenderRule)> {
        self.shapes.keys().rev().find_map(|shape| match *shape {
            Shape::Network { is_v6, prefix_len } if is_v6 == client.is_ipv6() => {
                let network = IpNet::new(client, prefix_len).ok()?.trunc();
                Some((network, self.get(&pattern::network_pattern(network))?))
            }
            _ => None,
        })
    }

    fn has_client_names(&self) -> bool {
        self.shapes.contains_key(&Shape::ClientName)
    }

    fn blocks_senders(&self) -> bool {
        self.shapes.contains_key(&Shape::BlockedSender)
    }
}
