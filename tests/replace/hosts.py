"""The hosts of the fleet, each on a machine of its own, and the commands that operators run."""
import json
import shlex
import shutil

from chaos.node import BINARY, UnixConnection
from lab import TIMEOUT_S, PROXY, RESOLVER, ROOTS, Failure, eventually, run

HTTP_PORT, CLUSTER_PORT = 8080, 4190


class Host:
    """A host with the configuration of `ops/docs/install.md`. Its logs outlive its disk."""

    def __init__(self, lab, dns, name, number):
        self.lab, self.name, self.address = lab, name, f"192.0.3.{number}"
        self.machine, self.process = f"{name}-at-{number}", None
        self.inside = lab.plug_in(self.machine, self.address)
        self.disk, self.socket = lab.folder / self.machine, f"/dev/shm/{self.machine}.sock"
        self.deliveries = lab.folder / f"{self.machine}-deliveries.log"
        self.config = lab.write(f"{self.machine}/mxfleet.toml", f"""\
[node]
name = "{name}"
hostname = "{name}.relay.test"
data_dir = "{self.disk}/data"
[smtp]
listen = ["0.0.0.0:25"]
[admin]
socket = "{self.socket}"
[cluster]
listen = "{self.address}:{CLUSTER_PORT}"
[http]
listen = "{self.address}:{HTTP_PORT}"
proxies = ["{PROXY}/32"]
[dns]
servers = ["{RESOLVER}"]
tsig_key_file = "{dns.key_file}"
acme_ca_file = "{lab.ca}"
[delivery]
ca_file = "{lab.folder / ROOTS}"
[log]
deliveries = "{self.deliveries}"
[limits]
probe_pause_min = "1s"
probe_pause_max = "2s"
""")

    def start(self, peer):
        """Join the fleet of `peer`, or create one."""
        if peer:
            self.offline("cluster", "join", "--peer", f"{peer.address}:{CLUSTER_PORT}",
                         stdin=peer.command(f"cluster token {self.name}"))
        else:
            self.offline("cluster", "init")
        self.process = self.lab.start(self.machine, *self.inside, BINARY, "run", "--config",
                                      self.config, RUST_BACKTRACE="1")
        eventually(f"{self.name} to be ready", lambda: self.offline("health", "--ready") or True)

    def offline(self, *words, stdin=""):
        return run(*self.inside, BINARY, *words, "--config", self.config, stdin=stdin)

    def command(self, line):
        return run(BINARY, "--admin", self.socket, *shlex.split(line))

    def ask(self, line):
        return json.loads(self.command(f"--output json {line}"))

    def call(self, **call):
        """An admin call without the cost of starting the program; None if nothing is found."""
        connection = UnixConnection(self.socket, TIMEOUT_S)
        try:
            connection.request("POST", "/api/v1/admin/call", json.dumps(call),
                               {"content-type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status not in (200, 404):
            raise Failure(f"{call}: {text}")
        return json.loads(text) if response.status == 200 else None

    def queue(self, domain=None):
        """The IDs of the messages in its queue."""
        rows = self.call(call="queue_list", domain=domain, after=None, limit=10000)
        return {row["id"] for row in rows}

    def logged(self, text):
        """How often a text is in its delivery log."""
        return self.deliveries.read_text().count(text)

    def shut_down(self):
        self.process.terminate()
        if self.process.wait(TIMEOUT_S):
            raise Failure(f"{self.name} stopped with exit code {self.process.returncode}")
        self.destroy()

    def destroy(self):
        """The cable goes first, so that nobody learns that its connections have ended."""
        self.lab.unplug(self.machine)
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.disk)


class Fleet:
    """The hosts that run, those that were destroyed, and all that ever ran."""

    def __init__(self, lab, dns):
        self.lab, self.dns = lab, dns
        self.hosts, self.destroyed, self.all = [], [], []

    def start_host(self, name=None):
        number = len(self.all) + 1
        host = Host(self.lab, self.dns, name or f"mx{number}", number)
        self.all.append(host)
        host.start(self.hosts[-1] if self.hosts else None)
        self.hosts.append(host)
        return host

    def operate(self, line):
        """Run a command that must succeed at the first attempt, and log it with its output."""
        output = self.hosts[-1].command(line).rstrip()
        self.lab.log(f"$ mxfleet {line}" + "".join(f"\n{'':9}{row}" for row in output.splitlines()))

    def ask(self, line):
        return self.hosts[-1].ask(line)

    def names(self):
        """The rows of `name list`, by name."""
        rows = self.hosts[-1].call(call="name", verb="list", all=False)
        return {row["name"]: row for row in rows}

    def names_on(self, host):
        return {name for name, row in self.names().items() if row["points_at"] == host.name}

    def await_names(self):
        """Wait until every name is active on a running host, and none moves."""
        def is_settled():
            running = [host.name for host in self.hosts]
            for row in self.names().values():
                if row["state"] != "active" or row["moves_to"] or row["points_at"] not in running:
                    raise Failure(str(row))
            return True
        eventually("the MX names", is_settled)

    def await_voters(self):
        def are_three():
            members = self.hosts[-1].call(call="cluster_status")["members"]
            return sum(row["role"] == "voter" and row["state"] == "up" for row in members) >= 3
        eventually("three voters", are_three)
