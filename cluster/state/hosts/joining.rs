//! How hosts join the fleet.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{Hash, Host, HostState, Hosts, NewHost, NodeAddress, Outbound};
use crate::{CommandError, CommandResult, HostId};

const NAME_BYTES_MAX: usize = 63;
const VERSION_BYTES_MAX: usize = 64;
const HOSTS_MAX: usize = 1000;
const TOKENS_MAX: usize = 100;
/// The longest lifetime of a join token.
pub const TOKEN_LIFE_MAX: Duration = Duration::from_hours(1);

/// A join token, which lets one host with the given name join the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Token {
    name: String,
    expires_at: UnixTime,
    /// The host that has joined with the token. That host may repeat its request if it missed the
    /// answer.
    used: Option<Used>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Used {
    /// The SHA-256 hash of the host's public key.
    key: Hash,
    id: HostId,
}

impl Hosts {
    /// Returns whether the join token exists and has not expired. A used token stays valid, so that
    /// its host can repeat the request.
    pub fn is_valid_token(&self, hash: &Hash, now: UnixTime) -> bool {
        self.tokens.get(hash).is_some_and(|token| token.expires_at > now)
    }

    /// Adds the first host of a new or restored fleet, and returns its ID.
    pub(super) fn add_first(
        &mut self,
        new: &NewHost,
        now: UnixTime,
    ) -> Result<HostId, CommandError> {
        check(new)?;
        if !self.rows.is_empty() {
            return Err(CommandError::conflict("the fleet already has a host"));
        }
        let id = self.add(new, now)?;
        self.exempt_from_notice(id)?;
        Ok(id)
    }

    /// Stores a join token for the host `name`, and deletes any older token for that name.
    pub(super) fn issue_token(
        &mut self,
        hash: Hash,
        name: &str,
        expires_at: UnixTime,
        now: UnixTime,
    ) -> CommandResult {
        check_name(name)?;
        if self.named(name).is_some() {
            return Err(CommandError::conflict(format!(
                "host {name} is in the fleet; if it is lost, `mxfleet cluster remove {name} \
                 --force` first"
            )));
        }
        if expires_at <= now || expires_at - now > TOKEN_LIFE_MAX {
            return Err(CommandError::invalid("a token is valid for at most an hour"));
        }
        let tokens = Arc::make_mut(&mut self.tokens);
        tokens.retain(|_, token| token.expires_at > now && token.name != name);
        if tokens.len() >= TOKENS_MAX {
            let used = tokens.iter().filter(|(_, token)| token.used.is_some());
            let oldest = used.min_by_key(|(_, token)| token.expires_at).map(|(hash, _)| *hash);
            let full =
                || CommandError::conflict("there are 100 unused tokens; wait until some expire");
            tokens.remove(&oldest.ok_or_else(full)?);
        }
        tokens.insert(hash, Token { name: name.to_owned(), expires_at, used: None });
        Ok(1)
    }

    /// Adds a host that has a join token, and returns its ID. A repeated request returns the same
    /// ID.
    pub(super) fn join(
        &mut self,
        token: &Hash,
        new: &NewHost,
        now: UnixTime,
    ) -> Result<HostId, CommandError> {
        let bad =
            || CommandError::invalid("the token is unknown, used, expired or for another name");
        let found = self.tokens.get(token).ok_or_else(bad)?;
        if found.expires_at <= now || found.name != new.name {
            return Err(bad());
        }
        if let Some(used) = found.used {
            let is_same = used.key == new.key && self.rows.contains_key(&used.id);
            return if is_same { Ok(used.id) } else { Err(bad()) };
        }
        check(new)?;
        if self.named(&new.name).is_some() {
            return Err(CommandError::conflict(format!("host {} is in the fleet", new.name)));
        }
        let id = self.add(new, now)?;
        if let Some(found) = Arc::make_mut(&mut self.tokens).get_mut(token) {
            found.used = Some(Used { key: new.key, id });
        }
        Ok(id)
    }

    fn add(&mut self, new: &NewHost, now: UnixTime) -> Result<HostId, CommandError> {
        if self.rows.len() >= HOSTS_MAX || self.last_id == HostId::MAX {
            return Err(CommandError::conflict("the fleet has no room for another host"));
        }
        self.last_id += 1;
        let host = Host {
            id: self.last_id,
            name: new.name.clone(),
            address: new.address.clone(),
            version: new.version.clone(),
            joined_at: now,
            preferred: false,
            protocol_version: new.protocol_version,
            addresses: Vec::new(),
            zone: None,
            outbound: Outbound::default(),
            state: HostState::InService,
            is_failing: false,
            key: new.key,
        };
        Arc::make_mut(&mut self.rows).insert(host.id, host);
        Ok(self.last_id)
    }

    /// Updates the address and versions that a host reports about itself.
    pub(super) fn announce(
        &mut self,
        id: HostId,
        address: &str,
        version: &str,
        protocol_version: u16,
    ) -> CommandResult {
        check_address(address)?;
        check_version(version)?;
        let is_current = self.get(id).is_some_and(|host| {
            host.address == address
                && host.version == version
                && host.protocol_version == protocol_version
        });
        if is_current {
            return Ok(0);
        }
        self.edit(id, |host| {
            address.clone_into(&mut host.address);
            version.clone_into(&mut host.version);
            host.protocol_version = protocol_version;
        })
    }
}

fn check(new: &NewHost) -> Result<(), CommandError> {
    check_name(&new.name)?;
    check_address(&new.address)?;
    check_version(&new.version)
}

fn check_name(name: &str) -> Result<(), CommandError> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-');
    if is_valid {
        return Ok(());
    }
    Err(CommandError::invalid("a host name is 1 to 63 lowercase letters, digits and hyphens"))
}

fn check_address(address: &str) -> Result<(), CommandError> {
    match address.parse::<NodeAddress>() {
        Ok(_) => Ok(()),
        Err(_) => Err(CommandError::invalid(format!(
            "{} is not an address that other nodes can reach, such as 192.0.2.1:4190",
            address.escape_debug()
        ))),
    }
}

fn check_version(version: &str) -> Result<(), CommandError> {
    if version.len() > VERSION_BYTES_MAX || version.chars().any(char::is_control) {
        return Err(CommandError::invalid("a version is at most 64 bytes of plain text"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::MILLISECOND;
    use mxfleet_util::testing::{EPOCH, at_ms};

    use super::*;
    use crate::hosts::{PeerMembership, Presence};

    fn new(name: &str, key: u8) -> NewHost {
        NewHost {
            name: name.to_owned(),
            address: "192.0.2.1:7946".to_owned(),
            version: "0.1.0".to_owned(),
            key: [key; 32],
            protocol_version: 1,
        }
    }

    #[test]
    fn a_token_admits_one_host_of_its_name_in_time() {
        let mut hosts = Hosts::default();
        assert_eq!(hosts.add_first(&new("mx1", 1), EPOCH), Ok(1));
        assert_eq!(hosts.issue_token([7; 32], "mx2", at_ms(1000), EPOCH), Ok(1));
        assert!(hosts.join(&[8; 32], &new("mx2", 2), at_ms(1)).is_err(), "another secret");
        assert!(hosts.join(&[7; 32], &new("mx3", 2), at_ms(1)).is_err(), "another name");
        assert!(hosts.join(&[7; 32], &new("mx2", 2), at_ms(1000)).is_err(), "too late");
        assert_eq!(hosts.join(&[7; 32], &new("mx2", 2), at_ms(999)), Ok(2));
        assert!(hosts.join(&[7; 32], &new("mx2", 3), at_ms(999)).is_err(), "used");
    }

    #[test]
    fn a_host_that_missed_the_answer_can_ask_again() {
        let mut hosts = Hosts::default();
        hosts.add_first(&new("mx1", 1), EPOCH).unwrap();
        hosts.issue_token([7; 32], "mx2", at_ms(1000), EPOCH).unwrap();
        assert_eq!(hosts.join(&[7; 32], &new("mx2", 2), at_ms(1)), Ok(2));
        assert_eq!(hosts.join(&[7; 32], &new("mx2", 2), at_ms(2)), Ok(2));
        assert!(
            hosts.is_valid_token(&[7; 32], at_ms(999))
                && !hosts.is_valid_token(&[7; 32], at_ms(1000))
        );
        assert!(hosts.join(&[7; 32], &new("mx2", 2), at_ms(1000)).is_err(), "too late");
        hosts.remove("mx2").unwrap();
        assert!(hosts.join(&[7; 32], &new("mx2", 2), at_ms(3)).is_err(), "removed in the meantime");
    }

    #[test]
    fn used_tokens_make_room_for_new_ones() {
        let mut hosts = Hosts::default();
        hosts.add_first(&new("mx1", 1), EPOCH).unwrap();
        let token = |n: usize| [u8::try_from(n).unwrap(); 32];
        for n in 0..TOKENS_MAX {
            hosts.issue_token(token(n), &format!("h{n}"), at_ms(1000), EPOCH).unwrap();
        }
        assert!(hosts.issue_token(token(200), "late", at_ms(1000), EPOCH).is_err());
        hosts.join(&token(5), &new("h5", 5), at_ms(1)).unwrap();
        assert_eq!(hosts.issue_token(token(200), "late", at_ms(1000), at_ms(1)), Ok(1));
        assert!(
            !hosts.is_valid_token(&token(5), at_ms(1)) && hosts.is_valid_token(&token(6), at_ms(1))
        );
    }

    #[test]
    fn an_id_is_never_reused() {
        let mut hosts = Hosts::default();
        hosts.add_first(&new("mx1", 1), EPOCH).unwrap();
        hosts.issue_token([7; 32], "mx2", at_ms(1000), EPOCH).unwrap();
        hosts.join(&[7; 32], &new("mx2", 2), at_ms(1)).unwrap();
        hosts.remove("mx2").unwrap();
        assert!(hosts.was_removed(2) && !hosts.was_removed(3));
        assert_eq!(hosts.peer_membership(1, &[1; 32]), PeerMembership::Member);
        assert_eq!(hosts.peer_membership(1, &[2; 32]), PeerMembership::OtherKey);
        assert_eq!(hosts.peer_membership(2, &[2; 32]), PeerMembership::Removed);
        assert_eq!(hosts.peer_membership(60_000, &[1; 32]), PeerMembership::Unknown);
        hosts.issue_token([9; 32], "mx2", at_ms(1000), EPOCH).unwrap();
        assert_eq!(hosts.join(&[9; 32], &new("mx2", 2), at_ms(1)), Ok(3));
    }

    #[test]
    fn a_recovered_fleet_skips_ids_that_lost_hosts_may_have_used() {
        let mut hosts = Hosts::default();
        hosts.add_first(&new("mx1", 1), EPOCH).unwrap();
        let mut backup = hosts.clone();
        for (secret, name) in [(7, "mx2"), (8, "mx3")] {
            hosts.issue_token([secret; 32], name, at_ms(1000), EPOCH).unwrap();
            hosts.join(&[secret; 32], &new(name, secret), at_ms(1)).unwrap();
        }
        assert_eq!(backup.presence(3), Presence::Unknown);
        backup.keep_only(1);
        assert_eq!(backup.presence(3), Presence::RemovedLost, "its mail must not be dropped");
        backup.issue_token([9; 32], "mx4", at_ms(1000), EPOCH).unwrap();
        assert!(backup.join(&[9; 32], &new("mx4", 9), at_ms(1)).unwrap() > 3);
    }

    #[test]
    fn the_last_host_cannot_be_removed_and_long_tokens_are_refused() {
        let mut hosts = Hosts::default();
        hosts.add_first(&new("mx1", 1), EPOCH).unwrap();
        assert!(hosts.remove("mx1").is_err());
        assert!(
            hosts.issue_token([1; 32], "mx2", EPOCH + TOKEN_LIFE_MAX + MILLISECOND, EPOCH).is_err()
        );
        assert!(hosts.issue_token([1; 32], "MX2", at_ms(10), EPOCH).is_err());
    }
}
