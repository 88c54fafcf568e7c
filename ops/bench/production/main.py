"""The steps of the benchmark, in their order."""
import json
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from processes import output
from sizes import growth

from . import cost, domains, floods, hosts, incidents, rates, report
from .network import DOWN_PORT, Network
from .relays import Fleet, Floor, PostfixHosts, TunedPostfix


def machine():
    processor = next(line for line in Path("/proc/cpuinfo").read_text().splitlines()
                     if line.startswith(("model name", "CPU part"))).partition(": ")[2]
    return {"date": time.strftime("%Y-%m-%d"), "processor": processor,
            "cores": len(os.sched_getaffinity(0)),
            "postfix": output("postconf", "-dh", "mail_version").strip()}


def fleets(network, earlier):
    """Three hosts of mxfleet and of Postfix, and perhaps of an earlier build."""
    return [Fleet(network, "fleet", 3), PostfixHosts(network, "three Postfix", 3),
            *([Fleet(network, "earlier", 3, program=earlier)] if earlier else [])]


def finish(network, relays):
    """Check that each accepted message has arrived once, and stop the relays."""
    network.call("open", port=DOWN_PORT)
    balances = {relay.name: network.verify(relay) for relay in relays if not relay.discards}
    for relay in relays:
        relay.stop()
    return balances


def compare(network, rounds, earlier):
    """Everything that is measured with mixed traffic."""
    threes, one, postfix = fleets(network, earlier), Fleet(network, "mxfleet", 1), TunedPostfix(network)
    cheap = Fleet(network, "P-256", 1, certificate=network.cheap_certificate)
    relays = [*threes, one, cheap, Floor(network)]
    figures = {"cost": cost.measure(network, relays, rounds)}
    wide = Fleet(network, "all cores", 1, is_pinned=False)
    for relay in postfix, wide:
        network.trial(relay, 10, 50, first=0, seconds=3)
    for name, traffic in (("junk", rates.WITH_JUNK), ("no_junk", rates.WITHOUT_JUNK)):
        figures[name] = rates.compare(network, [*threes[:2], one, postfix, wide], traffic, rounds)
        if traffic.junk_share:
            figures["disk"] = wide.bytes_per_attempt(network.served[wide.name])
    figures["incidents"] = incidents.disturb(network, [one, postfix], rounds)
    return figures | {"verified": finish(network, [*relays, postfix, wide])}


def short(network, rounds, earlier):
    relays = fleets(network, earlier)
    figures = {"cost": cost.measure(network, relays, rounds)}
    loaded = cost.loaded(network, [relay for relay in relays if isinstance(relay, Fleet)], rounds)
    accepted = sum(balance["accepted"] for balance in finish(network, relays).values())
    print(report.costs(figures), report.loaded(loaded),
          f"All {accepted:,} accepted messages arrived once.", sep="\n\n")


def whole(network, rounds, earlier, into):
    start, figures = time.monotonic(), {"machine": machine(), "rounds": rounds}
    figures["hosts"], balance = hosts.grow(network, rounds)
    figures["domains"] = domains.measure(network)
    figures["backlog"] = incidents.backlog(network)
    figures |= compare(network, rounds, earlier)
    capacity = statistics.median(best["rate"] for best in figures["junk"]["mxfleet"]["best"])
    figures["floods"] = floods.measure(network, capacity)
    figures["verified"] |= {"growing fleet": balance} | figures["floods"].pop("verified")
    figures["minutes"] = (time.monotonic() - start) / 60
    (into / report.FIGURES).parent.mkdir(parents=True, exist_ok=True)
    (into / report.FIGURES).write_text(json.dumps(figures) + "\n")
    print(report.write(figures, into))
    print(f"The pages and their graphs are in {into}.", file=sys.stderr)


def main(mode, rounds, seed, earlier, into):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("bench: terminated"))
    with tempfile.TemporaryDirectory(prefix="mxfleet-bench-", ignore_cleanup_errors=True) as folder:
        try:
            if mode == "cost":
                short(Network(Path(folder)), rounds, earlier)
            elif mode == "sizes":
                growth.measure(Network(Path(folder)), seed)
            else:
                whole(Network(Path(folder)), rounds, earlier, Path(into))
        finally:
            os.kill(-1, signal.SIGKILL)  # all other processes of this namespace


if __name__ == "__main__":
    if os.getpid() != 1:
        sys.exit("bench: start it with `ops/bench/run production`")
    main(**json.loads(sys.argv[1]))
