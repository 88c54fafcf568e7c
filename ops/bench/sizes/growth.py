"""Tours a fleet of each size, and compares their costs."""
import sys

from production.network import UP_PORT, Network
from production.report import number, table

from .meter import Cost
from .steps import Tour
from .world import World

# The scale of each fleet, and the port at which its servers are down.
USUAL, LARGE = (1, 2531), (10, 2532)
# Work may grow this much at ten times the size. Costs below the floor are mostly noise.
GROWTH_MAX, FLOOR_MS = 12, 100


def is_steep(usual: Cost, large: Cost) -> bool:
    return large.cpu_ms > max(GROWTH_MAX * usual.cpu_ms, FLOOR_MS)


def row(name: str, usual: Cost, large: Cost) -> tuple[str, ...]:
    growth = number(large.cpu_ms / usual.cpu_ms)
    return (name, number(usual.cpu_ms), number(large.cpu_ms),
            f"**{growth}**" if is_steep(usual, large) else growth, f"{large.added_mib:.0f}")


def measure(network: Network, seed: int) -> None:
    """Prints the table. Exits with an error if anything grows faster than its work."""
    print(f"# seed {seed}", file=sys.stderr)
    usual, large = (Tour(network, World(seed, scale, UP_PORT, down_port), f"size {scale}").run()
                    for scale, down_port in (USUAL, LARGE))
    print(table(("Three hosts and the command", "Usual size, CPU ms", "Ten times, CPU ms",
                 "Growth, times", "Added MiB"),
                *(row(name, usual[name], large[name]) for name in usual)))
    if steep := [name for name in usual if is_steep(usual[name], large[name])]:
        sys.exit(f"bench: with seed {seed}, these grow more than {GROWTH_MAX} times: {steep}")
