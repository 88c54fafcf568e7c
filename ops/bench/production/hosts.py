"""What grows with the number of hosts."""
import time
from pathlib import Path

from .rates import first_message
from .relays import Fleet

SIZES = 3, 9, 25
# Per second, for the whole fleet.
MAIL, JUNK = 3, 57
# Hosts ask each other for their state every 2 s.
IDLE_SECONDS = 4


def datagrams():
    """The UDP datagrams that were received so far. Without mail, only hosts send any."""
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines()
                     if line.startswith("Udp:"))
    return int(values[names.index("InDatagrams")])


def seconds(fleet, *command):
    start = time.monotonic()
    fleet.admin(*command)
    return time.monotonic() - start


def measure(network, fleet, number):
    time.sleep(2)  # the connections to customers' servers are closed
    size, cpu, received = len(fleet.hosts), fleet.cpu(), datagrams()
    time.sleep(IDLE_SECONDS)
    figures = {"idle": (fleet.cpu() - cpu) / IDLE_SECONDS / size,
               "datagrams": (datagrams() - received) / IDLE_SECONDS / size}
    figures |= network.trial(fleet, MAIL, JUNK, first_message(number), seconds=4)
    figures["failed"] = figures["mail"]["failed"] + figures["junk"]["failed"]
    figures["change"] = seconds(fleet, "customer", "set", "c0", "--name", f"{size} {number}")
    figures["search"] = seconds(fleet, "trace", "--to", "customer0.example")
    return figures


def grow(network, rounds):
    """Returns the rounds of each size, and what has become of the mail."""
    fleet, figures = Fleet(network, "growing fleet", SIZES[0], is_pinned=False), {}
    for size in SIZES:
        fleet.grow(size)
        time.sleep(size / 2)  # new hosts catch up, and connect to all others
        figures[str(size)] = [measure(network, fleet, number) for number in range(rounds)]
    balance = network.verify(fleet)
    fleet.stop()
    return figures, balance
