//! Random numbers from the operating system. Numbers that are not secret come from the keyed hasher
//! of the standard library.

use std::hash::{BuildHasher as _, RandomState};

use ring::rand::{SecureRandom as _, SystemRandom};

/// Returns 64 random bits for jitter and for breaking ties. They are not suitable for secrets.
pub fn random_u64() -> u64 {
    RandomState::new().hash_one(super::clock::wall_us())
}

/// Returns cryptographically secure random bytes, or `None` if the operating system provides none.
pub fn secret() -> Option<[u8; 32]> {
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).ok()?;
    Some(secret)
}
