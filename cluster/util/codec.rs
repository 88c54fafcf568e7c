//! The binary envelope of everything that the cluster stores or sends, with a checksum over its
//! content.
//!
//! ```text
//! magic "mxfl" | format u8 | kind u8 | version u16 | length u32 | crc-32 u32 | body
//! ```
//!
//! Numbers are big-endian; the CRC covers the fields before it and the body. The body is bincode.
//! `version` is the cluster version that the body needs (`since.rs`). Magic, length and CRC have
//! the same position in every format, to distinguish data of a newer version from damaged data.
//!
//! **Invariant:** only this file uses bincode, and it decodes with a limit: without one, nine bytes
//! that claim a length of 2^40 abort the process. The limit admits all that can be encoded. A body
//! must be consumed to its last byte.

use bincode::config::Configuration;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::since::{CLUSTER_VERSION, in_oldest_layout, with_layout};

/// The size of an envelope's header, which precedes the body.
pub const HEAD_BYTES: usize = 16;
/// The maximum size of an envelope's body. The largest bodies are appends of many log entries.
pub const BODY_BYTES_MAX: usize = 4 << 20;
/// The maximum body size of a snapshot part. Tables are split into far smaller parts, but a single
/// row is never split.
const PART_BYTES_MAX: usize = 128 << 20;
/// The largest factor by which data grows when it is decoded. bincode's limit counts decoded bytes,
/// and one byte may be decoded to a `u128`.
const EXPANSION_MAX: usize = size_of::<u128>();

const MAGIC: [u8; 4] = *b"mxfl";
const FORMAT: u8 = 2;
const CRC_OFFSET: usize = 12;

const CONFIG: Configuration = bincode::config::standard();

/// The type of an envelope's body. The numbers are part of the stored format, so never reuse one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The body is a Raft log entry.
    Entry = 1,
    /// The body is metadata of the Raft log: a vote, a log position, or the owner of the log.
    Meta = 2,
    /// The body is a batch of requests that share one log entry.
    Batch = 3,
    /// The body is a call to another node.
    Call = 4,
    Answer = 5,
    /// The body is the first record of a snapshot.
    SnapshotHead = 6,
    /// The body is a part of a snapshot, with rows of one table.
    SnapshotPart = 7,
    /// The body is the last record of a snapshot, with the number and digest of its parts.
    SnapshotTail = 8,
    /// The body is a request to join the fleet, without its token.
    Join = 9,
    /// The body is a compressed batch of requests.
    PackedBatch = 10,
    /// The body is the greeting at the start of a connection.
    Hello = 11,
    /// The body is the number of the table whose parts follow in a snapshot.
    SnapshotTable = 12,
}

impl Kind {
    const ALL: [Self; 12] = [
        Self::Entry,
        Self::Meta,
        Self::Batch,
        Self::Call,
        Self::Answer,
        Self::SnapshotHead,
        Self::SnapshotPart,
        Self::SnapshotTail,
        Self::Join,
        Self::PackedBatch,
        Self::Hello,
        Self::SnapshotTable,
    ];

    const fn number(self) -> u8 {
        self as u8
    }

    fn bytes_max(self) -> usize {
        if self == Self::SnapshotPart { PART_BYTES_MAX } else { BODY_BYTES_MAX }
    }
}

/// The reason why an envelope cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("it is cut short")]
    Short,
    #[error("it is not an mxfleet record")]
    Magic,
    #[error("it has format {0}, this program reads format {FORMAT}")]
    Format(u8),
    #[error("it needs cluster version {0}, this program supports {CLUSTER_VERSION}")]
    Version(u16),
    #[error("it is a record of kind {0} where another was expected")]
    Kind(u8),
    #[error("its length is wrong")]
    Length,
    #[error("its checksum does not match")]
    Checksum,
    #[error("this program cannot read its content: {0}")]
    Body(String),
    #[error("there is data after its content")]
    Trailing,
    #[error("it is too large for a record of its kind")]
    TooLarge,
}

impl CodecError {
    /// Returns whether the data is intact, but was written by a newer version.
    pub fn is_newer(&self) -> bool {
        match self {
            Self::Format(format) => *format > FORMAT,
            Self::Version(_) | Self::Body(_) | Self::Trailing => true,
            _ => false,
        }
    }

    /// Converts this error to an I/O error whose message names `place`, the location of the bytes.
    pub fn at(self, place: impl Into<String>) -> std::io::Error {
        let placed = LocatedError { place: place.into(), error: self };
        std::io::Error::new(std::io::ErrorKind::InvalidData, placed)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{place}: {error}")]
struct LocatedError {
    place: String,
    error: CodecError,
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Returns whether `error` means that a newer version wrote the data.
pub fn is_newer(error: &std::io::Error) -> bool {
    let Some(inner) = error.get_ref() else { return false };
    let placed = inner.downcast_ref::<LocatedError>().map(|placed| &placed.error);
    placed.or_else(|| inner.downcast_ref::<CodecError>()).is_some_and(CodecError::is_newer)
}

/// Serializes `value` and wraps it in an envelope of type `kind`.
///
/// # Errors
///
/// Fails if the body is too large for its kind, or if serde cannot encode the value.
pub fn encode<T: Serialize>(kind: Kind, value: &T) -> Result<Vec<u8>, CodecError> {
    let (bytes, version) = in_oldest_layout(|| {
        let mut bytes = Vec::with_capacity(256);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&[FORMAT, kind.number(), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        bincode::serde::encode_into_std_write(value, &mut bytes, CONFIG).map(|_| bytes)
    });
    let mut bytes = bytes.map_err(|error| CodecError::Body(error.to_string()))?;
    let length = bytes.len() - HEAD_BYTES;
    if length > kind.bytes_max() {
        return Err(CodecError::TooLarge);
    }
    let length = u32::try_from(length).map_err(|_| CodecError::TooLarge)?;
    let (head, body) = bytes.split_at_mut(HEAD_BYTES);
    head[6..8].copy_from_slice(&version.to_be_bytes());
    head[8..CRC_OFFSET].copy_from_slice(&length.to_be_bytes());
    let crc = checksum(&head[..CRC_OFFSET], body);
    head[CRC_OFFSET..].copy_from_slice(&crc.to_be_bytes());
    Ok(bytes)
}

/// Compresses an envelope with LZ4 and wraps it in another of type `kind`. Large envelopes have
/// much repeated text, and all nodes store and read them.
///
/// # Errors
///
/// Fails if the compressed envelope is too large for its kind.
pub fn pack(kind: Kind, envelope: &[u8]) -> Result<Vec<u8>, CodecError> {
    encode(kind, &Bytes::from(lz4_flex::block::compress_prepend_size(envelope)))
}

/// Returns the envelope that [`pack`] compressed. Memory use is bounded by the maximum size of an
/// envelope.
///
/// # Errors
///
/// Fails as [`decode`] does, or if the content is not an envelope compressed with LZ4.
pub fn unpack(kind: Kind, bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    let packed: Bytes = decode(kind, bytes)?;
    let body = |error: lz4_flex::block::DecompressError| CodecError::Body(error.to_string());
    let (size, packed) = lz4_flex::block::uncompressed_size(&packed).map_err(body)?;
    if size > HEAD_BYTES + BODY_BYTES_MAX {
        return Err(CodecError::TooLarge);
    }
    lz4_flex::block::decompress(packed, size).map_err(body)
}

/// Returns whether the header of an envelope names `kind`. Only [`decode`] verifies the header.
pub fn has_kind(kind: Kind, bytes: &[u8]) -> bool {
    bytes.get(5) == Some(&kind.number())
}

/// Returns the number of bytes that [`encode`] would produce for `value`.
///
/// # Errors
///
/// Fails if serde cannot encode the value.
pub fn size<T: Serialize>(value: &T) -> Result<usize, CodecError> {
    measure(value).0.map(|size| HEAD_BYTES + size)
}

/// Returns the cluster version that the fields and variants in `value` need, or 0 if none of them
/// is new.
pub fn version_needed<T: Serialize>(value: &T) -> u16 {
    measure(value).1
}

fn measure<T: Serialize>(value: &T) -> (Result<usize, CodecError>, u16) {
    in_oldest_layout(|| {
        let size = bincode::serde::encode_into_std_write(value, &mut std::io::sink(), CONFIG);
        size.map_err(|error| CodecError::Body(error.to_string()))
    })
}

/// Wraps arbitrary bytes in a valid envelope, truncating them to the maximum size of a body.
#[cfg(any(test, feature = "testing"))]
pub fn seal(kind: Kind, body: &[u8]) -> Vec<u8> {
    sealed(FORMAT, kind, body)
}

#[cfg(any(test, feature = "testing"))]
fn sealed(format: u8, kind: Kind, body: &[u8]) -> Vec<u8> {
    let body = body.get(..body.len().min(BODY_BYTES_MAX)).unwrap_or_default();
    let mut bytes = [&MAGIC[..], &[format, kind.number(), 0, 0]].concat();
    bytes.extend_from_slice(&u32::try_from(body.len()).unwrap_or(0).to_be_bytes());
    let crc = checksum(&bytes, body);
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// Verifies and decodes the envelope in `bytes`, which must contain nothing else.
///
/// # Errors
///
/// Fails if the envelope is damaged, has another kind, or was written by a newer version.
pub fn decode<T: DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Result<T, CodecError> {
    decode_within::<T, { BODY_BYTES_MAX * EXPANSION_MAX }>(kind, bytes)
}

/// Decodes a part of a snapshot, like [`decode`] but with a higher size limit.
///
/// # Errors
///
/// Fails as [`decode`] does.
pub fn decode_part<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_within::<T, { PART_BYTES_MAX * EXPANSION_MAX }>(Kind::SnapshotPart, bytes)
}

fn decode_within<T: DeserializeOwned, const LIMIT: usize>(
    kind: Kind,
    bytes: &[u8],
) -> Result<T, CodecError> {
    let (head, body) = bytes.split_first_chunk::<HEAD_BYTES>().ok_or(CodecError::Short)?;
    let length = read_length(head)?;
    if length != body.len() {
        return Err(if length > body.len() { CodecError::Short } else { CodecError::Length });
    }
    let crc = u32::from_be_bytes([head[12], head[13], head[14], head[15]]);
    if crc != checksum(&head[..CRC_OFFSET], body) {
        return Err(CodecError::Checksum);
    }
    let (found, _) = read_head(head)?;
    if found != kind {
        return Err(CodecError::Kind(found.number()));
    }
    let version = u16::from_be_bytes([head[6], head[7]]);
    if version > CLUSTER_VERSION {
        return Err(CodecError::Version(version));
    }
    let config = CONFIG.with_limit::<LIMIT>();
    let decoded = with_layout(version, || bincode::serde::decode_from_slice::<T, _>(body, config));
    let (value, consumed) = decoded.map_err(|error| CodecError::Body(error.to_string()))?;
    if consumed != body.len() {
        return Err(CodecError::Trailing);
    }
    Ok(value)
}

/// Parses the kind and the body length from a header, for readers of streams. [`decode`] verifies
/// the checksum.
///
/// # Errors
///
/// Fails if the magic, the format or the kind is unknown, or if the length exceeds the limit.
pub fn read_head(head: &[u8; HEAD_BYTES]) -> Result<(Kind, usize), CodecError> {
    let length = read_length(head)?;
    if head[4] != FORMAT {
        return Err(CodecError::Format(head[4]));
    }
    let kind = Kind::ALL.into_iter().find(|kind| kind.number() == head[5]);
    let kind = kind.ok_or(CodecError::Kind(head[5]))?;
    if length > kind.bytes_max() {
        return Err(CodecError::TooLarge);
    }
    Ok((kind, length))
}

fn read_length(head: &[u8; HEAD_BYTES]) -> Result<usize, CodecError> {
    if head[..4] != MAGIC {
        return Err(CodecError::Magic);
    }
    let length = u32::from_be_bytes([head[8], head[9], head[10], head[11]]);
    usize::try_from(length).map_err(|_| CodecError::TooLarge)
}

fn checksum(head: &[u8], body: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(head);
    crc.update(body);
    crc.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Vec<u8> {
        encode(Kind::Meta, &("mx1".to_owned(), 7_u64, Some(true))).unwrap()
    }

    fn read(bytes: &[u8]) -> Result<(String, u64, Option<bool>), CodecError> {
        decode(Kind::Meta, bytes)
    }

    #[test]
    fn an_encoded_value_is_decoded() {
        assert_eq!(read(&sample()), Ok(("mx1".to_owned(), 7, Some(true))));
    }

    #[test]
    fn the_largest_body_of_the_shortest_values_is_decoded() {
        let values = vec![0_u128; BODY_BYTES_MAX - 5];
        let bytes = encode(Kind::Batch, &values).unwrap();
        assert_eq!(bytes.len(), HEAD_BYTES + BODY_BYTES_MAX);
        assert!(decode(Kind::Batch, &bytes) == Ok(values));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let good = sample();
        for at in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[at] ^= 1 << bit;
                assert!(read(&bad).is_err(), "byte {at} bit {bit}");
            }
        }
    }

    #[test]
    fn missing_and_trailing_bytes_are_detected() {
        let good = sample();
        for end in 0..good.len() {
            assert!(read(&good[..end]).is_err(), "cut at {end}");
        }
        let mut longer = good;
        longer.push(0);
        assert_eq!(read(&longer), Err(CodecError::Length));
    }

    #[test]
    fn a_forged_length_allocates_no_memory() {
        let body = [253, 0, 0, 0, 0, 0, 1, 0, 0];
        let bytes = seal(Kind::Meta, &body);
        assert!(matches!(decode::<Vec<u64>>(Kind::Meta, &bytes), Err(CodecError::Body(_))));
        assert!(matches!(decode::<String>(Kind::Meta, &bytes), Err(CodecError::Body(_))));
    }

    #[test]
    fn compression_is_reversible_and_its_memory_is_bounded() {
        let envelope = encode(Kind::Batch, &"550 5.1.1 User unknown ".repeat(1000)).unwrap();
        let packed = pack(Kind::PackedBatch, &envelope).unwrap();
        assert!(has_kind(Kind::PackedBatch, &packed) && !has_kind(Kind::Batch, &packed));
        assert!(packed.len() * 10 < envelope.len());
        assert_eq!(unpack(Kind::PackedBatch, &packed), Ok(envelope));
        let unpack_forged = |claimed: u32, data: &[u8]| {
            let body = Bytes::from([&claimed.to_le_bytes()[..], data].concat());
            unpack(Kind::PackedBatch, &encode(Kind::PackedBatch, &body).unwrap())
        };
        // The library itself refuses a size of more than 255 times the compressed data.
        assert!(unpack_forged(u32::MAX, &[0x10, 7]).is_err());
        assert_eq!(unpack_forged(1 << 24, &vec![0; 1 << 17]), Err(CodecError::TooLarge));
        let empty = encode(Kind::PackedBatch, &Bytes::default()).unwrap();
        assert!(unpack(Kind::PackedBatch, &empty).is_err());
    }

    #[test]
    fn another_kind_is_refused() {
        assert_eq!(decode::<u64>(Kind::Call, &sample()), Err(CodecError::Kind(2)));
    }

    #[test]
    fn data_of_a_newer_version_is_distinguished_from_damage() {
        let newer = |bytes: &[u8]| {
            let error = decode::<Option<u8>>(Kind::Meta, bytes).unwrap_err();
            let (one, other) = (is_newer(&error.clone().at("entry 7")), is_newer(&error.into()));
            assert_eq!(one, other);
            one
        };
        assert!(newer(&sealed(FORMAT + 1, Kind::Meta, &[0])));
        assert!(newer(&seal(Kind::Meta, &[9])), "an unknown variant");
        assert!(newer(&seal(Kind::Meta, &[0, 0])), "an unknown field");
        assert!(!newer(&sealed(FORMAT - 1, Kind::Meta, &[0])));
        for damaged in [&[1, 7][..], &[0]] {
            let good = seal(Kind::Meta, damaged);
            for at in 0..good.len() {
                let mut bad = good.clone();
                bad[at] ^= 4;
                assert!(!newer(&bad), "byte {at}");
                assert!(!newer(&good[..at]), "cut at {at}");
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(0_u8.., 0..200)) {
            let _ = read(&bytes);
        }
    }
}
