//! Remembers workarounds: deviations from the usual SMTP dialog that have helped with a server.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mxfleet_state::domains::{Extension, Extensions};
use serde::{Deserialize, Serialize};

/// The most servers whose workarounds are remembered.
const SERVERS_MAX: usize = 10_000;
/// How long a workaround is used after it has helped for the first time. The fault may have been a
/// coincidence.
const FIRST_LIFETIME: Duration = Duration::from_hours(1);
/// How long a workaround is used if it is needed again.
const LIFETIME: Duration = Duration::from_hours(24);

/// Deviations from the usual dialog that a server needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Workarounds {
    /// The extensions that are not used, even if the server offers them.
    pub without: Extensions,
    /// Whether RSET is sent before each further message on a connection.
    pub resets: bool,
    /// Whether the client pauses after the banner and the reply to EHLO, because more replies
    /// follow late.
    pub waits: bool,
    /// Whether the client waits for the reply to the final dot before it sends the next command.
    pub awaits_result: bool,
    /// Whether old versions and ciphers of TLS are used.
    pub old_tls: bool,
    /// The most messages on one connection.
    pub transactions_max: Option<u32>,
}

impl Workarounds {
    /// Returns the workarounds that may apply to later mail. As in Postfix, each message gets its
    /// own chance of encryption.
    #[must_use]
    pub(crate) fn lasting(self) -> Self {
        self.with(Extension::StartTls).with(Extension::Ehlo)
    }

    pub(crate) fn disables(self, extension: Extension) -> bool {
        self.without.contains(extension)
    }

    #[must_use]
    pub(crate) fn without(self, extension: Extension) -> Self {
        Self { without: self.without.with(extension), ..self }
    }

    /// Returns these workarounds with `extension` enabled again.
    #[must_use]
    pub(crate) fn with(self, extension: Extension) -> Self {
        Self { without: self.without.except(extension), ..self }
    }
}

impl fmt::Display for Workarounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let without = (!self.without.is_empty()).then(|| format!("without {}", self.without));
        let resets = self.resets.then(|| "RSET before each message".to_owned());
        let waits = self.waits.then(|| "waiting for late replies".to_owned());
        let old_tls = self.old_tls.then(|| "outdated TLS".to_owned());
        let limit = self.transactions_max.map(|max| format!("messages per connection: {max}"));
        let awaits = self.awaits_result.then(|| "one message at a time".to_owned());
        let all = [without, resets, waits, awaits, old_tls, limit];
        let all: Vec<String> = all.into_iter().flatten().collect();
        f.write_str(&all.join(", "))
    }
}

/// The name and address of a server. The workarounds may depend on the name, which TLS sends as
/// SNI.
pub type ServerName = (String, SocketAddr);

/// The workarounds that have helped with each server, and until when they are used.
#[derive(Debug, Default)]
pub(super) struct WorkaroundCache(HashMap<ServerName, (Workarounds, Instant)>);

impl WorkaroundCache {
    pub(super) fn get(&self, server: &ServerName, now: Instant) -> Option<(Workarounds, Instant)> {
        self.0.get(server).copied().filter(|(_, until)| *until > now)
    }

    pub(super) fn learn(&mut self, server: &ServerName, helped: Workarounds, now: Instant) {
        let before = self.0.get(server).map(|(before, _)| *before);
        let lifetime = if before == Some(helped) { LIFETIME } else { FIRST_LIFETIME };
        self.keep(server, helped, now, lifetime);
    }

    /// Restores saved workarounds for the time that is `left`. That time is capped, because a wall
    /// clock that went back makes it too long.
    pub(super) fn restore(
        &mut self,
        server: &ServerName,
        saved: Workarounds,
        now: Instant,
        left: Duration,
    ) {
        if saved.lasting() != Workarounds::default() {
            self.keep(server, saved.lasting(), now, left.min(LIFETIME));
        }
    }

    fn keep(
        &mut self,
        server: &ServerName,
        workarounds: Workarounds,
        now: Instant,
        lifetime: Duration,
    ) {
        if self.0.len() >= SERVERS_MAX {
            self.0.retain(|_, (_, until)| *until > now);
        }
        if self.0.len() >= SERVERS_MAX {
            let first = self.0.iter().min_by_key(|(_, (_, until))| *until).map(|(key, _)| key);
            if let Some(first) = first.cloned() {
                self.0.remove(&first);
            }
        }
        self.0.insert(server.clone(), (workarounds, now + lifetime));
    }

    /// Forgets the workarounds for a server, and returns whether there were any.
    pub(super) fn forget(&mut self, server: &ServerName) -> bool {
        self.0.remove(server).is_some()
    }
}

#[cfg(test)]
mod tests {
    use Extension::{Ehlo, Pipelining, StartTls};

    use super::*;

    #[test]
    fn workarounds_are_remembered_for_a_limited_number_of_servers_and_time() {
        let mut known = WorkaroundCache::default();
        let hop = |n: u16| ("mx.example.test".to_owned(), SocketAddr::from(([192, 0, 2, 1], n)));
        let now = Instant::now();
        let slow = Workarounds::default().without(Pipelining);
        known.learn(&hop(1), slow, now);
        let later = now + FIRST_LIFETIME;
        assert_eq!(known.get(&hop(1), now), Some((slow, later)));
        assert_eq!(known.get(&hop(1), later), None);
        known.learn(&hop(2), slow, now);
        known.learn(&hop(2), slow, later);
        assert_eq!(known.get(&hop(2), later), Some((slow, later + LIFETIME)));
        known.restore(&hop(3), Workarounds::default().without(StartTls), now, LIFETIME);
        known.restore(&hop(4), slow.without(Ehlo), now, LIFETIME);
        assert_eq!(known.get(&hop(4), now), Some((slow, now + LIFETIME)));
        assert_eq!(known.get(&hop(3), now), None);
        for n in 0..u16::try_from(SERVERS_MAX).unwrap() {
            known.learn(&hop(10 + n), slow, later + Duration::from_secs(1));
        }
        assert_eq!(known.0.len(), SERVERS_MAX);
        assert_eq!(known.get(&hop(1), now), None, "the first to expire was forgotten");
    }
}
