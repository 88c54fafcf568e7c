//! Signed messages, one from each sender domain.

use std::net::Ipv4Addr;

use anyhow::{Result, anyhow};
use data_encoding::{BASE64, BASE64_MIME};
use mail_auth::crypto::{RsaKey, Sha256};
use mail_auth::dkim::DkimSigner;
use mail_auth::headers::HeaderWriter as _;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;

use super::ledger::Results;

/// The number of sender domains.
const DOMAINS: u32 = 4000;
/// The size of a body by its rank: log-normal with a median of 30 KiB and a sigma of 1.6, and
/// interpolated between these points. The mean is 115 KiB.
const KIB_BY_RANK: [(u32, f64); 11] = [
    (0, 10_240.0),
    (1, 6600.0),
    (4, 3990.0),
    (40, 1230.0),
    (200, 417.0),
    (400, 233.0),
    (1000, 88.0),
    (2000, 30.0),
    (3000, 10.2),
    (3600, 3.9),
    (DOMAINS, 1.0),
];
/// Consecutive messages are this far apart in rank, so that any run of them has all sizes. It is
/// `DOMAINS` divided by the golden ratio, and has no common factor with it.
const STRIDE: u32 = 2473;
/// A body begins with this much prose, and continues with Base64.
const PROSE_BYTES: usize = 16 * 1024;
const PROSE: &str = "Thank you for your order. It will leave our warehouse within two days, \r\n\
    <td style=\"padding: 4px 8px\">  and you can follow it on its way.</td>\r\n\r\n";

/// All messages. Their bodies are beginnings of one text.
pub(super) struct Corpus {
    messages: Vec<Message>,
    text: Vec<u8>,
    public_key: Vec<u8>,
}

/// One of them.
pub(super) struct Message {
    pub(super) sender: String,
    /// The address of the server that sends it.
    pub(super) client: Ipv4Addr,
    pub(super) header: String,
    body_bytes: usize,
    /// What a correct verifier finds.
    pub(super) results: Results,
}

impl Corpus {
    /// Sign with the RSA key in this PEM file. Of 20 messages, one was altered afterwards, one is
    /// forwarded by a server that SPF does not allow, and one is both.
    pub(super) fn sign(key_file: &str) -> Result<Self> {
        let (der, text) = (PrivateKeyDer::from_pem_file(key_file)?, long_text());
        let key = || RsaKey::<Sha256>::from_key_der(der.clone_key()).map_err(|e| anyhow!("{e}"));
        let mut messages = Vec::new();
        for number in 0..DOMAINS {
            let (is_altered, is_forwarded) = (number % 20 >= 18, matches!(number % 20, 17 | 18));
            let domain = format!("sender{number}.example");
            let fields = format!(
                "From: Shop <shop@{domain}>\r\nTo: Jane <jane@customer.example>\r\n\
                 Subject: Order {number}\r\nDate: Thu, 1 Jan 2026 00:00:00 +0000\r\n\
                 Message-ID: <{number}@{domain}>\r\n\r\n"
            );
            let body_bytes = line_end(&text, size(number * STRIDE % DOMAINS));
            let signed = &text[if is_altered { "Thank".len() } else { 0 }..body_bytes];
            let signer = DkimSigner::from_key(key()?).domain(&domain).selector("mail");
            let signer = signer.headers(["From", "To", "Subject", "Date", "Message-ID"]);
            let signature = signer.sign(&[fields.as_bytes(), signed].concat());
            let header = signature.map_err(|error| anyhow!("{error}"))?.to_header() + &fields;
            let [.., high, low] = number.to_be_bytes();
            messages.push(Message {
                sender: format!("shop@{domain}"),
                client: Ipv4Addr::new(198, 18, high + if is_forwarded { 64 } else { 1 }, low),
                header,
                body_bytes,
                results: Results {
                    dkim_passes: !is_altered,
                    dmarc_passes: !is_altered || !is_forwarded,
                },
            });
        }
        Ok(Self { messages, text, public_key: key()?.public_key() })
    }

    /// A message and its body. The numbers repeat, and the first one is the largest.
    pub(super) fn get(&self, number: usize) -> (&Message, &[u8]) {
        let message = &self.messages[number % self.messages.len()];
        (message, &self.text[..message.body_bytes])
    }

    /// The first lines of any body, with about this size.
    pub(super) fn body(&self, bytes: usize) -> &[u8] {
        &self.text[..line_end(&self.text, bytes)]
    }

    /// The TXT record of the key.
    pub(super) fn key_record(&self) -> String {
        // OpenDKIM reads only a SubjectPublicKeyInfo. For 2048 bits, it begins like this.
        let start = "MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8A";
        format!("v=DKIM1; k=rsa; p={start}{}", BASE64.encode(&self.public_key))
    }
}

/// The size in bytes of the message with this rank.
#[expect(clippy::cast_possible_truncation, reason = "a part of a byte does not matter")]
fn size(rank: u32) -> usize {
    let after = KIB_BY_RANK.partition_point(|(point, _)| *point <= rank);
    let ((from, larger), (to, smaller)) = (KIB_BY_RANK[after - 1], KIB_BY_RANK[after]);
    let share = f64::from(rank - from) / f64::from(to - from);
    (larger * (smaller / larger).powf(share) * 1024.0) as usize
}

/// The end of the last complete line within this many bytes.
fn line_end(text: &[u8], bytes: usize) -> usize {
    memchr::memrchr(b'\n', &text[..bytes]).map_or(0, |at| at + 1)
}

fn long_text() -> Vec<u8> {
    let noise = (0..size(0) as u64 / 8).flat_map(|number| scramble(number).to_le_bytes());
    let attachment = BASE64_MIME.encode(&noise.collect::<Vec<u8>>());
    (PROSE.repeat(PROSE_BYTES / PROSE.len()) + &attachment).into_bytes()
}

/// A number that looks random, and is the same in each run (SplitMix64).
pub(super) fn scramble(number: u64) -> u64 {
    let mut bits = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sizes_are_those_that_the_results_state() {
        let mut sizes: Vec<usize> = (0..DOMAINS).map(|at| size(at * STRIDE % DOMAINS)).collect();
        sizes.sort_unstable();
        let mean = sizes.iter().sum::<usize>() / sizes.len();
        assert_eq!([sizes[1999], mean, sizes[3999]].map(|bytes| bytes / 1024), [30, 115, 10_240]);
    }
}
