//! Login links of the web console, and the sessions that they create.
//!
//! **Invariant:** a login link creates at most one session. Links and sessions are deleted with
//! their operator.

use std::collections::BTreeMap;
use std::sync::Arc;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use crate::hosts::Hash;
use crate::table::{Table, save_fields};

/// The most login links, and the most sessions, of one operator. Beyond that, the one that expires
/// first is replaced.
const LOGINS_PER_OPERATOR_MAX: usize = 20;

/// Whether a secret belongs to a login link or to a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Link,
    Session,
}

/// An operator's login link or session for the web console.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Login {
    pub(super) operator: String,
    pub(super) kind: Kind,
    pub(super) ends_at: UnixTime,
}

/// The links and sessions of all operators, by the SHA-256 of their secrets.
#[derive(Debug, Clone, Default)]
pub(super) struct Logins {
    rows: Arc<BTreeMap<Hash, Login>>,
}

impl Table for Logins {
    save_fields!(rows);
}

impl Logins {
    pub(super) fn get_valid(&self, hash: &Hash, kind: Kind, now: UnixTime) -> Option<&Login> {
        self.rows.get(hash).filter(|login| login.kind == kind && now < login.ends_at)
    }

    pub(super) fn insert(&mut self, hash: Hash, login: Login) {
        let alike = |other: &Login| other.operator == login.operator && other.kind == login.kind;
        let theirs = || self.rows.iter().filter(|(_, other)| alike(other));
        let first = theirs().min_by_key(|(_, other)| other.ends_at).map(|(hash, _)| *hash);
        if let Some(first) = first.filter(|_| theirs().count() >= LOGINS_PER_OPERATOR_MAX) {
            self.remove(&first);
        }
        Arc::make_mut(&mut self.rows).insert(hash, login);
    }

    pub(super) fn remove(&mut self, hash: &Hash) -> Option<Login> {
        Arc::make_mut(&mut self.rows).remove(hash)
    }

    /// Removes the login links and sessions that match `is_removed`, and returns their number.
    pub(super) fn remove_matching(&mut self, is_removed: impl Fn(&Login) -> bool) -> u64 {
        let count = self.rows.values().filter(|login| is_removed(login)).count();
        if count > 0 {
            Arc::make_mut(&mut self.rows).retain(|_, login| !is_removed(login));
        }
        count as u64
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (&Hash, &Login)> {
        self.rows.iter()
    }
}
