//! Enumerates the encrypted (sealed) secrets in the replicated state.

use std::sync::Arc;

use crate::State;
use crate::dkim::DkimKey;
use crate::return_paths::ReturnKey;

/// A secret that `Cluster::seal` encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealedSecret {
    /// The context that the ciphertext is bound to, which is needed to decrypt it.
    pub about: Vec<u8>,
    /// The encrypted secret.
    pub sealed: Vec<u8>,
}

/// Why a secret cannot be encrypted or decrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VaultError {
    /// This node has not received the fleet's key for secrets yet.
    #[error("this node does not have the fleet's key for secrets yet; try again")]
    NoKey,
    /// The secret is damaged, or was sealed for another purpose or fleet.
    #[error("the secret cannot be decrypted: it is damaged, or belongs to another fleet")]
    Damaged,
}

impl State {
    /// Returns all encrypted secrets in the state. They must be encrypted again when the vault's
    /// key changes.
    pub fn sealed_secrets(&self) -> Vec<SealedSecret> {
        let mut secrets = Vec::new();
        self.clone().visit_secrets(&mut |about, sealed| {
            secrets.push(SealedSecret { about: about.to_vec(), sealed: sealed.clone() });
        });
        secrets
    }

    /// Calls `visit` with the context and ciphertext of each encrypted secret, in a fixed order. A
    /// new kind of secret must be added here, or it is lost when the vault's key changes.
    pub(crate) fn visit_secrets(&mut self, visit: &mut dyn FnMut(&[u8], &mut Vec<u8>)) {
        self.certificates.visit_secrets(visit);
        for key in self.return_paths.keys_mut() {
            visit(&ReturnKey::seal_context(key.number), &mut key.sealed);
        }
        if let Some(key) = &mut self.dkim_key {
            visit(DkimKey::SEAL_CONTEXT, &mut Arc::make_mut(key).sealed);
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::UnixTime;

    use super::*;
    use crate::certificates::{Certificate, CertificateCommand};
    use crate::dkim::SetDkimKey;
    use crate::return_paths::ReturnPathCommand;
    use crate::{Command, Request};

    #[test]
    fn every_sealed_secret_is_found_and_can_be_replaced() {
        let mut state = State::default();
        let certificate = Certificate {
            names: vec!["mx-a.relay.test".to_owned()],
            chain_pem: "chain".to_owned(),
            sealed_key: vec![1; 60],
            key_hash: [0; 32],
            ends_at: UnixTime::from_ms(1_000_000),
        };
        let put = Command::Certificate(CertificateCommand::Put(certificate));
        let keys = (1..=2).map(|number| {
            Command::ReturnPath(ReturnPathCommand::AddKey { number, sealed: vec![9; 60] })
        });
        let key = DkimKey { selector: "s".to_owned(), public: vec![2], sealed: vec![3] };
        let dkim = Command::DkimKey(SetDkimKey { key, replaces: None });
        for (id, command) in (1_u32..).zip([put, dkim].into_iter().chain(keys)) {
            let request = Request::new(id.into(), "ops", UnixTime::from_ms(id.into()), command);
            state.apply(id.into(), &request).unwrap();
        }
        state.visit_secrets(&mut |about, sealed| *sealed = about.to_vec());
        let found = state.sealed_secrets();
        let about: Vec<&[u8]> = found.iter().map(|secret| secret.about.as_slice()).collect();
        let keys = [2, 1].map(ReturnKey::seal_context);
        assert_eq!(
            about,
            [b"mx-a.relay.test".as_slice(), &keys[0], &keys[1], DkimKey::SEAL_CONTEXT]
        );
        assert!(found.iter().all(|secret| secret.sealed == secret.about));
    }
}
