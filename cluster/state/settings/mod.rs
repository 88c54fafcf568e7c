//! Fleet-wide settings: typed, with defaults and ranges. `catalog/` declares them.

mod catalog;
mod choices;
mod commands;
mod declare;
mod dns_lists;
mod filters;
mod operators;
mod phrases;
mod unknown_domain;
mod value;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

pub use catalog::{
    SETTINGS, blacklist, bounce, callout, cluster, console, customer, delivery, filter, host,
    incident, mta_sts, mx, outage, queue, recipient, return_path, sender, service, site, smtp,
    source, spool, trace,
};
pub use choices::{
    AuthenticatedMail, BlockScope, CopyRule, FilterFailure, FilterMode, NonCustomerBounces,
    QuarantineMode, ReportFrequency, TlsaMode,
};
pub use commands::SettingCommand;
pub use dns_lists::{DnsList, Zone};
pub use filters::{ConfiguredFilters, FilterKind};
use mxfleet_util::duration::parse_duration;
pub use phrases::Phrases;
use serde::{Deserialize, Serialize};
pub use unknown_domain::UnknownDomain;
pub use value::{Rate, SettingKind, Value};

use crate::parts::{Reader, Writer};
use crate::table::Table;
use crate::{CommandError, CommandResult, State};

const VALUE_BYTES_MAX: usize = 1024;
/// The pairs of settings in which the first must not exceed the second.
const ORDERED_PAIRS: [(Key<Duration>, Key<Duration>); 3] = [
    (queue::RETRY_MIN, queue::RETRY_MAX),
    (queue::WARN_AFTER, queue::LIFETIME),
    (mx::TTL_DURING_MOVE, mx::TTL),
];

/// The declaration of a fleet-wide setting: its name, default, valid values and documentation.
#[derive(Debug)]
pub struct Setting {
    /// The dotted name of the setting, for example `queue.lifetime`.
    pub name: &'static str,
    /// The default value in the newest cluster version, as text.
    pub default: &'static str,
    /// The format and range of the setting's valid values.
    pub kind: SettingKind,
    /// A description of what the setting controls.
    pub about: &'static str,
    /// A warning about what goes wrong when the value is too low or too high.
    pub caution: &'static str,
    /// The first cluster version that has the setting. Older hosts would refuse a change that newer
    /// hosts apply.
    pub since: u16,
    /// The cluster versions that added values to the setting, oldest first, each with the values
    /// that were valid before it.
    pub before: &'static [(u16, SettingKind)],
    /// The cluster versions that changed the default, oldest first, each with the default before it.
    pub default_before: &'static [(u16, &'static str)],
}

impl Setting {
    /// Returns the default value in a fleet with this cluster version.
    pub fn default_in(&self, version: u16) -> &'static str {
        let former = self.default_before.iter().find(|(changed, _)| *changed > version);
        former.map_or(self.default, |(_, default)| default)
    }

    /// Returns the cluster version that is needed to set `value`. `None` stands for the default
    /// value.
    pub(crate) fn needs(&self, value: Option<&str>) -> u16 {
        let is_new = |kind: &SettingKind| {
            value.is_some_and(|value| self.kind.accepts(value) && !kind.accepts(value))
        };
        let versions = self.before.iter().filter(|(_, kind)| is_new(kind));
        versions.map(|(version, _)| *version).fold(self.since, u16::max)
    }

    /// Validates a value for this setting.
    ///
    /// # Errors
    ///
    /// Returns [`CommandError::Invalid`] if `value` has the wrong format, is out of range, or
    /// exceeds 1024 bytes. The text describes the valid values.
    pub fn check(&self, value: &str) -> Result<(), CommandError> {
        if value.len() <= VALUE_BYTES_MAX && self.kind.accepts(value) {
            return Ok(());
        }
        Err(CommandError::invalid(format!("{} must be {}", self.name, self.kind)))
    }
}

/// The typed key of a setting with values of type `T`, for example [`queue::LIFETIME`].
#[derive(Debug)]
pub struct Key<T: ?Sized> {
    /// The declaration of the setting, with its name and default.
    pub setting: &'static Setting,
    value: PhantomData<fn() -> Box<T>>,
}

impl<T: ?Sized> Clone for Key<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: ?Sized> Copy for Key<T> {}

impl<T: ?Sized> Key<T> {
    const fn new(setting: &'static Setting) -> Self {
        Self { setting, value: PhantomData }
    }
}

/// The current values of the fleet-wide settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The settings that were set explicitly, each with its value and the log index of its last
    /// change.
    changed: Arc<BTreeMap<String, (String, u64)>>,
    /// A copy of the cluster version, which selects the defaults.
    #[serde(skip)]
    pub(super) cluster_version: Option<u16>,
}

impl Table for Settings {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        self.changed.save(out)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        self.changed.load(input)
    }
}

impl Settings {
    /// Returns the parsed value of a setting, or its default if it is not set.
    pub fn get<T: Value + ?Sized>(&self, key: Key<T>) -> T::Out<'_> {
        let value = T::read(self.text(key.setting)).or_else(|| T::read(key.setting.default));
        #[expect(clippy::expect_used, reason = "a test reads every default")]
        value.expect("the default is valid")
    }

    /// Returns the value of a setting as text.
    pub fn text(&self, setting: &Setting) -> &str {
        self.changed.get(setting.name).map_or(self.default_of(setting), |(value, _)| value)
    }

    /// Returns the default of a setting in the fleet's cluster version.
    pub fn default_of(&self, setting: &Setting) -> &'static str {
        self.cluster_version.map_or(setting.default, |version| setting.default_in(version))
    }

    /// Returns whether a setting has `value` by default, both now and after an upgrade that is in
    /// progress.
    pub fn is_default(&self, setting: &Setting, value: &str) -> bool {
        value == self.default_of(setting) && value == setting.default
    }

    /// Returns whether a setting was set explicitly, even if to its default value.
    pub fn is_changed(&self, setting: &Setting) -> bool {
        self.changed.contains_key(setting.name)
    }

    /// Returns the log index of a setting's last change, or 0 if it is not set explicitly.
    pub fn version(&self, name: &str) -> u64 {
        let changed = find(name).and_then(|setting| self.changed.get(setting.name));
        changed.map_or(0, |(_, version)| *version)
    }

    /// Sets the setting `name` to `value`, or restores its default if `value` is `None`.
    pub(super) fn set(&mut self, at: u64, name: &str, value: Option<&str>) -> CommandResult {
        let setting = find(name).ok_or_else(|| unknown_setting(name))?;
        let mut next = self.clone();
        let changed = Arc::make_mut(&mut next.changed);
        let count = match value {
            None => u64::from(changed.remove(setting.name).is_some()),
            Some(value) => {
                setting.check(value)?;
                changed.insert(setting.name.to_owned(), (value.to_owned(), at));
                1
            }
        };
        check_order(&next, setting.name)?;
        *self = next;
        Ok(count)
    }
}

fn unknown_setting(name: &str) -> CommandError {
    CommandError::not_found(format!("there is no setting {name}; see `mxfleet settings list`"))
}

/// Checks that the setting `changed` does not contradict the setting that it is paired with, as a
/// minimum above its maximum would.
fn check_order(settings: &Settings, changed: &str) -> Result<(), CommandError> {
    for (smaller, larger) in ORDERED_PAIRS {
        let (smaller, larger) = (smaller.setting, larger.setting);
        let is_affected = [smaller.name, larger.name].contains(&changed);
        // `queue.lifetime` may be below the default of `queue.warn_after`: senders then just get no
        // delay warning.
        let is_default_warning =
            smaller.name == queue::WARN_AFTER.setting.name && !settings.is_changed(smaller);
        let ms = |setting| parse_duration(settings.text(setting));
        if !is_affected || is_default_warning || ms(smaller) <= ms(larger) {
            continue;
        }
        let (this, other) = match changed == smaller.name {
            true => (smaller, larger),
            false => (larger, smaller),
        };
        return Err(CommandError::conflict(format!(
            "{} cannot be {}: {} must not exceed {}, and {other} is {}; set {other} first",
            this.name,
            settings.text(this),
            smaller.name,
            larger.name,
            settings.text(other),
            other = other.name,
        )));
    }
    Ok(())
}

/// Returns a value of the setting `name` for display, with the subscriber keys of DNS lists
/// redacted.
pub fn without_secrets<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    match find(name).map(|setting| setting.kind) {
        Some(SettingKind::DnsLists { .. }) => dns_lists::redact_keys(value).into(),
        Some(_) => value.into(),
        // The value of an unknown setting is hidden, because its name may be a typo for a setting
        // with secrets.
        None => dns_lists::REDACTED.into(),
    }
}

/// Looks up the declaration of a setting by its dotted name.
pub fn find(name: &str) -> Option<&'static Setting> {
    let at = SETTINGS.binary_search_by_key(&name, |setting| setting.name).ok()?;
    SETTINGS.get(at).copied()
}

#[cfg(test)]
mod tests;

impl State {
    /// Returns the fleet-wide settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }
}
