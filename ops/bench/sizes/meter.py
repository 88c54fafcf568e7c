"""Measures the CPU time and the memory that a step takes."""
import re
import resource
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from production.relays import Fleet

# Work that follows a change, such as copies, the trace and statistics, counts for this long. Statistics
# are written every ten seconds, and other hosts fetch them within five more.
AFTERMATH_SECONDS = 16
# The cheapest of these counts, because the hosts do periodic work beside a step.
REPETITIONS = 3


class Step(NamedTuple):
    """One that is no change can be repeated."""
    name: str
    work: Callable[[], object]
    is_change: bool = False


class Cost(NamedTuple):
    """The CPU time of all hosts and of the command, and the largest growth of one host."""
    cpu_ms: float
    added_mib: float


def cpu_seconds(pid: int) -> float:
    """Unlike the ticks in /proc, this clock has nanoseconds. See clock_getcpuclockid(3)."""
    return time.clock_gettime((~pid << 3) | 2)


def memory_mib(pid: int, field: str) -> float:
    found = re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    if not found:
        sys.exit(f"bench: process {pid} has ended")
    return int(found[1]) / 1024


def nodes(fleet: Fleet) -> set[int]:
    """Without their child processes, which come and go, and through which no mail passes."""
    parents = (host.process.pid for host in fleet.hosts if host.process.poll() is None)
    return {int(child) for pid in parents
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[:1]}


def commands_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def cost_once(fleet: Fleet, work: Callable[[], object]) -> Cost:
    pids = nodes(fleet)
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak of its memory
    memory = {pid: memory_mib(pid, "VmRSS") for pid in pids}
    before, commands = {pid: cpu_seconds(pid) for pid in pids}, commands_seconds()
    work()
    seconds = commands_seconds() - commands
    pids = nodes(fleet)  # the work may have started a host
    seconds += sum(cpu_seconds(pid) - before.get(pid, 0) for pid in pids)
    added = (memory_mib(pid, "VmHWM") - memory.get(pid, 0) for pid in pids)
    return Cost(seconds * 1000, max(0, *added))


def cost_of(fleet: Fleet, step: Step) -> Cost:
    def with_aftermath() -> None:
        step.work()
        time.sleep(AFTERMATH_SECONDS)
    if step.is_change:
        return cost_once(fleet, with_aftermath)
    costs = [cost_once(fleet, step.work) for _ in range(REPETITIONS)]
    return Cost(min(cost.cpu_ms for cost in costs), max(cost.added_mib for cost in costs))
