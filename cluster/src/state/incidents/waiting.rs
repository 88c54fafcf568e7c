//! How mail for a domain waits: announced maintenance of its server, and a longer queue lifetime.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::clocks::AgreedTime;
use crate::duration::render_duration;
use crate::state::{CommandError, Outcome, some_of};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const MAINTENANCE_MS_MAX: u64 = 7 * DAY_MS;
/// How far ahead maintenance can be announced.
const AHEAD_MS_MAX: u64 = 60 * DAY_MS;
const LIFETIME_MS_MAX: u64 = 30 * DAY_MS;

/// Maintenance of a customer's server. Its mail is not delivered meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceWindow {
    /// Its start: milliseconds since 1970, UTC.
    pub starts_ms: u64,
    pub ends_ms: u64,
}

/// How mail for a domain waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct WaitingRules {
    /// The current or next maintenance of its server.
    pub maintenance: Option<MaintenanceWindow>,
    /// Its queue lifetime, if that is longer than the setting.
    pub lifetime_ms: Option<u64>,
}

/// A change of [`WaitingRules`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitingChange {
    /// Announce maintenance, or end it.
    Maintenance(Option<MaintenanceWindow>),
    /// Extend the queue lifetime, or restore the setting.
    Lifetime(Option<u64>),
}

impl WaitingRules {
    /// When the maintenance ends, if it has begun.
    pub fn maintenance_until(&self, now: AgreedTime) -> Option<u64> {
        let (window, now_ms) = (self.maintenance?, now.ms());
        (window.starts_ms <= now_ms && now_ms < window.ends_ms).then_some(window.ends_ms)
    }
}

impl WaitingChange {
    /// The change for the audit log.
    pub(in crate::state) fn summary(&self, domains: &[String]) -> String {
        let domains: Vec<&str> = domains.iter().map(String::as_str).collect();
        let change = match self {
            Self::Maintenance(Some(window)) => {
                let ms = window.ends_ms.saturating_sub(window.starts_ms);
                format!("maintenance of {}", render_duration(ms / 1000 * 1000))
            }
            Self::Maintenance(None) => "end of maintenance".to_owned(),
            Self::Lifetime(Some(ms)) => format!("queue lifetime {}", render_duration(*ms)),
            Self::Lifetime(None) => "default queue lifetime".to_owned(),
        };
        format!("domain set {}: {change}", some_of(&domains))
    }
}

/// Rules by domain.
#[derive(Debug, Clone, Default)]
pub(super) struct Waiting(Arc<BTreeMap<String, WaitingRules>>);

impl Waiting {
    pub(super) fn get(&self, domain: &str) -> WaitingRules {
        self.0.get(domain).copied().unwrap_or_default()
    }

    pub(super) fn change(
        &mut self,
        domains: &[String],
        change: WaitingChange,
        now_ms: u64,
    ) -> Outcome {
        match change {
            WaitingChange::Maintenance(Some(window)) => check(window, now_ms)?,
            WaitingChange::Lifetime(Some(ms)) if !(HOUR_MS..=LIFETIME_MS_MAX).contains(&ms) => {
                return Err(CommandError::invalid("the queue lifetime is 1 hour to 30 days"));
            }
            WaitingChange::Maintenance(None) | WaitingChange::Lifetime(_) => {}
        }
        let rows = Arc::make_mut(&mut self.0);
        let mut changed = 0;
        for domain in domains {
            let rules = rows.entry(domain.clone()).or_default();
            let before = *rules;
            match change {
                WaitingChange::Maintenance(window) => rules.maintenance = window,
                WaitingChange::Lifetime(lifetime_ms) => rules.lifetime_ms = lifetime_ms,
            }
            changed += u64::from(*rules != before);
            if *rules == WaitingRules::default() {
                rows.remove(domain);
            }
        }
        Ok(changed)
    }

    pub(super) fn sweep(&mut self, now_ms: u64) {
        let is_over = |rules: &WaitingRules| rules.maintenance.is_some_and(|w| w.ends_ms <= now_ms);
        if self.0.values().any(is_over) {
            let rows = Arc::make_mut(&mut self.0);
            rows.values_mut().filter(|rules| is_over(rules)).for_each(|r| r.maintenance = None);
            rows.retain(|_, rules| *rules != WaitingRules::default());
        }
    }

    pub(super) fn forget(&mut self, domain: &str) {
        if self.0.contains_key(domain) {
            Arc::make_mut(&mut self.0).remove(domain);
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (String, WaitingRules)> {
        self.0.iter().map(|(domain, rules)| (domain.clone(), *rules))
    }

    pub(super) fn absorb(&mut self, rows: Vec<(String, WaitingRules)>) {
        Arc::make_mut(&mut self.0).extend(rows);
    }
}

fn check(window: MaintenanceWindow, now_ms: u64) -> Result<(), CommandError> {
    let MaintenanceWindow { starts_ms, ends_ms } = window;
    if ends_ms <= starts_ms || ends_ms <= now_ms {
        return Err(CommandError::invalid("the maintenance ends before it starts, or in the past"));
    }
    if ends_ms - starts_ms > MAINTENANCE_MS_MAX {
        return Err(CommandError::invalid("maintenance takes at most 7 days"));
    }
    if starts_ms > now_ms.saturating_add(AHEAD_MS_MAX) {
        return Err(CommandError::invalid("maintenance can be announced up to 60 days ahead"));
    }
    Ok(())
}
