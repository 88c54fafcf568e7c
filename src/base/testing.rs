//! Values and helpers for the tests of all layers.
#![allow(clippy::unwrap_used, clippy::panic, reason = "only tests use this")]

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::hosts::NewHost;
use mxfleet_util::CLUSTER_VERSION;
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

use crate::smtp::{Address, Envelope, Origin, Recipient};

/// A PEM file with a root certificate that has signed nothing. Tests trust it instead of the
/// machine's certificates, which may be missing.
pub const UNRELATED_ROOT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/unrelated-root.pem");

/// Returns an envelope from `sender@example.test` to `recipients`.
pub fn envelope(recipients: &[&str]) -> Envelope {
    let recipient = |text: &&str| Recipient::new(Address::parse(text, true).unwrap());
    Envelope {
        mail_from: Some(Address::parse("sender@example.test", false).unwrap()),
        recipients: recipients.iter().map(recipient).collect(),
        origin: Origin {
            ip: None,
            helo: "client.example.test".to_owned(),
            received_at_us: 0,
            ..Origin::default()
        },
        ..Envelope::default()
    }
}

/// Returns the description with which the test host `mx{n}` joins a fleet.
pub fn new_host(n: u8) -> NewHost {
    NewHost {
        name: format!("mx{n}"),
        address: format!("192.0.2.{n}:7946"),
        version: "0.1.0".to_owned(),
        key: [n; 32],
        protocol_version: CLUSTER_VERSION,
    }
}

/// A shared buffer that captures log output in a test.
#[derive(Clone, Default)]
pub struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl CapturedLog {
    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().clone()).unwrap()
    }
}

/// Polls `is_so` until it is true, and panics after 15 s. Tests with real sockets and threads have
/// no event to wait for.
pub async fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    for _ in 0..1500 {
        if is_so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what}: not within 15 s");
}

pub fn self_signed(name: &str) -> TlsAcceptor {
    let key = KeyPair::generate().unwrap();
    let certificate =
        CertificateParams::new(vec![name.to_owned()]).unwrap().self_signed(&key).unwrap();
    acceptor(certificate.der().clone(), &key)
}

pub fn acceptor(certificate: CertificateDer<'static>, key: &KeyPair) -> TlsAcceptor {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}
