//! The key that signs generated mail (RFC 6376).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::table::{Table, TableCommand, save_whole};
use crate::{CommandError, CommandResult, State};

/// The maximum stored size of a DKIM key. A sealed 2048-bit RSA key and its public key have about
/// 1,600 bytes together.
const BYTES_MAX: usize = 8 << 10;

/// The DKIM key of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DkimKey {
    /// The DKIM selector, which names the key in DNS and is unique to it.
    pub selector: String,
    /// The public key, as a `SubjectPublicKeyInfo` in DER.
    pub public: Vec<u8>,
    /// The private key as PKCS #8 in DER, sealed by `Cluster::seal` for
    /// [`DkimKey::SEAL_CONTEXT`].
    pub sealed: Vec<u8>,
}

impl Table for Option<Arc<DkimKey>> {
    save_whole!();
}

impl DkimKey {
    /// The associated data with which the private key is sealed.
    pub const SEAL_CONTEXT: &[u8] = b"DKIM key";
}

/// Sets the DKIM key that signs generated mail. If two hosts create a key at the same time, only the
/// first takes effect, and the outcome of the other is 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDkimKey {
    pub key: DkimKey,
    /// The selector of the key to replace, or `None` if the fleet has no key yet.
    pub replaces: Option<String>,
}

impl TableCommand for SetDkimKey {
    fn apply(&self, state: &mut State) -> CommandResult {
        let Self { key, replaces } = self;
        if key.selector.len() + key.public.len() + key.sealed.len() > BYTES_MAX {
            return Err(CommandError::invalid("a DKIM key has at most 8 KiB"));
        }
        if state.dkim_key().map(|key| &key.selector) != replaces.as_ref() {
            return Ok(0);
        }
        state.dkim_key = Some(key.clone().into());
        Ok(1)
    }

    fn summary(&self) -> Option<String> {
        self.replaces.as_ref()?;
        Some(format!("notification dkim --replace: selector {}", self.key.selector))
    }
}

impl State {
    /// Returns the key that signs generated mail, or `None` if no key has been needed yet.
    pub fn dkim_key(&self) -> Option<&DkimKey> {
        self.dkim_key.as_deref()
    }
}
