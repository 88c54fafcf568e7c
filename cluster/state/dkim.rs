//! The key that signs generated mail (RFC 6376).

use serde::{Deserialize, Serialize};

use crate::{CommandError, Outcome, State};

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

impl DkimKey {
    /// The associated data with which the private key is sealed.
    pub const SEAL_CONTEXT: &[u8] = b"DKIM key";

    /// Makes this the fleet's DKIM key if `replaces` is the present selector. If two hosts create a
    /// key at the same time, only the first key takes effect.
    pub(super) fn put(&self, state: &mut State, replaces: Option<&str>) -> Outcome {
        if self.selector.len() + self.public.len() + self.sealed.len() > BYTES_MAX {
            return Err(CommandError::invalid("a DKIM key has at most 8 KiB"));
        }
        if state.dkim_key().map(|key| key.selector.as_str()) != replaces {
            return Ok(0);
        }
        state.dkim_key = Some(self.clone().into());
        Ok(1)
    }
}

impl State {
    /// Returns the key that signs generated mail, or `None` if no key has been needed yet.
    pub fn dkim_key(&self) -> Option<&DkimKey> {
        self.dkim_key.as_deref()
    }
}
