"""The servers that are compared. Unless stated otherwise, all their processes share one core."""
import contextlib
import itertools
import json
import shutil
import sqlite3
import urllib.request
from pathlib import Path

from processes import LOAD, MXFLEET, output, sh, wait_for
from servers import Postfix, Server

from .network import CUSTOMERS, USERS

PORTS = itertools.count(21000)
# The domain that dictionary attacks are for. It has no list of recipients.
UNLISTED = f"customer{len(CUSTOMERS)}.example"


def pinned(core, words):
    return words if core is None else ["taskset", "-c", core, *words]


def memory_mib(server):
    """The memory of its processes. Pages that they share count once."""
    kib = 0
    for pid in server.pids():
        try:
            lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
        except OSError:
            continue  # it has ended
        kib += sum(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:"))
    return kib / 1024


def is_ready(http):
    try:
        with urllib.request.urlopen(f"http://{http}/readyz") as response:
            return response.status == 200
    except OSError:
        return False


class Hosts:
    """A relay of several `self.hosts`, which get the connections in turn."""
    discards = False

    @property
    def ports(self):
        return [host.port for host in self.hosts]

    def pids(self):
        return {pid for host in self.hosts for pid in host.pids()}

    def cpu(self):
        return sum(host.cpu() for host in self.hosts)

    def memory_mib(self):
        return memory_mib(self)

    def stop(self):
        for host in self.hosts:
            host.stop()


class Host(Server):
    """A node of mxfleet with the default limits and settings."""

    def __init__(self, network, name, core, certificate, program):
        self.program = program
        self.port, self.cluster_port, self.http, self.console, self.metrics = itertools.islice(PORTS, 5)
        super().__init__(network.folder / f"mxfleet{self.port}", certificate)
        self.name, self.core, self.config = name, core, self.folder / "mxfleet.toml"
        self.config.write_text(f"""
[node]
name = "{name}"
hostname = "{name}.relay.example"
data_dir = "{self.folder}/data"
[cluster]
listen = "127.0.0.1:{self.cluster_port}"
[http]
listen = "127.0.0.1:{self.http}"
[console]
listen = "127.0.0.1:{self.console}"
[metrics]
listen = "127.0.0.1:{self.metrics}"
[log]
deliveries = "{self.folder}/deliveries.log"
[smtp]
listen = ["127.0.0.1:{self.port}"]
[[smtp.certificates]]
cert = "{self.certificate}"
key = "{self.certificate}"
""")

    def command(self):
        return pinned(self.core, [self.program, "run", "--config", self.config])

    def admin(self, *words):
        return output(self.program, "--admin", self.folder / "data/admin.sock", *words)

    def join(self, member):
        """Join the fleet of a member, or found one, and start."""
        if member:
            (self.folder / "token").write_text(member.admin("cluster", "token", self.name))
            output(self.program, "cluster", "join", "--config", self.config, "--token-file",
                   self.folder / "token", "--peer", f"127.0.0.1:{member.cluster_port}")
        else:
            output(self.program, "cluster", "init", "--config", self.config)
        self.start()
        wait_for(f"{self.name} to be ready", lambda: is_ready(f"127.0.0.1:{self.http}"))


class Fleet(Hosts):
    """Hosts of mxfleet. Each domain is a customer, and has a list of its recipients."""

    def __init__(self, network, name, size, customers=CUSTOMERS, is_pinned=True, certificate=None,
                 program=MXFLEET):
        self.network, self.name, self.hosts, self.program = network, name, [], program
        self.customers, self.certificate = customers, certificate or network.certificate
        self.core = network.relay_core if is_pinned else None
        self.grow(size)
        desired = self.hosts[0].folder / "desired.toml"
        desired.write_text("".join(f"""
[customers.c{number}]
contacts = ["ops@elsewhere.example"]
[domains."{domain}"]
customer = "c{number}"
route = "{address}:{port}"
{"" if domain == UNLISTED else f"recipients = {json.dumps(USERS)}"}
""" for number, (domain, (address, port)) in enumerate(customers.items())))
        self.admin("apply", desired)

    def grow(self, size):
        while len(self.hosts) < size:
            host = Host(self.network, f"mx{len(self.hosts) + 1}", self.core, self.certificate,
                        self.program)
            host.join(self.hosts[0] if self.hosts else None)
            self.hosts.append(host)

    def admin(self, *words):
        return self.hosts[0].admin(*words)

    def bytes_per_attempt(self, attempts):
        """What stays on the disk of the first host."""
        folder, trace = self.hosts[0].folder, 0
        # The files are locked, and lack the pages that are only in their write-ahead logs.
        for path in shutil.copytree(folder / "data/trace", folder / "trace").glob("*.sqlite"):
            with contextlib.closing(sqlite3.connect(path)) as db:
                trace += db.execute("SELECT page_count * page_size "
                                    "FROM pragma_page_count, pragma_page_size").fetchone()[0]
        return {"trace": trace / attempts,
                "log": (folder / "deliveries.log").stat().st_size / attempts}

    def queued(self):
        """Without its notifications to customers whose servers are down, which go nowhere."""
        rows = json.loads(self.admin("queue", "summary", "--output", "json"))["destinations"]
        return sum(row["messages"] for row in rows if row["domain"] in self.customers)

    def queued_recipients(self):
        return json.loads(self.admin("queue", "summary", "--output", "json"))["recipients"]

    def retry(self):
        self.admin("queue", "retry", "--all")

    def delete_from(self, sender):
        self.admin("queue", "delete", "--from", sender, "--yes")


class TunedPostfix(Postfix):
    """Postfix with OpenDKIM and OpenDMARC. It does not look up the names of clients, which mxfleet
    does for the mail that it accepts."""
    discards = False

    def __init__(self, network, name="Postfix", customers=CUSTOMERS, is_pinned=True,
                 has_postscreen=False):
        self.name, self.port = name, next(PORTS)
        self.ports, self.core = [self.port], network.relay_core if is_pinned else None
        super().__init__(network.folder / f"postfix{self.port}", network.certificate)
        self.etc = self.folder / "etc"
        routes = {domain: "smtp:[{}]:{}".format(*server) for domain, server in customers.items()}
        recipients = {f"{user}@{domain}": "OK" for domain in customers for user in USERS}
        recipients[f"@{UNLISTED}"] = "OK"
        self.configure(relay_domains=self.table("routes", routes), transport_maps="$relay_domains",
                       relay_recipient_maps=self.table("recipients", recipients))
        self.configure(
            # Enough processes for clients that wait, and none is started again needlessly.
            default_process_limit=300, max_use=1_000_000, max_idle="1h", in_flow_delay=0,
            alias_maps="", local_recipient_maps="", local_header_rewrite_clients="",
            # No client is counted by anvil, and TLS sessions are kept in tickets.
            smtpd_client_event_limit_exceptions="static:all", smtpd_tls_session_cache_database="",
            smtp_tls_security_level="may", smtp_tls_connection_reuse="yes",
            default_destination_concurrency_limit=20, smtp_tls_CAfile="", smtp_tls_CApath="",
            smtpd_milters=f"unix:{self.folder}/opendkim.sock unix:{self.folder}/opendmarc.sock")
        with open(self.etc / "master.cf", "a") as master:
            master.write("tlsproxy unix - - n - 0 tlsproxy\nshowq unix n - n - - showq\n"
                         "flush unix n - n 1000? 0 flush\n")
        if has_postscreen:
            self.add_postscreen()
        for milter, options in {
            "opendkim": "Mode v\nNameservers 127.0.0.1\n",
            "opendmarc": "SPFSelfValidate true\nSPFIgnoreResults true\n",
        }.items():
            (self.folder / f"{milter}.conf").write_text(
                f"Socket local:{self.folder}/{milter}.sock\nUMask 0\nBackground false\n"
                f"AuthservID mx1.relay.example\n{options}")
        self.start()
        wait_for("the milters to start", lambda: len(list(self.folder.glob("*.sock"))) == 2)

    def add_postscreen(self):
        """With its defaults: new clients wait for the greeting, and those that have passed do not."""
        self.configure(postscreen_greet_action="enforce",
                       postscreen_cache_map=f"btree:{self.folder}/data/postscreen")
        master = self.etc / "master.cf"
        master.write_text(master.read_text().replace("- smtpd\n", "1 postscreen\n", 1)
                          + "smtpd pass - - n - - smtpd\n")

    def table(self, name, rows):
        (self.etc / name).write_text("".join(f"{key} {value}\n" for key, value in rows.items()))
        sh("postmap", "-c", self.etc, f"cdb:{self.etc / name}")
        return f"cdb:{self.etc / name}"

    def configure(self, **values):
        sh("postconf", "-c", self.etc, "-e", *(f"{name}={value}" for name, value in values.items()))

    def command(self):
        milters = 'opendkim -f -x "$0/opendkim.conf" & opendmarc -f -c "$0/opendmarc.conf" &'
        return pinned(self.core, ["sh", "-c", f'{milters} exec "$@"', self.folder,
                                  *super().command()])

    def memory_mib(self):
        return memory_mib(self)

    def queued(self):
        return sum(path.is_file() for name in ("incoming", "active", "deferred", "hold")
                   for path in (self.folder / "queue" / name).rglob("*"))

    def retry(self):
        sh("postqueue", "-c", self.etc, "-f")

    def messages(self):
        return map(json.loads, output("postqueue", "-c", self.etc, "-j").splitlines())

    def queued_recipients(self):
        return sum(len(one["recipients"]) for one in self.messages())

    def delete_from(self, sender):
        ids = "".join(f"{one['queue_id']}\n" for one in self.messages() if one["sender"] == sender)
        output("postsuper", "-c", self.etc, "-d", "-", input=ids)


class PostfixHosts(Hosts):
    """Separate hosts of Postfix. Each stores its mail once."""

    def __init__(self, network, name, size):
        self.name, self.hosts = name, [TunedPostfix(network, name) for _ in range(size)]
        self.core = network.relay_core

    def queued(self):
        return sum(host.queued() for host in self.hosts)

    def retry(self):
        for host in self.hosts:
            host.retry()


class Floor(Server):
    """A server with the libraries of mxfleet that does TLS, hashes each message, and discards
    it."""
    name, discards = "floor", True

    def __init__(self, network):
        self.port, self.core = next(PORTS), network.relay_core
        self.ports = [self.port]
        super().__init__(network.folder / self.name, network.certificate)
        self.start()

    def command(self):
        return pinned(self.core, [LOAD, "floor", f"listen=127.0.0.1:{self.port}",
                                  f"certificate={self.certificate}"])

    def memory_mib(self):
        return memory_mib(self)
