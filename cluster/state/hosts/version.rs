//! The cluster version: which commands the fleet may use.
//!
//! Hosts are upgraded one at a time, and a host that cannot read a command must stop. So each host
//! reports the newest version that it understands, the operator raises the cluster version once all
//! hosts understand it, and commands of a newer version are refused until then.
//!
//! **Invariant:** the cluster version is never lowered.

use std::cmp::Reverse;

use mxfleet_util::{CLUSTER_VERSION, Since, in_oldest_layout};
use serde::Serialize;
use strum::EnumProperty;

use super::Hosts;
use crate::{CommandError, CommandResult};

/// Returns the cluster version that a value of an enum declares with `#[strum(props(since = 19))]`,
/// or 0 if it declares none.
pub fn version_of(value: &impl EnumProperty) -> u16 {
    value.get_int("since").map_or(0, |version| version.try_into().unwrap_or(u16::MAX))
}

impl Hosts {
    /// Returns the cluster version, or `None` before the fleet has a host, when any command is
    /// allowed.
    pub fn cluster_version(&self) -> Option<u16> {
        self.version
    }

    /// Wraps `value` for use in a field or variant that was introduced in cluster version
    /// `VERSION`.
    ///
    /// # Errors
    ///
    /// Returns `CommandError::Conflict` if the fleet has not reached cluster version `VERSION`. The
    /// text names the next step of the upgrade.
    pub fn since<const VERSION: u16, T>(
        &self,
        value: T,
    ) -> Result<Since<VERSION, T>, CommandError> {
        const { assert!(VERSION <= CLUSTER_VERSION, "raise CLUSTER_VERSION") };
        self.check_version(VERSION).map(|()| Since::decoded(value))
    }

    /// Returns `value` if the fleet has reached the cluster version that [it declares](version_of).
    ///
    /// # Errors
    ///
    /// Fails with the next step of the upgrade if it has not.
    pub fn allow<T: EnumProperty>(&self, value: T) -> Result<T, CommandError> {
        self.check_version(version_of(&value)).map(|()| value)
    }

    /// Checks that the fleet has reached the cluster version of each new field that `call` uses.
    ///
    /// # Errors
    ///
    /// Fails with the next step of the upgrade if it has not.
    pub fn check_call(&self, call: &impl Serialize) -> Result<(), CommandError> {
        // Outside of an upgrade, no call pays for being encoded twice.
        if self.version.is_none_or(|version| version >= CLUSTER_VERSION) {
            return Ok(());
        }
        // A call that cannot be encoded fails when it is sent.
        let (_, needed) = in_oldest_layout(|| serde_json::to_vec(call));
        self.check_version(needed)
    }

    /// Checks that the fleet has reached cluster version `needed`.
    ///
    /// # Errors
    ///
    /// Fails with the next step of the upgrade if it has not.
    pub fn check_version(&self, needed: u16) -> Result<(), CommandError> {
        if self.version.is_none_or(|version| version >= needed) {
            return Ok(());
        }
        Err(CommandError::conflict(match describe_outdated_host(self, needed) {
            Some(host) => format!("this needs cluster version {needed}: {host}"),
            None => format!(
                "this needs cluster version {needed}: finish the upgrade with `mxfleet cluster \
                 finalize`"
            ),
        }))
    }

    /// Raises the cluster version to `to`, provided that all hosts understand that version.
    pub(super) fn raise_version(&mut self, to: u16) -> CommandResult {
        let Some(version) = self.version else {
            return Err(CommandError::invalid("the fleet has no host yet"));
        };
        if to <= version {
            return Ok(0);
        }
        if let Some(host) = describe_outdated_host(self, to) {
            return Err(CommandError::conflict(host));
        }
        self.version = Some(to);
        Ok(1)
    }

    /// Returns the newest version that all hosts understand, if it is newer than the cluster
    /// version.
    pub fn finalizable_version(&self) -> Option<u16> {
        let common = self.iter().map(|host| host.protocol_version).min()?;
        self.version.is_some_and(|version| version < common).then_some(common)
    }

    /// Checks that a host's version of mxfleet understands the cluster version.
    pub(super) fn check_program(
        &self,
        program: &str,
        protocol_version: u16,
    ) -> Result<(), CommandError> {
        self.too_old_reason(program, protocol_version)
            .map_or(Ok(()), |why| Err(CommandError::conflict(why)))
    }

    /// Returns an explanation with upgrade advice if the mxfleet version `program` is too old for
    /// this fleet.
    pub fn too_old_reason(&self, program: &str, protocol_version: u16) -> Option<String> {
        let version = self.version.filter(|version| *version > protocol_version)?;
        Some(format!(
            "the fleet uses cluster version {version}, but mxfleet {program} supports only \
             {protocol_version}: {}",
            self.upgrade_advice()
        ))
    }

    /// Returns advice on which version of mxfleet to install on a host whose version is too old.
    pub fn upgrade_advice(&self) -> String {
        let newest = self.iter().min_by_key(|host| Reverse(host.protocol_version));
        match newest.filter(|host| !host.version.is_empty()) {
            Some(host) => format!("install mxfleet {} as on {}", host.version, host.name),
            None => "install the same mxfleet as on the other hosts".to_owned(),
        }
    }
}

/// Returns a message that names the first host that does not understand cluster version `version`,
/// and what to do about it.
fn describe_outdated_host(hosts: &Hosts, version: u16) -> Option<String> {
    let host = hosts.iter().find(|host| host.protocol_version < version)?;
    let (name, protocol_version) = (&host.name, host.protocol_version);
    Some(format!("{name} supports only version {protocol_version}; upgrade or remove it first"))
}

#[cfg(test)]
mod tests {
    use mxfleet_util::UnixTime;
    use mxfleet_util::duration::SECOND;

    use super::*;
    use crate::hosts::{ClusterCommand, NewHost};
    use crate::{Command, HostId, Request, State};

    fn host(name: &str, protocol_version: u16) -> NewHost {
        NewHost {
            name: name.to_owned(),
            address: "192.0.2.1:4190".to_owned(),
            version: format!("0.{protocol_version}.0"),
            key: [0; 32],
            protocol_version,
        }
    }

    struct Fleet(State);

    impl Fleet {
        fn of(protocol_version: u16) -> Self {
            let mut fleet = Self(State::default());
            assert_eq!(fleet.0.hosts().cluster_version(), None);
            let host = host("mx1", protocol_version);
            fleet.apply(Command::Cluster(ClusterCommand::Bootstrap { host, seed: 1 })).unwrap();
            fleet
        }

        fn apply(&mut self, command: Command) -> CommandResult {
            let index = self.0.applied_index() + 1;
            self.0
                .apply(index, &Request::new(index.into(), "ops", UnixTime::from_ms(index), command))
        }

        fn join(&mut self, name: &str, protocol_version: u16) -> CommandResult {
            let (hash, token) = ([9; 32], [9; 32]);
            let expires_at = self.0.clock + SECOND;
            self.apply(Command::Cluster(ClusterCommand::IssueToken {
                hash,
                name: name.to_owned(),
                expires_at,
            }))
            .unwrap();
            self.apply(Command::Cluster(ClusterCommand::Join {
                token,
                host: host(name, protocol_version),
            }))
        }

        fn announce(&mut self, id: HostId, protocol_version: u16) -> CommandResult {
            let host = host("", protocol_version);
            let (address, version) = (host.address, host.version);
            self.apply(Command::Cluster(ClusterCommand::Announce {
                id,
                address,
                version,
                protocol_version,
            }))
        }
    }

    fn text(outcome: CommandResult) -> String {
        outcome.unwrap_err().to_string()
    }

    #[test]
    fn a_version_is_used_only_when_every_host_supports_it() {
        let mut fleet = Fleet::of(1);
        fleet.join("mx2", 0).unwrap_err();
        fleet.join("mx2", 1).unwrap();
        assert_eq!(fleet.announce(1, 2), Ok(1));
        let behind = "mx2 supports only version 1; upgrade or remove it first";
        assert_eq!(
            text(fleet.apply(Command::Cluster(ClusterCommand::RaiseVersion { to: 2 }))),
            behind
        );
        let refused = fleet.0.hosts().check_version(2).unwrap_err().to_string();
        assert_eq!(refused, format!("this needs cluster version 2: {behind}"));
        assert_eq!(fleet.0.hosts().finalizable_version(), None);
        fleet.announce(2, 3).unwrap();
        assert_eq!(fleet.0.hosts().finalizable_version(), Some(2));
        assert!(fleet.0.hosts().check_version(2).is_err(), "not before it is raised");
        assert_eq!(fleet.apply(Command::Cluster(ClusterCommand::RaiseVersion { to: 2 })), Ok(1));
        assert_eq!(fleet.0.hosts().check_version(2), Ok(()));
        assert_eq!(
            fleet.apply(Command::Cluster(ClusterCommand::RaiseVersion { to: 1 })),
            Ok(0),
            "never lowered"
        );
        assert_eq!(fleet.0.hosts().cluster_version(), Some(2));
    }

    /// Returns a fleet that runs this program before and after its upgrade is finalized.
    fn before_and_after() -> [Hosts; 2] {
        let mut fleet = Fleet::of(CLUSTER_VERSION - 1);
        fleet.announce(1, CLUSTER_VERSION).unwrap();
        let before = fleet.0.hosts().clone();
        fleet.apply(ClusterCommand::RaiseVersion { to: CLUSTER_VERSION }.into()).unwrap();
        [before, fleet.0.hosts().clone()]
    }

    #[test]
    fn a_call_needs_the_version_of_a_new_field_only_if_it_uses_it() {
        use mxfleet_util::is_unused;

        #[derive(Serialize)]
        struct Options {
            #[serde(skip_serializing_if = "is_unused::<CLUSTER_VERSION, _>")]
            held: bool,
        }
        #[derive(Serialize)]
        struct List {
            #[serde(flatten)]
            options: Options,
        }
        let [before, after] = before_and_after();
        let call = |held| List { options: Options { held } };
        assert_eq!(serde_json::to_string(&call(false)).unwrap(), "{}");
        assert_eq!(before.check_call(&call(false)), Ok(()));
        let refusal = before.check_call(&call(true)).unwrap_err().to_string();
        assert!(refusal.ends_with("`mxfleet cluster finalize`"), "{refusal}");
        assert_eq!(after.check_call(&call(true)), Ok(()));
    }

    #[test]
    fn a_new_value_of_an_enum_needs_the_version_that_it_declares() {
        #[derive(Debug, PartialEq, EnumProperty)]
        enum Color {
            Red,
            #[strum(props(since = 19))]
            Green,
        }
        let (old, new) = (Fleet::of(18), Fleet::of(19));
        assert_eq!(old.0.hosts().allow(Color::Red), Ok(Color::Red));
        assert!(old.0.hosts().allow(Color::Green).is_err());
        assert_eq!(new.0.hosts().allow(Color::Green), Ok(Color::Green));
    }

    #[test]
    fn a_host_that_is_too_old_cannot_join_and_learns_what_to_install() {
        let mut fleet = Fleet::of(2);
        let why = "the fleet uses cluster version 2, but mxfleet 0.1.0 supports only 1: install \
                   mxfleet 0.2.0 as on mx1";
        assert_eq!(text(fleet.join("mx2", 1)), why);
        assert_eq!(fleet.join("mx2", 2), Ok(2), "the token is still valid");
        assert_eq!(text(fleet.announce(2, 1)), why);
        assert_eq!(fleet.0.hosts().too_old_reason("0.1.0", 1).as_deref(), Some(why));
        assert_eq!(fleet.0.hosts().too_old_reason("0.2.0", 2), None);
    }
}
