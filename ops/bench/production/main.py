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

from . import floods, hosts, incidents, rates, report
from .network import DOWN_PORT, Network
from .relays import Fleet, Floor, TunedPostfix


def machine():
    processor = next(line for line in Path("/proc/cpuinfo").read_text().splitlines()
                     if line.startswith(("model name", "CPU part"))).partition(": ")[2]
    return {"date": time.strftime("%Y-%m-%d"), "processor": processor,
            "cores": len(os.sched_getaffinity(0)),
            "postfix": output("postconf", "-dh", "mail_version").strip()}


def compare(network, rounds):
    """Everything that is measured with mixed traffic on one core."""
    one, postfix, floor = Fleet(network, "mxfleet", 1), TunedPostfix(network), Floor(network)
    three = Fleet(network, "three hosts", 3)
    cheap = Fleet(network, "P-256", 1, certificate=network.cheap_certificate)
    relays, figures = [one, postfix, three, cheap], {}
    for relay in relays:
        # This starts processes, and has the largest message.
        network.trial(relay, 10, 50, first=0, seconds=2)
    for name, traffic in (("junk", rates.WITH_JUNK), ("no_junk", rates.WITHOUT_JUNK)):
        figures[name] = rates.compare(network, [one, postfix], traffic, rounds)
        most = statistics.median(best["rate"] for best in figures[name][one.name]["best"])
        # Three hosts must manage it on one core.
        figures[name]["costs"] = rates.costs(network, [floor, one, three, cheap], traffic,
                                             0.4 * most, rounds)
        if traffic.junk_share:
            figures["disk"] = one.bytes_per_attempt(network.attempts[one.name])
    figures["incidents"] = incidents.disturb(network, [one, postfix], rounds)
    network.call("open", port=DOWN_PORT)
    figures["verified"] = {relay.name: network.verify(relay) for relay in relays}
    for relay in (*relays, floor):
        relay.stop()
    return figures


def main(rounds, into):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("bench: terminated"))
    start, figures = time.monotonic(), {"machine": machine(), "rounds": rounds}
    with tempfile.TemporaryDirectory(prefix="mxfleet-bench-", ignore_cleanup_errors=True) as folder:
        try:
            network = Network(Path(folder))
            figures["hosts"], balance = hosts.grow(network, rounds)
            figures["backlog"] = incidents.backlog(network)
            figures |= compare(network, rounds)
            best = figures["junk"]["mxfleet"]["best"]
            capacity = statistics.median(one["rate"] for one in best)
            figures["floods"] = floods.measure(network, capacity)
            figures["verified"] |= {"growing fleet": balance} | figures["floods"].pop("verified")
        finally:
            os.kill(-1, signal.SIGKILL)  # all other processes of this namespace
    figures["minutes"] = (time.monotonic() - start) / 60
    into.mkdir(parents=True, exist_ok=True)
    (into / "figures.json").write_text(json.dumps(figures) + "\n")
    print(report.write(figures, into))
    print(f"The page and its graphs are in {into}.", file=sys.stderr)


if __name__ == "__main__":
    if os.getpid() != 1:
        sys.exit("bench: start it with `ops/bench/run production`")
    arguments = json.loads(sys.argv[1])
    main(arguments["rounds"], Path(arguments["into"]))
