"""Measures the CPU time and the memory that a step takes."""
import re
import resource
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from production.relays import Fleet

# Work that follows a step, such as copies, records of the trace and statistics, counts for this long.
AFTERMATH_SECONDS = 3
# The cheapest of these counts, because the hosts do periodic work beside a step.
REPETITIONS = 3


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


def commands_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Meter:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.costs: dict[str, Cost] = {}

    def cost_of(self, step: Callable[[], object]) -> Cost:
        pids = self.fleet.pids()
        for pid in pids:
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak of its memory
        memory = {pid: memory_mib(pid, "VmRSS") for pid in pids}
        before, commands = {pid: cpu_seconds(pid) for pid in pids}, commands_seconds()
        step()
        seconds = commands_seconds() - commands
        pids = self.fleet.pids()  # the step may have restarted a host
        seconds += sum(cpu_seconds(pid) - before.get(pid, 0) for pid in pids)
        return Cost(seconds * 1000, max(memory_mib(pid, "VmHWM") - memory.get(pid, 0) for pid in pids))

    def record(self, name: str, cost: Cost) -> None:
        self.costs[name] = cost
        print(f"# {self.fleet.name}: {name}: {cost.cpu_ms:.0f} CPU ms, {cost.added_mib:.0f} MiB",
              file=sys.stderr)

    def reading(self, name: str, step: Callable[[], object]) -> None:
        """A step that can be repeated."""
        costs = [self.cost_of(step) for _ in range(REPETITIONS)]
        self.record(name, Cost(min(cost.cpu_ms for cost in costs),
                               max(cost.added_mib for cost in costs)))

    def changing(self, name: str, step: Callable[[], object]) -> None:
        """A step that changes the fleet."""
        def with_aftermath() -> None:
            step()
            time.sleep(AFTERMATH_SECONDS)
        self.record(name, self.cost_of(with_aftermath))
