"""Tours a fleet of each size, and compares their costs."""
import sys

from production.network import UP_PORT, Network
from production.report import number, table

from .meter import Cost, cost_of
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
    tours = [Tour(network, World(seed, scale, UP_PORT, down_port), f"size {scale}")
             for scale, down_port in (USUAL, LARGE)]
    costs = {}
    # The fleets take each step in turn, because the speed of a virtual machine drifts.
    for steps in zip(*(tour.steps() for tour in tours), strict=True):
        usual, large = (cost_of(tour.fleet, step) for tour, step in zip(tours, steps, strict=True))
        costs[steps[0].name] = usual, large
        print("#", *row(steps[0].name, usual, large), sep="  ", file=sys.stderr)
    print(table(("Three hosts and the command", "Usual size, CPU ms", "Ten times, CPU ms",
                 "Growth, times", "Added MiB"), *(row(name, *pair) for name, pair in costs.items())))
    if steep := [name for name, pair in costs.items() if is_steep(*pair)]:
        sys.exit(f"bench: with seed {seed}, these grow more than {GROWTH_MAX} times: {steep}")
