//! Splits a message header into its fields (RFC 5322 section 2.2).

/// A header field, exactly as it was received.
#[derive(Debug, Clone, Copy)]
pub(super) struct Field<'a> {
    /// The bytes before the colon. In an obsolete syntax, the name may end in white space.
    pub(super) name: &'a [u8],
    /// The bytes after the colon, including any folding and the final CRLF.
    pub(super) value: &'a [u8],
}

impl Field<'_> {
    pub(super) fn is(&self, name: &str) -> bool {
        self.name.trim_ascii_end().eq_ignore_ascii_case(name.as_bytes())
    }
}

/// Returns the fields of `header` from top to bottom.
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
