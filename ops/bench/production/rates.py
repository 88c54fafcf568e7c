"""The highest rate at which a relay keeps up."""
from typing import NamedTuple

# The 99th percentile must stay below this many seconds beyond the simulated delays.
LIMIT = 1.0
# The simulated delays of a message that finds no DNS answer cached and no connection open: four
# lookups of 20 ms, and seven round trips of 30 ms for TCP, SMTP and TLS.
SIMULATED = 0.29
# The search ends when a rate that fails is at most this many times one that passes.
PRECISION = 1.08


class Traffic(NamedTuple):
    junk_share: float
    low_rate: float


WITH_JUNK, WITHOUT_JUNK = Traffic(0.95, 60), Traffic(0, 10)


def first_message(number):
    """Each round sends other messages, and the same ones to all relays."""
    return 1 + 1300 * number


def passes(trial):
    """A trial is too short for a queue to show a slight overload, so the work must also have
    fitted into its time."""
    return (trial["mail"]["p99"] < LIMIT + SIMULATED and trial["junk"]["p99"] < LIMIT
            and trial["load"] <= 1 and trial["undecided"] == 0)


def highest(measure, rate):
    """Search from this rate. Returns the best trial that has passed."""
    best, failed, step = None, None, PRECISION
    while not (best and failed and failed / best["rate"] <= PRECISION + 1e-9):
        trial = measure(rate)
        best, failed = (trial, failed) if passes(trial) else (best, rate)
        if best and failed:
            rate = (best["rate"] * failed) ** 0.5
        else:
            rate = rate * step if best else rate / step
        step *= step
        if rate < 1:
            raise SystemExit("bench: a relay does not keep up with one attempt per second")
    return best


def measure(network, relay, traffic, rate, number=0, **options):
    """A trial of the round with this number."""
    junk = rate * traffic.junk_share
    return network.trial(relay, rate - junk, junk, first_message(number), **options)


def compare(network, relays, traffic, rounds):
    """Returns for each relay all its trials, and the best one of each round."""
    figures, rates = {relay.name: {"trials": [], "best": []} for relay in relays}, {}

    def trial(relay, rate, number=0):
        figures[relay.name]["trials"].append(measure(network, relay, traffic, rate, number))
        return figures[relay.name]["trials"][-1]

    for relay in relays:
        # These are points of the graph, and show where the search should begin.
        last = trial(relay, traffic.low_rate)
        last = trial(relay, 0.8 * 1000 / last["cpu_ms"])
        rates[relay.name] = 1000 / last["cpu_ms"]
    for number in range(rounds):
        for relay in relays:
            best = highest(lambda rate: trial(relay, rate, number), rates[relay.name])
            figures[relay.name]["best"].append(best)
            rates[relay.name] = best["rate"]
    return figures
