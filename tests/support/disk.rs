//! Small file systems that lose power or fill up.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::process::{attempt, output};
use super::{eventually, scratch};

/// A mounted file system, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    image: String,
    mount_point: String,
    fillers: Vec<PathBuf>,
    _folder: tempfile::TempDir,
}

impl Disk {
    /// An ext4 file system whose power can be cut.
    pub fn ext4(mebibytes: usize) -> Self {
        let disk = Self::unmounted();
        output("truncate", &["-s", &format!("{mebibytes}m"), &disk.image]);
        output("mkfs.ext4", &["-q", "-m", "0", &disk.image]);
        disk.mount();
        disk
    }

    /// An ext4 file system with a limited number of inodes.
    pub fn ext4_for(files: usize, mebibytes: usize) -> Self {
        let disk = Self::unmounted();
        output("truncate", &["-s", &format!("{mebibytes}m"), &disk.image]);
        output("mkfs.ext4", &["-q", "-m", "0", "-N", &files.to_string(), &disk.image]);
        disk.mount();
        disk
    }

    /// A file system in memory with this size.
    pub fn memory(mebibytes: usize) -> Self {
        let disk = Self::unmounted();
        let options = format!("size={mebibytes}m");
        output("mount", &["-t", "tmpfs", "-o", &options, "tmpfs", &disk.mount_point]);
        disk
    }

    fn unmounted() -> Self {
        let folder = scratch();
        let within = |name: &str| folder.path().join(name).display().to_string();
        let (image, mount_point) = (within("image"), within("mnt"));
        std::fs::create_dir(&mount_point).unwrap();
        Self { image, mount_point, fillers: Vec::new(), _folder: folder }
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        Path::new(&self.mount_point)
    }

    /// Cut the power, so that all unsynced data is lost. Returns the time before the cut: a sync
    /// that returns during the cut may not have reached the disk.
    pub fn cut_power(&self) -> Instant {
        // EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: the journal is not flushed either.
        let snippet = "import fcntl, os, struct, sys\n\
            fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, struct.pack('I', 2))";
        let before = Instant::now();
        output("/usr/bin/python3", &["-c", snippet, &self.mount_point]);
        before
    }

    /// Mount again after `cut_power`. No process may use the file system.
    pub fn power_on(&self) {
        // The process of the local store ends a moment after its node.
        let is_unmounted = || attempt("umount", &[&self.mount_point]).status.success();
        eventually("the disk is not busy", Duration::from_secs(30), is_unmounted);
        self.mount();
    }

    /// Let every write hang until the result is dropped.
    pub fn freeze(&self) -> Frozen<'_> {
        output("fsfreeze", &["--freeze", &self.mount_point]);
        Frozen(self)
    }

    /// Use all free space.
    pub fn fill(&mut self) {
        // The second file fills the last pages.
        for block in ["1M", "4k"] {
            let file = self.path().join(format!("filler{}", self.fillers.len()));
            let to = format!("of={}", file.display());
            attempt("dd", &["if=/dev/zero", &to, &format!("bs={block}")]);
            self.fillers.push(file);
        }
    }

    /// Use all free inodes.
    pub fn fill_with_files(&mut self) {
        loop {
            let file = self.path().join(format!("filler{}", self.fillers.len()));
            if std::fs::write(&file, "").is_err() {
                return;
            }
            self.fillers.push(file);
        }
    }

    /// Delete the files that fill the disk.
    pub fn free(&mut self) {
        for file in self.fillers.drain(..) {
            let _ = std::fs::remove_file(file);
        }
    }

    fn mount(&self) {
        // `mount -o loop` reuses a device that another mount namespace may still have mounted.
        let device = output("losetup", &["--find", "--show", &self.image]);
        output("mount", &[device.trim(), &self.mount_point]);
        output("losetup", &["--detach", device.trim()]); // once it is unmounted
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        attempt("umount", &["-l", &self.mount_point]);
    }
}

/// Thaws a disk on drop. Until then, a process that writes to it cannot even be killed.
#[derive(Debug)]
pub struct Frozen<'a>(&'a Disk);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        attempt("fsfreeze", &["--unfreeze", &self.0.mount_point]);
    }
}
