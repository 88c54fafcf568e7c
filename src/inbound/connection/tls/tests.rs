//! Tests of loading and selecting certificates.

use rustls::pki_types::pem::PemObject as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

fn write(dir: &Path, name: &str, names: &[&str]) -> CertificateFiles {
    let names: Vec<String> = names.iter().map(|&n| n.to_owned()).collect();
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    let files = CertificateFiles {
        chain: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
    };
    std::fs::write(&files.chain, made.cert.pem()).unwrap();
    std::fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
    files
}

#[test]
fn a_certificate_is_found_by_each_of_its_names() {
    let dir = tempfile::tempdir().unwrap();
    let first = write(dir.path(), "a", &["mx-a.relay.example"]);
    let second = write(dir.path(), "b", &["MX-B.relay.example", "*.wild.example"]);
    let identity = TlsIdentity::load("mx1.test", &[first, second]).unwrap();
    for name in ["mx-a.relay.example", "mx-b.relay.example", "any.wild.example"] {
        assert!(identity.has_name(name), "{name}");
    }
    assert!(identity.earliest_expiry().is_some());
    for name in ["mx-c.relay.example", "wild.example", "a.b.wild.example", ""] {
        assert!(!identity.has_name(name), "{name}");
    }
}

#[test]
fn an_invalid_file_is_reported_and_the_old_certificates_stay() {
    let dir = tempfile::tempdir().unwrap();
    let files = write(dir.path(), "a", &["mx-a.relay.example"]);
    let files = [files];
    let identity = TlsIdentity::load("mx1.test", &files).unwrap();

    std::fs::write(&files[0].chain, "nothing").unwrap();
    let error = TlsIdentity::read(&files).unwrap_err();
    assert!(error.to_string().contains("a.pem"), "{error}");
    assert!(identity.has_name("mx-a.relay.example"));

    write(dir.path(), "a", &["mx-new.relay.example"]);
    let certificates = TlsIdentity::read(&files).unwrap();
    assert!(identity.has_name("mx-a.relay.example"));
    identity.replace(certificates);
    assert!(identity.has_name("mx-new.relay.example"));
    assert!(!identity.has_name("mx-a.relay.example"));
}

#[test]
fn an_unusable_certificate_does_not_disable_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let bad = write(dir.path(), "a", &["a.test"]);
    let good = write(dir.path(), "b", &["b.test"]);
    std::fs::write(&bad.chain, "").unwrap();
    let identity = TlsIdentity::load("mx1.test", &[]).unwrap();
    let errors = identity.renew(&[bad, good.clone()]);
    assert!(errors.len() == 1 && errors[0].to_string().contains("a.pem"), "{errors:?}");
    assert!(identity.has_name("b.test") && identity.has_certificate());

    std::fs::write(&good.key, "").unwrap();
    let renewed = write(dir.path(), "a", &["a.test"]);
    assert_eq!(identity.renew(&[renewed, good]).len(), 1);
    assert!(identity.has_name("a.test") && identity.has_name("b.test"));
}

#[test]
fn the_certificates_of_the_fleet_are_used_after_those_of_the_host() {
    let dir = tempfile::tempdir().unwrap();
    let identity = TlsIdentity::load("mx1.test", &[]).unwrap();
    assert!(!identity.has_certificate());
    let files = write(dir.path(), "a", &["mx-a.relay.example"]);
    let (chain, key) = (std::fs::read(&files.chain), std::fs::read(&files.key));
    let pair = CertificatePair::parse(&chain.unwrap(), &key.unwrap()).unwrap();
    assert_eq!(pair.names, ["mx-a.relay.example"]);
    identity.replace_fleet(vec![pair]);
    assert!(identity.has_certificate() && identity.has_name("mx-a.relay.example"));
    let own = write(dir.path(), "b", &["mx1.relay.example"]);
    identity.replace(TlsIdentity::read(&[own]).unwrap());
    assert!(identity.has_name("mx-a.relay.example") && identity.has_name("mx1.relay.example"));
    identity.replace_fleet(Vec::new());
    assert!(!identity.has_name("mx-a.relay.example") && identity.has_certificate());
}

#[test]
fn a_key_of_another_certificate_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let first = write(dir.path(), "a", &["a.example"]);
    let second = write(dir.path(), "b", &["b.example"]);
    let mixed = CertificateFiles { chain: first.chain, key: second.key };
    assert!(matches!(TlsIdentity::load("mx1.test", &[mixed]), Err(TlsError::Key { .. })));
}

/// The key exchange group and the kind of two handshakes by a client with these groups.
async fn handshakes(
    identity: &TlsIdentity,
    root: &Path,
    groups: &[NamedGroup],
) -> Vec<(NamedGroup, rustls::HandshakeKind)> {
    let all = crypto::provider();
    let group = |name: &NamedGroup| *all.kx_groups.iter().find(|g| g.name() == *name).unwrap();
    let provider =
        CryptoProvider { kx_groups: groups.iter().map(group).collect(), ..(*all).clone() };
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(root).unwrap()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let mut found = Vec::new();
    for _ in 0..2 {
        let (near, far) = tokio::io::duplex(1 << 16);
        let name = "mx-a.relay.example".try_into().unwrap();
        let (client, server) = tokio::join!(connector.connect(name, near), async {
            let mut server = identity.accept(far).await.unwrap();
            server.write_all(b"x").await.unwrap(); // after the ticket
            server
        });
        let mut client = client.unwrap();
        client.read_u8().await.unwrap();
        let session = server.get_ref().1;
        let group = session.negotiated_key_exchange_group().unwrap().name();
        found.push((group, session.handshake_kind().unwrap()));
    }
    found
}

#[tokio::test]
async fn clients_get_a_cheap_key_exchange_and_resume_their_sessions() {
    use NamedGroup::{X25519, X25519MLKEM768, secp256r1, secp384r1};
    let dir = tempfile::tempdir().unwrap();
    let files = write(dir.path(), "a", &["mx-a.relay.example"]);
    let root = files.chain.clone();
    let identity = TlsIdentity::load("mx1.test", &[files]).unwrap();
    for (offered, expected) in [
        (&[X25519MLKEM768, X25519][..], X25519MLKEM768),
        (&[secp384r1, X25519], X25519),
        (&[secp384r1, secp256r1], secp256r1),
        (&[secp384r1], secp384r1),
    ] {
        let found = handshakes(&identity, &root, offered).await;
        let groups: Vec<NamedGroup> = found.iter().map(|(group, _)| *group).collect();
        assert_eq!(groups, [expected; 2], "{offered:?}");
        assert_eq!(found[1].1, rustls::HandshakeKind::Resumed, "{offered:?}");
    }
}

#[test]
fn a_certificate_for_servers_only_is_not_valid_for_clients() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    for (purposes, is_valid) in
        [(vec![], true), (vec![ServerAuth], false), (vec![ServerAuth, ClientAuth], true)]
    {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        params.extended_key_usages = purposes;
        let (chain, key) = (params.self_signed(&key).unwrap().pem(), key.serialize_pem());
        let identity = TlsIdentity::load("mx1.test", &[]).unwrap();
        identity
            .replace_fleet(vec![CertificatePair::parse(chain.as_bytes(), key.as_bytes()).unwrap()]);
        assert_eq!(identity.has_client_certificate(), is_valid);
    }
}
