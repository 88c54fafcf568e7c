//! The fields of a header (RFC 5322 section 2.2). Pure.

/// A field as it was received.
#[derive(Debug, Clone, Copy)]
pub(super) struct Field<'a> {
    /// What is before the colon. In an old syntax it ends in blanks.
    pub(super) name: &'a [u8],
    /// What follows the colon, with its folding and its CRLF.
    pub(super) value: &'a [u8],
}

impl Field<'_> {
    pub(super) fn is(&self, name: &str) -> bool {
        self.name.trim_ascii_end().eq_ignore_ascii_case(name.as_bytes())
    }
}

/// The fields from top to bottom.
pub(super) fn fields(mut header: &[u8]) -> impl Iterator<Item = Field<'_>> {
    let unfolded = std::iter::from_fn(move || {
        let mut ends = memchr::memchr_iter(b'\n', header).map(|at| at + 1);
        let end = ends.find(|end| !matches!(header.get(*end), Some(b' ' | b'\t')))?;
        header.split_off(..end)
    });
    unfolded.filter_map(|field| {
        let colon = memchr::memchr(b':', field)?;
        Some(Field { name: &field[..colon], value: &field[colon + 1..] })
    })
}
