//! How the writer keeps the chunks of messages that are not committed yet.

use bytes::Bytes;

use super::EntryId;
use super::error::SpoolError;
use super::format::Kind;
use super::record::{self, ChunkLocation};
use super::writer::{Writer, discard_draft};

impl Writer {
    /// Appends chunks of an uncommitted message. An error discards all chunks of the message.
    pub(super) fn append_chunks(&mut self, id: EntryId, texts: &[Bytes]) -> Result<(), SpoolError> {
        for text in texts {
            let part = self.append_chunk(id, text).inspect_err(|_| self.abandon_draft(id))?;
            self.drafts.entry(id).or_default().push(part);
        }
        Ok(())
    }

    /// Copies a chunk of an uncommitted message to the end of the log, so that a slow client keeps
    /// no segment from being removed. It needs no sync: that of the commit covers it.
    pub(super) fn move_chunk(
        &mut self,
        id: EntryId,
        from: ChunkLocation,
        text: &Bytes,
    ) -> Result<(), SpoolError> {
        let to = self.append_chunk(id, text)?;
        // A filter may ask for the text at any time, and reads it from the file.
        self.write();
        let mut index = self.shared.index.lock();
        let is_written = index.segments.get(to.segment).is_some_and(|it| it.end > to.offset);
        let place = self.drafts.get_mut(&id).into_iter().flatten().find(|part| **part == from);
        let unneeded =
            place.filter(|_| is_written).map_or(to, |place| std::mem::replace(place, to));
        discard_draft(&mut index, &[unneeded]);
        Ok(())
    }

    fn append_chunk(&mut self, id: EntryId, text: &Bytes) -> Result<ChunkLocation, SpoolError> {
        let header = record::header(Kind::Chunk, id, &[], text);
        self.reserve(header.record_bytes())?;
        let at = self.put(&header, &[], text.clone());
        let part =
            ChunkLocation { segment: at.segment, offset: at.offset, size: header.text_bytes };
        self.shared.index.lock().segments.add_draft(part.record());
        Ok(part)
    }

    /// Discards the chunks of an uncommitted message.
    pub(super) fn abandon_draft(&mut self, id: EntryId) {
        if let Some(parts) = self.drafts.remove(&id) {
            discard_draft(&mut self.shared.index.lock(), &parts);
        }
    }
}
