//! Join tokens: how a new host and the fleet recognize each other.

use std::fmt;
use std::str::FromStr;

use data_encoding::HEXLOWER;
use mxfleet_state::hosts::Hash;

const PREFIX: &str = "mxfleet1";

/// A secret that lets one host join once, for a limited time.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The SHA-256 hash of the fleet's CA certificate, by which the new host recognizes the fleet.
    pub(super) fingerprint: Hash,
    /// The random secret by which the fleet recognizes the new host.
    pub(crate) secret: [u8; 32],
}

/// The error for text that is not a well-formed join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a token as `mxfleet cluster token` prints it")]
pub struct TokenError;

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{PREFIX}.{}.{}",
            HEXLOWER.encode(&self.fingerprint),
            HEXLOWER.encode(&self.secret)
        )
    }
}

impl fmt::Debug for Token {
    /// Formats the token without its secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let mut fields = text.trim().split('.');
        let fields = [fields.next(), fields.next(), fields.next(), fields.next()];
        let [Some(PREFIX), Some(fingerprint), Some(secret), None] = fields else {
            return Err(TokenError);
        };
        let unhex = |text: &str| {
            HEXLOWER.decode(text.as_bytes()).ok().and_then(|b| b.try_into().ok()).ok_or(TokenError)
        };
        Ok(Self { fingerprint: unhex(fingerprint)?, secret: unhex(secret)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_parsed_and_its_debug_output_is_not_secret() {
        let token = Token { fingerprint: [0xab; 32], secret: [7; 32] };
        assert_eq!(token.to_string().parse(), Ok(token.clone()));
        assert_eq!(format!("{token:?}"), "Token(..)");
        let text = token.to_string();
        for bad in ["", "mxfleet1", &text[1..], &text[..text.len() - 1], &format!("{text}.x")] {
            assert_eq!(bad.parse::<Token>(), Err(TokenError), "{bad}");
        }
    }
}
