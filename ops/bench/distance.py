"""Hosts that are far from each other: each packet between them is delayed."""
import subprocess
import tempfile
import time
from pathlib import Path

from copying import add_domain, relay
from mxfleet import DevFleet
from table import alternate, row
from traffic import LOAD

PORT = 27_000
# The round trip in milliseconds, and the connections. The last two show why the rate drops: about
# half of 50 connections wait for the other host at any time.
CASES = (0, 50), (10, 50), (0, 25), (10, 100)


def bench_distance(_servers, rounds):
    with tempfile.TemporaryDirectory(prefix="mxfleet-distance-") as folder:
        fleet = DevFleet(Path(folder) / "dev")
        try:
            fleet.start()
            ports = ",".join(node["cluster"].rpartition(":")[2] for node in fleet.nodes)
            for number in range(len(fleet.nodes)):
                fleet.advertise(number, PORT + number)
            add_domain(fleet)

            def measure(case):
                round_trip_ms, connections = case
                with subprocess.Popen([LOAD, "distance", f"listen={PORT}", f"to={ports}",
                                       f"ms={round_trip_ms // 2}"]) as network:
                    time.sleep(5)  # until connections through the previous process have timed out
                    try:
                        return relay(fleet, "prefer", connections)
                    finally:
                        network.kill()
            results = alternate(rounds, CASES, measure)
        finally:
            fleet.stop()
    for (milliseconds, connections), figures in results.items():
        for key, unit in {"rate": "/s", "p50_ms": "p50 ms"}.items():
            row(f"4 KiB with copies, {milliseconds} ms between hosts, {connections} connections",
                unit, {"mxfleet": figures[key]})
