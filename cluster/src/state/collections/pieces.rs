//! Rows grouped for snapshots.

use serde::Serialize;

use crate::codec;

/// A piece ends with the row that reaches this size, so writing and reading need little memory.
const PIECE_BYTES: usize = 256 << 10;

/// Cut the rows of a table into pieces by their encoded size.
pub(crate) fn in_pieces<T: Serialize>(
    mut rows: impl Iterator<Item = T>,
) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let (mut piece, mut bytes) = (Vec::new(), 0);
        while bytes < PIECE_BYTES
            && let Some(row) = rows.next()
        {
            // The writer of the piece reports a row that cannot be encoded.
            bytes += codec::size(&row).unwrap_or(PIECE_BYTES);
            piece.push(row);
        }
        (!piece.is_empty()).then_some(piece)
    })
}
