//! Which filters are configured.

use super::{AuthenticatedMail, FilterMode, Settings, UnknownDomain, filter, sender};
use crate::state::State;

/// The filters that are configured, found out once instead of for each message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfiguredFilters {
    /// Rspamd or a milter, which read the text.
    pub text: bool,
    pub dns_lists: bool,
    /// SPF, DKIM and DMARC for all mail.
    pub authentication: bool,
    /// The setting `sender.unknown_domain`.
    pub unknown_domain: UnknownDomain,
}

impl Default for ConfiguredFilters {
    fn default() -> Self {
        Self::of(&Settings::default())
    }
}

impl ConfiguredFilters {
    pub(in crate::state) fn of(settings: &Settings) -> Self {
        Self {
            text: settings.get(filter::RSPAMD).is_some() || settings.get(filter::MILTERS).is_some(),
            dns_lists: !settings.get(filter::DNS_LISTS).is_empty(),
            authentication: settings.get(filter::AUTHENTICATION) == AuthenticatedMail::All,
            unknown_domain: settings.get(sender::UNKNOWN_DOMAIN),
        }
    }
}

impl State {
    /// Whether filters or DNS lists check the mail of this domain.
    pub fn is_filtered(&self, domain: &str) -> bool {
        let ConfiguredFilters { text, dns_lists, .. } = self.filters();
        let fleet_mode = || self.settings().get(filter::MODE);
        let mode = || Some(self.target_of(domain)?.filter.mode.unwrap_or_else(fleet_mode));
        (text || dns_lists) && mode().is_some_and(|mode| mode != FilterMode::Off)
    }
}
