"""mxfleet as a single node, and as a fleet of three nodes."""
import json
import os
import signal
import subprocess
import urllib.request
from pathlib import Path

from processes import TARGET, TICK, output, stat, tree, wait_for
from servers import SINK, Server

# For benches of the blacklist, whose traffic looks like a dictionary attack.
UNLIMITED_GUESSES = "guesses_queued_max = 1000000000\n"


def is_ready(http):
    try:
        with urllib.request.urlopen(f"http://{http}/readyz") as response:
            return response.status == 200
    except OSError:
        return False


class Mxfleet(Server):
    name, port, http = "mxfleet", 25921, 25931
    program = TARGET / "release/mxfleet"

    def __init__(self, folder):
        super().__init__(folder)
        (self.folder / "mxfleet.toml").write_text(f"""
[node]
name = "mx1"
hostname = "mx1.relay.example"
data_dir = "{self.folder}/data"
[smtp]
listen = ["127.0.0.1:{self.port}"]
exempt_networks = ["127.0.0.0/8"]
[admin]
socket = "{self.folder}/admin.sock"
[http]
listen = "127.0.0.1:{self.http}"
[[smtp.certificates]]
cert = "{self.certificate}"
key = "{self.certificate}"
[delivery]
allow_loopback_routes = true
[log]
deliveries = "{self.folder}/deliveries.log"
[limits]
session_errors_max = 1000000000
session_commands_max = 1000000000
{UNLIMITED_GUESSES}""")

    def command(self):
        return [self.program, "run", "--config", self.folder / "mxfleet.toml"]

    def start(self):
        super().start()
        wait_for("the node to be ready", lambda: is_ready(f"127.0.0.1:{self.http}"))
        if not (self.folder / "configured").exists():
            self.admin("customer", "add", "acme", "--contact", "ops@acme.test")
            for domain in ("acme.test", "tls.test"):
                self.admin("domain", "add", domain, "--customer", "acme",
                           "--route", f"127.0.0.1:{SINK}")
            (self.folder / "configured").touch()

    def admin(self, *words):
        return output(self.program, "--admin", self.folder / "admin.sock", *words)

    def blacklisted(self):
        return json.loads(self.admin("blacklist", "stats", "--output", "json"))["listed"]

    def queued(self):
        return json.loads(self.admin("queue", "summary", "--output", "json"))["messages"]

    def pid(self):
        return next(pid for pid in tree(self.process.pid) if pid != self.process.pid)

    def traced(self):
        """Only the threads that sync. Tracing all threads would slow the node down, so that fewer
        messages share a sync."""
        threads = Path(f"/proc/{self.pid()}/task").iterdir()
        mine = [thread.name for thread in threads
                if (thread / "comm").read_text().startswith("spool-")]
        return [word for thread in mine for word in ("-p", thread)]

    def memory(self, field):
        """A field of /proc/PID/status, in MiB."""
        for line in Path(f"/proc/{self.pid()}/status").read_text().splitlines():
            if line.startswith(field):
                return int(line.split()[1]) / 1024
        return 0.0


class DevFleet:
    """Three nodes that `mxfleet dev` runs."""

    def __init__(self, folder, program=TARGET / "release/mxfleet"):
        self.folder, self.program, self.restarted = folder, program, []

    def start(self):
        with open(self.folder.with_suffix(".log"), "wb") as log:
            words = [self.program, "dev", "--dir", self.folder, "--nodes", "3"]
            self.process = subprocess.Popen([str(word) for word in words], stdout=log, stderr=log,
                                            stdin=subprocess.DEVNULL, start_new_session=True)
        state = self.folder / "fleet.json"
        wait_for("the fleet to start", state.exists)
        self.nodes = json.loads(state.read_text())["nodes"]

    def admin(self, number, *words):
        return output(self.program, "--admin", self.nodes[number]["admin"], *words)

    def advertise(self, number, port):
        """Restart a node that other nodes reach at this port."""
        self.configure(number, "cluster", f'advertise = "127.0.0.1:{port}"\n')

    def configure(self, number, section, lines):
        """Restart a node with more lines in a section of its configuration."""
        node, heading = self.nodes[number], f"[{section}]\n"
        config = Path(node["config"])
        before, _, after = config.read_text().partition(heading)
        config.write_text(before + heading + lines + after)
        os.kill(node["pid"], signal.SIGTERM)
        wait_for("the node to stop", lambda: not Path(f"/proc/{node['pid']}").exists())
        with open(self.folder.with_suffix(".log"), "ab") as log:
            words = [self.program, "run", "--config", config]
            restarted = subprocess.Popen(words, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        node["pid"] = restarted.pid
        self.restarted.append(restarted)
        wait_for("the node to be ready", lambda: is_ready(node["http"]))

    def blacklisted(self, number):
        return json.loads(self.admin(number, "blacklist", "stats", "--output", "json"))["listed"]

    def cpu(self):
        return sum(stat(node["pid"])[1] for node in self.nodes) / TICK

    def stop(self):
        for process in (self.process, *self.restarted):
            process.terminate()
            process.wait()
