"""Throughput of rejecting recipients, and of learning which ones do not exist."""
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from mxfleet import UNLIMITED_GUESSES, DevFleet
from processes import wait_for
from servers import SINK
from table import SERVERS, alternate, row, rows
from traffic import LOAD, load, measure, refuse, strict_sink

GUESSES = 1000


def bench_refuse(servers, rounds):
    for kept in (False, True):
        results = alternate(rounds, SERVERS, lambda name: refuse(servers[name], kept=int(kept)))
        what = "one connection for many" if kept else "one connection each"
        rows(f"rejected recipients, {what}", results, rate="/s", cpu_ms="CPU ms")


def mix(server, count):
    """Relay one message in twenty, and reject the recipients of all others."""
    # mxfleet verifies blacklisted recipients in the background, so the sink must reject them, too.
    with strict_sink(SINK, count // 20) as receiver:
        return measure(server, lambda: load(
            "single", server, to="user@acme.test", unknown="guess{}@acme.test", spread=GUESSES,
            count=count), receiver)


def learn(mxfleet):
    """Let a server blacklist the unknown recipients."""
    mxfleet.admin("domain", "set", "acme.test", "--blacklist-threshold", "1")
    with strict_sink(SINK):
        load("fill", mxfleet, to="guess{}@acme.test", spread=GUESSES, count=GUESSES)
        wait_for("unknown recipients to be blacklisted", lambda: mxfleet.blacklisted() == GUESSES)


def bench_mix(servers, rounds):
    """mxfleet has blacklisted the unknown recipients; Postfix has a table of valid ones."""
    learn(servers["mxfleet"])
    counts = {"mxfleet": 100_000, "Postfix": 40_000}
    results = alternate(rounds, counts, lambda name: mix(servers[name], counts[name]))
    rows("95% rejected, 5% relayed, one connection each", results, rate="/s", cpu_ms="CPU ms")


def attack(fleet, total, rate):
    """Send mail for `total` unknown recipients, a third of it to each node."""
    senders = [subprocess.Popen(
        [LOAD, "fill", f"server={node['smtp']}", "to=guess{}@count.test", "connections=10",
         "each=100", f"first={number * total}", f"count={total // 3}", f"rate={rate // 3}"],
        stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        for number, node in enumerate(fleet.nodes)]
    for sender in senders:
        if sender.wait():
            sys.exit("bench: the load generator failed")


def count(rate):
    """Measure how fast three nodes count rejections of unknown recipients, and how long after the
    last message all nodes have blacklisted all of these recipients."""
    total = rate * 20 // 3 * 3
    port = SINK + 3
    with tempfile.TemporaryDirectory(prefix="mxfleet-count-") as folder, strict_sink(port):
        fleet = DevFleet(Path(folder) / "dev")
        try:
            fleet.start()
            for number in range(3):
                fleet.configure(number, "limits", UNLIMITED_GUESSES)
            fleet.admin(0, "domain", "add", "count.test", "--customer", "demo", "--route",
                        f"127.0.0.1:{port}", "--blacklist-threshold", "1")
            time.sleep(1)  # until all nodes know the domain
            cpu, start = fleet.cpu(), time.monotonic()
            attack(fleet, total, rate)
            sent = time.monotonic()
            # Check rarely, because each check costs the nodes CPU time.
            for number in range(3):
                wait_for("all recipients to be blacklisted",
                         lambda: fleet.blacklisted(number) == total, timeout=300, pause=0.2)
            done, cpu = time.monotonic(), fleet.cpu() - cpu
        finally:
            fleet.stop()
    what = f"3 nodes, {rate:,} rejections/s sent"
    row(f"{what}: counted", "/s", {"mxfleet": total / (done - start)})
    row(f"{what}: from the last message until all nodes have blacklisted all", "ms",
        {"mxfleet": (done - sent) * 1000})
    row(f"{what}: CPU time of all nodes per rejection", "ms", {"mxfleet": cpu * 1000 / total})


def bench_count(_servers, _rounds):
    for rate in (10_000, 7_000):
        count(rate)
