//! Commands that update the hosted MTA-STS policies.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Change, Hosted, MtaStsMode};
use crate::settings::mta_sts;
use crate::table::TableCommand;
use crate::{CommandResult, State};

/// A command that updates the hosted MTA-STS policies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MtaStsCommand {
    /// Records which hosts were found in the MX records of domains.
    Observed {
        /// Each domain with its MX hosts, of which at most [`MtaStsCommand::HOSTS_MAX`] are
        /// recorded.
        domains: Vec<(String, Vec<String>)>,
    },
    /// Records that all name servers have the policy ID `id`, or a later ID.
    Published {
        id: u64,
        /// The TTL of the TXT record with the policy ID, in seconds.
        ttl_s: u32,
    },
    /// Deletes the policies and MX patterns that no sender needs anymore.
    Expire,
}

impl TableCommand for MtaStsCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        match self {
            Self::Observed { domains } => {
                Ok(domains.iter().map(|(domain, hosts)| observe(state, domain, hosts)).sum())
            }
            Self::Published { id, ttl_s } => Ok(publish(state, *id, u64::from(*ttl_s))),
            Self::Expire => Ok(expire(state)),
        }
    }
}

impl MtaStsCommand {
    /// The most MX hosts that are recorded for one domain. Senders try far fewer.
    pub const HOSTS_MAX: usize = 32;
}

fn set_mode(state: &mut State, domain: &str, mode: MtaStsMode) {
    let is_active =
        state.domains.get(domain).is_some_and(|row| state.customers.is_active(&row.customer));
    // A suspended customer may take its mail elsewhere.
    let served = if is_active { mode } else { MtaStsMode::Off };
    let table = &mut state.mta_sts;
    let old = table.get(domain).cloned();
    if old.as_ref().is_some_and(|old| (old.mode, old.served) == (mode, served)) {
        return;
    }
    let change = table.next_id(state.clock);
    let (first_id, hosts) = old.map_or((change.id, None), |old| (old.first_id, old.hosts));
    let end = (mode == MtaStsMode::Off).then_some(change);
    table.put(domain, Hosted { mode, served, first_id, end, hosts });
}

fn observe(state: &mut State, domain: &str, found: &[String]) -> u64 {
    let hosts = state.mta_sts().changed_hosts(domain, found, state.clock);
    let (Some(hosts), Some(row)) = (hosts, state.mta_sts.get(domain).cloned()) else { return 0 };
    if row.hosts.as_ref().is_none_or(|old| !old.keys().eq(hosts.keys())) {
        state.mta_sts.next_id(state.clock);
    }
    state.mta_sts.put(domain, Hosted { hosts: Some(hosts), ..row });
    1
}

fn publish(state: &mut State, id: u64, ttl_s: u64) -> u64 {
    let table = &mut state.mta_sts;
    if id <= table.common.published_id || id > table.common.id {
        return 0;
    }
    let common = Arc::make_mut(&mut table.common);
    let cached_for = Duration::from_secs(common.ttl_s.max(ttl_s) + common.replaced_max_age_s);
    common.expired_at = common.expired_at.max(state.clock + cached_for);
    (common.published_id, common.ttl_s) = (id, ttl_s);
    if id == common.id {
        common.replaced_max_age_s = 0;
    }
    let known_at = Some(common.expired_at);
    let is_included = |change: &Change| change.id <= id && change.known_at.is_none();
    for change in common.patterns.values_mut().filter(|change| is_included(change)) {
        change.known_at = known_at;
    }
    let ended = table.iter().filter_map(|(domain, row)| {
        let end = Change { known_at, ..row.end.filter(is_included)? };
        Some((domain.to_owned(), Hosted { end: Some(end), ..row.clone() }))
    });
    for (domain, row) in ended.collect::<Vec<_>>() {
        table.put(&domain, row);
    }
    1
}

fn expire(state: &mut State) -> u64 {
    let ended: Vec<String> =
        state.mta_sts().ended_domains(state.clock).map(str::to_owned).collect();
    for domain in &ended {
        state.mta_sts.rows.remove(domain.as_str());
    }
    if state.mta_sts.is_used() {
        follow_fleet(state);
    }
    ended.len() as u64
}

/// Updates the MTA-STS policy of a domain after a change of its options, or of its customer's
/// status.
pub(crate) fn follow_domain(state: &mut State, domain: &str) {
    let mode = state.domains.options(domain).mta_sts;
    if mode != state.mta_sts().mode(domain) {
        follow_fleet(state);
    } else if mode == MtaStsMode::Off {
        return;
    }
    set_mode(state, domain, mode);
}

/// Updates all MTA-STS policies from the fleet's current MX names and settings.
pub(crate) fn follow_fleet(state: &mut State) {
    let patterns = state.mta_sts().wanted_patterns(state.clock);
    let max_age_s = state.settings.get(mta_sts::MAX_AGE).as_secs();
    state.mta_sts.set_common(patterns, max_age_s, state.clock);
}
