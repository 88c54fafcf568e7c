//! Reloads renewed certificate files without waiting for SIGHUP, which Kubernetes does not send.
//!
//! The contents are compared, because links and bind mounts hide when a file was replaced.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_inbound::connection::{CertificateFiles, TlsError, TlsIdentity};
use mxfleet_util::tick;
use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

/// How often the certificate files are read. A change is loaded only after two identical reads, so
/// that a certificate is not loaded before its key and chain are written.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Watches the configured certificate files, and reloads them on change. Clones share their state.
#[derive(Clone)]
pub(super) struct CertificateWatcher {
    files: Arc<Mutex<Vec<CertificateFiles>>>,
    tls: Arc<TlsIdentity>,
}

impl CertificateWatcher {
    pub(super) fn new(files: Vec<CertificateFiles>, tls: Arc<TlsIdentity>) -> Self {
        Self { files: Arc::new(Mutex::new(files)), tls }
    }

    /// Loads `files` and watches them instead of the previous files. Nothing changes if one is
    /// invalid.
    pub(super) fn replace(&self, files: Vec<CertificateFiles>) -> Result<(), TlsError> {
        let mut watched = self.files.lock();
        self.tls.replace(TlsIdentity::read(&files)?);
        *watched = files;
        Ok(())
    }

    /// Polls the certificate files for changes until the stop.
    pub(super) async fn run(self) {
        let (mut seen, mut used) = (None, None);
        loop {
            tick(POLL_INTERVAL).await;
            let files = self.files.lock().clone();
            let read = tokio::task::spawn_blocking(move || (digest(&files), files));
            let Ok((found, files)) = read.await else { return }; // the process ends
            if seen.replace(found.clone()).as_ref() == Some(&found) && used.as_ref() != Some(&found)
            {
                self.load(&files, used.replace(found).is_some());
            }
        }
    }

    /// Loads `files` if they are still the watched files. `is_renewal` is false for the first load
    /// after startup, which is not logged as a change.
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

/// Returns a hash that changes when any of the files changes, or becomes readable or unreadable.
fn digest(files: &[CertificateFiles]) -> Vec<u8> {
    let mut digest = Context::new(&SHA256);
    for path in files.iter().flat_map(|pair| [&pair.chain, &pair.key]) {
        // A read error is ignored here, because it is logged when the certificate is loaded.
        digest.update(&std::fs::read(path).unwrap_or_default());
        digest.update(&[0]);
    }
    digest.finish().as_ref().to_vec()
}
