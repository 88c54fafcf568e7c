//! Hosts with their own address, name and files, as the operator's guide expects them. A stand-in
//! for systemd starts and stops nodes and name servers; `ssh` connects the hosts.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::node::PROGRAM;
use super::process::{Process, attempt, attempt_with, output};
use super::{SOON, eventually, scratch};

/// Runs as long as the host, in place of systemd.
const INIT: &str = r#"
hostname "$NAME"
for top in etc usr var root; do
  own=$HOME_DIR/$top
  mkdir -p "$own/upper" "$own/work"
  mount -t overlay overlay -o "lowerdir=/$top,upperdir=$own/upper,workdir=$own/work" "/$top"
done
rm -f /var/lib/man-db/auto-update # otherwise each installed package takes 5 seconds longer
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/system
mkfifo /run/init
touch "$HOME_DIR/up"
exec 3<>/run/init
while true; do
  # A process that ends interrupts the reading.
  read -r unit <&3 || continue
  case $unit in
    mxfleet) user=mxfleet program="/usr/bin/mxfleet run --config /etc/mxfleet/mxfleet.toml" ;;
    named) user=bind program="/usr/sbin/named -f -n 1" ;;
    knot) user=knot program="/usr/sbin/knotd -c /etc/knot/knot.conf" ;;
    rspamd)
      install -d -o _rspamd /run/rspamd
      # When it is killed, its worker processes must end, too.
      user=root program="unshare --pid --fork --kill-child rspamd -f -u _rspamd -g _rspamd"
      ;;
  esac
  [ -d "/run/$unit" ] || install -d -o "$user" "/run/$unit"
  setpriv --reuid "$user" --regid "$user" --init-groups --inh-caps=+net_bind_service \
    --ambient-caps=+net_bind_service setpriv --pdeathsig KILL \
    $program </dev/null >>"$HOME_DIR/$unit.log" 2>&1 3>&- &
  echo $! >"/run/$unit.pid"
done
"#;

/// The systemctl commands that the guides and Ansible use.
const SYSTEMCTL: &str = r#"#!/bin/bash
set -e
if [ "$1" = is-enabled ]; then exec test -e "/run/$2.enabled"; fi
unit=${*: -1}
if [ "$1" = enable ]; then touch "/run/$unit.enabled"; fi
unit=${unit%.service}
unit=${unit%.socket}
if [ "$unit" = postfix ]; then
  if [ "$1" = restart ]; then postfix stop; fi
  exec postfix start
fi
pid=/run/$unit.pid
running() { [ -e "$pid" ] && kill -0 "$(cat "$pid")" 2>/dev/null; }
answers() {
  case $unit in
    mxfleet) mxfleet health --config /etc/mxfleet/mxfleet.toml 2>/dev/null ;;
    rspamd) [ -n "$(ss -Hltn sport = :11333)" ] ;;
    *) [ -n "$(ss -Hlun sport = :53)" ] ;;
  esac
}
start() {
  ! running || return 0
  rm -f "$pid"
  echo "$unit" >/run/init
  until [ -s "$pid" ]; do sleep 0.05; done
  until answers; do running; sleep 0.1; done
}
stop() { if running; then kill "$(cat "$pid")"; while running; do sleep 0.05; done; fi; }
case "$1" in
  enable | start) start ;;
  stop) stop ;;
  restart) stop; start ;;
  try-restart) if running; then stop; start; fi ;;
  daemon-reload) ;;
  show)
    echo LoadState=loaded
    if running; then echo ActiveState=active; else echo ActiveState=inactive; fi
    ;;
  *) echo "no systemctl $1 here" >&2; exit 1 ;;
esac
"#;

const SSH: &str = r#"#!/bin/bash
host=$1
shift
exec nsenter -t "$(cat "$SHIMS/$host.pid")" -m -u -n -- bash -ec "$*"
"#;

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
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut hosts = Self { network, names, holders: Vec::new(), folder: scratch() };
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
        for (shim, text) in [("systemctl", SYSTEMCTL), ("ssh", SSH)] {
            let path = hosts.folder.path().join(shim);
            std::fs::write(&path, text).unwrap();
            output("chmod", &["755", path.to_str().unwrap()]);
        }
        output("chmod", &["755", hosts.folder.path().to_str().unwrap()]);
        for number in 0..hosts.names.len() {
            hosts.add(number);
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
        words.push(self.path());
        words.push(format!("SHIMS={}", self.folder.path().display()));
        words.extend(
            ["unshare", "--mount", "--uts", "--propagation", "private", "bash", "-ec", INIT]
                .map(str::to_owned),
        );
        let holder = Process::start(&words, &home.join("init.log"));
        eventually("a host that is up", SOON, || home.join("up").exists());
        let pid = self.folder.path().join(format!("{name}.pid"));
        std::fs::write(pid, holder.id().to_string()).unwrap();
        self.holders.push(holder);
    }

    fn path(&self) -> String {
        let shims = self.folder.path().display();
        format!("PATH={shims}:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
    }

    fn space(&self, name: &str) -> String {
        format!("{}-{name}", self.network)
    }

    /// The prefix of a command that runs on a host.
    pub fn inside(&self, host: &str) -> Vec<String> {
        let number = self.names.iter().position(|name| name == host).unwrap();
        let target = self.holders[number].id().to_string();
        let shims = format!("SHIMS={}", self.folder.path().display());
        let words = ["nsenter", "-t", &target, "-m", "-u", "-n", "--", "env"];
        let mut words = words.map(str::to_owned).to_vec();
        words.extend([self.path(), shims]);
        words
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
        let log = std::fs::read_to_string(self.folder.path().join(host).join("mxfleet.log"));
        let log = log.unwrap_or_default();
        let tail = &log[log.ceil_char_boundary(log.len().saturating_sub(2000))..];
        assert!(done.status.success(), "{host}: {script}\n{out}{errors}\nlog of the node:\n{tail}");
        out
    }

    /// The prefix of a command that runs outside the hosts, on their network.
    pub fn outside(&self) -> Vec<String> {
        ["ip", "netns", "exec", &self.space("outside")].map(str::to_owned).to_vec()
    }

    /// Kill the node of a host.
    pub fn kill(&self, host: &str) {
        let script = "pid=$(cat /run/mxfleet.pid); kill -9 $pid; \
                      while kill -0 $pid 2>/dev/null; do sleep 0.05; done";
        self.run(host, script);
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
            self.run(host, &format!("cp {} /root/", file.display()));
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for name in self.names.iter().take(self.holders.len()) {
            self.try_run(name, "kill -9 $(cat /run/mxfleet.pid)");
        }
        for holder in &mut self.holders {
            holder.kill();
        }
        for name in self.names.iter().map(String::as_str).chain(["outside"]) {
            attempt("ip", &["netns", "delete", &self.space(name)]);
        }
    }
}

fn ip(arguments: &[&str]) {
    output("ip", arguments);
}
