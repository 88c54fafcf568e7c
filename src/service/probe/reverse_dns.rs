//! Checks that forward and reverse DNS agree for our own hosts. Many servers reject or delay mail
//! from clients whose records disagree.

use std::net::IpAddr;

use super::Prober;

impl Prober {
    /// Describes what is wrong with the forward or reverse DNS of `ip`, an address that the host
    /// `hostname` delivers from.
    pub async fn reverse_dns_problem(&self, hostname: &str, ip: IpAddr) -> Option<String> {
        if is_private(ip) {
            return None;
        }
        let names = match self.dns.ptr_records(ip).await {
            Ok(names) => names,
            Err(why) => return Some(format!("cannot check the name of {ip}: {why}")),
        };
        let Some(first) = names.first() else {
            return Some(format!(
                "{ip} has no name in reverse DNS (PTR), and many servers reject such clients; the \
                 provider of the address can set it to {hostname}"
            ));
        };
        let own = Some(hostname).filter(|hostname| !hostname.is_empty());
        for name in names.iter().map(String::as_str).chain(own) {
            match self.dns.aliases_and_addresses(name).await {
                Ok((_, addresses)) if addresses.contains(&ip) => {}
                Ok(_) => {
                    let origin = if name == hostname { "the hostname" } else { "its PTR record" };
                    return Some(format!(
                        "{name} ({origin}) has no address record for {ip}, and many servers reject \
                         such clients"
                    ));
                }
                Err(why) => return Some(format!("cannot check the addresses of {first}: {why}")),
            }
        }
        None
    }
}

/// Returns whether `ip` is a private or loopback address, which has no name in public DNS.
pub(crate) fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_private() || v4.is_loopback(),
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_loopback(),
    }
}
