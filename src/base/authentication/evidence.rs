//! Collects what is needed to authenticate a message while its text arrives: the author, and for
//! DKIM the header and running hashes of the body. This does no I/O, and does not depend on how the
//! text is divided into pieces.

use std::collections::BTreeSet;

use super::author;
use super::dkim::DkimVerifier;
use super::dmarc::RecordCache;
use crate::smtp::authentication::Finding;
use crate::smtp::dots::Unstuffer;

/// The input for the DKIM and DMARC checks of one message, collected while its text arrives.
#[derive(Debug)]
pub struct Evidence {
    sender_domain: String,
    header_bytes_max: usize,
    signatures_max: usize,
    dots: Unstuffer,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The header is still arriving, and these are its bytes so far.
    Header(Vec<u8>),
    Body(Box<ParsedHeader>),
}

/// The author and the DKIM signatures of a message whose header is complete.
#[derive(Debug)]
pub(super) struct ParsedHeader {
    /// The domain of the From field; `None` unless there is exactly one.
    pub(super) author: Option<String>,
    /// The domains that a reader may take for the author's if `author` is `None`. `None` if they
    /// could not be determined.
    pub(super) candidates: Option<BTreeSet<String>>,
    pub(super) signed: DkimVerifier,
    /// The SPF result and the DMARC records, or `None` until these and the DKIM keys have been
    /// looked up.
    pub(super) found: Option<(Finding, RecordCache)>,
}

impl Evidence {
    /// Starts collecting evidence for a message from `sender_domain`. A header longer than
    /// `header_bytes_max` is not examined, and so proves nothing.
    pub fn new(sender_domain: &str, header_bytes_max: usize, signatures_max: usize) -> Self {
        Self {
            sender_domain: sender_domain.to_owned(),
            header_bytes_max,
            signatures_max,
            dots: Unstuffer::default(),
            stage: Stage::Header(Vec::new()),
        }
    }

    /// Adds the next piece of the message text, dot-stuffed as in SMTP.
    pub fn feed(&mut self, mut piece: &[u8]) {
        while let Some(mut text) = self.dots.next(&mut piece) {
            if let Stage::Header(header) = &mut self.stage {
                let is_complete = take_header(header, &mut text, self.header_bytes_max);
                if is_complete {
                    let header = std::mem::take(header);
                    self.stage = Stage::Body(
                        parse_header(header, &self.sender_domain, self.signatures_max).into(),
                    );
                } else if !text.is_empty() {
                    let signed = DkimVerifier::unreadable();
                    self.stage = Stage::Body(
                        ParsedHeader { author: None, candidates: None, signed, found: None }.into(),
                    );
                }
            }
            if let Stage::Body(sealed) = &mut self.stage {
                sealed.signed.hash_body(text);
            }
        }
    }

    /// Returns the parsed header, or `None` while it is still arriving.
    pub(super) fn header(&mut self) -> Option<&mut ParsedHeader> {
        match &mut self.stage {
            Stage::Header(_) => None,
            Stage::Body(sealed) => Some(sealed),
        }
    }

    /// Ends the message text, and returns the parsed header with the body hashes.
    pub(super) fn finish(self) -> ParsedHeader {
        match self.stage {
            // A message without a body may also lack the empty line that ends the header.
            Stage::Header(header) => parse_header(header, &self.sender_domain, self.signatures_max),
            Stage::Body(sealed) => *sealed,
        }
    }
}

/// Moves header lines from `text` to `header`, until that has `bytes_max` bytes. Returns whether
/// the empty line that ends the header was reached.
fn take_header(header: &mut Vec<u8>, text: &mut &[u8], bytes_max: usize) -> bool {
    let fits = &text[..text.len().min(bytes_max.saturating_sub(header.len()))];
    for line in fits.split_inclusive(|byte| *byte == b'\n') {
        header.extend_from_slice(line);
        *text = &text[line.len()..];
        if header == b"\r\n" || header.ends_with(b"\r\n\r\n") {
            return true;
        }
    }
    false
}

fn parse_header(header: Vec<u8>, sender_domain: &str, signatures_max: usize) -> ParsedHeader {
    let author = author::domain(&header);
    let candidates = author.is_none().then(|| author::candidates(&header)).flatten();
    let domains = [author.as_deref().unwrap_or_default(), sender_domain];
    ParsedHeader {
        signed: DkimVerifier::new(header, domains, signatures_max),
        author,
        candidates,
        found: None,
    }
}
