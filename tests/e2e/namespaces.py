"""Separates a run from the machine: its network, its mounts and its processes."""
import os
import signal
import subprocess
import sys

INSIDE = "MXFLEET_TEST_INSIDE"


def enter_namespaces():
    """Start again in namespaces of our own, so that all processes and mounts end with this one."""
    if INSIDE not in os.environ:
        os.environ[INSIDE] = "1"
        command = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvp(command[0], [*command, sys.executable, *sys.orig_argv[1:]])
    signal.signal(signal.SIGTERM, lambda *_: os._exit(143))  # ignored by default in process 1
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"], check=True)  # for faketime
