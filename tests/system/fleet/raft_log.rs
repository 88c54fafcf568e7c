//! The Raft log on a small file system that becomes full.

use std::io::Write as _;

use mxfleet_cluster::check_log_on_a_full_disk;
use tempfile::NamedTempFile;

use crate::support::disk::Disk;

/// A file that uses all space of the disk except `bytes`.
fn fill(disk: &Disk, bytes: u64) -> NamedTempFile {
    let mut filler = NamedTempFile::new_in(disk.path()).unwrap();
    for block in [1 << 20, 4 << 10] {
        while filler.write_all(&vec![1; block]).is_ok() {}
    }
    let file = filler.as_file();
    file.set_len(file.metadata().unwrap().len().saturating_sub(bytes)).unwrap();
    let _ = file.sync_all(); // makes the freed space available
    filler
}

#[tokio::test]
async fn on_a_full_disk_the_log_opens_and_keeps_everything_acknowledged() {
    let disk = Disk::ext4(40);
    check_log_on_a_full_disk(&disk.path().join("raft"), |bytes| fill(&disk, bytes)).await;
}
