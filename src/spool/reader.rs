//! Reads a whole segment from memory, for tests.

use mxfleet_base::smtp::Envelope;

use super::EntryId;
use super::format::{Kind, RECORD_HEADER_BYTES, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::item;
use super::record::EntryMeta;
use super::scan::{Scan, ScanDepth, ScannedPart};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct SegmentContent {
    /// Small messages: ID, envelope and text.
    pub messages: Vec<(EntryId, Envelope, Vec<u8>)>,
    /// Number of valid records.
    pub records: usize,
    /// Number of damaged records before valid ones.
    pub damaged: usize,
    /// Whether an unfinished write is at the end.
    pub torn: bool,
}

/// Read a segment; `None` if its header is invalid. Time and memory are linear in the size,
/// whatever the content.
pub fn read_segment(bytes: &[u8]) -> Option<SegmentContent> {
    let head = &bytes[..bytes.len().min(SEGMENT_HEADER_BYTES as usize)];
    let header = SegmentHeader::decode(head).ok()?;
    let mut scan = Scan::new(bytes, header.salt, bytes.len() as u64, ScanDepth::Text);
    let mut content = SegmentContent::default();
    // Reading from memory does not fail.
    while let Ok(Some(found)) = scan.next() {
        let ScannedPart::Record { at, header, meta } = found else {
            content.damaged += 1;
            continue;
        };
        content.records += 1;
        if item::read(at, &header, &meta).is_err() {
            content.damaged += 1;
        } else if header.kind == Kind::Message
            && let Some(entry) = EntryMeta::decode(&meta)
            && let Ok(envelope) = serde_json::from_slice(entry.envelope)
        {
            let start = (at + RECORD_HEADER_BYTES + header.meta_bytes) as usize;
            let text = bytes[start..start + header.text_bytes as usize].to_vec();
            content.messages.push((header.id, envelope, text));
        }
    }
    content.torn = scan.tail().is_torn();
    Some(content)
}
