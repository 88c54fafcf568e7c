//! Validates the IP addresses of a host: clients must be able to reach them, and no other host may
//! have them.

use std::net::IpAddr;

use super::{Host, Hosts};
use crate::names::{ADDRESSES_MAX, MxName};
use crate::{CommandError, HostId};

impl Host {
    /// Returns whether the host has only loopback addresses, as in a trial, so that its senders and
    /// its customers' servers are on its own machine.
    pub fn is_on_loopback(&self) -> bool {
        !self.addresses.is_empty() && self.addresses.iter().all(IpAddr::is_loopback)
    }
}

impl Hosts {
    /// Returns the host that an MX name points to, if DNS does not have that host's current
    /// addresses yet.
    pub fn host_with_stale_dns(&self, name: &MxName) -> Option<&Host> {
        let host = self.get(name.observed_host?)?;
        (name.desired_host().is_some() && !name.has_addresses(&host.addresses)).then_some(host)
    }

    /// Validates the addresses that DNS will publish for the host `id`.
    pub(super) fn check_addresses(
        &self,
        id: HostId,
        addresses: &[IpAddr],
    ) -> Result<(), CommandError> {
        if addresses.len() > ADDRESSES_MAX {
            return Err(CommandError::invalid("a host has at most 16 addresses"));
        }
        for (at, ip) in addresses.iter().enumerate() {
            if let Some(why) = unusable_reason(*ip) {
                return Err(CommandError::invalid(format!("{ip} cannot receive mail: {why}")));
            }
            if addresses.iter().take(at).any(|other| other == ip) {
                return Err(CommandError::invalid(format!("{ip} is given twice")));
            }
            if let Some(other) = self.iter().find(|h| h.id != id && h.addresses.contains(ip)) {
                let name = &other.name;
                return Err(CommandError::conflict(format!(
                    "{ip} is an address of host {name}, and two hosts must not share a machine; if \
                     {name} is gone, `mxfleet cluster remove {name}` first"
                )));
            }
        }
        Ok(())
    }
}

/// Returns why remote clients cannot use `ip`, or `None` if they can.
fn unusable_reason(ip: IpAddr) -> Option<String> {
    let why = match ip {
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => {
            return v6.to_ipv4_mapped().map(|v4| format!("write it as {v4}"));
        }
        _ if ip.is_unspecified() => "it is the unspecified address",
        _ if ip.is_multicast() => "it is a multicast address",
        IpAddr::V4(v4) if v4.is_broadcast() => "it is the broadcast address",
        IpAddr::V4(v4) if v4.is_link_local() => "it is a link-local address",
        IpAddr::V6(v6) if v6.is_unicast_link_local() => "it is a link-local address",
        _ => return None,
    };
    Some(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_clients_cannot_reach_are_refused() {
        let why = |text: &str| unusable_reason(text.parse().unwrap()).unwrap_or_default();
        for text in ["192.0.2.1", "2001:db8::1", "10.0.0.1", "fd00::1", "127.0.0.1"] {
            assert_eq!(why(text), "", "{text}");
        }
        assert_eq!(why("::ffff:192.0.2.1"), "write it as 192.0.2.1");
        for text in ["0.0.0.0", "::", "224.0.0.1", "ff02::1", "255.255.255.255"] {
            assert!(why(text).contains("is"), "{text}");
        }
        for text in ["fe80::1", "169.254.0.1"] {
            assert_eq!(why(text), "it is a link-local address", "{text}");
        }
    }
}
