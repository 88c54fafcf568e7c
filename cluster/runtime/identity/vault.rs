//! Encryption of secrets in the replicated state.
//!
//! The encryption key is derived from the key of the fleet's CA, so every host and every backup has
//! it. There are several keys during a replacement of the CA; see `housekeeping/ca_rotation.rs`.

use mxfleet_state::VaultError;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;

/// The label for key derivation, which separates this key from keys derived for other purposes.
const PURPOSE: &[u8] = b"mxfleet vault 1";

pub(crate) type VaultKey = [u8; 32];

/// Derives the encryption key for secrets from the CA's private key.
pub(crate) fn derive(authority_key_pem: &str) -> Option<VaultKey> {
    let key = PrivateKeyDer::from_pem_slice(authority_key_pem.as_bytes()).ok()?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.secret_der());
    hmac::sign(&key, PURPOSE).as_ref().try_into().ok()
}

pub(crate) fn seal(key: &VaultKey, about: &[u8], secret: &[u8]) -> Result<Vec<u8>, VaultError> {
    let mut sealed = vec![0; NONCE_LEN];
    SystemRandom::new().fill(&mut sealed).map_err(|_| VaultError::NoKey)?;
    let nonce = Nonce::try_assume_unique_for_key(&sealed).map_err(|_| VaultError::NoKey)?;
    let mut text = secret.to_vec();
    let tag = cipher(key)?.seal_in_place_separate_tag(nonce, Aad::from(about), &mut text);
    sealed.extend(text);
    sealed.extend_from_slice(tag.map_err(|_| VaultError::Damaged)?.as_ref());
    Ok(sealed)
}

pub(crate) fn open(key: &VaultKey, about: &[u8], sealed: &[u8]) -> Result<Vec<u8>, VaultError> {
    let (nonce, text) = sealed.split_at_checked(NONCE_LEN).ok_or(VaultError::Damaged)?;
    let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| VaultError::Damaged)?;
    let mut text = text.to_vec();
    let opened = cipher(key)?.open_in_place(nonce, Aad::from(about), &mut text);
    opened.map(|secret| secret.to_vec()).map_err(|_| VaultError::Damaged)
}

fn cipher(key: &VaultKey) -> Result<LessSafeKey, VaultError> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| VaultError::NoKey)?;
    Ok(LessSafeKey::new(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::authority;

    #[test]
    fn a_sealed_secret_opens_only_for_the_same_fleet_and_purpose() {
        let pem = authority::new_key().unwrap().serialize_pem();
        let key = derive(&pem).unwrap();
        assert_eq!(derive(&pem), Some(key), "the same on every node");
        let sealed = seal(&key, b"mx-a", b"secret").unwrap();
        assert_ne!(
            seal(&key, b"mx-a", b"secret").unwrap(),
            sealed,
            "the result is different each time"
        );
        assert!(!sealed.windows(6).any(|window| window == b"secret"));
        assert_eq!(open(&key, b"mx-a", &sealed).unwrap(), b"secret");
        assert_eq!(open(&key, b"mx-b", &sealed), Err(VaultError::Damaged));
        let other = derive(&authority::new_key().unwrap().serialize_pem()).unwrap();
        assert_eq!(open(&other, b"mx-a", &sealed), Err(VaultError::Damaged));
        for at in 0..sealed.len() {
            let mut bad = sealed.clone();
            bad[at] ^= 1;
            assert_eq!(open(&key, b"mx-a", &bad), Err(VaultError::Damaged), "byte {at}");
            assert_eq!(open(&key, b"mx-a", &sealed[..at]), Err(VaultError::Damaged), "cut at {at}");
        }
    }
}
