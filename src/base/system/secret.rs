//! Secrets that give access to pages and to the HTTP API.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};

use super::random;

/// The length of a secret: 160 bits, which cannot be guessed.
const SECRET_BYTES: usize = 20;

/// A secret in a link or a token. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret([u8; SECRET_BYTES]);

/// The error of parsing a secret from a text that is not 40 lowercase hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("that is not a secret")]
pub struct InvalidSecret;

impl Secret {
    /// Generates a secret. Returns `None` if the operating system provides no random bytes.
    pub fn new() -> Option<Self> {
        random::secret()?.first_chunk().copied().map(Self)
    }

    /// Returns the SHA-256 hash by which the replicated state identifies the secret.
    pub fn hash(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, &self.0).as_ref());
        hash
    }

    /// Returns the secret in hexadecimal, to be shown only to its owner.
    pub fn reveal(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

impl FromStr for Secret {
    type Err = InvalidSecret;

    fn from_str(text: &str) -> Result<Self, InvalidSecret> {
        let bytes = HEXLOWER.decode(text.as_bytes()).map_err(|_| InvalidSecret)?;
        bytes.try_into().map(Self).map_err(|_| InvalidSecret)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_parsed_from_its_text_and_hidden_in_debug_output() {
        let (one, other) = (Secret::new().unwrap(), Secret::new().unwrap());
        assert_ne!(one, other);
        assert_ne!(one.hash(), other.hash());
        let text = one.reveal();
        assert_eq!((text.len(), text.parse()), (40, Ok(one.clone())));
        assert_eq!(format!("{one:?}"), "Secret(..)");
        let longer = format!("{text}00");
        for bad in ["", "x", &text[2..], &longer, &text.to_uppercase().replace('0', "A"), "é"] {
            assert_eq!(bad.parse::<Secret>(), Err(InvalidSecret), "{bad}");
        }
    }
}
