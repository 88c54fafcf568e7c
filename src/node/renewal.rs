//! Uses renewed certificate files without a signal, which Kubernetes does not send.
//!
//! The contents are compared, because links and bind mounts hide when a file was replaced.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::tick;
use mxfleet_inbound::connection::{CertificateFiles, TlsError, TlsIdentity};
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use tokio_util::sync::CancellationToken;

/// How often the files are read. A change is used when they have been the same twice, so that a
/// certificate is not loaded before its key and its chain are written.
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// The certificate files of the configuration in effect. Clones share them.
#[derive(Clone)]
pub(super) struct Renewal {
    files: Arc<Mutex<Vec<CertificateFiles>>>,
    tls: Arc<TlsIdentity>,
}

impl Renewal {
    pub(super) fn new(files: Vec<CertificateFiles>, tls: Arc<TlsIdentity>) -> Self {
        Self { files: Arc::new(Mutex::new(files)), tls }
    }

    /// Use and watch these files from now on, unless one is invalid.
    pub(super) fn replace(&self, files: Vec<CertificateFiles>) -> Result<(), TlsError> {
        let mut watched = self.files.lock();
        self.tls.replace(TlsIdentity::read(&files)?);
        *watched = files;
        Ok(())
    }

    /// Check the files until `stop`.
    pub(super) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let (mut seen, mut used) = (None, None);
        while stop.run_until_cancelled(tick(CHECK_EVERY)).await.is_some() {
            let files = self.files.lock().clone();
            let read = tokio::task::spawn_blocking(move || (digest(&files), files));
            let Some(read) = stop.run_until_cancelled(read).await else { break };
            let (found, files) = read?;
            if seen.replace(found.clone()).as_ref() == Some(&found) && used.as_ref() != Some(&found)
            {
                self.load(&files, used.replace(found).is_some());
            }
        }
        Ok(())
    }

    /// The first time is no renewal, unless the files have changed since the node started.
    fn load(&self, files: &[CertificateFiles], is_renewal: bool) {
        let watched = self.files.lock();
        if *watched != files {
            return; // a reload has loaded other files
        }
        for error in self.tls.renew(files) {
            tracing::error!("smtp.certificates: {error}; any previous certificate remains in use");
        }
        if is_renewal {
            tracing::info!("certificate files have changed and were read again");
        }
    }
}

/// Changes with the content of any file, and when one becomes readable or unreadable.
fn digest(files: &[CertificateFiles]) -> Vec<u8> {
    let mut digest = Context::new(&SHA256);
    for path in files.iter().flat_map(|pair| [&pair.chain, &pair.key]) {
        // Loading reports the error.
        digest.update(&std::fs::read(path).unwrap_or_default());
        digest.update(&[0]);
    }
    digest.finish().as_ref().to_vec()
}
