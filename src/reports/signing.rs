//! Signs the mail that the fleet writes itself with DKIM (RFC 6376).
//!
//! Such mail has no envelope sender, so SPF can only confirm the name of the host. All hosts sign
//! with one key, which is encrypted in the replicated state. The operator publishes its record,
//! because it is not in the zone of the MX names. The algorithm is RSA, since large providers do
//! not verify Ed25519.

use std::sync::Arc;

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rsa::{KeyPair, KeySize};
use aws_lc_rs::signature::KeyPair as _;
use data_encoding::{BASE64, HEXLOWER};
use mail_auth::crypto::{RsaKey, Sha256};
use mail_auth::dkim::DkimSigner;
use mail_auth::headers::HeaderWriter as _;
use mail_auth::signer::Ready;
use mxfleet_base::smtp::dots::Unstuffer;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, ProposeError};
use mxfleet_state::dkim::{DkimKey, SetDkimKey};
use mxfleet_state::{Command, State, VaultError, domain_of};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use rustls::pki_types::PrivateKeyDer;

type Signer = DkimSigner<RsaKey<Sha256>, Ready>;

/// The header fields that are signed. Listing a field twice keeps anybody from adding a second
/// instance of it (RFC 6376 section 8.15).
const SIGNED_FIELDS: [&str; 15] = [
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
    "List-Unsubscribe",
    "List-Unsubscribe-Post",
    "MIME-Version",
    "Content-Type",
    "Content-Transfer-Encoding",
];

/// Why a DKIM key could not be created, or a message could not be signed.
#[derive(Debug, thiserror::Error)]
pub enum SigningError {
    /// The new key could not be committed to the replicated state.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The private key cannot be encrypted or decrypted.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// A cryptographic library has failed, or the replicated state has rejected the key.
    #[error("{0}")]
    Key(String),
}

fn key_error(error: impl std::fmt::Display) -> SigningError {
    SigningError::Key(format!("{error}"))
}

/// Creates a DKIM key and stores it in the replicated state. `replaces` is the selector of the
/// current key, or `None` for the first key.
///
/// # Errors
///
/// Returns [`SigningError::Propose`] if the change cannot be committed, for example without a
/// quorum. Also fails if the key cannot be generated or encrypted, or if the replicated state
/// rejects it.
pub async fn create_key(
    cluster: &Cluster,
    actor: &str,
    replaces: Option<String>,
) -> Result<(), SigningError> {
    // The key is generated on a blocking thread, because the search for primes can take a second.
    let pair = tokio::task::spawn_blocking(|| KeyPair::generate(KeySize::Rsa2048));
    let pair = pair.await.map_err(key_error)?.map_err(key_error)?;
    let public = pair.public_key().as_der().map_err(key_error)?.as_ref().to_vec();
    let sealed = cluster.seal(DkimKey::SEAL_CONTEXT, pair.as_der().map_err(key_error)?.as_ref())?;
    // The selector includes a hash of the key, because another fleet may sign for the same domain.
    let selector = format!("mxfleet-{}", HEXLOWER.encode(&digest(&SHA256, &public).as_ref()[..4]));
    let command =
        Command::DkimKey(SetDkimKey { key: DkimKey { selector, public, sealed }, replaces });
    cluster.change(actor, wall_time(), command).await?.map(drop).map_err(key_error)
}

/// Returns the domain for which generated mail is signed: that of the sender of notifications, or
/// `hostname` if no such sender is set.
pub fn signing_domain(state: &State, hostname: &str) -> String {
    let address = state.settings().service_address();
    address.as_deref().map_or(hostname, domain_of).to_ascii_lowercase()
}

/// Returns the name and the text of the TXT record that publishes `key` (RFC 6376 section 3.6).
pub fn key_txt_record(key: &DkimKey, domain: &str) -> (String, String) {
    let name = format!("{}._domainkey.{domain}", key.selector);
    (name, format!("v=DKIM1; k=rsa; p={}", BASE64.encode(&key.public)))
}

/// Prepends a DKIM signature to `text`, a dot-stuffed message with CRLF line ends. Without a usable
/// key, returns the message unchanged, because unsigned mail may still arrive.
pub fn sign_message(cluster: &Cluster, hostname: &str, text: Vec<u8>) -> Vec<u8> {
    let state = cluster.view();
    let Some(key) = state.dkim_key() else { return text };
    let signer = signer(cluster, key, signing_domain(&state, hostname));
    match signer.and_then(|signer| signature(&signer, &text)) {
        Ok(field) => [field.as_bytes(), &text].concat(),
        Err(error) => {
            tracing::warn!(%error, "a generated message is sent without a DKIM signature");
            text
        }
    }
}

/// Returns the signer for `key` and `domain`. The last one is kept, because decrypting and checking
/// the key costs about as much as a signature, and an outage notifies thousands of customers.
fn signer(cluster: &Cluster, key: &DkimKey, domain: String) -> Result<Arc<Signer>, SigningError> {
    static LAST: Mutex<Option<(DkimKey, String, Arc<Signer>)>> = Mutex::new(None);
    if let Some((last_key, last_domain, signer)) = &*LAST.lock()
        && (last_key, last_domain) == (key, &domain)
    {
        return Ok(Arc::clone(signer));
    }
    let secret =
        PrivateKeyDer::Pkcs8(cluster.open_sealed(DkimKey::SEAL_CONTEXT, &key.sealed)?.into());
    let secret = RsaKey::<Sha256>::from_key_der(secret).map_err(key_error)?;
    let signer = DkimSigner::from_key(secret).domain(&domain).selector(&key.selector);
    let signer = Arc::new(signer.headers(SIGNED_FIELDS));
    *LAST.lock() = Some((key.clone(), domain, Arc::clone(&signer)));
    Ok(signer)
}

fn signature(signer: &Signer, mut text: &[u8]) -> Result<String, SigningError> {
    let mut dots = Unstuffer::default();
    let message = std::iter::from_fn(|| dots.next(&mut text)).collect::<Vec<_>>().concat();
    Ok(signer.sign(&message).map_err(key_error)?.to_header())
}
