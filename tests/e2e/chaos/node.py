"""One host: its disk, its process, its clock, and the supervisor that restarts it."""
import contextlib
import errno
import fcntl
import http.client
import os
import shutil
import signal
import struct
import subprocess
import threading
import time
import urllib.request

from ..fleet import BaseNode
from ..programs import FAKETIME, wait_for

SMTP_PORT, HTTP_PORT, METRICS_PORT, CLUSTER_PORT = 2525, 8025, 9025, 4190
DISK_MIB = 400
EXT4_IOC_SHUTDOWN, WITHOUT_JOURNAL = 0x8004587D, 2
FILLER_BLOCKS = (1 << 20, 4096, 1)
# A node that has a quorum reports a rejection within this time, even after a call that timed out.
REPORTED_S = 15
# Returned by a fault that was not made, because another one was in its way.
SKIPPED = object()


class Node(BaseNode):
    """A host of the fleet. `busy` is held while a fault is injected into it."""

    COMMAND_S, CALL_S = 60, 8

    def __init__(self, number, folder, record, calm, has_own_clock, more_config=""):
        self.number, self.record = number, record
        self.home = os.path.join(folder, f"mx{number}")
        self.disk = os.path.join(self.home, "disk")
        super().__init__(f"mx{number}", f"{self.home}/admin.sock", f"{self.home}/mxfleet.toml")
        self.clock = os.path.join(self.home, "clock") if has_own_clock else None
        self.more_config = more_config
        self.is_spared = False  # no fault ends its process
        self.starts, self.started = 0, 0.0
        self.had_quorum = 0.0  # when it last made a change
        self.start_at = None  # when the supervisor starts it; None: it stays down
        self.expected_exit = None  # why the end of its process is no fault
        self.is_full, self.freed, self.is_damaged = False, 0.0, False
        self.busy = threading.RLock()
        os.makedirs(self.disk)
        if self.clock:
            self.set_clock("+0")
        self.image = os.path.join(self.home, "image")
        if not calm:
            subprocess.run(["truncate", "-s", f"{DISK_MIB}m", self.image], check=True)
            subprocess.run(["mkfs.ext4", "-q", "-m", "0", self.image], check=True)
            self.mount()
        small = 'segment_bytes = "1MiB"\ndisk_reserve_bytes = "4MiB"\n'
        self.write_config("" if calm else small)

    def write_config(self, limits):
        host = "127.0.0.1"
        with open(self.config, "w") as file:
            file.write(
                f'[node]\nname = "{self.name}"\nhostname = "{self.name}.relay.test"\n'
                f'data_dir = "{self.disk}/data"\n'
                f'[smtp]\nlisten = ["{host}:{SMTP_PORT + self.number}"]\n'
                'exempt_networks = ["127.0.0.0/8"]\n'
                f'[admin]\nsocket = "{self.socket}"\n'
                f'[cluster]\nlisten = "{self.cluster}"\n'
                f'[http]\nlisten = "{host}:{HTTP_PORT + self.number}"\n'
                f'[metrics]\nlisten = "{host}:{METRICS_PORT + self.number}"\n'
                '[delivery]\nallow_loopback_routes = true\nverify_domains = false\n'
                f'[log]\ndeliveries = "{self.home}/deliveries.log"\n'
                f'[limits]\nprobe_pause_min = "1s"\nprobe_pause_max = "4s"\n{limits}'
                + self.more_config)

    @property
    def cluster(self):
        return f"127.0.0.1:{CLUSTER_PORT + self.number}"

    # Its process.

    def start(self):
        self.starts, self.started = self.starts + 1, time.time()
        self.expected_exit = None
        environment = {}
        if self.clock:
            environment |= {"LD_PRELOAD": FAKETIME, "FAKETIME_TIMESTAMP_FILE": self.clock,
                            "FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_CACHE_DURATION": "1"}
        with open(os.path.join(self.home, "node.log"), "ab") as log:
            log.write(f"--- start {self.starts}\n".encode())
            log.flush()
            self.spawn(log, **environment)

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def supervise(self):
        """Start it when that is due, and examine an exit that nobody caused."""
        if self.process and self.process.poll() is not None and not self.expected_exit:
            code, output = self.process.returncode, self.last_output()
            self.expected_exit = "examined"
            self.lose_buffer()
            self.start_at = time.time() + 2  # as systemd does
            self.record.count("nodes that exited by themselves")
            text = f"{self.name} exited by itself ({code}): {output}"
            if "must not take part again" in output:
                self.start_at, self.is_damaged = None, True
                self.record.violation("a node does not start again", text)
            elif code == 1 and self.lacked_space():
                self.record.log(f"{self.name} exited for lack of disk space")
            else:
                self.record.violation("a node exited by itself", text)
        if self.start_at and time.time() >= self.start_at and not self.is_running():
            self.start_at = None
            self.start()

    def last_output(self):
        with open(os.path.join(self.home, "node.log"), "rb") as log:
            log.seek(max(0, os.path.getsize(log.name) - 900))
            return log.read().decode("utf-8", "replace").replace("\n", " | ")

    def kill(self, cause, restart_in):
        """SIGKILL; with None it stays down."""
        if not self.is_running():
            return SKIPPED
        self.expected_exit = cause
        self.process.kill()
        self.process.wait()
        self.lose_buffer()
        self.start_at = time.time() + restart_in if restart_in is not None else None

    def lose_buffer(self):
        begun = max(self.started, self.had_quorum - REPORTED_S)
        self.record.lost_buffers.append((self.name, begun, time.time()))

    def lose_power(self, restart_in):
        """Lose everything that was not synced. The process is stopped first, so that no sync is in
        progress whose order would be unknown."""
        if not self.is_running():
            return SKIPPED
        self.process.send_signal(signal.SIGSTOP)
        if not wait_for(lambda: all(state in "TZX" for state in self.thread_states()), 30, 0.005):
            self.process.send_signal(signal.SIGCONT)
            self.record.count("power losses that were not possible")
            return SKIPPED
        handle = os.open(self.disk, os.O_RDONLY)
        fcntl.ioctl(handle, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_JOURNAL))
        os.close(handle)
        self.kill("power loss", None)
        # The process of the local store ends a moment after its node.
        umount = lambda: subprocess.run(["umount", "--quiet", self.disk]).returncode == 0
        if not wait_for(umount, 30):
            raise RuntimeError(f"{self.disk} stays busy")
        self.mount()
        self.start_at = time.time() + restart_in

    def thread_states(self):
        for thread in os.listdir(f"/proc/{self.process.pid}/task"):
            with contextlib.suppress(OSError), \
                    open(f"/proc/{self.process.pid}/task/{thread}/stat") as stat:
                yield stat.read().rpartition(")")[2].split()[0]

    def pause(self, seconds):
        if not self.is_running():
            return SKIPPED
        self.process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.process.send_signal(signal.SIGCONT)

    def terminate(self, restart_in):
        if not self.is_running():
            return SKIPPED
        self.expected_exit = "terminated"
        self.process.terminate()
        try:
            code = self.process.wait(90)
            if "events are lost" in self.last_output():
                self.lose_buffer()
            # A process that has just begun handles no signal yet, and has opened nothing.
            is_early = code == -signal.SIGTERM and self.last_output().endswith(
                f"--- start {self.starts} | ")
            if code != 0 and not is_early and not self.lacked_space():
                self.record.violation("a failed stop", f"{self.name} ({code}): {self.last_output()}")
        except subprocess.TimeoutExpired:
            self.record.violation("a node does not stop", f"{self.name}: {self.last_output()}")
            self.kill("killed after 90 s", None)
        self.start_at = time.time() + restart_in

    # Its disk and its clock.

    def mount(self):
        subprocess.run(["mount", "-o", "loop", self.image, self.disk], check=True)

    def take_snapshot(self, image):
        """A crash-consistent copy of its data, as a hypervisor takes it."""
        if not self.is_running() or self.is_full:
            return
        self.process.send_signal(signal.SIGSTOP)
        children = ["--parent", str(self.process.pid)]  # the local store
        try:
            if wait_for(lambda: all(state in "TZX" for state in self.thread_states()), 30, 0.005):
                subprocess.run(["pkill", "-STOP", *children])
                subprocess.run(["cp", "-a", os.path.join(self.disk, "data"), image], check=True)
        finally:
            subprocess.run(["pkill", "-CONT", *children])
            self.process.send_signal(signal.SIGCONT)

    def revert(self, image):
        data = os.path.join(self.disk, "data")
        shutil.rmtree(data)
        subprocess.run(["cp", "-a", "--sparse=never", image, data], check=True)
        subprocess.run(["sync", "--file-system", data], check=True)

    def truncate_spool(self, random_):
        spool = os.path.join(self.disk, "data", "spool")
        segments = sorted(name for name in os.listdir(spool) if name.endswith(".seg"))
        kind = random_.choice(["tail", "segment", "all"]) if segments else "all"
        self.record.log(f"{self.name} loses of its spool: {kind}")
        if kind == "all":
            shutil.rmtree(spool)
        elif kind == "segment":
            os.remove(os.path.join(spool, random_.choice(segments)))
        else:
            with open(os.path.join(spool, segments[-1]), "r+b") as file:
                file.truncate(random_.randint(0, len(file.read().rstrip(b"\0"))))
        subprocess.run(["sync", "--file-system", self.disk], check=True)

    def fill_disk(self):
        self.is_full = True
        for block in FILLER_BLOCKS:
            try:
                with open(self.filler(block), "wb", buffering=0) as file:
                    while True:
                        file.write(b"x" * block)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def free_disk(self):
        for block in FILLER_BLOCKS:
            with contextlib.suppress(FileNotFoundError):  # not synced, and lost with the power
                os.remove(self.filler(block))
        subprocess.run(["sync", "--file-system", self.disk], check=True)  # or a power loss undoes it
        self.freed = time.time()
        self.is_full = False

    def filler(self, block):
        return os.path.join(self.disk, f"filler{block}")

    def lacked_space(self):
        """Whether its disk is full or was lately: then its log fails, and it exits."""
        return self.is_full or time.time() - self.freed < 10

    def disk_usage(self, folder):
        """Bytes that a part of its data occupies."""
        total = 0
        for place, _, files in os.walk(os.path.join(self.disk, "data", folder)):
            for file in files:
                with contextlib.suppress(OSError):
                    total += os.stat(os.path.join(place, file)).st_blocks * 512
        return total

    def set_clock(self, offset):
        # The loader only warns about a library that is missing.
        faked = {"LD_PRELOAD": FAKETIME, "FAKETIME": "2001-06-01 00:00:00"}
        if subprocess.check_output(["date", "+%Y"], env=faked) != b"2001\n":
            raise RuntimeError("libfaketime has no effect")
        with open(self.clock + ".new", "w") as file:
            file.write(offset + "\n")
        os.replace(self.clock + ".new", self.clock)

    def is_ready(self):
        with contextlib.suppress(OSError, http.client.HTTPException):
            url = f"http://127.0.0.1:{HTTP_PORT + self.number}/readyz"
            with urllib.request.urlopen(url, timeout=2) as answer:
                return answer.status == 200
        return False
