//! What keeps an MX name in DNS, besides the customers that use it.
//!
//! **Invariant:** every removal of an MX name that is not forced passes
//! [`NamesView::check_no_holds`].

use mxfleet_util::UnixTime;

use super::{MxStatus, NamesView};
use crate::settings::mx;
use crate::{CommandError, domain_of};

/// A reason why mail could be lost if an MX name were removed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum NameHold<'a> {
    /// A domain of the service, such as that of `support@` and `trouble@`, has the name in its MX
    /// records.
    #[error("the MX records of the service's own domain {domain} have {name}")]
    OwnDomain { domain: &'a str, name: &'a str },
    /// The MX records of a domain of the service are unknown, so they may have the name. `since` is
    /// the time of the first failed lookup.
    #[error("the MX records of the service's own domain {domain} are not known")]
    Unknown { domain: &'a str, since: Option<UnixTime> },
    /// A host uses the MX name as its own hostname in greetings, and receives bounces at that name.
    #[error("{name} is the node.hostname of {host}")]
    Hostname { name: &'a str, host: &'a str },
    /// The MX name is the domain of `service.address`, to which customers reply.
    #[error("{name} is the domain of service.address")]
    Address { name: &'a str },
    /// A domain has recently dropped the name from its MX records, which senders may have cached.
    /// This hold ends by itself.
    #[error("senders may have cached MX records with an old name")]
    Caches { until: UnixTime },
}

impl<'a> NamesView<'a> {
    /// Returns the reasons why the published MX names among `names` cannot be removed yet, sorted.
    pub fn holds(self, names: &[String]) -> Vec<NameHold<'a>> {
        let published = names.iter().filter(|name| self.published_host(name).is_some());
        let rows: Vec<_> = published.filter_map(|name| self.get(name)).collect();
        let mut holds: Vec<_> = rows.iter().flat_map(|row| self.own_uses(&row.name)).collect();
        holds.sort_unstable();
        holds.dedup();
        let dropped_at = rows.iter().filter_map(|row| row.dropped_at).max();
        let until = dropped_at.map(|at| at + self.state.settings.get(mx::UNUSED_AFTER));
        let until = until.filter(|until| *until > self.state.clock);
        holds.extend(until.map(|until| NameHold::Caches { until }));
        holds
    }

    /// Returns the ways in which the service itself uses an MX name. They block its removal until
    /// an operator ends them.
    pub(crate) fn own_uses(self, name: &'a str) -> impl Iterator<Item = NameHold<'a>> {
        let settings = &self.state.settings;
        let domains =
            settings.own_domains().filter_map(move |domain| match self.survey_result(domain) {
                Some((row, _)) if row.names.iter().any(|used| used == name) => {
                    Some(NameHold::OwnDomain { domain, name })
                }
                Some((row, _)) if row.status != MxStatus::Unknown => None,
                row => Some(NameHold::Unknown { domain, since: row.map(|(_, since)| *since) }),
            });
        let hosts = self.state.hosts.iter().filter(move |host| {
            host.is_in_service() && host.outbound.hostname.eq_ignore_ascii_case(name)
        });
        let address = settings.service_address();
        let address = address.filter(|address| domain_of(address).eq_ignore_ascii_case(name));
        domains
            .chain(hosts.map(move |host| NameHold::Hostname { name, host: &host.name }))
            .chain(address.map(|_| NameHold::Address { name }))
    }

    /// Checks that no [`NameHold`] blocks the removal of these MX names.
    pub(crate) fn check_no_holds(self, names: &[String]) -> Result<(), CommandError> {
        let holds: Vec<String> = self.holds(names).iter().map(ToString::to_string).collect();
        if holds.is_empty() {
            return Ok(());
        }
        let holds = holds.join("; ");
        Err(CommandError::conflict(format!("mail could be lost: {holds}; --force overrides this")))
    }
}
