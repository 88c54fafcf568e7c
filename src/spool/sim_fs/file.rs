//! An open file of the simulated file system.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use super::{Change, EIO, Fault, SimFs, error, missing};
use crate::fs::SpoolFile;

pub(super) struct SimFile {
    pub(super) fs: SimFs,
    pub(super) number: u64,
}

impl SpoolFile for SimFile {
    fn write_at(&self, offset: u64, pieces: &[&[u8]]) -> io::Result<()> {
        let bytes = &pieces.concat()[..];
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        match self.fs.call() {
            Ok(mut disk) => {
                disk.written_bytes += bytes.len() as u64;
                let written = disk.change(self.number, Change::Write(offset, bytes.to_vec()));
                if written.is_err() {
                    // A write to a full disk still stores the bytes that fit.
                    let room = disk.capacity.unwrap_or(0).saturating_sub(disk.used());
                    let room = usize::try_from(room).unwrap_or(0).min(bytes.len());
                    drop(disk.change(self.number, Change::Write(offset, bytes[..room].to_vec())));
                }
                written
            }
            Err((mut disk, fault)) => {
                if matches!(fault, Fault::Short(_) | Fault::Stop) {
                    let half = bytes[..bytes.len() / 2].to_vec();
                    disk.change(self.number, Change::Write(offset, half))?;
                }
                Err(error(fault))
            }
        }
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let disk = self.fs.plain_call()?;
        let file = disk.files.get(&self.number).ok_or_else(missing)?;
        let rest = usize::try_from(offset).ok().and_then(|offset| file.now.get(offset..));
        let rest = rest.unwrap_or_default();
        let size = rest.len().min(buffer.len());
        let is_hit = |(bad, bytes): &(PathBuf, Range<u64>)| {
            let mut names = disk.names.iter().filter(|(_, number)| **number == self.number);
            offset.max(bytes.start) < bytes.end.min(offset + size as u64)
                && names.any(|(name, _)| name.starts_with(bad))
        };
        if disk.unreadable.iter().any(is_hit) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        buffer[..size].copy_from_slice(&rest[..size]);
        Ok(size)
    }

    fn sync_data(&self) -> io::Result<()> {
        let (mut disk, fault) = match self.fs.call() {
            Ok(disk) => {
                let fault = disk.sync_error.map(Fault::Errno);
                (disk, fault)
            }
            Err((disk, fault)) => (disk, Some(fault)),
        };
        disk.syncs += 1;
        let failed = disk.files.get(&self.number).is_some_and(|file| file.sync_failed);
        disk.vain_syncs += u64::from(failed);
        let file = disk.files.get_mut(&self.number).ok_or_else(missing)?;
        if let Some(fault) = fault {
            file.sync_failed = true;
            // After a failed sync, the kernel treats the dirty pages as clean.
            file.hopeless = file.unsynced.len();
            return Err(error(fault));
        }
        let synced = file.unsynced.split_off(file.hopeless);
        synced.iter().for_each(|change| change.apply(&mut file.durable));
        Ok(())
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        let size = usize::try_from(size).map_err(io::Error::other)?;
        self.fs.plain_call()?.change(self.number, Change::Length(size))
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        let size = usize::try_from(size).map_err(io::Error::other)?;
        let mut disk = self.fs.plain_call()?;
        let length = disk.files.get(&self.number).map_or(0, |file| file.now.len());
        disk.change(self.number, Change::Length(size.max(length)))
    }

    fn bytes(&self) -> io::Result<u64> {
        let disk = self.fs.plain_call()?;
        disk.files.get(&self.number).map(|file| file.now.len() as u64).ok_or_else(missing)
    }
}
