"""The cost of a copy of each message on a second host."""
import os
import random
import signal
import subprocess
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

from mxfleet import DevFleet
from processes import wait_for
from servers import SINK
from table import alternate, row
from traffic import CONNECTIONS, load, measure, sink, source

COUNT = 20_000
QUEUED = 100_000
LOSSES = 100
FLEETS = 20  # at the same time
LOSS_PORT = 26_000
STARTING = threading.Lock()  # fleets that start together could choose the same ports


def add_domain(fleet):
    fleet.admin(0, "domain", "add", "copies.test", "--customer", "demo", "--route",
                f"127.0.0.1:{SINK}", "--connections-max", "50")
    wait_for("the domain", lambda: "copies.test" in fleet.admin(0, "domain", "list"))


def relay(fleet, rule, connections=CONNECTIONS):
    """Relay messages through the first node, and measure all three."""
    fleet.admin(0, "settings", "set", "spool.copies", rule)
    time.sleep(1)  # until all nodes have the setting
    first = SimpleNamespace(port=fleet.nodes[0]["smtp"].rpartition(":")[2], cpu=fleet.cpu)
    with sink(COUNT) as receiver:
        done = measure(first, lambda: source(
            first, COUNT, connections=connections, to="user@copies.test"), receiver)
    with sink(2000) as receiver:
        latency = load("latency", first, to="user@copies.test", rate=100, seconds=20)
        receiver.wait()
    return done | latency


def takeover(fleet):
    """Kill a host with a long queue. Returns the time until another host delivers from it."""
    first, second = fleet.nodes[0], fleet.nodes[1]
    source(SimpleNamespace(port=first["smtp"].rpartition(":")[2]), QUEUED, 600,
           to="user@copies.test")
    with sink(QUEUED):
        os.kill(first["pid"], signal.SIGKILL)
        start = time.monotonic()
        wait_for("a new leader", lambda: retires(fleet))
        wait_for("a delivery", lambda: delivered(second) > 0)
        return time.monotonic() - start


def retires(fleet):
    try:
        fleet.admin(1, "host", "retire", "mx1", "--force")
    except subprocess.CalledProcessError:
        return False
    return True


def delivered(node):
    with urllib.request.urlopen(f"http://{node['metrics']}/metrics") as page:
        lines = page.read().decode().splitlines()
    wanted = 'mxfleet_delivery_attempts_total{outcome="delivered"'
    return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(wanted))


def bench_copies(_servers, rounds):
    """With `MXFLEET_PREVIOUS`, a fleet of that program takes turns with this one."""
    with tempfile.TemporaryDirectory(prefix="mxfleet-copies-") as folder, ExitStack() as stack:
        fleets = {"": DevFleet(Path(folder) / "dev")}
        if previous := os.environ.get("MXFLEET_PREVIOUS"):
            fleets[", previous"] = DevFleet(Path(folder) / "previous", Path(previous).resolve())
        for fleet in fleets.values():
            stack.callback(fleet.stop)
            fleet.start()
            add_domain(fleet)
        cases = {rule + name: (fleet, rule) for rule in ("off", "prefer")
                 for name, fleet in fleets.items()}
        results = alternate(rounds, cases, lambda case: relay(*cases[case]))
        seconds = takeover(fleets[""])
    for rule, figures in results.items():
        for key, unit in {"cpu_ms": "CPU ms", "rate": "/s", "p50_ms": "p50 ms"}.items():
            row(f"4 KiB through a fleet, copies {rule}", unit, {"mxfleet": figures[key]})
    row(f"first delivery after the loss of a host with {QUEUED} messages", "s",
        {"mxfleet": seconds})


def lose_host(number):
    """Kill one host of a new fleet. Returns the time until another host delivers its message,
    without any command of an operator."""
    port = LOSS_PORT + number
    with tempfile.TemporaryDirectory(prefix="mxfleet-loss-") as folder:
        fleet = DevFleet(Path(folder) / "dev")
        try:
            with STARTING:
                fleet.start()
            fleet.admin(0, "domain", "add", "copies.test", "--customer", "demo", "--route",
                        f"127.0.0.1:{port}")
            lost = random.randrange(3)
            wait_for("the domain", lambda: "copies.test" in fleet.admin(lost, "domain", "list"))
            host = fleet.nodes[lost]
            source(SimpleNamespace(port=host["smtp"].rpartition(":")[2]), 1, 600, 1,
                   to="user@copies.test")
            time.sleep(random.uniform(0, 5))
            os.kill(host["pid"], signal.SIGKILL)
            start = time.monotonic()
            with sink(1, port) as receiver:
                receiver.wait()
            return time.monotonic() - start
        finally:
            fleet.stop()


def bench_losses(_servers, _rounds):
    with ThreadPoolExecutor(FLEETS) as pool:
        seconds = sorted(pool.map(lose_host, range(LOSSES)))
    for percent in (50, 99):
        row(f"first delivery after the loss of a host, p{percent} of {LOSSES}", "s",
            {"mxfleet": seconds[LOSSES * percent // 100 - 1]})
