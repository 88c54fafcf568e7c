//! Targets that hang, fail or disappear.

use std::sync::atomic::AtomicUsize;

use super::*;

const SOON: Duration = Duration::from_secs(20);

fn start(target: Target, lines_max: usize) -> LineWriter {
    LineWriter::start("the log", target, lines_max, || {}).unwrap()
}

fn stream(stream: impl Write + Send + 'static) -> Target {
    Target::Stream(Box::new(stream))
}

fn text_of(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn a_new_target_gets_all_later_lines() {
    let dir = tempfile::tempdir().unwrap();
    let (path, moved) = (dir.path().join("log"), dir.path().join("log.1"));
    let writer = start(Target::File(path.clone()), 100);
    writer.send("one\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
    std::fs::rename(&path, &moved).unwrap();
    writer.send("two\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
    writer.set_target(Target::File(path.clone()));
    writer.send("three\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
    assert_eq!((text_of(&moved).as_str(), text_of(&path).as_str()), ("one\ntwo\n", "three\n"));
}

#[test]
fn a_deleted_file_is_created_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let writer = start(Target::File(path.clone()), 100);
    writer.send("one\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
    std::fs::remove_file(&path).unwrap();
    let since = Instant::now();
    while !path.exists() && since.elapsed() < SOON {
        writer.send("two\n".to_owned());
        assert_eq!(writer.flush(SOON), 0);
    }
    assert!(text_of(&path).starts_with("two\n"));
}

#[test]
fn a_file_that_cannot_be_opened_is_tried_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("missing/log");
    let writer = start(Target::File(path.clone()), 100);
    writer.send("one\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
    assert_eq!(writer.shared.lost.load(Ordering::Relaxed), 1);
    std::fs::create_dir(dir.path().join("missing")).unwrap();
    let since = Instant::now();
    while !path.exists() && since.elapsed() < SOON {
        writer.send("two\n".to_owned());
        assert_eq!(writer.flush(SOON), 0);
    }
    assert_eq!((text_of(&path).as_str(), writer.shared.lost.load(Ordering::Relaxed)), ("two\n", 0));
}

/// Accepts only some bytes of each write until there is space again.
#[derive(Clone, Default)]
struct Disk {
    free: Arc<AtomicUsize>,
    text: Arc<Mutex<Vec<u8>>>,
}

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let size = bytes.len().min(self.free.load(Ordering::Relaxed));
        if size == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.free.fetch_sub(size, Ordering::Relaxed);
        self.text.lock().extend_from_slice(&bytes[..size]);
        Ok(size)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_full_disk_loses_lines_and_never_joins_two() {
    let disk = Disk::default();
    disk.free.store(6, Ordering::Relaxed);
    let writer = start(stream(disk.clone()), 100);
    writer.send("one\ntwo\n".to_owned());
    writer.send("three\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
    assert_eq!(writer.shared.lost.load(Ordering::Relaxed), 2);
    disk.free.store(100, Ordering::Relaxed);
    writer.send("four\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
    assert_eq!(String::from_utf8(disk.text.lock().clone()).unwrap(), "one\ntw\nfour\n");
    assert_eq!(writer.shared.lost.load(Ordering::Relaxed), 0);
}

/// Reports each write, and then hangs until it may continue.
struct Hangs(mpsc::Sender<()>, Receiver<()>);

impl Write for Hangs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.0.send(());
        let _ = self.1.recv();
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_hanging_target_drops_lines_without_blocking() {
    let (go, wait) = mpsc::channel();
    let writer = start(stream(Hangs(mpsc::channel().0, wait)), 10);
    for _ in 0..1000 {
        writer.send("line\n".to_owned());
    }
    let (sent, lost) = (&writer.shared.sent, &writer.shared.lost);
    assert_eq!(sent.load(Ordering::Relaxed) + lost.load(Ordering::Relaxed), 1000);
    let left = writer.flush(Duration::from_millis(50));
    assert!(left > 0 && left == sent.load(Ordering::Relaxed), "{left} are left");
    // The target works again: all waiting and new lines are written.
    drop(go);
    assert_eq!(writer.flush(SOON), 0);
    writer.send("line\n".to_owned());
    assert_eq!(writer.flush(SOON), 0);
}

#[test]
fn a_flood_of_rejections_leaves_room_for_messages() {
    let ((writes, hangs), (go, wait)) = (mpsc::channel(), mpsc::channel());
    let writer = start(stream(Hangs(writes, wait)), 100);
    writer.send("line\n".to_owned());
    hangs.recv_timeout(SOON).unwrap();
    for _ in 0..1000 {
        writer.send_rejection(|| "rejected\n".to_owned());
    }
    assert_eq!(writer.shared.sent.load(Ordering::Relaxed), 1 + 50);
    assert_eq!(writer.shared.lost.load(Ordering::Relaxed), 950);
    for _ in 0..50 {
        writer.send("line\n".to_owned());
    }
    assert_eq!(writer.shared.lost.load(Ordering::Relaxed), 950);
    drop(go);
    assert_eq!(writer.flush(SOON), 0);
    assert_eq!(writer.shared.rejections.load(Ordering::Relaxed), 0);
}

#[test]
fn a_fifo_without_a_reader_is_opened_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("fifo");
    rustix::fs::mknodat(
        rustix::fs::CWD,
        &path,
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR,
        0,
    )
    .unwrap();
    let mut target = open(&path).unwrap();
    target.write_all(b"line\n").unwrap();
}

#[test]
fn rejections_and_then_all_lines_leave_the_disk_to_the_spool() {
    let dir = tempfile::tempdir().unwrap();
    let disk = rustix::fs::statvfs(dir.path()).unwrap();
    let free = disk.f_bavail * disk.f_frsize;
    for (reserve, expected) in [(0, "mail\njunk\n"), (free / 10 * 7, "mail\n"), (free * 2, "")] {
        let path = dir.path().join(reserve.to_string());
        let writer = start(Target::File(path.clone()), 100);
        writer.set_disk_reserve(dir.path(), reserve).unwrap();
        writer.send("mail\n".to_owned());
        writer.send_rejection(|| "junk\n".to_owned());
        assert_eq!((writer.flush(SOON), text_of(&path).as_str()), (0, expected));
    }
}
