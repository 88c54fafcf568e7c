"""The hosts of the fleet, each on a machine of its own, and the commands that operators run."""
import shlex
import shutil

from ..fleet import BaseFleet, BaseNode
from ..programs import TIMEOUT_S, Failure, eventually, output_of
from .lab import PROXY, RESOLVER, ROOTS

HTTP_PORT, CLUSTER_PORT = 8080, 4190


class Host(BaseNode):
    """A host with the configuration of `ops/docs/install.md`. Its logs outlive its disk."""

    def __init__(self, lab, dns, name, number):
        self.lab, self.address, self.machine = lab, f"192.0.3.{number}", f"{name}-at-{number}"
        super().__init__(name, f"/dev/shm/{self.machine}.sock",
                         wrapper=lab.plug_in(self.machine, self.address))
        self.disk = lab.folder / self.machine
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
            output_of(self.run_offline("cluster", "join", "--peer", f"{peer.address}:{CLUSTER_PORT}",
                                       stdin=output_of(peer.run("cluster", "token", self.name))))
        else:
            output_of(self.run_offline("cluster", "init"))
        with open(self.lab.folder / f"{self.machine}.log", "ab") as log:
            self.spawn(log)
        eventually(f"{self.name} to be ready",
                   lambda: output_of(self.run_offline("health", "--ready")) or True)

    def queued_ids(self, domain=None):
        return {row["id"] for row in self.queue(domain)}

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


class Fleet(BaseFleet):
    """The hosts that run, those that were destroyed, and all that ever ran."""

    def __init__(self, lab, dns):
        super().__init__([])
        self.lab, self.dns, self.destroyed, self.all = lab, dns, [], []

    def start_host(self, name=None):
        number = len(self.all) + 1
        host = Host(self.lab, self.dns, name or f"mx{number}", number)
        self.all.append(host)
        host.start(self.nodes[-1] if self.nodes else None)
        self.nodes.append(host)
        return host

    def operate(self, line):
        """Run a command that must succeed at the first attempt, and log it with its output."""
        output = output_of(self.nodes[-1].run(*shlex.split(line))).rstrip()
        self.lab.log(f"$ mxfleet {line}" + "".join(f"\n{'':9}{row}" for row in output.splitlines()))

    def ask(self, line):
        return self.nodes[-1].ask(*shlex.split(line))

    def names(self):
        """The rows of `name list`, by name."""
        rows = self.nodes[-1].get(call="name", verb="list", all=False)
        return {row["name"]: row for row in rows}

    def names_on(self, host):
        return {name for name, row in self.names().items() if row["points_at"] == host.name}

    def await_names(self):
        """Wait until every name is active on a running host, and none moves."""
        def is_settled():
            running = [host.name for host in self.nodes]
            for row in self.names().values():
                if row["state"] != "active" or row["moves_to"] or row["points_at"] not in running:
                    raise Failure(str(row))
            return True
        eventually("the MX names", is_settled)

    def await_voters(self):
        eventually("three voters", lambda: self.has_voters(are_up=True))
