//! Reads certificates and keys in PEM, tolerating the comments and other text that people and
//! programs add.

use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

/// The number of base64 characters in a PEM line (RFC 7468).
const LINE_LENGTH: usize = 64;

/// Why a PEM file cannot be used, with advice on how to fix it.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {why}")]
pub struct PemError {
    path: PathBuf,
    why: String,
}

/// The text of a PEM file.
pub struct Pem {
    path: PathBuf,
    text: String,
}

/// One block of a PEM file, from its `BEGIN` line to its `END` line.
struct Section<'a> {
    label: &'a str,
    /// The base64 content without whitespace, possibly preceded by fields such as `Proc-Type`.
    text: String,
}

impl Pem {
    /// Reads the PEM file at `path`, without parsing its blocks yet.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or is binary (DER, PKCS#7 or PKCS#12). For a binary file,
    /// the error names the command that converts it.
    pub fn read(path: &Path) -> Result<Self, PemError> {
        let bytes = std::fs::read(path)
            .map_err(|error| PemError { path: path.to_owned(), why: error.to_string() })?;
        Self::new(path, &bytes)
    }

    /// Decodes the content of a PEM file. `path` names the file in error messages.
    pub(super) fn new(path: &Path, bytes: &[u8]) -> Result<Self, PemError> {
        // Comments in a PEM file may have any encoding.
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        // Concatenated PEM files may lack a line break between them.
        let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
        let pem = Self { path: path.to_owned(), text };
        match conversion_advice(bytes) {
            Some(why) if !pem.text.contains("-----BEGIN ") => Err(pem.error(why)),
            _ => Ok(pem),
        }
    }

    /// Returns the path that names the file in error messages.
    pub(super) fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Returns the whole text of the file, including anything outside the PEM blocks.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns all certificates in the file, or an error if it has none.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, PemError> {
        let sections = self.sections()?;
        let found = sections.iter().filter(|section| section.label.ends_with("CERTIFICATE"));
        let found = found.map(|section| {
            let mut der = self.decode(section)?;
            // `openssl x509 -trustout` appends trust settings to the certificate, which are cut off
            // here.
            let more = parse_x509_certificate(&der).map_or(0, |(more, _)| more.len());
            der.truncate(der.len() - more);
            Ok(CertificateDer::from(der))
        });
        let found = found.collect::<Result<Vec<_>, PemError>>()?;
        if !found.is_empty() {
            return Ok(found);
        }
        let is_pkcs7 = sections.iter().any(|section| section.label.starts_with("PKCS"));
        Err(self.error(match is_pkcs7 {
            true => "it is in PKCS#7; run `openssl pkcs7 -print_certs -in FILE -out chain.pem`",
            false => "there is no certificate in it",
        }))
    }

    /// Returns the first unencrypted private key in the file.
    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>, PemError> {
        let sections = self.sections()?;
        let is_encrypted = |section: &Section<'_>| {
            section.label.starts_with("ENCRYPTED") || section.text.contains("Proc-Type:")
        };
        let keys = sections.iter().filter(|section| section.label.ends_with("PRIVATE KEY"));
        let (encrypted, plain): (Vec<_>, Vec<_>) = keys.partition(|section| is_encrypted(section));
        let Some(key) = plain.first() else {
            return Err(self.error(match encrypted.is_empty() {
                true => "there is no private key in it",
                false => "the key has a password; run `openssl pkey -in FILE -out key.pem`",
            }));
        };
        PrivateKeyDer::try_from(self.decode(key)?).map_err(|_| {
            let label = key.label.escape_debug();
            self.error(&format!("{label} has an unknown format; it must be an RSA or EC key"))
        })
    }

    fn sections(&self) -> Result<Vec<Section<'_>>, PemError> {
        let (mut sections, mut open) = (Vec::new(), None::<Section<'_>>);
        for line in self.text.lines().map(str::trim) {
            match (line.strip_prefix("-----BEGIN "), &mut open) {
                (Some(label), None) => {
                    // The label appears in error messages, so cut off the rest of the line, which
                    // may hold the key.
                    let label = label.split("-----").next().unwrap_or_default();
                    open = Some(Section { label, text: String::new() });
                }
                (Some(_), Some(_)) => break,
                (None, Some(_)) if line.starts_with("-----END ") => sections.extend(open.take()),
                (None, Some(section)) => section.text.extend(line.split_whitespace()),
                (None, None) => {}
            }
        }
        match open {
            None => Ok(sections),
            Some(Section { label, .. }) => {
                let label = label.escape_debug();
                Err(self.error(&format!("the end of {label} is missing; copy the file again")))
            }
        }
    }

    fn decode(&self, section: &Section<'_>) -> Result<Vec<u8>, PemError> {
        BASE64.decode(section.text.as_bytes()).map_err(|error| {
            let label = section.label.escape_debug();
            self.error(&format!("{label} is damaged ({error}); copy the file again"))
        })
    }

    fn error(&self, why: &str) -> PemError {
        PemError { path: self.path(), why: why.to_owned() }
    }
}

/// Returns advice on converting the file to PEM if `bytes` look like binary DER.
fn conversion_advice(bytes: &[u8]) -> Option<&'static str> {
    let [0x30, length, rest @ ..] = bytes else { return None };
    let more = if *length > 0x80 { usize::from(length & 0x7f) } else { 0 };
    let content = rest.get(more..).filter(|_| bytes.contains(&0))?;
    Some(match content {
        [2, 1, 3, ..] => {
            "it is in PKCS#12, not in PEM; run `openssl pkcs12 -nodes -in FILE -out both.pem` and \
             use the new file for the certificate and the key"
        }
        [6, ..] => {
            "it is in PKCS#7, not in PEM; run `openssl pkcs7 -inform der -print_certs -in FILE \
             -out chain.pem`"
        }
        _ if parse_x509_certificate(bytes).is_ok() => {
            "it is in DER, not in PEM; run `openssl x509 -inform der -in FILE -out chain.pem`"
        }
        _ => "it is in DER, not in PEM; run `openssl pkey -inform der -in FILE -out key.pem`",
    })
}

/// Encodes a certificate chain as PEM.
pub(super) fn encode_chain(chain: &[CertificateDer<'_>]) -> String {
    let mut text = String::new();
    for der in chain {
        text += "-----BEGIN CERTIFICATE-----\n";
        let mut rest = BASE64.encode(der);
        while !rest.is_empty() {
            let next = rest.split_off(rest.len().min(LINE_LENGTH));
            text += &rest;
            text.push('\n');
            rest = next;
        }
        text += "-----END CERTIFICATE-----\n";
    }
    text
}

/// Returns the `SubjectPublicKeyInfo` of a certificate, as TLSA records use it.
pub(super) fn public_key(der: &[u8]) -> Option<Vec<u8>> {
    certificate_field(der, |certificate| certificate.public_key().raw)
}

fn certificate_field(
    der: &[u8],
    of: impl for<'a> Fn(&'a X509Certificate<'_>) -> &'a [u8],
) -> Option<Vec<u8>> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    Some(of(&certificate).to_vec())
}

/// Sorts certificates as TLS clients expect them: first the certificate of `key`, then each issuer.
/// Files may list the issuers first.
pub(super) fn sort_chain(
    mut rest: Vec<CertificateDer<'static>>,
    key: &[u8],
) -> Vec<CertificateDer<'static>> {
    let mut chain = Vec::new();
    let mut next = rest.iter().position(|der| public_key(der).is_some_and(|found| found == key));
    while let Some(at) = next {
        let found = rest.remove(at);
        let issuer = certificate_field(&found, |certificate| certificate.issuer().as_raw());
        next = rest.iter().position(|der| {
            issuer.is_some()
                && certificate_field(der, |certificate| certificate.subject().as_raw()) == issuer
        });
        chain.push(found);
    }
    chain.extend(rest);
    chain
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::super::CertificatePair;
    use super::*;

    /// A certificate for `mx.test`, that of its issuer, and its key.
    fn signed() -> (String, String, String) {
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.distinguished_name.push(DnType::CommonName, "Test authority");
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let (ca_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let root = authority.self_signed(&ca_key).unwrap().pem();
        let params = CertificateParams::new(vec!["mx.test".to_owned()]).unwrap();
        let leaf = params.signed_by(&key, &Issuer::new(authority, ca_key)).unwrap().pem();
        (leaf, root, key.serialize_pem())
    }

    fn fault(chain: &[u8], key: &[u8]) -> String {
        CertificatePair::parse(chain, key).unwrap_err().to_string()
    }

    #[test]
    fn files_that_people_and_programs_have_changed_are_read() {
        let (leaf, root, key) = signed();
        let expected = format!("{leaf}{root}").replace("\r\n", "\n");
        let joined = format!("{}{}", leaf.trim_end(), root.trim_end());
        for chain in [
            format!("{root}{leaf}").into_bytes(),
            format!("{key}{leaf}{root}").into_bytes(),
            joined.into_bytes(),
            format!("\u{feff}  {}", format!("{leaf}{root}").replace('\n', "\r\n  ")).into_bytes(),
            [&b"subject=O = B\xe4ckerei\n"[..], leaf.as_bytes(), root.as_bytes()].concat(),
            format!("\u{feff}{leaf}{root}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ] {
            let pair = CertificatePair::parse(&chain, key.as_bytes()).unwrap();
            assert_eq!(pair.names, ["mx.test"]);
            assert_eq!(pair.chain_pem(), expected, "{}", String::from_utf8_lossy(&chain));
        }
    }

    #[test]
    fn an_error_names_the_command_that_helps() {
        let (leaf, root, key) = signed();
        let der = |pem: &str| {
            let pem = Pem::new(Path::new("x"), pem.as_bytes()).unwrap();
            pem.decode(&pem.sections().unwrap()[0]).unwrap()
        };
        let (chain, key) = (leaf.as_bytes(), key.as_bytes());
        let pkcs12 = b"0\x82\x03\xac\x02\x01\x03\x30\x82\x03\x62\x00";
        let pkcs7 = b"0\x82\x01\x44\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02\xa0\x00";
        for (found, expected) in [
            (fault(&der(&leaf), key), "openssl x509 -inform der"),
            (fault(pkcs12, key), "openssl pkcs12"),
            (fault(pkcs7, key), "openssl pkcs7 -inform der"),
            (fault(b"-----BEGIN PKCS7-----\nAA==\n-----END PKCS7-----", key), "openssl pkcs7"),
            (fault(chain, &der(std::str::from_utf8(key).unwrap())), "openssl pkey -inform der"),
            (fault(chain, ENCRYPTED.as_bytes()), "the key has a password; run `openssl pkey"),
            (fault(chain, ENCRYPTED_PKCS1.as_bytes()), "the key has a password; run `openssl pkey"),
            (fault(&chain[..chain.len() / 2], key), "the end of CERTIFICATE is missing"),
            (fault(&chain[..chain.len() - 2], &key[..99]), "the end of PRIVATE KEY is missing"),
            (fault(b"", key), "there is no certificate in it"),
            (fault(chain, chain), "there is no private key in it"),
            (fault(root.as_bytes(), key), "the key belongs to another certificate"),
        ] {
            assert!(found.contains(expected), "{found}; expected: {expected}");
        }
    }

    #[test]
    fn an_error_never_shows_the_key() {
        let (leaf, _, key) = signed();
        let secret = key.lines().nth(1).unwrap();
        for line_end in ["\\n", " "] {
            let error = fault(leaf.as_bytes(), key.replace('\n', line_end).as_bytes());
            assert!(error.contains("PRIVATE KEY") && !error.contains(&secret[..20]), "{error}");
        }
    }

    #[test]
    fn a_certificate_of_version_1_is_used_for_clients_without_a_name() {
        let pair = CertificatePair::parse(VERSION_1.as_bytes(), VERSION_1.as_bytes()).unwrap();
        assert!(pair.names.is_empty() && pair.ends.is_some());
        assert!(!pair.chain_pem().contains("PRIVATE"));
    }

    const ENCRYPTED: &str =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAA=\n-----END ENCRYPTED PRIVATE KEY-----\n";
    const ENCRYPTED_PKCS1: &str = "-----BEGIN RSA PRIVATE KEY-----
Proc-Type: 4,ENCRYPTED
DEK-Info: AES-128-CBC,A7CAF95B707B4EE5569658F1FD6DCC88

Imlmtn3h2avFCaxCOJRCbWKw9AKVsUtpRfYcvvvfqZm0Oyu6uWbfkGyYPzr/xyk3
-----END RSA PRIVATE KEY-----
";
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBFTCBvQIUMP5VvuRDYoHG867dt0zEfRFYbzowCgYIKoZIzj0EAwIwDTELMAkG
A1UEAwwCbXgwIBcNMjYxMjIxMjM0OTAwWhgPMjEyNjExMjcyMzQ5MDBaMA0xCzAJ
BgNVBAMMAm14MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAENNnddWKP9g3XHYot
0io4GzoHqxls6BT/36qwVMX9QN39h9aK1QZaB3YHXXwfjr3xsdygM+mepH+IBZnK
SQKneTAKBggqhkjOPQQDAgNHADBEAiBUwLHyP/twPnolIPHHA6nMtPAMeUgnUoMI
GUcCEpfQuAIgJ33bvWcJ66szUgIX15noJLu4Lv6muEGF+h9nrfCCqZU=
-----END CERTIFICATE-----
-----BEGIN PRIVATE KEY-----
MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgDwIJKfx65538BV4G
ZX4YbN7RuD0WaAR59g0ZXTNrF+OhRANCAAQ02d11Yo/2Ddcdii3SKjgbOgerGWzo
FP/fqrBUxf1A3f2H1orVBloHdgddfB+OvfGx3KAz6Z6kf4gFmcpJAqd5
-----END PRIVATE KEY-----
";
}
