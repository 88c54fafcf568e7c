//! The addresses that hosts deliver mail from. Customers allow them on their servers, so the
//! addresses of a new host are published some time before MX names can point to it. A host that
//! replaces another one with the same address needs no notice.

use std::net::IpAddr;
use std::sync::Arc;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::millis;
use serde::{Deserialize, Serialize};

use super::{Host, HostState, Hosts};
use crate::names::ADDRESSES_MAX;
use crate::text::is_host_name;
use crate::{CommandError, CommandResult, HostId, State, settings};

/// The number of published delivery addresses at which those that no host uses anymore are
/// forgotten.
const PUBLISHED_MAX: usize = 1000;

/// The EHLO name and source addresses of a host's outbound SMTP connections.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Outbound {
    /// The name that the host sends in EHLO; empty until the host has reported it.
    pub hostname: String,
    /// The public source addresses that the host has detected itself.
    pub(super) found: Vec<IpAddr>,
    /// The source addresses that an operator has set, for example those of a NAT gateway.
    pub(super) set: Vec<IpAddr>,
    /// Whether customers need no advance notice of the host's addresses: it joined before the first
    /// domain or MX name was added, or is the first host of a restored fleet.
    pub(super) is_exempt: bool,
}

/// An ongoing notification of all customers about new delivery addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// When the newest of the announced addresses became known.
    pub at: UnixTime,
    /// The new delivery addresses, sorted.
    pub addresses: Vec<IpAddr>,
    /// The earliest time at which mail may come from one of the new addresses.
    pub starts_at: UnixTime,
    /// The ID of the last customer that was notified. Customers are notified in order of ID.
    pub notified: String,
}

impl Outbound {
    /// Returns the outbound addresses that an operator has set. The host connects from those that
    /// are local to it.
    pub fn configured(&self) -> &[IpAddr] {
        &self.set
    }

    /// Returns whether the host's last report had the same `hostname` and `addresses`.
    pub fn is_reported(&self, hostname: &str, addresses: &[IpAddr]) -> bool {
        self.hostname == hostname && self.found == addresses
    }
}

impl Host {
    /// Returns the addresses that the host delivers mail from, sorted.
    pub fn delivery_addresses(&self) -> Vec<IpAddr> {
        let Outbound { found, set, .. } = &self.outbound;
        let configured = if set.is_empty() { &self.addresses } else { set };
        let mut all: Vec<IpAddr> = configured.iter().chain(found).copied().collect();
        all.sort_unstable();
        all.dedup();
        all
    }
}

impl Hosts {
    /// Returns the hosts that are not retired and have delivery addresses, each with its addresses.
    pub fn with_delivery_addresses(&self) -> impl Iterator<Item = (&Host, Vec<IpAddr>)> {
        let serving = self.iter().filter(|host| !matches!(host.state, HostState::Retired { .. }));
        let rows = serving.map(|host| (host, host.delivery_addresses()));
        rows.filter(|(_, addresses)| !addresses.is_empty())
    }

    /// Returns when the delivery addresses of the fleet last changed.
    pub fn delivery_addresses_changed_at(&self) -> UnixTime {
        self.delivery_changed_at
    }

    /// Returns the announcement of new delivery addresses, if some customers have yet to be
    /// notified.
    pub fn announcement(&self) -> Option<&Announcement> {
        self.announcement.as_ref()
    }

    /// Records that the announcement made at the time `at` has reached the customer `until`. `None`
    /// ends the announcement.
    pub(super) fn advance_announcement(
        &mut self,
        at: UnixTime,
        until: Option<&str>,
    ) -> CommandResult {
        let Some(open) = self.announcement.as_mut().filter(|open| open.at == at) else {
            return Ok(0);
        };
        match until {
            Some(customer) => customer.clone_into(&mut open.notified),
            None => self.announcement = None,
        }
        Ok(1)
    }

    /// Records the time at which each new delivery address becomes visible to customers.
    fn publish(&mut self, delivering: &[(HostId, Vec<IpAddr>)], now: UnixTime) {
        self.delivery_changed_at = now;
        let published = Arc::make_mut(&mut self.published);
        if published.len() >= PUBLISHED_MAX {
            published.retain(|address, _| delivering.iter().any(|(_, all)| all.contains(address)));
        }
        for (id, addresses) in delivering {
            let is_exempt = self.rows.get(id).is_some_and(|host| host.outbound.is_exempt);
            for address in addresses {
                published.entry(*address).or_insert(if is_exempt { UnixTime::EPOCH } else { now });
            }
        }
    }

    /// Caps the join, publication and announcement times at `now`, after the fleet's time was set
    /// back.
    pub(crate) fn set_back(&mut self, now: UnixTime) {
        let joined = Arc::make_mut(&mut self.rows).values_mut().map(|host| &mut host.joined_at);
        let published = Arc::make_mut(&mut self.published).values_mut();
        let announced = self.announcement.iter_mut().map(|open| &mut open.at);
        for at in joined.chain(published).chain(announced).chain([&mut self.delivery_changed_at]) {
            *at = now.min(*at);
        }
    }

    /// Lets MX names point to host `id` without advance notice of its addresses to customers.
    pub(super) fn exempt_from_notice(&mut self, id: HostId) -> CommandResult {
        self.edit(id, |host| host.outbound.is_exempt = true)
    }

    /// Exempts all hosts from the advance notice of their addresses. A fleet without MX names gets
    /// no mail through customers' MX records, so its first names may point to any host.
    pub(crate) fn exempt_all_from_notice(&mut self) -> CommandResult {
        let ids: Vec<HostId> = self.rows.keys().copied().collect();
        ids.into_iter().try_fold(0, |changed, id| Ok(changed + self.exempt_from_notice(id)?))
    }

    /// Records the EHLO name and source addresses that the host `id` reports.
    pub(super) fn report_outbound(
        &mut self,
        id: HostId,
        hostname: &str,
        addresses: &[IpAddr],
    ) -> CommandResult {
        if !is_host_name(hostname) || addresses.len() > ADDRESSES_MAX {
            return Err(CommandError::invalid("the host name or the addresses are invalid"));
        }
        self.edit(id, |host| {
            hostname.clone_into(&mut host.outbound.hostname);
            host.outbound.found = addresses.to_vec();
        })
    }

    pub(super) fn set_outbound(&mut self, name: &str, addresses: &[IpAddr]) -> CommandResult {
        if addresses.len() > ADDRESSES_MAX {
            return Err(CommandError::invalid("a host has at most 16 addresses"));
        }
        let id = self.require(name)?.id;
        self.edit(id, |host| host.outbound.set = addresses.to_vec())
    }
}

impl State {
    /// Applies `change` to the hosts, then publishes and announces any new delivery addresses.
    pub(crate) fn change_hosts(
        &mut self,
        change: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let addresses = |hosts: &Hosts| {
            hosts
                .with_delivery_addresses()
                .map(|(host, addresses)| (host.id, addresses))
                .collect::<Vec<_>>()
        };
        let before = addresses(&self.hosts);
        let outcome = change(self)?;
        self.remember_authserv_ids();
        let after = addresses(&self.hosts);
        if before != after {
            let new = self.addresses_to_announce(&before, &after);
            self.hosts.publish(&after, self.clock);
            self.announce(&new);
        }
        Ok(outcome)
    }

    /// Returns the new delivery addresses in `after`, which customers have to allow. The first
    /// addresses of a host that is exempt from notice are not new, even if the fleet learns of them
    /// only now.
    fn addresses_to_announce(
        &self,
        before: &[(HostId, Vec<IpAddr>)],
        after: &[(HostId, Vec<IpAddr>)],
    ) -> Vec<(HostId, IpAddr)> {
        let notice = self.settings.get(settings::delivery::ADDRESS_NOTICE);
        if notice.is_zero() || self.domains.iter().next().is_none() {
            return Vec::new();
        }
        let each = |hosts: &[(HostId, Vec<IpAddr>)]| -> Vec<(HostId, IpAddr)> {
            let all = hosts.iter().flat_map(|(id, all)| all.iter().map(|address| (*id, *address)));
            all.filter(|(_, address)| !address.is_loopback()).collect()
        };
        let (before, mut new) = (each(before), each(after));
        new.retain(|(id, address)| {
            let is_exempt = self.hosts.get(*id).is_some_and(|host| host.outbound.is_exempt);
            !self.hosts.published.contains_key(address)
                && (!is_exempt || before.iter().any(|(known, _)| known == id))
        });
        new
    }

    /// Starts to notify all customers of the `new` delivery addresses, together with those of any
    /// unfinished announcement.
    fn announce(&mut self, new: &[(HostId, IpAddr)]) {
        let hosts = new.iter().filter_map(|(id, _)| self.hosts.get(*id));
        let Some(first_at) = hosts.map(|host| self.address_notice_ends_at(host)).min() else {
            return;
        };
        let (mut addresses, mut starts_at) = (Vec::new(), first_at.max(self.clock));
        if let Some(open) = self.hosts.announcement.take() {
            (addresses, starts_at) = (open.addresses, starts_at.min(open.starts_at));
        }
        addresses.extend(new.iter().map(|(_, address)| *address));
        addresses.retain(|address| {
            self.hosts.with_delivery_addresses().any(|(_, all)| all.contains(address))
        });
        addresses.sort_unstable();
        addresses.dedup();
        let (at, notified) = (self.clock, String::new());
        self.hosts.announcement = Some(Announcement { at, addresses, starts_at, notified });
    }

    /// Returns the earliest time at which MX names can point to `host`: `delivery.address_notice`
    /// after the first of its addresses was published. Returns the epoch if customers need no
    /// notice.
    pub fn address_notice_ends_at(&self, host: &Host) -> UnixTime {
        if host.outbound.is_exempt {
            return UnixTime::EPOCH;
        }
        let notice = self.settings.get(settings::delivery::ADDRESS_NOTICE);
        let addresses = host.delivery_addresses();
        let since = addresses.iter().filter_map(|address| self.hosts.published.get(address)).min();
        let since = since.copied().unwrap_or(self.clock);
        if notice.is_zero() || since == UnixTime::EPOCH { UnixTime::EPOCH } else { since + notice }
    }

    /// Checks that an MX name may point to `host` at `starts_at`: customers must have had time to
    /// allow its addresses on their servers.
    pub(crate) fn check_notice(&self, host: &str, starts_at: UnixTime) -> Result<(), CommandError> {
        let row = self.hosts.require(host)?;
        let allowed_at = self.address_notice_ends_at(row);
        if starts_at >= allowed_at {
            return Ok(());
        }
        let hours = millis(allowed_at - starts_at).div_ceil(3_600_000);
        Err(CommandError::conflict(format!(
            "{host} is new, and customers have {hours} more hours to allow its addresses on their \
             servers (delivery.address_notice); if it is needed at once, `mxfleet settings set \
             delivery.address_notice 0s` first"
        )))
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::CLUSTER_VERSION;
    use mxfleet_util::duration::{DAY, MILLISECOND};
    use mxfleet_util::testing::{EPOCH, at_ms};

    use super::*;
    use crate::customers::{Customer, CustomerCommand, CustomerStatus};
    use crate::domains::{Domain, DomainCommand};
    use crate::hosts::{ClusterCommand, HostCommand, NewHost};
    use crate::settings::SettingCommand;
    use crate::{Command, Request};

    fn apply(state: &mut State, at: UnixTime, command: impl Into<Command>) -> CommandResult {
        let index = state.applied_index() + 1;
        state.apply(index, &Request::new(index.into(), "test", at, command))
    }

    fn new_host(n: u8) -> NewHost {
        NewHost {
            name: format!("mx{n}"),
            address: format!("192.0.2.{n}:7946"),
            version: "0.1.0".to_owned(),
            key: [n; 32],
            protocol_version: CLUSTER_VERSION,
        }
    }

    /// A host, a domain, and a host that joined afterwards.
    fn fleet_with_domain() -> State {
        let mut state = State::default();
        let (id, token) = ("acme".to_owned(), [7; 32]);
        let customer = Customer {
            id: id.clone(),
            name: id.clone(),
            contacts: Vec::new(),
            status: CustomerStatus::Active,
        };
        let domain = Domain::new("acme.test", &id, "mx".parse().unwrap());
        let name = "mx2".to_owned();
        for command in [
            Command::Cluster(ClusterCommand::Bootstrap { host: new_host(1), seed: 1 }),
            Command::Customer(CustomerCommand::Add(customer)),
            Command::Domain(DomainCommand::Add(domain)),
            Command::Cluster(ClusterCommand::IssueToken {
                hash: token,
                name,
                expires_at: at_ms(1000),
            }),
            Command::Cluster(ClusterCommand::Join { token, host: new_host(2) }),
        ] {
            apply(&mut state, at_ms(1), command).unwrap();
        }
        state
    }

    fn report(id: HostId, address: &str) -> HostCommand {
        let hostname = format!("mx{id}.relay.test");
        HostCommand::ReportOutbound { id, hostname, addresses: vec![address.parse().unwrap()] }
    }

    #[test]
    fn a_host_delivers_from_its_own_addresses_and_those_it_has_found() {
        let mut state = fleet_with_domain();
        let addresses = |state: &State| {
            let all = state.hosts().get(1).unwrap().delivery_addresses();
            all.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(addresses(&state), [""; 0]);
        let address = |text: &str| vec![text.parse().unwrap()];
        let set = HostCommand::Set { name: "mx1".to_owned(), addresses: address("192.0.2.1") };
        apply(&mut state, at_ms(10), set).unwrap();
        assert_eq!(addresses(&state), ["192.0.2.1"]);
        apply(&mut state, at_ms(20), report(1, "198.51.100.1")).unwrap();
        assert_eq!(addresses(&state), ["192.0.2.1", "198.51.100.1"]);
        let gateway = address("203.0.113.1");
        let set = HostCommand::SetOutbound { name: "mx1".to_owned(), addresses: gateway };
        apply(&mut state, at_ms(30), set).unwrap();
        assert_eq!(addresses(&state), ["198.51.100.1", "203.0.113.1"]);
        assert_eq!(state.hosts().delivery_addresses_changed_at(), at_ms(30));
        apply(&mut state, at_ms(40), report(1, "198.51.100.1")).unwrap();
        assert_eq!(state.hosts().delivery_addresses_changed_at(), at_ms(30), "nothing has changed");
    }

    #[test]
    fn mx_names_point_to_a_new_host_only_after_its_addresses_were_published_for_a_week() {
        let mut state = fleet_with_domain();
        let now = state.clock;
        apply(&mut state, now, report(1, "198.51.100.1")).unwrap();
        assert_eq!(
            state.address_notice_ends_at(state.hosts().get(1).unwrap()),
            EPOCH,
            "it was there first"
        );
        apply(&mut state, now, report(2, "198.51.100.2")).unwrap();
        let allowed_at = state.address_notice_ends_at(state.hosts().get(2).unwrap());
        assert_eq!(allowed_at, now + 7 * DAY);
        let refused = state.check_notice("mx2", allowed_at - MILLISECOND).unwrap_err().to_string();
        assert!(refused.contains("mx2 is new, and customers have 1 more hours"), "{refused}");
        assert_eq!(state.check_notice("mx2", allowed_at), Ok(()));
        let mut first = state.clone();
        first.hosts.exempt_all_from_notice().unwrap();
        assert_eq!(first.check_notice("mx2", now), Ok(()), "the first names may point to it");
        let setting = |value: &str| SettingCommand::Set {
            name: "delivery.address_notice".to_owned(),
            value: Some(value.to_owned()),
        };
        apply(&mut state, now, setting("0s")).unwrap();
        assert_eq!(state.check_notice("mx2", now), Ok(()));
    }

    #[test]
    fn a_host_with_the_address_of_a_former_one_needs_no_notice() {
        let mut state = fleet_with_domain();
        let now = state.clock;
        apply(&mut state, now, report(1, "198.51.100.1")).unwrap();
        let other = report(1, "198.51.100.9");
        apply(&mut state, now, other).unwrap();
        apply(&mut state, now, report(2, "198.51.100.1")).unwrap();
        assert_eq!(state.check_notice("mx2", now), Ok(()));
    }
}
