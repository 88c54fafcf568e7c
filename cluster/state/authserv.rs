//! The authserv-id in the fleet's Authentication-Results fields (RFC 8601 section 2.5), and all
//! names that customers may trust as that ID.
//!
//! Customers configure the authserv-id once, so it must not depend on the host that receives a
//! message, nor change when hosts are replaced. They may also trust a name long after we have
//! stopped using it, so former names are remembered.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::table::{Table, save_whole};
use crate::{State, settings};

/// The maximum number of names that are remembered. Beyond it, the oldest unused name is forgotten.
const NAMES_MAX: usize = 1000;

/// The fleet's present and former authserv-ids and hostnames, in lowercase.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AuthservIds {
    /// The hostname that the fleet's first host had, which is the default authserv-id.
    first: Option<String>,
    oldest_first: Arc<Vec<String>>,
    all: Arc<BTreeSet<String>>,
}

impl Table for AuthservIds {
    save_whole!();
}

impl State {
    /// Returns the authserv-id of all hosts: `filter.authserv_id`, or else the hostname of the
    /// fleet's first host. A new fleet has none until that host has reported its hostname.
    pub fn authserv_id(&self) -> Option<&str> {
        self.settings.get(settings::filter::AUTHSERV_ID).or(self.authserv_ids.first.as_deref())
    }

    /// Returns the present and former authserv-ids and hostnames of the fleet.
    pub fn authserv_ids(&self) -> Arc<BTreeSet<String>> {
        Arc::clone(&self.authserv_ids.all)
    }

    /// Remembers the authserv-id and the hostnames that are in use, after hosts or settings have
    /// changed.
    pub(super) fn remember_authserv_ids(&mut self) {
        let hostnames = self.hosts.iter().map(|host| host.outbound.hostname.to_ascii_lowercase());
        let mut in_use: Vec<String> = hostnames.collect();
        let ids = &mut self.authserv_ids;
        if ids.first.is_none() {
            ids.first = in_use.first().filter(|name| !name.is_empty()).cloned();
        }
        in_use.extend(ids.first.clone());
        in_use.extend(self.settings.get(settings::filter::AUTHSERV_ID).map(str::to_owned));
        for name in in_use.iter().filter(|name| !name.is_empty()) {
            if !ids.all.contains(name) {
                ids.add(name, &in_use);
            }
        }
    }
}

impl AuthservIds {
    fn add(&mut self, name: &str, in_use: &[String]) {
        let (names, all) = (Arc::make_mut(&mut self.oldest_first), Arc::make_mut(&mut self.all));
        if names.len() >= NAMES_MAX
            && let Some(oldest) = names.iter().position(|name| !in_use.contains(name))
        {
            all.remove(&names.remove(oldest));
        }
        names.push(name.to_owned());
        all.insert(name.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::{CLUSTER_VERSION, UnixTime};

    use super::*;
    use crate::hosts::{ClusterCommand, HostCommand, NewHost};
    use crate::settings::SettingCommand;
    use crate::{Command, Request};

    fn apply(state: &mut State, command: Command) {
        let index = state.applied_index() + 1;
        state
            .apply(index, &Request::new(index.into(), "test", UnixTime::from_ms(index), command))
            .unwrap();
    }

    fn rename(state: &mut State, hostname: &str) {
        let (hostname, addresses) = (hostname.to_owned(), Vec::new());
        apply(state, Command::Host(HostCommand::ReportOutbound { id: 1, hostname, addresses }));
    }

    fn fleet() -> State {
        let host = NewHost {
            name: "mx1".to_owned(),
            address: "192.0.2.1:7000".to_owned(),
            version: "1".to_owned(),
            key: [1; 32],
            protocol_version: CLUSTER_VERSION,
        };
        let mut state = State::default();
        apply(&mut state, Command::Cluster(ClusterCommand::Bootstrap { host, seed: 1 }));
        assert_eq!(state.authserv_id(), None);
        rename(&mut state, "MX1.relay.test");
        state
    }

    #[test]
    fn only_the_setting_changes_the_id_and_former_names_are_remembered() {
        let mut state = fleet();
        rename(&mut state, "new.relay.test");
        assert_eq!(state.authserv_id(), Some("mx1.relay.test"));
        for id in ["a.test", "b.test"] {
            let (name, value) = ("filter.authserv_id".to_owned(), Some(id.to_owned()));
            apply(&mut state, Command::Setting(SettingCommand::Set { name, value }));
            assert_eq!(state.authserv_id(), Some(id));
        }
        let restored = state.restored();
        let all = ["a.test", "b.test", "mx1.relay.test", "new.relay.test"];
        assert!(restored.authserv_ids().iter().eq(all));
    }

    #[test]
    fn the_oldest_unused_name_is_forgotten_when_there_are_too_many() {
        let mut state = fleet();
        (0..NAMES_MAX).for_each(|number| rename(&mut state, &format!("h{number}.test")));
        let all = state.authserv_ids();
        assert_eq!(all.len(), NAMES_MAX);
        assert!(all.contains("mx1.relay.test") && all.contains("h1.test"));
        assert!(!all.contains("h0.test"));
    }
}
