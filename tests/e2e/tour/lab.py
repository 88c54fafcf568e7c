"""A fleet of `mxfleet dev` on a network of its own, with a clock that can be set ahead."""
import datetime
import json
import os
import pathlib
import re
import signal
import socket
import threading
import time
import urllib.request

from ..fleet import BaseNode
from ..programs import BINARY, FAKETIME, Failure, Workspace, eventually

RESOLVER = "127.0.0.53"
HOUR = datetime.timedelta(hours=1)
SETTINGS = {"incident.after": "2s", "queue.retry_min": "1s", "queue.retry_max": "2s",
            "mx.survey_interval": "1d", "mx.failover_after": "1h"}


class Lab(Workspace):
    """The clock begins `hours` before the present, which is always 14:00 UTC. It is only set to
    full hours, so no graph gets a new bar while a test is counting."""

    def __init__(self, folder, hours):
        super().__init__(folder, f"nameserver {RESOLVER}\n")
        threading.Thread(target=deny_all_names, daemon=True).start()
        today = datetime.datetime.now(datetime.timezone.utc)
        self.present = today.replace(hour=14, minute=0, second=0, microsecond=0)
        self.set_clock(hours)
        self.environment = {
            "LD_PRELOAD": FAKETIME, "FAKETIME_TIMESTAMP_FILE": str(self.folder / "clock"),
            "FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_CACHE_DURATION": "1"}
        self.start_fleet()

    def start_fleet(self):
        dev = self.start("dev", BINARY, "dev", "--dir", self.folder / "fleet", **self.environment)
        output = self.folder / "dev.log"
        eventually("the fleet", lambda: dev.poll() is not None or "Ctrl-C" in output.read_text())
        if dev.poll() is not None:
            raise Failure(output.read_text())
        fleet = json.loads((self.folder / "fleet/fleet.json").read_text())
        self.nodes, self.zone = fleet["nodes"], pathlib.Path(fleet["dns"]["customers_file"])
        self.write(self.zone, "$TTL 1\n")
        self.printed_link = re.search(r"\S+/login/\S+", output.read_text())[0]
        self.console, self.site = (f"http://{self.nodes[0][kind]}" for kind in ("console", "http"))
        self.apply("[settings]\n" + "".join(f'"{key}" = "{SETTINGS[key]}"\n' for key in SETTINGS))

    def ask(self, *words, node=0):
        """The answer to a command."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        row = self.nodes[node]
        return BaseNode(row["name"], row["admin"], wrapper=["env", *variables]).ask(*words)

    def apply(self, text):
        self.ask("apply", self.write("apply.toml", text), "--yes")

    def customer_link(self, customer):
        return self.ask("customer", "link", customer)["link"]

    def add_records(self, text):
        self.write(self.zone, self.zone.read_text() + text)

    def kill(self, node):
        os.kill(self.nodes[node]["pid"], signal.SIGKILL)

    def set_clock(self, hours):
        self.hour = self.present - hours * HOUR
        self.write("clock", f"{int(self.hour.timestamp() - time.time()) + 5:+}\n")

    def advance(self, hours):
        """Set all clocks to `hours` before the present, and wait until the hosts agree on it."""
        if self.present - hours * HOUR == self.hour:
            return
        self.set_clock(hours)
        self.await_metric("time_seconds", lambda seconds: seconds >= self.hour.timestamp())
        # With each confirmation of its state, a host reports its clock and learns the agreed time.
        for _ in range(2):
            since = time.time()
            self.await_metric("cluster_state_age_seconds", lambda age: age < time.time() - since)

    def await_metric(self, name, holds):
        def value(node):
            with urllib.request.urlopen(f"http://{node['metrics']}/metrics") as answer:
                return float(re.search(rf"^mxfleet_{name} (.*)", answer.read().decode(), re.M)[1])
        for node in self.nodes:
            eventually(f"{name} of {node['name']}", lambda: holds(value(node)), 0.1)


def deny_all_names():
    """A resolver for which nothing exists. `mxfleet dev` asks it for what is not in its zones."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((RESOLVER, 53))
    while True:
        query, client = server.recvfrom(4096)
        server.sendto(query[:2] + b"\x81\x83" + query[4:], client)
