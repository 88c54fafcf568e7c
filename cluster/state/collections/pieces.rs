//! Splits the rows of a table into pieces for snapshots.

use mxfleet_util::codec;
use serde::Serialize;

/// The target size of a piece, which ends with the row that reaches it. Small pieces let snapshots
/// be written and read with little memory.
const PIECE_BYTES: usize = 256 << 10;

/// Splits the rows of a table into pieces of about `PIECE_BYTES` encoded bytes.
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
