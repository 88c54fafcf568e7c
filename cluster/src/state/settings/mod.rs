//! Fleet-wide settings: typed, with defaults and ranges. `catalog/` declares them.

mod catalog;
mod commands;
mod declare;
mod dns_lists;
mod filters;
mod operators;
mod phrases;
mod unknown_domain;
mod value;
mod words;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use catalog::{
    SETTINGS, blacklist, bounce, callout, cluster, console, customer, delivery, filter, host,
    incident, mta_sts, mx, outage, queue, recipient, return_path, sender, service, site, smtp,
    spool, trace,
};
pub use commands::SettingCommand;
pub use dns_lists::{DnsList, Zone};
pub use filters::{ConfiguredFilters, FilterKind};
pub use phrases::Phrases;
pub use unknown_domain::UnknownDomain;
pub use value::{Rate, SettingKind, Value};
pub use words::{
    AuthenticatedMail, BlockScope, CopyRule, FilterFailure, FilterMode, NonCustomers, Tlsa,
};

use super::{CommandError, Outcome};
use crate::duration::parse_duration;

const VALUE_BYTES_MAX: usize = 1024;
/// The smaller and the larger setting of each pair.
const ORDERED: [(Key<Duration>, Key<Duration>); 3] = [
    (queue::RETRY_MIN, queue::RETRY_MAX),
    (queue::WARN_AFTER, queue::LIFETIME),
    (mx::TTL_DURING_MOVE, mx::TTL),
];

/// The description of a setting.
#[derive(Debug)]
pub struct Setting {
    /// Dotted name, for example `queue.lifetime`.
    pub name: &'static str,
    /// The default as text.
    pub default: &'static str,
    /// Which values are valid.
    pub kind: SettingKind,
    /// What it controls.
    pub about: &'static str,
    /// What goes wrong when it is too low or too high.
    pub caution: &'static str,
    /// The first cluster version that has it. Older hosts would refuse what others apply.
    pub since: u16,
    /// For each cluster version that added values, the oldest first: what was valid before it.
    pub before: &'static [(u16, SettingKind)],
}

impl Setting {
    /// The cluster version that a change to this value needs; `None` is the default.
    pub(in crate::state) fn needs(&self, value: Option<&str>) -> u16 {
        let is_new = |kind: &SettingKind| {
            value.is_some_and(|value| self.kind.accepts(value) && !kind.accepts(value))
        };
        let versions = self.before.iter().filter(|(_, kind)| is_new(kind));
        versions.map(|(version, _)| *version).fold(self.since, u16::max)
    }

    /// Check a value for this setting.
    pub fn check(&self, value: &str) -> Result<(), CommandError> {
        if value.len() <= VALUE_BYTES_MAX && self.kind.accepts(value) {
            return Ok(());
        }
        Err(CommandError::invalid(format!("{} must be {}", self.name, self.kind)))
    }
}

/// A setting with values of type `T`, for example [`queue::LIFETIME`].
#[derive(Debug)]
pub struct Key<T: ?Sized> {
    /// Its description.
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

/// The values in force.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The value and log index of the last change of each setting that is not at its default.
    changed: Arc<BTreeMap<String, (String, u64)>>,
}

impl Settings {
    /// The value of a setting.
    pub fn get<T: Value + ?Sized>(&self, key: Key<T>) -> T::Out<'_> {
        let value = T::read(self.text(key.setting)).or_else(|| T::read(key.setting.default));
        #[expect(clippy::expect_used, reason = "a test reads every default")]
        value.expect("the default is valid")
    }

    /// The value of a setting as text.
    pub fn text(&self, setting: &Setting) -> &str {
        self.changed.get(setting.name).map_or(setting.default, |(value, _)| value)
    }

    /// Whether a setting differs from its default.
    pub fn is_changed(&self, setting: &Setting) -> bool {
        self.changed.contains_key(setting.name)
    }

    /// The log index of the last change; 0 for a setting that was never changed.
    pub fn version(&self, name: &str) -> u64 {
        let changed = find(name).and_then(|setting| self.changed.get(setting.name));
        changed.map_or(0, |(_, version)| *version)
    }

    /// Set a value, or restore the default with `None`.
    pub(super) fn set(&mut self, at: u64, name: &str, value: Option<&str>) -> Outcome {
        let setting = find(name).ok_or_else(|| unknown(name))?;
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

fn unknown(name: &str) -> CommandError {
    let hint = match name {
        "service.letters" => "its name is now service.notifications",
        _ => "see `mxfleet settings list`",
    };
    CommandError::not_found(format!("there is no setting {name}; {hint}"))
}

/// Reject settings in which `changed` contradicts another setting.
fn check_order(settings: &Settings, changed: &str) -> Result<(), CommandError> {
    for (smaller, larger) in ORDERED {
        let (smaller, larger) = (smaller.setting, larger.setting);
        let is_affected = [smaller.name, larger.name].contains(&changed);
        // A lifetime below the default of the warning just means that there is no warning.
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

/// A value of the setting `name` as people may see it: without the keys of DNS lists.
pub fn without_secrets<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    match find(name).map(|setting| setting.kind) {
        Some(SettingKind::DnsLists { .. }) => dns_lists::without_keys(value).into(),
        Some(_) => value.into(),
        // The name of a setting with secrets may have been mistyped.
        None => dns_lists::HIDDEN.into(),
    }
}

/// The setting with this name.
pub fn find(name: &str) -> Option<&'static Setting> {
    let at = SETTINGS.binary_search_by_key(&name, |setting| setting.name).ok()?;
    SETTINGS.get(at).copied()
}

#[cfg(test)]
mod tests;
