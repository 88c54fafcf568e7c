//! Random secrets and IDs.

use ring::rand::{SecureRandom as _, SystemRandom};

/// Returns a random 128-bit number, for a request ID or any other ID that must be unique.
pub fn random_id() -> u128 {
    let secret = random_secret();
    secret.first_chunk().map_or(0, |id| u128::from_be_bytes(*id))
}

pub fn random_secret() -> [u8; 32] {
    let mut secret = [0; 32];
    #[expect(clippy::expect_used, reason = "without entropy no secret can be made at all")]
    SystemRandom::new().fill(&mut secret).expect("the system provides random bytes");
    secret
}
