//! Collects what is needed to check a message while its text arrives: its author, and for its DKIM
//! signatures the header and running hashes of the body. Pure, and independent of how the text is
//! divided into pieces.

use std::collections::BTreeSet;

use super::author;
use super::dkim::Signed;
use super::dmarc::Records;
use crate::smtp::authentication::Finding;
use crate::smtp::dots::Unstuffer;

/// The state of one message.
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
    /// The header so far.
    Header(Vec<u8>),
    Body(Box<Sealed>),
}

/// What the header shows.
#[derive(Debug)]
pub(super) struct Sealed {
    /// The domain of the From field; `None` unless there is exactly one.
    pub(super) author: Option<String>,
    /// Otherwise those that a reader may take for it; `None` if they are unknown.
    pub(super) candidates: Option<BTreeSet<String>>,
    pub(super) signed: Signed,
    /// The result of SPF and the records of DMARC; `None` until they and the keys were looked up.
    pub(super) found: Option<(Finding, Records)>,
}

impl Evidence {
    /// Start a message from `sender_domain`. A header above `header_bytes_max` proves nothing.
    pub fn new(sender_domain: &str, header_bytes_max: usize, signatures_max: usize) -> Self {
        Self {
            sender_domain: sender_domain.to_owned(),
            header_bytes_max,
            signatures_max,
            dots: Unstuffer::default(),
            stage: Stage::Header(Vec::new()),
        }
    }

    /// Add the next piece of the text, as it is sent by SMTP.
    pub fn see(&mut self, mut piece: &[u8]) {
        while let Some(mut text) = self.dots.next(&mut piece) {
            if let Stage::Header(header) = &mut self.stage {
                let is_complete = take_header(header, &mut text, self.header_bytes_max);
                if is_complete {
                    let header = std::mem::take(header);
                    self.stage =
                        Stage::Body(read(header, &self.sender_domain, self.signatures_max).into());
                } else if !text.is_empty() {
                    let signed = Signed::unreadable();
                    self.stage = Stage::Body(
                        Sealed { author: None, candidates: None, signed, found: None }.into(),
                    );
                }
            }
            if let Stage::Body(sealed) = &mut self.stage {
                sealed.signed.see(text);
            }
        }
    }

    /// `None` until the header is complete.
    pub(super) fn header(&mut self) -> Option<&mut Sealed> {
        match &mut self.stage {
            Stage::Header(_) => None,
            Stage::Body(sealed) => Some(sealed),
        }
    }

    /// The text is complete.
    pub(super) fn seal(self) -> Sealed {
        match self.stage {
            // A message without a body may lack the empty line too.
            Stage::Header(header) => read(header, &self.sender_domain, self.signatures_max),
            Stage::Body(sealed) => *sealed,
        }
    }
}

/// Move what belongs to the header from `text` to `header`, as far as there is room. The result is
/// whether the empty line was reached.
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

fn read(header: Vec<u8>, sender_domain: &str, signatures_max: usize) -> Sealed {
    let author = author::domain(&header);
    let candidates = author.is_none().then(|| author::candidates(&header)).flatten();
    let domains = [author.as_deref().unwrap_or_default(), sender_domain];
    Sealed { signed: Signed::new(header, domains, signatures_max), author, candidates, found: None }
}
