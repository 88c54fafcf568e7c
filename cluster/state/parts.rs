//! Splits the replicated state into parts for snapshots and digests, and restores it from them.
//!
//! Each part is an envelope of the codec. A table begins with a part that holds its number. Its
//! lists of rows follow, each in pieces of a limited size and ended by an empty piece. The parts
//! depend only on the state, so equal states have equal parts.

use std::collections::BTreeSet;
use std::io;

use mxfleet_util::codec::{self, CodecError, Kind};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{State, TABLES};

#[cfg(any(test, feature = "testing"))]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

/// The target size of a piece, which ends with the row that reaches it. Small pieces let snapshots
/// be written and read with little memory.
const PIECE_BYTES: usize = 256 << 10;

/// The parts of a snapshot, as they are read.
pub type Parts<'a> = &'a mut dyn Iterator<Item = io::Result<Vec<u8>>>;

/// Why a state is split into parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Snapshot,
    /// Hosts compare digests, so these omit the texts of refusals, whose wording may differ between
    /// versions of mxfleet.
    Digest,
}

/// Takes the rows of a table that is saved.
pub(crate) struct Writer<'a> {
    pub(crate) purpose: Purpose,
    write: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
}

impl Writer<'_> {
    /// Writes one list of rows.
    pub(crate) fn rows(&mut self, rows: impl IntoIterator<Item: Serialize>) -> io::Result<()> {
        for piece in in_pieces(rows.into_iter()).chain([Vec::new()]) {
            (self.write)(codec::encode(Kind::SnapshotPart, &piece)?)?;
        }
        Ok(())
    }
}

/// Supplies the rows of a table that is loaded.
pub(crate) struct Reader<'a> {
    pub(crate) parts: Parts<'a>,
    pub(crate) table: &'static str,
    /// False if the rows are only decoded, and then dropped.
    pub(crate) keeps_rows: bool,
}

impl Reader<'_> {
    /// Reads one list of rows, and passes each to `restore`.
    pub(crate) fn rows<T: DeserializeOwned>(
        &mut self,
        mut restore: impl FnMut(T),
    ) -> io::Result<()> {
        loop {
            // A part that is missing is reported as one that is cut short.
            let part = self.parts.next().transpose()?.unwrap_or_default();
            let piece: Vec<T> = codec::decode_part(&part)
                .map_err(|error| error.at(format!("table {}", self.table)))?;
            if piece.is_empty() {
                return Ok(());
            }
            if self.keeps_rows {
                piece.into_iter().for_each(&mut restore);
            }
        }
    }
}

impl State {
    /// Passes all parts of the state to `write`.
    ///
    /// # Errors
    ///
    /// Fails if `write` fails, or if a row is too large for a part.
    pub fn save(
        &self,
        purpose: Purpose,
        write: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        for table in TABLES.iter().filter(|table| self.has_version(table.since)) {
            write(codec::encode(Kind::SnapshotTable, &table.number)?)?;
            (table.get)(self).save(&mut Writer { purpose, write })?;
        }
        Ok(())
    }

    /// Restores a state from all of its parts.
    ///
    /// # Errors
    ///
    /// Fails if a part cannot be read or decoded, or if a table is unknown, repeated or missing.
    pub fn load(parts: Parts<'_>) -> io::Result<Self> {
        let mut state = read_tables(parts, true)?;
        state.derive_from_tables();
        Ok(state)
    }

    /// Computes what is not saved, once all tables are loaded.
    pub(crate) fn derive_from_tables(&mut self) {
        self.derive_from_settings();
        for domain in self.recipient_lists.domains() {
            self.domains.restore_list(domain, self.recipient_lists.bytes_of(domain));
        }
    }

    /// Decodes all parts without keeping them, because a second state would double the memory.
    ///
    /// # Errors
    ///
    /// Fails as [`Self::load`] does.
    pub fn check_parts(parts: Parts<'_>) -> io::Result<()> {
        read_tables(parts, false).map(drop)
    }
}

fn read_tables(parts: Parts<'_>, keeps_rows: bool) -> io::Result<State> {
    let invalid = |why: String| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    let (mut state, mut found) = (State::default(), BTreeSet::new());
    while let Some(part) = parts.next() {
        let number: u16 = codec::decode(Kind::SnapshotTable, &part?)?;
        let Some(table) = TABLES.iter().find(|table| table.number == number) else {
            // This error marks the data as newer, not as damaged, so that nobody deletes it.
            return Err(CodecError::Body(format!("table {number} is unknown")).into());
        };
        if !found.insert(number) {
            return invalid(format!("table {} is repeated", table.name));
        }
        (table.get_mut)(&mut state).load(&mut Reader { parts, table: table.name, keeps_rows })?;
    }
    for table in TABLES {
        // A version gains tables until the next one begins, so its earlier snapshots lack some.
        let is_required = table.since == 0 || state.has_version(table.since + 1);
        if is_required && !found.contains(&table.number) {
            return invalid(format!("table {} is missing", table.name));
        }
    }
    Ok(state)
}

/// Splits rows into pieces of about `PIECE_BYTES` encoded bytes.
pub(crate) fn in_pieces<T: Serialize>(
    mut rows: impl Iterator<Item = T>,
) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let (mut piece, mut bytes) = (Vec::new(), 0);
        while bytes < PIECE_BYTES
            && let Some(row) = rows.next()
        {
            // An encoding error is ignored here, because it is reported when the piece is written.
            bytes += codec::size(&row).unwrap_or(PIECE_BYTES);
            piece.push(row);
        }
        (!piece.is_empty()).then_some(piece)
    })
}
