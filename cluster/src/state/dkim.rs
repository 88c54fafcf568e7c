//! The key that signs generated mail (RFC 6376).

use serde::{Deserialize, Serialize};

use super::{CommandError, Outcome, State};

/// A sealed RSA key of 2048 bits and its public key have about 1,600 bytes together.
const BYTES_MAX: usize = 8 << 10;

/// The DKIM key of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DkimKey {
    /// Its name in DNS. No two keys have the same.
    pub selector: String,
    /// A `SubjectPublicKeyInfo` in DER.
    pub public: Vec<u8>,
    /// PKCS #8 in DER, sealed by [`crate::Cluster::seal`] for [`DkimKey::ABOUT`].
    pub sealed: Vec<u8>,
}

impl DkimKey {
    /// The context that it is sealed for.
    pub const ABOUT: &[u8] = b"DKIM key";

    /// Sign with this key from now on. Two hosts may create a key at the same time, so only the
    /// first one that `replaces` the present selector takes effect.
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
    /// The key that signs generated mail, once one was needed.
    pub fn dkim_key(&self) -> Option<&DkimKey> {
        self.dkim_key.as_deref()
    }
}
