//! Reads the lines of a log, which may be compressed.

use std::fs::File;
use std::io::{BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

/// The magic bytes of each compression format, with the program that decompresses it. A host with
/// such a log also has the program, and a child process can use another core.
const COMPRESSION_FORMATS: [(&[u8], &str); 4] = [
    (b"\x1f\x8b", "gzip"),
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh", "bzip2"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
];
const MAGIC_BYTES_MAX: u64 = 6;
/// The number of bytes that are used of each log line; the rest is skipped. Syslog already cuts
/// lines at 8 KiB.
const LINE_BYTES_MAX: u64 = 64 << 10;
const BUFFER_BYTES: usize = 256 << 10;

/// Calls `visit` for each line of the log at `path`, decompressing it if necessary. The path `-`
/// means standard input.
pub(super) fn each_line(
    path: &Path,
    visit: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let cannot_read = || format!("cannot read {}", path.display());
    let mut file: Box<dyn Read + Send> = match path == Path::new("-") {
        true => Box::new(std::io::stdin()),
        false => Box::new(File::open(path).with_context(cannot_read)?),
    };
    let mut start = Vec::new();
    file.by_ref().take(MAGIC_BYTES_MAX).read_to_end(&mut start).with_context(cannot_read)?;
    let format = COMPRESSION_FORMATS.iter().find(|(magic, _)| start.starts_with(magic));
    let mut file = Cursor::new(start).chain(file);
    let Some((_, program)) = format else { return lines(file, path, visit) };
    let mut child = Command::new(program)
        .arg("-dc")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {program}, which {} needs", path.display()))?;
    let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
    let feeder = std::thread::spawn(move || std::io::copy(&mut file, &mut stdin));
    // If reading fails here, the decompressor exits by itself when it finds its output pipe closed.
    lines(stdout, path, visit)?;
    if !child.wait().with_context(cannot_read)?.success() {
        bail!("{program} cannot decompress all of {}", path.display());
    }
    match feeder.join() {
        Ok(copied) => copied.map(drop).with_context(cannot_read),
        Err(_) => bail!(cannot_read()),
    }
}

fn lines(
    reader: impl Read,
    path: &Path,
    mut visit: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let cannot_read = || format!("cannot read {}", path.display());
    let (mut reader, mut line) = (BufReader::with_capacity(BUFFER_BYTES, reader), Vec::new());
    loop {
        line.clear();
        let read = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        if read.with_context(cannot_read)? == 0 {
            return Ok(());
        }
        if !line.ends_with(b"\n") {
            reader.skip_until(b'\n').with_context(cannot_read)?;
        }
        visit(String::from_utf8_lossy(&line).trim_end())?;
    }
}
