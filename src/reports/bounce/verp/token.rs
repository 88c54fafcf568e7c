//! Encodes and verifies the local part of a VERP return path, which contains a queue ID, a
//! recipient index, an expiry time and a signature.
//!
//! A token consists of `rp-` and 33 bytes in base32: 56 characters, of the 64 that every server
//! accepts. Tokens are case-insensitive, because some servers change the case.

use std::fmt;

use data_encoding::BASE32_NOPAD;
use mxfleet_spool::EntryId;
use ring::hmac;

use super::SigningKey;
use crate::bounce::policy::NoBounce;

const PREFIX: &str = "rp-";
/// The length of the truncated signature: 80 bits, too many to guess over SMTP.
const SIGNATURE_BYTES: usize = 10;
/// The length of the truncated hash of the recipient's address. The hash is keyed, so that nobody
/// can search for another address with the same hash.
const ADDRESS_HASH_BYTES: usize = 5;
const SIGNED_BYTES: usize = 18 + ADDRESS_HASH_BYTES;

/// The content of a VERP return path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerpToken {
    /// The queue ID of the message that was sent with this return path.
    pub id: EntryId,
    /// The index of the recipient in the envelope.
    pub recipient: u16,
    /// Why the sender receives no bounce. If `None`, the sender is stored in `VerpRecords`.
    pub no_bounce: Option<NoBounce>,
    /// When the token expires, in seconds since 1970, UTC.
    pub expires_s: u32,
    mark: [u8; ADDRESS_HASH_BYTES],
}

/// Why a return path is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum InvalidReturnPath {
    /// The fleet has not signed the return path, or has deleted the signing key.
    #[error("it is not signed by this fleet")]
    Signature,
    /// The return path has a valid signature, but has expired.
    #[error("it has expired")]
    Expired,
}

impl InvalidReturnPath {
    /// Returns the label of this error in the delivery log and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Signature => "wrong_signature",
            Self::Expired => "expired",
        }
    }
}

/// Returns whether `local_part` has the prefix of a VERP token. The token is not verified.
pub fn is_verp_token(local_part: &str) -> bool {
    local_part.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
}

impl VerpToken {
    /// Creates a token for the recipient with the canonical address `address`.
    pub fn new(
        key: &SigningKey,
        id: EntryId,
        recipient: u16,
        address: &str,
        no_bounce: Option<NoBounce>,
        expires_s: u32,
    ) -> Self {
        let mark = address_hash(key, id, recipient, address);
        Self { id, recipient, no_bounce, expires_s, mark }
    }

    /// Signs the token with `key`, and encodes it as the local part of a return path.
    pub fn seal(&self, key: &SigningKey) -> String {
        let mut bytes = self.signed_payload(key);
        let signature = hmac::sign(&key.hmac, &bytes);
        bytes.extend_from_slice(&signature.as_ref()[..SIGNATURE_BYTES]);
        format!("{PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }

    /// Decodes a local part that one of `keys` has signed, without checking its expiry.
    ///
    /// # Errors
    ///
    /// Returns `InvalidReturnPath::Signature` if the local part is malformed or not signed by one
    /// of `keys`.
    pub fn open(keys: &[SigningKey], local_part: &str) -> Result<Self, InvalidReturnPath> {
        let digits = local_part.get(PREFIX.len()..).filter(|_| is_verp_token(local_part));
        let digits = digits.ok_or(InvalidReturnPath::Signature)?.to_ascii_uppercase();
        let bytes =
            BASE32_NOPAD.decode(digits.as_bytes()).map_err(|_| InvalidReturnPath::Signature)?;
        let (signed, signature) =
            bytes.split_at_checked(SIGNED_BYTES).ok_or(InvalidReturnPath::Signature)?;
        let key = keys.iter().find(|key| signed.first() == Some(&key_id(key)));
        let expected = hmac::sign(&key.ok_or(InvalidReturnPath::Signature)?.hmac, signed);
        if !constant_time_eq(signature, &expected.as_ref()[..SIGNATURE_BYTES]) {
            return Err(InvalidReturnPath::Signature);
        }
        Self::read(signed).ok_or(InvalidReturnPath::Signature)
    }

    /// Decodes a local part like [`VerpToken::open`], and also checks its expiry.
    ///
    /// # Errors
    ///
    /// Returns `InvalidReturnPath::Signature` if the token is malformed or not signed by one of
    /// `keys`, and `InvalidReturnPath::Expired` if it has expired at `now_s`.
    pub fn open_at(
        keys: &[SigningKey],
        local_part: &str,
        now_s: u64,
    ) -> Result<Self, InvalidReturnPath> {
        let tag = Self::open(keys, local_part)?;
        if now_s < u64::from(tag.expires_s) { Ok(tag) } else { Err(InvalidReturnPath::Expired) }
    }

    /// Returns whether the token was created for the canonical address `address`.
    pub(crate) fn is_for(&self, keys: &[SigningKey], address: &str) -> bool {
        keys.iter().any(|key| address_hash(key, self.id, self.recipient, address) == self.mark)
    }

    fn signed_payload(&self, key: &SigningKey) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SIGNED_BYTES + SIGNATURE_BYTES);
        bytes.push(key_id(key));
        bytes.push(encode_reason(self.no_bounce));
        bytes.extend_from_slice(&self.id.node().to_be_bytes());
        bytes.extend_from_slice(&self.id.micros().to_be_bytes());
        bytes.extend_from_slice(&self.recipient.to_be_bytes());
        bytes.extend_from_slice(&self.expires_s.to_be_bytes());
        bytes.extend_from_slice(&self.mark);
        bytes
    }

    fn read(signed: &[u8]) -> Option<Self> {
        let (_, rest) = signed.split_first()?;
        let (code, rest) = rest.split_first()?;
        let (node, rest) = rest.split_first_chunk()?;
        let (micros, rest) = rest.split_first_chunk()?;
        let (recipient, rest) = rest.split_first_chunk()?;
        let (expires_s, mark) = rest.split_first_chunk()?;
        Some(Self {
            id: EntryId::new(u64::from_be_bytes(*micros), u16::from_be_bytes(*node))?,
            recipient: u16::from_be_bytes(*recipient),
            no_bounce: decode_reason(*code)?,
            expires_s: u32::from_be_bytes(*expires_s),
            mark: *mark.first_chunk()?,
        })
    }
}

impl fmt::Display for VerpToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} recipient {}", self.id, self.recipient)
    }
}

/// Returns the low byte of the key's number, which distinguishes the three keys that can be in use.
fn key_id(key: &SigningKey) -> u8 {
    key.number.to_be_bytes()[3]
}

/// Returns the keyed hash that binds a token to `address` without revealing the address.
fn address_hash(
    key: &SigningKey,
    id: EntryId,
    recipient: u16,
    address: &str,
) -> [u8; ADDRESS_HASH_BYTES] {
    let text = format!("recipient {id} {recipient} {address}");
    let signature = hmac::sign(&key.hmac, text.as_bytes());
    let mut mark = [0; ADDRESS_HASH_BYTES];
    mark.copy_from_slice(&signature.as_ref()[..ADDRESS_HASH_BYTES]);
    mark
}

/// Compares two byte strings in constant time.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

/// The reasons for suppressing a bounce that a token can carry. Each is encoded as its index plus
/// one, and 0 means that the bounce is not suppressed.
const REASONS: [NoBounce; 6] = [
    NoBounce::NullSender,
    NoBounce::OwnAddress,
    NoBounce::NotRequested,
    NoBounce::NotCustomer,
    NoBounce::NotAuthentic,
    NoBounce::Requeued,
];

fn encode_reason(because: Option<NoBounce>) -> u8 {
    let place = because.and_then(|because| REASONS.iter().position(|known| *known == because));
    place.and_then(|place| u8::try_from(place + 1).ok()).unwrap_or(0)
}

#[expect(clippy::option_option, reason = "an unknown code, or the code of no reason")]
fn decode_reason(code: u8) -> Option<Option<NoBounce>> {
    match code.checked_sub(1) {
        None => Some(None),
        Some(place) => REASONS.get(usize::from(place)).copied().map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u32) -> SigningKey {
        let byte = number.to_be_bytes()[3];
        SigningKey::new(number, &[byte; 32])
    }

    fn tag(key: &SigningKey) -> VerpToken {
        let id = EntryId::new(1_780_000_000_000_000, 513).unwrap();
        VerpToken::new(key, id, 999, "jane@acme.test", Some(NoBounce::NotCustomer), 2_000_000_000)
    }

    #[test]
    fn a_token_is_short_and_case_insensitive() {
        let keys = [key(3), key(2)];
        for (key, no_bounce) in keys.iter().zip([None, Some(NoBounce::NotAuthentic)]) {
            let tag = VerpToken { no_bounce, ..tag(key) };
            let text = tag.seal(key);
            assert_eq!(text.len(), 56);
            assert!(is_verp_token(&text) && text.bytes().all(|b| b.is_ascii_graphic()), "{text}");
            assert_eq!(VerpToken::open(&keys, &text), Ok(tag));
            assert_eq!(VerpToken::open(&keys, &text.to_uppercase()), Ok(tag));
            assert_eq!(VerpToken::open_at(&keys, &text, 1_999_999_999), Ok(tag));
            assert_eq!(
                VerpToken::open_at(&keys, &text, 2_000_000_000),
                Err(InvalidReturnPath::Expired)
            );
            assert!(tag.is_for(&keys, "jane@acme.test") && !tag.is_for(&keys, "john@acme.test"));
        }
    }

    #[test]
    fn any_change_invalidates_the_signature() {
        let keys = [key(1), key(2)];
        let text = tag(&keys[0]).seal(&keys[0]);
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] = if changed[at] == b'a' { b'b' } else { b'a' };
            let changed = String::from_utf8(changed).unwrap();
            assert_eq!(
                VerpToken::open(&keys, &changed),
                Err(InvalidReturnPath::Signature),
                "{changed}"
            );
            assert_eq!(VerpToken::open(&keys, &text[..at]), Err(InvalidReturnPath::Signature));
        }
        for other in ["", "rp-", "rp-ü", "x", &format!("{text}aa"), &text[3..]] {
            assert_eq!(VerpToken::open(&keys, other), Err(InvalidReturnPath::Signature), "{other}");
        }
        assert_eq!(
            VerpToken::open(&[key(2)], &text),
            Err(InvalidReturnPath::Signature),
            "the key is gone"
        );
        let same_number = SigningKey::new(257, &[9; 32]);
        assert_eq!(VerpToken::open(&[same_number], &text), Err(InvalidReturnPath::Signature));
    }

    #[test]
    fn every_reason_has_a_code() {
        for reason in REASONS.map(Some).into_iter().chain([None]) {
            assert_eq!(decode_reason(encode_reason(reason)), Some(reason));
        }
        assert_eq!(decode_reason(7), None);
    }
}
