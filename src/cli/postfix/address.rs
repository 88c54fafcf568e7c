//! The table lookup keys that Postfix derives from a mail address. This module does no I/O.

use super::config::{Config, is_yes};

/// A made-up local part or domain label, which stands for every name that is in none of Postfix's
/// tables.
pub(super) const UNLISTED_NAME: &str = "anyothername";

/// Postfix's rules for splitting the extension off an address, as in `user+extension`.
#[derive(Debug)]
pub(super) struct AddressRules {
    delimiters: String,
    /// Whether names such as `owner-list` and `list-request` are never split
    /// (`owner_request_special`).
    keeps_list_names: bool,
}

impl AddressRules {
    pub(super) fn new(config: &Config) -> Self {
        let delimiters = config.get("recipient_delimiter").to_owned();
        let is_special = is_yes(config.get("owner_request_special"));
        Self { keeps_list_names: is_special && delimiters.contains('-'), delimiters }
    }

    /// Returns the local part without its extension, or `None` if it has no extension.
    pub(super) fn strip_extension<'a>(&self, local: &'a str) -> Option<&'a str> {
        let is_list_name = local.starts_with("owner-") || local.ends_with("-request");
        let is_whole = ["mailer-daemon", "double-bounce"].contains(&local)
            || is_list_name && self.keeps_list_names;
        let (user, _) = local.split_once(|c| self.delimiters.contains(c))?;
        (!is_whole && !user.is_empty()).then_some(user)
    }

    /// Returns `address`, followed by the address without its extension if it has one.
    pub(super) fn lookup_forms(&self, address: &str) -> Vec<String> {
        let (local, domain) = split_address(address);
        let plain = self.strip_extension(local).map(|user| format!("{user}@{domain}"));
        std::iter::once(address.to_owned()).chain(plain).collect()
    }

    /// Returns the lookup keys of `address` for virtual(5), canonical(5) and recipient tables.
    /// `is_local` means that the domain is `$myorigin` or in `$mydestination`.
    pub(super) fn map_keys(&self, address: &str, is_local: bool) -> Vec<String> {
        let (local, domain) = split_address(address);
        let mut keys = self.lookup_forms(address);
        if is_local {
            keys.extend(
                std::iter::once(local).chain(self.strip_extension(local)).map(str::to_owned),
            );
        }
        keys.push(format!("@{domain}"));
        keys
    }

    /// Returns the lookup keys of `address` for transport(5), without the catch-all `*`.
    pub(super) fn transport_keys(&self, address: &str, parent_matches: bool) -> Vec<String> {
        let mut keys = self.lookup_forms(address);
        keys.extend(
            domain_keys(split_address(address).1, parent_matches).into_iter().map(str::to_owned),
        );
        keys
    }

    /// Returns the lookup keys of `address` for access(5).
    pub(super) fn access_keys(&self, address: &str, parent_matches: bool) -> Vec<String> {
        let (local, _) = split_address(address);
        let mut keys = self.transport_keys(address, parent_matches);
        keys.extend(
            std::iter::once(local)
                .chain(self.strip_extension(local))
                .map(|user| format!("{user}@")),
        );
        keys
    }
}

/// Splits an address into local part and domain, either of which may be empty. A key without `@` is
/// a domain.
pub(super) fn split_address(address: &str) -> (&str, &str) {
    address.rsplit_once('@').unwrap_or(("", address))
}

/// Returns the lookup keys for a domain and its parents. A parent has the form `example.com` if
/// `parent_matches`, and otherwise `.example.com`.
pub(super) fn domain_keys(domain: &str, parent_matches: bool) -> Vec<&str> {
    let parents = domain.match_indices('.').map(|(at, _)| at + usize::from(parent_matches));
    let starts = std::iter::once(0).chain(parents);
    starts.filter_map(|at| domain.get(at..)).filter(|key| !key.is_empty()).collect()
}
