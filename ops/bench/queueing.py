"""Destinations that do not respond, and a long queue."""
import sys
import time

from processes import wait_for
from servers import SINK
from table import alternate, row, rows
from traffic import listener, load, sink

# A server that accepts connections and sends nothing.
TARPIT = """
import socket, sys
server = socket.create_server(("127.0.0.1", int(sys.argv[1])))
connections = []
while True:
    connections.append(server.accept())
"""


def slow(server, count, silent):
    """The delivery delays of all destinations but the first, which may be `silent`: its server
    accepts connections and sends nothing. The rate is low, so that mail waits only if a silent
    server delays mail to others."""
    port = SINK + 2 if silent else SINK + 1
    server.admin("domain", "set", "d0.test", "--route", f"127.1.0.1:{port}")
    log = server.folder / "deliveries.log"
    start = log.stat().st_size
    queued = server.queued()
    with (listener(SINK + 1, "smtp-sink", "-u", "nobody", "-m", 5000, f"0.0.0.0:{SINK + 1}", 1000),
          listener(SINK + 2, sys.executable, "-c", TARPIT, SINK + 2)):
        load("fill", server, to="u@d{}.test", spread=count, count=6000, rate=300, bytes=4096)
        wait_for("deliveries to end", lambda: server.queued() <= queued + (6 if silent else 0))
    with open(log, "rb") as file:
        file.seek(start)
        lines = file.read().decode().splitlines()
    delays = sorted(float(line.split(" delay=")[1].split(",")[0]) for line in lines
                    if "status=sent" in line and "@d0.test" not in line)
    return {name: delays[len(delays) * percent // 100] * 1000
            for name, percent in (("p50_ms", 50), ("p99_ms", 99))}


def bench_slow(servers, rounds):
    server, count = servers["mxfleet"], 1000
    table = server.folder / "domains.toml"
    table.write_text("".join(
        f'[domains."d{number}.test"]\ncustomer = "acme"\n'
        f'route = "127.1.{number // 250}.{number % 250 + 1}:{SINK + 1}"\n'
        for number in range(count)))
    server.admin("apply", table)
    results = alternate(rounds, ("all respond", "1 does not respond"),
                        lambda what: slow(server, count, silent=what != "all respond"))
    for what, figures in results.items():
        rows(f"1,000 destinations, {what}: delay of the others", {"mxfleet": figures},
             p50_ms="p50 ms", p99_ms="p99 ms")


def bench_million(servers, _rounds):
    server, count = servers["mxfleet"], 1_000_000
    base = server.memory("VmRSS")
    done = load("fill", server, to="user@acme.test", count=count, bytes=600)
    row("accept 1,000,000 messages", "/s", {"mxfleet": count / done["seconds"]})
    row("memory with 1,000,000 queued", "MiB", {"mxfleet": server.memory("VmRSS")})
    print(f"# {base:.0f} MiB before, {server.queued()} queued", file=sys.stderr)
    server.stop()
    with sink(1) as receiver:
        start = time.monotonic()
        server.start()
        receiver.wait()
        row("from a restart with 1,000,000 queued to the first delivery", "s",
            {"mxfleet": time.monotonic() - start})
    row("memory after the restart", "MiB", {"mxfleet": server.memory("VmRSS")})
