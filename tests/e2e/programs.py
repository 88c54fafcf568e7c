"""Runs programs, waits for events, and keeps the files of a test."""
import contextlib
import os
import pathlib
import subprocess
import time

BINARY = os.path.abspath(os.environ.get("MXFLEET") or os.path.join(
    os.environ.get("CARGO_TARGET_DIR", "target"), "release", "mxfleet"))
FAKETIME = "/usr/$LIB/faketime/libfaketimeMT.so.1"
# Whatever must happen does so within this time, even on an overloaded machine.
TIMEOUT_S = 180


class Failure(Exception):
    """The test cannot continue."""


class NoAnswer(Failure):
    """The outcome of a call is unknown."""


def run(*command, stdin=""):
    """The output of a command that must succeed."""
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)
    return output_of(done)


def output_of(done):
    """The output of a completed process that must have succeeded."""
    if done.returncode:
        raise Failure(f"{' '.join(done.args)}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for(check, seconds, every=0.1):
    """The first true value of `check`; None after `seconds`."""
    end = time.time() + seconds
    while time.time() < end:
        with contextlib.suppress(NoAnswer, StopIteration):
            if found := check():
                return found
        time.sleep(every)
    return None


def eventually(what, check, every=0.5):
    """The first true value of `check`, which may fail until then."""
    last = ""

    def attempt():
        nonlocal last
        try:
            return check()
        except (Failure, OSError) as error:
            last = f"; the last error: {error}"
            return None
    found = wait_for(attempt, TIMEOUT_S, every)
    if not found:
        raise Failure(f"waited {TIMEOUT_S} s for {what}{last}")
    return found


class Workspace:
    """A new folder for the files and logs of a test, which runs in namespaces of its own."""

    def __init__(self, folder, resolv_conf):
        self.folder, self.started = pathlib.Path(folder), time.time()
        self.folder.mkdir(parents=True)
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        run("mount", "--bind", self.write("resolv.conf", resolv_conf), "/etc/resolv.conf")

    def log(self, text):
        print(f"{time.time() - self.started:6.1f} {text}", flush=True)

    def write(self, name, text):
        """Create or replace a file atomically."""
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        new = path.with_name(f".{path.name}.new")
        new.write_text(text)
        return new.replace(path)

    def start(self, name, *command, **environment):
        """Start a daemon. It ends with the namespaces at the latest."""
        with open(self.folder / f"{name}.log", "ab") as log:
            return subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL,
                                    stdout=log, stderr=log, env=os.environ | environment)
