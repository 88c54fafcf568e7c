//! Random numbers from the operating system. Numbers that are not secret come from the keyed hasher
//! of the standard library.

use std::hash::{BuildHasher as _, RandomState};

use ring::rand::{SecureRandom as _, SystemRandom};

/// 64 random bits for jitter and for a choice between equals. Not for secrets.
pub fn random_u64() -> u64 {
    RandomState::new().hash_one(super::clock::wall_us())
}

/// Random bytes for a secret; `None` if the system has none.
pub fn secret() -> Option<[u8; 32]> {
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).ok()?;
    Some(secret)
}
