//! The kinds of mail filters, and which of them the settings enable.

use strum::{Display, EnumString, IntoStaticStr, VariantArray};

use super::{
    AuthenticatedMail, FilterMode, Setting, Settings, UnknownDomain, blacklist, filter, sender,
};
use crate::State;

/// The checks that can refuse mail because of its client, its sender or its text, in the order in
/// which they run. Logs and metrics use these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum FilterKind {
    /// A sender rule of the recipient's domain blocks the mail.
    BlockedSender,
    FleetBlockedSender,
    FleetBlockedClient,
    /// The sender's domain is not in DNS.
    SenderDomain,
    DnsList,
    /// The recipient needs a transaction of its own, because its domain is filtered differently.
    FilterRules,
    Dmarc,
    Milter,
    Rspamd,
}

impl FilterKind {
    pub const ALL: &[Self] = Self::VARIANTS;

    /// Returns the setting that lists the servers of this filter, if it uses any.
    pub fn servers_setting(self) -> Option<&'static Setting> {
        match self {
            Self::DnsList => Some(filter::DNS_LISTS.setting),
            Self::Milter => Some(filter::MILTERS.setting),
            Self::Rspamd => Some(filter::RSPAMD.setting),
            Self::BlockedSender
            | Self::FleetBlockedSender
            | Self::FleetBlockedClient
            | Self::SenderDomain
            | Self::Dmarc
            | Self::FilterRules => None,
        }
    }

    /// Returns whether the filter's servers receive the whole message.
    fn reads_text(self) -> bool {
        match self {
            Self::Milter | Self::Rspamd => true,
            Self::DnsList
            | Self::BlockedSender
            | Self::FleetBlockedSender
            | Self::FleetBlockedClient
            | Self::SenderDomain
            | Self::Dmarc
            | Self::FilterRules => false,
        }
    }
}

/// The filters that the settings enable, computed once instead of for each message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfiguredFilters {
    /// Whether a content filter, Rspamd or a milter, is configured.
    pub text: bool,
    pub dns_lists: bool,
    /// Whether all mail is checked with SPF, DKIM and DMARC.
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
    pub(crate) fn of(settings: &Settings) -> Self {
        let readers = FilterKind::ALL.iter().filter(|kind| kind.reads_text());
        Self {
            text: readers
                .filter_map(|kind| kind.servers_setting())
                .any(|of| !settings.text(of).is_empty()),
            dns_lists: !settings.get(filter::DNS_LISTS).is_empty(),
            authentication: settings.get(filter::AUTHENTICATION) == AuthenticatedMail::All,
            unknown_domain: settings.get(sender::UNKNOWN_DOMAIN),
        }
    }
}

impl State {
    /// Returns which mail filters the settings configure.
    pub fn filters(&self) -> ConfiguredFilters {
        self.filters
    }

    /// Returns whether content filters or DNS lists check the mail of this domain.
    pub fn is_filtered(&self, domain: &str) -> bool {
        let ConfiguredFilters { text, dns_lists, .. } = self.filters();
        let fleet_mode = || self.settings().get(filter::MODE);
        let mode = || Some(self.target_of(domain)?.options.filter.unwrap_or_else(fleet_mode));
        (text || dns_lists) && mode().is_some_and(|mode| mode != FilterMode::Off)
    }

    /// Returns whether a permanent `reply` to RCPT, including its codes, contains a phrase that is
    /// configured to mean an unknown recipient, for the fleet or for the domain named `row`.
    pub fn is_unknown_recipient_reply(&self, row: &str, reply: &str) -> bool {
        let own = self.domains().route(row).map(|row| &self.domains().target(row).options);
        own.is_some_and(|own| own.unknown_replies.matches(reply))
            || self.settings().get(blacklist::UNKNOWN_REPLIES).matches(reply)
    }
}
