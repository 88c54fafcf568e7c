//! Signs the mail that the fleet writes itself with DKIM (RFC 6376).
//!
//! Such mail has no envelope sender, so SPF can only confirm the name of the host. All hosts sign
//! with one key, which is encrypted in the replicated state. The operator publishes its record,
//! because it is not in the zone of the MX names. The algorithm is RSA, since large providers do
//! not verify Ed25519.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::KeyPair as _;
use data_encoding::{BASE64, HEXLOWER};
use mail_auth::common::crypto::{RsaKey, Sha256};
use mail_auth::common::headers::HeaderWriter as _;
use mail_auth::dkim::DkimSigner;
use mxfleet_cluster::{Cluster, Command, DkimKey, ProposeError, State, VaultError, domain_of};
use ring::digest::{SHA256, digest};
use rustls::pki_types::PrivateKeyDer;

use crate::smtp::dots::Unstuffer;
use crate::system::clock::wall_time;

/// The signed fields. Those that are named twice cannot be added again (RFC 6376 section 8.15).
const FIELDS: [&str; 13] = [
    "From",
    "From",
    "To",
    "To",
    "Subject",
    "Subject",
    "Reply-To",
    "Date",
    "Message-ID",
    "Auto-Submitted",
    "MIME-Version",
    "Content-Type",
    "Content-Transfer-Encoding",
];

/// Why there is no new key, or no signature.
#[derive(Debug, thiserror::Error)]
pub enum SigningError {
    /// The fleet did not accept the key.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The key cannot be encrypted or decrypted.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// A library has failed, or the fleet has refused the key.
    #[error("{0}")]
    Key(String),
}

fn failed(error: impl std::fmt::Display) -> SigningError {
    SigningError::Key(format!("{error}"))
}

/// Create a key that takes the place of the one with the selector `replaces`, or is the first.
pub async fn create_key(
    cluster: &Cluster,
    actor: &str,
    replaces: Option<String>,
) -> Result<(), SigningError> {
    // The search for primes can take a second.
    let pair = tokio::task::spawn_blocking(|| KeyPair::generate(KeySize::Rsa2048));
    let pair = pair.await.map_err(failed)?.map_err(failed)?;
    let public = pair.public_key().as_der().map_err(failed)?.as_ref().to_vec();
    let sealed = cluster.seal(DkimKey::ABOUT, pair.as_der().map_err(failed)?.as_ref())?;
    // Another fleet may sign for the same domain.
    let selector = format!("mxfleet-{}", HEXLOWER.encode(&digest(&SHA256, &public).as_ref()[..4]));
    let command = Command::DkimKey { key: DkimKey { selector, public, sealed }, replaces };
    cluster.change(actor, wall_time(), command).await?.map(drop).map_err(failed)
}

/// The domain for which the host with this name signs: that of the sender of notifications.
pub fn signing_domain(state: &State, hostname: &str) -> String {
    let address = state.settings().service_address();
    address.as_deref().map_or(hostname, domain_of).to_ascii_lowercase()
}

/// The name and the text of the TXT record of a key (RFC 6376 section 3.6).
pub fn record(key: &DkimKey, domain: &str) -> (String, String) {
    let name = format!("{}._domainkey.{domain}", key.selector);
    (name, format!("v=DKIM1; k=rsa; p={}", BASE64.encode(&key.public)))
}

/// A message, with CRLF and stuffed dots, after its signature. If there is no usable key, it stays
/// as it is, because unsigned mail may still arrive.
pub fn signed(cluster: &Cluster, hostname: &str, text: Vec<u8>) -> Vec<u8> {
    let state = cluster.view();
    let Some(key) = state.dkim_key() else { return text };
    match signature(cluster, key, signing_domain(&state, hostname), &text) {
        Ok(field) => [field.as_bytes(), &text].concat(),
        Err(error) => {
            tracing::warn!(%error, "a generated message is sent without a DKIM signature");
            text
        }
    }
}

fn signature(
    cluster: &Cluster,
    key: &DkimKey,
    domain: String,
    mut text: &[u8],
) -> Result<String, SigningError> {
    let secret = PrivateKeyDer::Pkcs8(cluster.open_sealed(DkimKey::ABOUT, &key.sealed)?.into());
    let secret = RsaKey::<Sha256>::from_key_der(secret).map_err(failed)?;
    let mut dots = Unstuffer::default();
    let message = std::iter::from_fn(|| dots.next(&mut text)).collect::<Vec<_>>().concat();
    let signer = DkimSigner::from_key(secret).domain(domain).selector(&key.selector);
    Ok(signer.headers(FIELDS).sign(&message).map_err(failed)?.to_header())
}
