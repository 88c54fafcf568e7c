//! Reads files that users name on the command line.

use std::io::Read as _;
use std::path::Path;

use anyhow::Context as _;
use mxfleet_base::system::text_file::decode;

/// The size from which a file is refused. That is the configuration of half a million domains, or
/// an export in LDIF for the longest list of recipients.
const FILE_BYTES_MAX: u64 = 128 << 20;

/// Reads a text file. The path `-` means standard input.
pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    read_at_most(path, FILE_BYTES_MAX)
}

/// Reads a text file like [`read`], but fails if the file has `limit` bytes or more.
pub(super) fn read_at_most(path: &Path, limit: u64) -> anyhow::Result<String> {
    let cannot_read = || format!("cannot read {}", path.display());
    let mut bytes = Vec::new();
    match path == Path::new("-") {
        true => std::io::stdin().take(limit).read_to_end(&mut bytes),
        false => {
            std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
        }
    }
    .with_context(cannot_read)?;
    let is_complete = (bytes.len() as u64) < limit;
    anyhow::ensure!(
        is_complete,
        "{}: a file must be smaller than {} MiB",
        cannot_read(),
        limit >> 20
    );
    decode(&bytes).with_context(cannot_read)
}
