//! Reads a segment around its bad sectors, so that they do not keep the node from starting.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;

use crate::fs::SpoolFile;
use crate::scan::ReadAt;

/// The kernel reads whole pages, so a bad sector affects this many bytes.
const SECTOR_BYTES: usize = 4096;
/// With more bad sectors in one segment, the disk has failed as a whole. A disk may try for seconds
/// to read each of them.
const BAD_SECTORS_MAX: usize = 64;

/// A file whose bad sectors read as zeros, so that their records fail their checksums.
pub(super) struct Salvage<'a> {
    file: &'a dyn SpoolFile,
    bad_sectors: RefCell<BTreeSet<u64>>,
}

impl<'a> Salvage<'a> {
    pub(super) fn new(file: &'a dyn SpoolFile) -> Self {
        Self { file, bad_sectors: RefCell::default() }
    }

    pub(super) fn has_bad_sectors(&self) -> bool {
        !self.bad_sectors.borrow().is_empty()
    }
}

impl ReadAt for &Salvage<'_> {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        if let Ok(filled) = self.file.read_at(offset, buffer) {
            return Ok(filled);
        }
        let (mut filled, mut bad_sectors) = (0, self.bad_sectors.borrow_mut());
        while filled < buffer.len() {
            let at = offset + filled as u64;
            let size = SECTOR_BYTES - usize::try_from(at % SECTOR_BYTES as u64).unwrap_or(0);
            let end = buffer.len().min(filled + size);
            match self.file.read_at(at, &mut buffer[filled..end]) {
                Ok(count) if filled + count < end => return Ok(filled + count),
                Ok(_) => {}
                Err(error) if bad_sectors.len() >= BAD_SECTORS_MAX => return Err(error),
                Err(_) => {
                    bad_sectors.insert(at / SECTOR_BYTES as u64);
                    buffer[filled..end].fill(0);
                }
            }
            filled = end;
        }
        Ok(filled)
    }
}
