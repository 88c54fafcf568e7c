//! Reads numbers and byte strings from untrusted bytes, in little endian.

/// A cursor over the bytes that remain to be decoded. All methods return `None` if too few are
/// left.
#[derive(Debug, Clone, Copy)]
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn bytes(&mut self, size: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(size)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*taken)
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a byte string that is prefixed with its 32-bit length.
    pub(super) fn length_prefixed(&mut self) -> Option<&'a [u8]> {
        let size = self.u32()?;
        self.bytes(usize::try_from(size).ok()?)
    }
}

/// Appends `bytes` prefixed with their length, for [`Input::length_prefixed`].
pub(super) fn put_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&stored_len(bytes.len()).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Converts a length to its stored 32-bit form. All spool data is far below 4 GiB (see
/// `SpoolError::TooLarge`). A larger length saturates, so it is read back as too long for its
/// record, never as shorter.
pub(super) fn stored_len(size: usize) -> u32 {
    u32::try_from(size).unwrap_or(u32::MAX)
}
