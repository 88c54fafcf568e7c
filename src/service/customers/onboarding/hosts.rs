//! The hosts that deliver mail, with the addresses that customers' servers see.

use std::net::IpAddr;

use mxfleet_base::system::clock::timestamp;
use mxfleet_state::State;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::SECOND;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// All hosts that deliver mail to customers' servers, or soon will.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryHosts {
    /// When the addresses last changed, as RFC 3339.
    pub changed: String,
    /// All IP addresses that customers' servers should allow, sorted.
    pub addresses: Vec<IpAddr>,
    /// The hosts, in order of joining the fleet.
    pub hosts: Vec<DeliveryHost>,
}

/// A host that delivers mail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryHost {
    /// The name that the host sends in EHLO.
    pub name: String,
    /// The IP addresses that the host delivers from.
    pub addresses: Vec<IpAddr>,
    /// For a new host: the earliest time at which customers' mail is directed to it, as RFC 3339.
    pub planned_for: Option<String>,
}

impl DeliveryHosts {
    /// Lists the hosts that deliver mail. Hosts that start after `now` are marked as planned.
    pub fn of(state: &State, now: UnixTime) -> Self {
        let row = |(host, addresses): (&mxfleet_state::hosts::Host, Vec<IpAddr>)| {
            let name = match host.outbound.hostname.as_str() {
                "" => &host.name,
                hostname => hostname,
            };
            let starts_at = state.address_notice_ends_at(host);
            let planned_for = (starts_at > now).then(|| iso(starts_at));
            DeliveryHost { name: name.to_owned(), addresses, planned_for }
        };
        let hosts: Vec<DeliveryHost> = state.hosts().with_delivery_addresses().map(row).collect();
        let mut addresses: Vec<IpAddr> =
            hosts.iter().flat_map(|host| &host.addresses).copied().collect();
        addresses.sort_unstable();
        addresses.dedup();
        let changed = iso(state.hosts().delivery_addresses_changed_at());
        Self { changed, addresses, hosts }
    }
}

/// Formats a time as RFC 3339, truncated to whole seconds.
fn iso(at: UnixTime) -> String {
    timestamp(at.truncate(SECOND)).to_string()
}

#[cfg(test)]
mod tests {
    use mxfleet_base::testing::new_host;
    use mxfleet_state::hosts::{ClusterCommand, HostCommand};
    use mxfleet_state::{Command, Request};

    use super::*;

    #[test]
    fn a_host_is_listed_with_its_name_in_ehlo_and_its_addresses() {
        let mut state = State::default();
        let addresses = vec!["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        let hostname = "mx1.relay.test".to_owned();
        for (index, command) in (1..).zip([
            Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }),
            Command::Host(HostCommand::ReportOutbound { id: 1, hostname, addresses }),
        ]) {
            let request =
                Request::new(index.into(), "test", UnixTime::from_ms(1_275_264_000_000), command);
            state.apply(index, &request).unwrap();
        }
        let found = DeliveryHosts::of(&state, UnixTime::from_ms(1_275_264_000_000));
        let json = serde_json::to_string(&found).unwrap();
        assert_eq!(
            json,
            r#"{"changed":"2010-05-31T00:00:00Z","addresses":["192.0.2.1","2001:db8::1"],"#
                .to_owned()
                + r#""hosts":[{"name":"mx1.relay.test","addresses":["192.0.2.1","2001:db8::1"],"#
                + r#""planned_for":null}]}"#
        );
    }
}
