"""What was acknowledged, which faults were injected, and which guarantees were violated."""
import collections
import os
import threading
import time

# Violations of one kind that are printed; report.json has all of them.
PRINTED_MAX = 5


class Record:
    """Shared by everything that runs; the checks compare it with the fleet at the end."""

    def __init__(self, folder):
        self.lock, self.started = threading.Lock(), time.time()
        self.file = open(os.path.join(folder, "chaos.log"), "a", buffering=1)
        self.mail = {}  # acknowledged: message -> (recipients, node, time)
        self.declined = {}  # message -> the reply to the final dot, if it was not 250
        self.uncertain = set()  # messages whose final dot was not answered
        self.removed = set()  # messages that an operator deleted or returned, or tried to
        self.full_disks = []  # (node, from, to)
        self.damaged_disks = []  # (node, time): it went back in time, or lost data
        self.lost_buffers = []  # (node, from, to): the rejections that an exit may have lost
        self.counts, self.violations = collections.Counter(), []
        threading.excepthook = self.thread_failed

    def thread_failed(self, failure):
        """A defect of this program must not look like a good result."""
        self.violation("the test itself failed", f"{failure.thread.name}: {failure.exc_value!r}")
        threading.__excepthook__(failure)

    def log(self, text):
        line = f"{time.time() - self.started:7.1f} {text}"
        self.file.write(line + "\n")
        print(line, flush=True)

    def count(self, name, by=1):
        with self.lock:
            self.counts[name] += by

    def violation(self, kind, text):
        with self.lock:
            self.violations.append((kind, text))
            same = sum(other == kind for other, _ in self.violations)
        if same <= PRINTED_MAX:
            self.log(f"VIOLATION {kind}: {text}")
