"""Run processes, wait for them, and read their CPU time."""
import ctypes
import os
import subprocess
import sys
import time
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
TARGET = Path(os.environ.setdefault("CARGO_TARGET_DIR", str(CACHE / "mxfleet-target")))
MXFLEET, LOAD = TARGET / "release/mxfleet", TARGET / "release/mxfleet-load"
TICK = os.sysconf("SC_CLK_TCK")


def sh(*words, **options):
    stdin = None if "input" in options else subprocess.DEVNULL
    return subprocess.run([str(word) for word in words], check=True, text=True, stdin=stdin,
                          **options)


def output(*words, **options):
    return sh(*words, stdout=subprocess.PIPE, **options).stdout


def wait_for(what, happened, timeout=60, pause=0.02):
    end = time.monotonic() + timeout
    while not happened():
        if time.monotonic() > end:
            sys.exit(f"bench: timed out after {timeout} s waiting for {what}")
        time.sleep(pause)


def listening(port):
    return f":{port} " in output("ss", "-Hltn", f"sport = :{port}")


def require_free(port):
    if listening(port):
        sys.exit(f"bench: port {port} is already in use")


def reap(words):
    """Run a server, and adopt and wait for all of its processes. The kernel adds the CPU time of a
    process to its parent's only when the parent has waited for it."""
    PR_SET_CHILD_SUBREAPER = 36
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    subprocess.Popen(words, stdin=subprocess.DEVNULL)
    while True:
        try:
            os.wait()
        except ChildProcessError:
            return


def stat(pid):
    """The parent of a process, and the CPU time in ticks of the process and of its children that
    have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return int(fields[1]), sum(map(int, fields[11:15]))


def tree(root):
    """The CPU time in ticks of a process and each of its descendants, by process ID."""
    parents, ticks = {}, {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                parents[int(entry.name)], ticks[int(entry.name)] = stat(entry.name)
            except (FileNotFoundError, ProcessLookupError):
                pass
    found = {root}
    while True:
        more = {pid for pid, parent in parents.items() if parent in found} - found
        if not more:
            return {pid: ticks[pid] for pid in found if pid in ticks}
        found |= more


if __name__ == "__main__":
    reap(sys.argv[1:])
