//! Loads the certificates of the replicated state, so that every node can present them.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_inbound::connection::{CertificatePair, TlsError, TlsIdentity};
use mxfleet_state::certificates::Certificate;
use mxfleet_state::{HostId, State, VaultError};
use mxfleet_util::{UnixTime, tick};

/// How often the loader checks for expired certificates, and for the key that decrypts their
/// private keys.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The task that loads the certificates of the replicated state into this host's TLS configuration.
#[derive(Clone)]
pub(super) struct CertificateLoader {
    pub(super) cluster: Cluster,
    pub(super) tls: Arc<TlsIdentity>,
    pub(super) node: HostId,
}

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    /// The certificate's private key cannot be encrypted or decrypted.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// The certificate chain or its private key is invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Validates a PEM certificate chain and encrypts its PEM key, and returns the row for the
/// replicated state. The row is listed under `primary`, or else under its first name. Only the
/// certificates in `chain_pem` are kept, because the text may also contain the key.
///
/// # Errors
///
/// Returns `CertificateError::Tls` if the chain or the key is invalid, and
/// `CertificateError::Vault` if this node cannot encrypt the key.
pub fn seal_certificate(
    cluster: &Cluster,
    chain_pem: &str,
    key_pem: &[u8],
    primary: Option<&str>,
) -> Result<Certificate, CertificateError> {
    let pair = CertificatePair::parse(chain_pem.as_bytes(), key_pem)?;
    let ends_s = pair.ends.and_then(|ends| u64::try_from(ends).ok()).unwrap_or_default();
    let chain_pem = pair.chain_pem();
    let (mut names, key_hash, ends_at) = (pair.names, pair.key_hash, UnixTime::from_secs(ends_s));
    names.sort_by_key(|name| primary.is_some_and(|primary| primary != name));
    let mut row = Certificate { names, chain_pem, sealed_key: Vec::new(), key_hash, ends_at };
    row.sealed_key = cluster.seal(row.seal_context(), key_pem)?;
    Ok(row)
}

impl CertificateLoader {
    /// Reloads the certificates whenever they change or expire, or MX names move. Never returns.
    pub(super) async fn run(self) {
        let (mut loaded, mut changed) = (None, self.cluster.watch());
        loop {
            let (state, now) = (self.cluster.view(), wall_time());
            let ended = state.certificates().iter().filter(|row| row.ends_at <= now).count();
            let desired = (state.certificates().version(), ended, self.names_here(&state));
            if loaded.as_ref() != Some(&desired) && self.load(&state, &desired.2, now) {
                loaded = Some(desired);
            }
            tokio::select! {
                _ = changed.changed() => {}
                () = tick(CHECK_EVERY) => {}
            }
        }
    }

    /// Returns the MX names that point to this host. Clients without SNI get the certificate of one
    /// of them.
    fn names_here(&self, state: &State) -> Vec<String> {
        let here = state.names().pointing_to(self.node);
        here.map(|row| row.name.clone()).collect()
    }

    /// Loads the certificates. Returns `false` if this node lacks the key that decrypts their
    /// private keys.
    fn load(&self, state: &State, here: &[String], now: UnixTime) -> bool {
        let mut pairs = Vec::new();
        for (row, names) in select(state.certificates().iter(), here, now) {
            match self.open(row) {
                Ok(mut pair) => {
                    pair.names = names;
                    pairs.push(pair);
                }
                Err(CertificateError::Vault(VaultError::NoKey)) => return false,
                Err(error) => {
                    let name = row.names.first().map_or("", String::as_str);
                    tracing::error!(%error, name, "cannot load a certificate");
                }
            }
        }
        tracing::info!(count = pairs.len(), "loaded the certificates of the replicated state");
        self.tls.replace_fleet(pairs);
        true
    }

    fn open(&self, row: &Certificate) -> Result<CertificatePair, CertificateError> {
        let key = self.cluster.open_sealed(row.seal_context(), &row.sealed_key)?;
        Ok(CertificatePair::parse(row.chain_pem.as_bytes(), &key)?)
    }
}

/// Returns the certificates to present, each with its names. Certificates for names that point to
/// this host come first, the latest expiry first among them, but RSA last because it is slow. An
/// expired certificate is used only for names that no valid one covers, so that it does not hide a
/// wildcard.
fn select<'a>(
    rows: impl Iterator<Item = &'a Certificate>,
    here: &[String],
    now: UnixTime,
) -> Vec<(&'a Certificate, Vec<String>)> {
    let mut rows: Vec<&Certificate> = rows.collect();
    let is_here = |row: &Certificate| here.iter().any(|name| row.covers(name));
    rows.sort_by_cached_key(|row| {
        (!is_here(row), row.ends_at <= now, row.is_rsa(), Reverse(row.ends_at))
    });
    let is_valid = |row: &Certificate| row.ends_at > now;
    let is_needed = |name: &str| !rows.iter().any(|other| is_valid(other) && other.covers(name));
    let names_of = |row: &Certificate| -> Vec<String> {
        let names = row.names.iter();
        names.filter(|name| is_valid(row) || is_needed(name)).cloned().collect()
    };
    let selected = rows.iter().map(|row| (*row, names_of(row)));
    selected.filter(|(_, names)| !names.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(names: &[&str], ends_at: UnixTime) -> Certificate {
        let names = names.iter().map(ToString::to_string).collect();
        let (chain_pem, sealed_key, key_hash) = (String::new(), Vec::new(), [0; 32]);
        Certificate { names, chain_pem, sealed_key, key_hash, ends_at }
    }

    /// Expiry and names of the selected certificates at 50 on the host of mx-b.
    fn selected_at_50(rows: &[Certificate]) -> Vec<(u64, String)> {
        let here = ["mx-b.relay.test".to_owned()];
        let selected = select(rows.iter(), &here, UnixTime::from_ms(50)).into_iter();
        selected.map(|(row, names)| (row.ends_at.ms(), names.join(" "))).collect()
    }

    #[test]
    fn an_expired_certificate_does_not_hide_another() {
        let (a, b, all) = ("mx-a.relay.test", "mx-b.relay.test", "*.relay.test");
        let rows = [
            row(&[a, "mx.else.test"], UnixTime::from_ms(50)),
            row(&[b], UnixTime::from_ms(40)),
            row(&[all], UnixTime::from_ms(90)),
        ];
        assert_eq!(selected_at_50(&rows), [(90, all.to_owned()), (50, "mx.else.test".to_owned())]);
        let rows = [row(&[a], UnixTime::from_ms(40)), row(&[b], UnixTime::from_ms(30))];
        assert_eq!(
            selected_at_50(&rows),
            [(30, b.to_owned()), (40, a.to_owned())],
            "there is no other one"
        );
    }

    #[test]
    fn the_certificate_that_expires_last_is_preferred() {
        let (a, b) = ("mx-a.relay.test", "mx-b.relay.test");
        let rows = [
            row(&[a, b], UnixTime::from_ms(60)),
            row(&[b, a], UnixTime::from_ms(80)),
            row(&[a], UnixTime::from_ms(90)),
        ];
        assert_eq!(
            selected_at_50(&rows).iter().map(|(ends, _)| *ends).collect::<Vec<_>>(),
            [80, 60, 90]
        );
    }
}
