//! Parses the IP networks in Postfix's `cidr` tables and in the keys of its access tables. This
//! module does no I/O.

use std::net::IpAddr;

use ipnet::IpNet;

/// A line of a `cidr` table.
#[derive(Debug)]
pub(super) struct NetworkRule {
    /// The network pattern as it is written in the table.
    pub(super) key: String,
    /// The patterns of the enclosing `if` lines and of the rule itself, each as a network and
    /// whether it is negated.
    pub(super) conditions: Vec<(IpNet, bool)>,
    pub(super) value: String,
}

impl NetworkRule {
    /// Returns whether the rule matches the addresses of `network`, ignoring patterns that cover
    /// only a part of that network.
    pub(super) fn matches(&self, network: IpNet) -> bool {
        self.conditions.iter().all(|(pattern, is_negated)| {
            let is_same_family = pattern.addr().is_ipv4() == network.addr().is_ipv4();
            is_same_family && pattern.contains(&network) != *is_negated
        })
    }
}

/// Parses the rules of a `cidr` table, in order. Invalid lines are skipped, as in Postfix.
pub(super) fn parse_rules(lines: &[String]) -> Vec<NetworkRule> {
    let (mut rules, mut enclosing) = (Vec::new(), Vec::new());
    for line in lines {
        let (key, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        if key.eq_ignore_ascii_case("endif") {
            enclosing.pop();
        } else if key.eq_ignore_ascii_case("if") {
            enclosing.extend(parse_condition(value.trim()));
        } else if let Some(own) = parse_condition(key).filter(|_| !value.trim().is_empty()) {
            let conditions = enclosing.iter().copied().chain([own]).collect();
            let (key, value) = (key.to_owned(), value.trim().to_owned());
            rules.push(NetworkRule { key, conditions, value });
        }
    }
    rules
}

fn parse_condition(text: &str) -> Option<(IpNet, bool)> {
    let pattern = text.trim_start_matches('!');
    Some((parse(pattern)?, (text.len() - pattern.len()) % 2 == 1))
}

/// Parses an IP address, or a network without host bits. Brackets around the address are optional.
pub(super) fn parse(text: &str) -> Option<IpNet> {
    let text = text.replace(['[', ']'], "");
    let network = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    network.filter(|network: &IpNet| network.trunc() == *network)
}

/// Returns the network that an access table key such as `192.0.2` or `2001:db8` stands for. Such a
/// key is the first groups of an address.
pub(super) fn from_access_key(key: &str) -> Option<IpNet> {
    if let Ok(address) = key.parse::<IpAddr>() {
        return Some(address.into());
    }
    let text = match key.contains(':') {
        true => format!("{key}::/{}", 16 * key.split(':').count()),
        false => {
            let groups = key.split('.').count();
            format!("{key}{}/{}", ".0".repeat(4_usize.checked_sub(groups)?), 8 * groups)
        }
    };
    text.parse().ok()
}

/// Returns the access table keys that match all addresses of `network`, longest first.
pub(super) fn access_keys(network: IpNet) -> Vec<String> {
    let (groups, separator, bits): (Vec<String>, _, _) = match network.addr() {
        IpAddr::V4(v4) => (v4.octets().map(|group| group.to_string()).into(), ".", 8),
        IpAddr::V6(v6) => (v6.segments().map(|group| format!("{group:x}")).into(), ":", 16),
    };
    let key = |count: usize| match count == groups.len() {
        true => network.addr().to_string(),
        false => groups[..count].join(separator),
    };
    (1..=usize::from(network.prefix_len() / bits)).rev().map(key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_decides() {
        let table = "if 10.0.0.0/8\n!10.1.0.0/16 a\nendif\n10.0.0.1/8 invalid\n10.0.0.0/8 b\n\
                     10.1.1.1 hidden\n[2001:db8::]/32 c";
        let rules = parse_rules(&table.lines().map(str::to_owned).collect::<Vec<_>>());
        let value = |network| {
            let network = parse(network).unwrap();
            rules.iter().find(|rule| rule.matches(network)).map_or("-", |rule| &rule.value)
        };
        let networks = ["10.0.0.0/8", "10.1.1.1", "11.0.0.0/8", "2001:db8::1"];
        assert_eq!(networks.map(value), ["a", "b", "-", "c"]);
    }

    #[test]
    fn a_key_is_the_first_groups_of_an_address() {
        for key in ["10", "192.0.2", "192.0.2.1", "2001:db8:1", "2001:db8::1"] {
            assert_eq!(access_keys(from_access_key(key).unwrap())[0], key);
        }
        assert_eq!(["a.test", "1.2.3.4.5", "10.0.0.0/8"].map(from_access_key), [None; 3]);
    }
}
