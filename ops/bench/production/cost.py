"""What a relay spends on each attempt, and while it is idle.

All relays get the same rate, because a busy server does more for each wakeup.
"""
import contextlib
import re
import subprocess
import time
from pathlib import Path

from . import rates

SECONDS = 10
# Attempts per second. Postfix must manage them on one core.
TRAFFIC = {"no_junk": (rates.WITHOUT_JUNK, 20), "junk": (rates.WITH_JUNK, 50)}
# The share of its highest rate at which a busy fleet is measured.
LOAD = 0.7
# Busy fleets take many short turns in each round, because the speed of a virtual machine drifts.
TURNS, TURN_SECONDS = 6, 3
# The kernel's tracepoints. With segmentation offload, one packet has up to 64 KiB.
EVENTS = {"raw_syscalls:sys_enter": "calls", "syscalls:sys_enter_fsync": "syncs",
          "syscalls:sys_enter_fdatasync": "syncs", "net:net_dev_queue": "packets"}
# After this time, connections are closed, and records and statistics are written and copied.
SETTLE_SECONDS = 20


def read(relay, pattern, field):
    """A field of some files in /proc for each process of a relay, by file."""
    values = {}
    for pid in relay.pids():
        for path in Path(f"/proc/{pid}").glob(pattern):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
                values[path] = int(re.search(rf"\n{field}:\s+(\d+)", path.read_text())[1])
    return values


class Usage:
    """Counts from its creation on. A wakeup is a voluntary context switch."""

    def __init__(self, relay):
        self.relay = relay
        self.before = self.read()

    def read(self):
        written = read(self.relay, "io", "write_bytes")
        return {"cpu_ms": {"all": self.relay.cpu() * 1000},
                "wakeups": read(self.relay, "task/*/status", "voluntary_ctxt_switches"),
                "kib": {path: count / 1024 for path, count in written.items()}}

    def per(self, count):
        return {name: sum(now[key] - self.before[name].get(key, 0) for key in now) / count
                for name, now in self.read().items()}


def traced(relay, work, count):
    """The events during `work`, divided by `count`. Tracing takes CPU time, so it is separate."""
    words = ["perf", "stat", "-x,", "-e", ",".join(EVENTS), "-p", ",".join(map(str, relay.pids())),
             "sh", "-c", "echo; exec cat"]
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as perf:
        perf.stdout.readline()  # it counts
        work()
        report = perf.communicate()[1]
    figures = dict.fromkeys(EVENTS.values(), 0)
    for event, name in EVENTS.items():
        if not (found := re.search(rf"^(\d+),,{event},", report, re.MULTILINE)):
            raise SystemExit(f"bench: perf has not counted {event}: {report}")
        figures[name] += int(found[1]) / count
    return figures


def trial(network, relay, traffic, rate, number=0):
    return rates.measure(network, relay, traffic, rate, number, seconds=SECONDS, may_fail=False)


def busy(network, relays, traffic, rate, rounds):
    figures = {relay.name: {"rounds": []} | traced(relay, lambda: trial(network, relay, traffic, rate),
                                                   rate * SECONDS) for relay in relays}
    for number in range(rounds):
        for relay in relays:
            usage = Usage(relay)
            figures[relay.name]["rounds"].append(
                trial(network, relay, traffic, rate, number) | usage.per(rate * SECONDS))
    return figures


def in_short_turns(network, fleets, traffic, rate, number):
    """One round. An attempt that is deferred while the machine stalls does not count."""
    usages, before = [Usage(fleet) for fleet in fleets], network.served.copy()
    for turn in range(TURNS):
        for fleet in fleets[::-1 if turn % 2 else 1]:
            rates.measure(network, fleet, traffic, rate, number * TURNS + turn, seconds=TURN_SECONDS)
    served, offered = network.served - before, TURNS * round(rate * TURN_SECONDS)
    return [usage.per(served[fleet.name]) | {"rate": rate, "served": served[fleet.name] / offered}
            for fleet, usage in zip(fleets, usages)]


def loaded(network, fleets, rounds):
    """The highest rate of each fleet, and their costs near that of the last one."""
    figures = {}
    for name, (traffic, _) in TRAFFIC.items():
        found = rates.compare(network, fleets, traffic, 1)
        highest = [found[fleet.name]["best"][0]["rate"] for fleet in fleets]
        costs = [in_short_turns(network, fleets, traffic, round(LOAD * highest[-1]), number)
                 for number in range(rounds)]
        figures[name] = {fleet.name: {"highest": rate, "rounds": own}
                         for fleet, rate, own in zip(fleets, highest, zip(*costs))}
    return figures


def idle(relays):
    """For each second. Some mail waits for servers that are down, as it always does."""
    time.sleep(SETTLE_SECONDS)
    usages = [Usage(relay) for relay in relays]
    time.sleep(2 * SECONDS)
    return {usage.relay.name: usage.per(2 * SECONDS) | {"mib": usage.relay.memory_mib()}
            for usage in usages}


def measure(network, relays, rounds):
    """Returns the figures by kind of traffic and relay."""
    for relay in relays:
        # This starts processes, and has the largest message.
        network.trial(relay, 10, 50, first=0, seconds=3)
    figures = {name: busy(network, relays, *traffic, rounds) for name, traffic in TRAFFIC.items()}
    return figures | {"idle": idle(relays)}
