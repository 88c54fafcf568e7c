//! Address extensions: `jane+shop` is the mailbox `jane` with the extension `shop` (RFC 5233).

use mxfleet_state::recipients::split_extension;

use super::Recipient;

/// Delimiters that are also common within the name of a mailbox, as in `mary-ann`.
const AMBIGUOUS_DELIMITERS: [char; 3] = ['-', '.', '_'];
/// An address extension that nobody has set up. A server that accepts it accepts any extension.
const PROBE_EXTENSION: &str = "mxfleet7any7extension";

impl Recipient {
    /// Returns the recipient without its extension, such as `jane` for `jane+shop`. Returns `None`
    /// if there is no extension or the delimiter is ambiguous: `mary-ann` may well exist without
    /// `mary`.
    pub fn without_extension(&self, delimiters: &str) -> Option<Self> {
        let local = self.address.plain_local_part();
        let (mailbox, delimiter) = split_extension(&local, delimiters)?;
        if AMBIGUOUS_DELIMITERS.contains(&delimiter) { None } else { self.with_local_part(mailbox) }
    }

    /// Returns the recipient with a made-up extension, which tests whether its server accepts all
    /// extensions. Returns `None` if the recipient has no extension.
    pub fn with_probe_extension(&self, delimiters: &str) -> Option<Self> {
        let local = self.address.plain_local_part();
        let (mailbox, delimiter) = split_extension(&local, delimiters)?;
        self.with_local_part(&format!("{mailbox}{delimiter}{PROBE_EXTENSION}"))
    }
}
