//! Hosts as the operator's guide expects them: each is a copy of this machine that boots its own
//! systemd in a container, and root can log in from one to another with SSH.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::node::PROGRAM;
use super::process::{Process, attempt, attempt_with, output};
use super::{SOON, eventually, scratch};

/// Runs as long as the host. Its files are in memory, above those of this machine. systemd needs a
/// tree of control groups, which a machine with version 1 has nowhere mounted.
const BOOT: &str = r#"
mount -t tmpfs tmpfs "$HOME_DIR"
cd "$HOME_DIR"
mkdir upper work root cgroup
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
# No service of this machine starts. With auto-update, each installed package takes 5 seconds longer.
rm -rf root/etc/systemd/system/* root/etc/rc?.d/* root/usr/sbin/policy-rc.d root/root/.ssh \
  root/var/lib/man-db/auto-update root/etc/machine-id root/etc/resolv.conf
systemd-id128 new >root/etc/machine-id
touch root/etc/resolv.conf
echo "$NAME" >root/etc/hostname
cp ../hosts root/etc/hosts
install -d -m 700 root/root/.ssh
install -m 600 ../key root/root/.ssh/id_ed25519
install -m 600 ../key.pub root/root/.ssh/authorized_keys
printf 'StrictHostKeyChecking no\nLogLevel ERROR\n' >root/root/.ssh/config
echo 'UsePAM no' >root/etc/ssh/sshd_config.d/test.conf
mount -t cgroup2 cgroup2 cgroup
mkdir "cgroup/$GROUP"
echo $$ >"cgroup/$GROUP/cgroup.procs"
exec unshare --cgroup --pid --fork --kill-child --mount-proc bash -ec '
  umount --quiet --recursive /sys/fs/cgroup || true
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  mount -t tmpfs tmpfs /run
  exec systemd-nspawn --boot --quiet --register=no --keep-unit --console=pipe --directory=root \
    --resolv-conf=off --timezone=off --link-journal=no \
    systemd.unit=basic.target'
"#;

/// Removes the control groups of a host as soon as its processes have ended.
const CLEAN_UP: &str = r#"
mount -t cgroup2 cgroup2 "$1"
for _ in $(seq 100); do find "$1/$2" -depth -type d -delete && break; sleep 0.1; done
"#;

const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Hosts on an isolated network. [`Hosts::outside`] is on it too.
#[derive(Debug)]
pub struct Hosts {
    network: String,
    names: Vec<String>,
    holders: Vec<Process>,
    folder: tempfile::TempDir,
}

impl Hosts {
    /// Create hosts at 192.0.2.1 and following. Outside are 192.0.2.99 and 192.0.2.254.
    pub fn with(names: &[&str]) -> Self {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let network =
            format!("guide{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let owned: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut hosts = Self { network, names: owned, holders: Vec::new(), folder: scratch() };
        let outside = hosts.space("outside");
        ip(&["netns", "add", &outside]);
        let inside = |words: &str| {
            let words: Vec<&str> = words.split(' ').collect();
            ip(&[&["-n", &outside], &words[..]].concat());
        };
        inside("link add bridge type bridge");
        inside("link set bridge up");
        inside("link set lo up");
        inside("addr add 192.0.2.254/24 dev bridge");
        inside("addr add 192.0.2.99/24 dev bridge");
        let line = |(number, name)| format!("192.0.2.{number} {name}\n");
        let lines: String = (1..).zip(&hosts.names).map(line).collect();
        std::fs::write(hosts.folder.path().join("hosts"), lines + "127.0.0.1 localhost\n").unwrap();
        output(
            "ssh-keygen",
            &["-q", "-t", "ed25519", "-N", "", "-f", hosts.key().to_str().unwrap()],
        );
        (0..names.len()).for_each(|number| hosts.add(number));
        for name in names {
            let is_up = || {
                hosts.systemd(name).is_some()
                    && hosts.try_run(name, "systemctl start ssh").status.success()
            };
            eventually("a host that is up", SOON, is_up);
        }
        hosts
    }

    fn add(&mut self, number: usize) {
        let name = self.names[number].clone();
        let (space, outside) = (self.space(&name), self.space("outside"));
        ip(&["netns", "add", &space]);
        let cable = format!("cable{number}");
        let peer = ["peer", "name", "eth0", "netns", &space];
        ip(&[&["-n", &outside, "link", "add", &cable, "type", "veth"], &peer[..]].concat());
        ip(&["-n", &outside, "link", "set", &cable, "master", "bridge", "up"]);
        let address = format!("192.0.2.{}/24", number + 1);
        ip(&["-n", &space, "addr", "add", &address, "dev", "eth0"]);
        ip(&["-n", &space, "link", "set", "eth0", "up"]);
        ip(&["-n", &space, "link", "set", "lo", "up"]);
        let home = self.folder.path().join(&name);
        std::fs::create_dir(&home).unwrap();
        let words = ["ip", "netns", "exec", &space, "env"].map(str::to_owned);
        let mut words = words.to_vec();
        words.push(format!("NAME={name}"));
        words.push(format!("HOME_DIR={}", home.display()));
        words.push(format!("GROUP={space}"));
        words.extend(
            ["unshare", "--mount", "--propagation", "private", "bash", "-ec", BOOT]
                .map(str::to_owned),
        );
        self.holders.push(Process::start(&words, &home.with_extension("log")));
    }

    /// The private key with which root can log in to every host.
    pub fn key(&self) -> PathBuf {
        self.folder.path().join("key")
    }

    /// The process ID of a host's systemd, once it runs.
    fn systemd(&self, host: &str) -> Option<String> {
        let number = self.names.iter().position(|name| name == host).unwrap();
        let child = |name: &str, parent: &str| {
            let found = attempt("pgrep", &["-x", "-P", parent, name]).stdout;
            String::from_utf8(found).unwrap().lines().next().map(str::to_owned)
        };
        child("systemd", &child("systemd-nspawn", &self.holders[number].id().to_string())?)
    }

    fn space(&self, name: &str) -> String {
        format!("{}-{name}", self.network)
    }

    /// The prefix of a command that runs on a host.
    fn inside(&self, host: &str) -> Vec<String> {
        let target = self.systemd(host).unwrap();
        let words = ["nsenter", "--all", "-t", &target, "--", "env", "-i", PATH, "HOME=/root"];
        words.map(str::to_owned).to_vec()
    }

    /// Run a script as root in its home folder. The first failing command ends it.
    pub fn try_run(&self, host: &str, script: &str) -> Output {
        let mut words = self.inside(host);
        let script = format!("cd /root\n{script}");
        // A script that hangs must end, so that the test can report the reason.
        let limit = ["timeout", "--kill-after=5", "120"];
        let shell = ["bash", "-eo", "pipefail", "-c", script.as_str()];
        words.extend(limit.iter().chain(&shell).map(|&word| word.to_owned()));
        attempt_with(&words, "")
    }

    /// Run a script that must succeed, and return its standard output.
    pub fn run(&self, host: &str, script: &str) -> String {
        let done = self.try_run(host, script);
        let out = String::from_utf8_lossy(&done.stdout).into_owned();
        let errors = String::from_utf8_lossy(&done.stderr).into_owned();
        let log = || self.try_run(host, "journalctl -n 30 -o cat").stdout;
        assert!(
            done.status.success(),
            "{host}: {script}\n{out}{errors}\nthe journal:\n{}",
            String::from_utf8_lossy(&log())
        );
        out
    }

    /// The prefix of a command that runs outside the hosts, on their network.
    pub fn outside(&self) -> Vec<String> {
        ["ip", "netns", "exec", &self.space("outside")].map(str::to_owned).to_vec()
    }

    /// Kill the node of a host.
    pub fn kill(&self, host: &str) {
        self.run(host, "systemctl kill --signal=KILL mxfleet; systemctl stop mxfleet");
    }

    /// Build the Debian package in an empty folder.
    pub fn package(folder: &Path) -> PathBuf {
        let build = concat!(env!("CARGO_MANIFEST_DIR"), "/ops/debian/build");
        output(build, &[PROGRAM, folder.to_str().unwrap()]);
        std::fs::read_dir(folder).unwrap().next().unwrap().unwrap().path()
    }

    /// Copy a file to the home folder of root on every host.
    pub fn copy(&self, file: &Path) {
        for host in &self.names {
            let (from, name) = (file.display(), file.file_name().unwrap().display());
            let inside = self.inside(host).join(" ");
            output("sh", &["-c", &format!("{inside} dd status=none of=/root/{name} < {from}")]);
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            holder.kill();
        }
        for name in self.names.iter().take(self.holders.len()) {
            let (home, group) = (self.folder.path().join(name), self.space(name));
            attempt(
                "unshare",
                &["--mount", "bash", "-c", CLEAN_UP, "-", home.to_str().unwrap(), &group],
            );
        }
        for name in self.names.iter().map(String::as_str).chain(["outside"]) {
            attempt("ip", &["netns", "delete", &self.space(name)]);
        }
    }
}

fn ip(arguments: &[&str]) {
    output("ip", arguments);
}
