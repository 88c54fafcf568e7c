//! The keys that Postfix derives from an address. Pure.

use super::config::{Config, is_yes};

/// A local part and a label that no table has. They stand for all others that none has.
pub(super) const UNKNOWN: &str = "anyothername";

/// How addresses are split.
#[derive(Debug)]
pub(super) struct Addresses {
    delimiters: String,
    /// Whether `owner-list` and `list-request` have no extension.
    keeps_list_names: bool,
}

impl Addresses {
    pub(super) fn new(config: &Config) -> Self {
        let delimiters = config.get("recipient_delimiter").to_owned();
        let is_special = is_yes(config.get("owner_request_special"));
        Self { keeps_list_names: is_special && delimiters.contains('-'), delimiters }
    }

    /// A local part without its extension; `None` if it has none.
    pub(super) fn user<'a>(&self, local: &'a str) -> Option<&'a str> {
        let is_list_name = local.starts_with("owner-") || local.ends_with("-request");
        let is_whole = ["mailer-daemon", "double-bounce"].contains(&local)
            || is_list_name && self.keeps_list_names;
        let (user, _) = local.split_once(|c| self.delimiters.contains(c))?;
        (!is_whole && !user.is_empty()).then_some(user)
    }

    /// The address, and the same without its extension if it has one.
    pub(super) fn forms(&self, address: &str) -> Vec<String> {
        let (local, domain) = parts(address);
        let plain = self.user(local).map(|user| format!("{user}@{domain}"));
        std::iter::once(address.to_owned()).chain(plain).collect()
    }

    /// The keys of virtual(5), canonical(5) and tables of recipients. `is_local`: the domain is
    /// `$myorigin` or in `$mydestination`.
    pub(super) fn map_keys(&self, address: &str, is_local: bool) -> Vec<String> {
        let (local, domain) = parts(address);
        let mut keys = self.forms(address);
        if is_local {
            keys.extend(std::iter::once(local).chain(self.user(local)).map(str::to_owned));
        }
        keys.push(format!("@{domain}"));
        keys
    }

    /// The keys of transport(5), without `*`.
    pub(super) fn transport_keys(&self, address: &str, parent_matches: bool) -> Vec<String> {
        let mut keys = self.forms(address);
        keys.extend(domain_keys(parts(address).1, parent_matches).into_iter().map(str::to_owned));
        keys
    }

    /// The keys of access(5).
    pub(super) fn access_keys(&self, address: &str, parent_matches: bool) -> Vec<String> {
        let (local, _) = parts(address);
        let mut keys = self.transport_keys(address, parent_matches);
        keys.extend(std::iter::once(local).chain(self.user(local)).map(|user| format!("{user}@")));
        keys
    }
}

/// The local part and the domain. Either may be empty; a key without `@` is a domain.
pub(super) fn parts(address: &str) -> (&str, &str) {
    address.rsplit_once('@').unwrap_or(("", address))
}

/// A domain and its parents: as `example.com` if `parent_matches`, or else as `.example.com`.
pub(super) fn domain_keys(domain: &str, parent_matches: bool) -> Vec<&str> {
    let parents = domain.match_indices('.').map(|(at, _)| at + usize::from(parent_matches));
    let starts = std::iter::once(0).chain(parents);
    starts.filter_map(|at| domain.get(at..)).filter(|key| !key.is_empty()).collect()
}
