//! Child processes that end with their test.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{SOON, eventually};

/// A running program, killed on drop. Its output goes to a file.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Start a command whose output is appended to `log`.
    ///
    /// On a machine that has `setpriv`, the kernel kills it when the thread that started it ends,
    /// so nothing is left behind even if the test program itself is killed.
    pub fn start(words: &[String], log: &Path) -> Self {
        let out = File::options().create(true).append(true).open(log).unwrap();
        let prefix = ["/usr/bin/setpriv", "--pdeathsig", "KILL", "--"].map(str::to_owned);
        let words = if Path::new(&prefix[0]).exists() { &[&prefix, words].concat() } else { words };
        let child = Command::new(&words[0])
            .args(&words[1..])
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap_or_else(|error| panic!("{words:?}: {error}: run `tests/run tools`"));
        Self { child, log: log.to_owned() }
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Send a signal by name. `STOP` returns when no thread runs any more: on a busy machine, some
    /// go on until the one that takes the signal is scheduled.
    pub fn signal(&self, name: &str) {
        // The shell's own command, since a minimal system has no other.
        output("/bin/sh", &["-c", &format!("kill -s {name} {}", self.id())]);
        if name == "STOP" {
            eventually("the process stops", SOON, || !self.has_active_thread());
        }
    }

    fn has_active_thread(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.id())).unwrap().flatten();
        threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok()).any(
            |stat| stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with(['R', 'S'])),
        )
    }

    /// Kill the process and wait for its end.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Wait until the process ends.
    pub fn wait(&mut self) -> ExitStatus {
        eventually("the end of a process", SOON, || !self.is_running());
        self.child.wait().unwrap()
    }

    /// Its output so far.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Its resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.status_kib("VmRSS:") * 1024
    }

    /// Its peak resident memory in bytes.
    pub fn peak_bytes(&self) -> u64 {
        self.status_kib("VmHWM:") * 1024
    }

    /// Its CPU time in clock ticks (100 per second on Linux).
    pub fn cpu_ticks(&self) -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.id())).unwrap();
        let after_name = stat.rsplit_once(')').unwrap().1;
        let fields: Vec<&str> = after_name.split_whitespace().collect();
        fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
    }

    fn status_kib(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with(field)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let words = self.output();
            let lines: Vec<&str> = words.lines().collect();
            let tail = &lines[lines.len().saturating_sub(40)..];
            eprintln!("--- {} ends with:\n{}", self.log.display(), tail.join("\n"));
        }
    }
}

/// Run a command that must succeed, and return its standard output.
pub fn output(program: &str, arguments: &[&str]) -> String {
    let done = attempt(program, arguments);
    assert!(
        done.status.success(),
        "{program} {arguments:?}: {}\n{}{}",
        done.status,
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr)
    );
    String::from_utf8_lossy(&done.stdout).into_owned()
}

/// Run a command that may fail.
pub fn attempt(program: &str, arguments: &[&str]) -> Output {
    Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("{program}: {error}: run `tests/run tools`"))
}

/// Run a command that may fail, with `input` on its standard input.
pub fn attempt_with(words: &[String], input: &str) -> Output {
    let mut child = Command::new(&words[0])
        .args(&words[1..])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{words:?}: {error}: run `tests/run tools`"));
    // A program may close its standard input early.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

/// Allow this process as many open files as an ordinary user may ask for.
pub fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
}

/// The standard error of a command.
pub fn stderr(done: &Output) -> String {
    String::from_utf8_lossy(&done.stderr).into_owned()
}

/// The prefix of a command that injects a fault into some of its system calls, such as
/// `error=EIO:when=3` (counted per thread). With `-D`, `strace` is not the parent of the command.
pub fn with_fault(calls: &str, fault: &str) -> Vec<String> {
    let (trace, inject) = (format!("trace={calls}"), format!("inject={calls}:{fault}"));
    let words = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", &trace, "-e", &inject];
    words.map(str::to_owned).to_vec()
}

/// The prefix of a command that shifts its wall clock, for example by `+10d`. The monotonic clock
/// is unchanged. The command `faketime` would remain as the parent and catch our signals.
pub fn with_clock_shifted_by(by: &str) -> Vec<String> {
    let library = "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1";
    let words = ["env", library, &format!("FAKETIME={by}"), "FAKETIME_DONT_FAKE_MONOTONIC=1"];
    words.map(str::to_owned).to_vec()
}

/// The prefix of a command whose wall clock is shifted by what `file` contains at any moment.
pub fn with_clock_in(file: &Path) -> Vec<String> {
    let mut words = with_clock_shifted_by("");
    words.retain(|word| word != "FAKETIME=");
    words.push(format!("FAKETIME_TIMESTAMP_FILE={}", file.display()));
    words.push("FAKETIME_CACHE_DURATION=1".to_owned());
    words
}
