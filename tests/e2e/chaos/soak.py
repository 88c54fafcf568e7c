"""The test of a release candidate: hours of mixed traffic, with TLS, filters and faults.

No fault ends the process of mx1, because a restart would hide what grows. It is still paused, cut
off and drained, and takes over the mail of the others.

All logs and caches are full within the first third of the run, so memory must be level after it.
"""
import contextlib
import os
import pathlib
import re
import socket
import ssl
import statistics
import subprocess
import time
import urllib.request

from ..programs import NoAnswer, wait_for
from .clients import Client, Worker
from .node import HTTP_PORT, METRICS_PORT
from .servers import DOMAINS

DNS_PORT, RSPAMD_PORT, MILTER_PORT, SMARTHOST_PORT = 53, 11333, 8891, 2599
SETTINGS = [("filter.rspamd", f"http://127.0.0.1:{RSPAMD_PORT}"),
            ("filter.milters", f"127.0.0.1:{MILTER_PORT}"), ("filter.dns_lists", "list.test"),
            ("delivery.smarthost", f"127.0.0.1:{SMARTHOST_PORT}")]
LIMITS = 'kept_bytes_max = "2MiB"\ndns_cache_bytes_max = "256KiB"\n'
# The limits of the audit log and of the request IDs are constants, and 130,000 changes reach both.
RENAMERS, RENAMES_PER_SECOND = 4, 80
# So is the size of the trace's caches. This many addresses fill what other mail leaves of them.
NEWSLETTERS, SUBSCRIBERS = 250, 100
# The most by which the memory in the last third may exceed that in the second.
GROWTH_MAX = 1.05
UNIT = pathlib.Path(__file__).parents[3] / "ops/systemd/mxfleet.service"
# Key in a row of `Monitor`, and the title of its graph.
GRAPHS = [("rss_mib", "Resident memory, MiB"), ("files", "File descriptors"),
          ("data_mib", "Data folder, MiB"), ("spool_mib", "Spool, MiB")]


def write(folder, name, text):
    path = os.path.join(folder, name)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "w") as file:
        file.write(text)
    return path


def serve(folder, port, *command):
    """The namespace ends the process."""
    with open(os.path.join(folder, f"{command[0]}.log"), "w") as log:
        subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def is_listening():
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0
    if not wait_for(is_listening, 300):
        raise RuntimeError(f"{command[0]} does not start; see {log.name}")


def start_services(folder):
    """Start Unbound, OpenDKIM, Rspamd, and a server for bounces and notifications. Returns the TLS
    context of clients, and what the nodes need in their configuration."""
    for name, value in re.findall(r"^Environment=(\w*MALLOC\w*)=(.*)", UNIT.read_text(), re.M):
        os.environ.setdefault(name, value)
    pem = os.path.join(folder, "tls.pem")
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", pem,
                    "-out", pem, "-subj", "/CN=relay.test"], check=True, capture_output=True)
    serve(folder, DNS_PORT, "unbound", "-d", "-c", write(folder, "unbound.conf", f"""server:
        interface: 127.0.0.1@{DNS_PORT}
        username: ""
        chroot: ""
        pidfile: ""
        use-syslog: no
        local-zone: "." static
        local-zone: "sender.test." redirect
        local-data: 'sender.test. 60 TXT "v=spf1 ip4:127.0.0.0/8 -all"'
        local-data: "sender.test. 60 A 192.0.2.1"
        local-data: "2.0.0.127.list.test. 60 A 127.0.0.2"
        """))
    serve(folder, MILTER_PORT, "opendkim", "-f", "-x", write(folder, "opendkim.conf", (
        f"Mode v\nSocket inet:{MILTER_PORT}@127.0.0.1\nNameservers 127.0.0.1\n"
        "SoftwareHeader yes\nAlwaysAddARHeader yes\n")))
    start_rspamd(folder)
    serve(folder, SMARTHOST_PORT, "smtp-sink", "-u", "nobody", f"127.0.0.1:{SMARTHOST_PORT}", "100")
    tls = ssl.create_default_context()
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    return tls, (f'{LIMITS}[dns]\nservers = ["127.0.0.1:{DNS_PORT}"]\n'
                 f'[[smtp.certificates]]\ncert = "{pem}"\nkey = "{pem}"\n')


def start_rspamd(folder):
    """Debian's rules, with thresholds that only mark mail: the checks expect it to arrive."""
    own = os.path.join(folder, "rspamd")
    suffixes = write(own, "suffixes", "test\n")
    for name, text in [
            ("worker-normal.inc", f'bind_socket = "127.0.0.1:{RSPAMD_PORT}"; count = 1;'),
            ("worker-proxy.inc", "enabled = false;"), ("worker-controller.inc", "enabled = false;"),
            ("actions.conf", "reject = null; greylist = null; add_header = -100;"),
            ("logging.inc", 'level = "error";'),
            ("options.inc", f'disable_hyperscan = true; url_tld = "{suffixes}";'
                            'dns { nameserver = ["127.0.0.1"]; }')]:
        write(own, f"local.d/{name}", text + "\n")
    subprocess.run(["chown", "-R", "_rspamd", own], check=True)
    folders = [f"--var={name}={own}" for name in ("LOCAL_CONFDIR", "DBDIR", "RUNDIR", "LOGDIR")]
    serve(folder, RSPAMD_PORT, "rspamd", "-f", "-u", "_rspamd", "-g", "_rspamd", "-c",
          "/etc/rspamd/rspamd.conf", *folders)


class JunkSender(Worker):
    """Ever new clients, senders and recipients, which fill every table that has no bound. Some
    sessions end in the middle of a message."""

    def step(self):
        random_, word = self.random, f"{self.random.getrandbits(48):x}"
        source = ".".join(["127", *(str(random_.randrange(1, 255)) for _ in range(3))])
        tls = self.chaos.tls if random_.random() < 0.3 else None
        recipients = [f"{word}{n}@{word}.test" for n in range(3)]
        with contextlib.suppress(OSError), contextlib.closing(
                Client(random_.choice(self.fleet.nodes), 5, tls, source)) as client:
            if random_.random() < 0.2:
                recipients.append(f"{word}@{random_.choice(DOMAINS)}")
            if client.envelope(word, recipients, f"{word}.sender.test"):
                client.command("DATA")
                client.socket.sendall(b"Subject: never ends\r\n\r\n" + b"text\r\n" * 15_000)
            self.record.count("junk sessions")
        self.stopping.wait(0.05)


class Renamer(Worker):
    """Renames a customer all the time, so that new records soon replace those of the audit log."""

    def step(self):
        due = time.time() + RENAMERS / RENAMES_PER_SECOND
        call = {"call": "customer_set", "id": "bravo", "contacts": None,
                "name": f"name {self.random.getrandbits(30)}"}
        self.fleet.change(self.random, call)
        self.record.count("renames")
        self.stopping.wait(due - time.time())


class NewsletterSender(Worker):
    """Begins the run with mail to many new addresses, through mx1."""

    def __init__(self, run, random_):
        super().__init__(run, random_)
        self.left = NEWSLETTERS
        self.fleet.change(random_, {"call": "domain_add", "name": "readers.test", "customer": "acme",
                                    "route": f"127.0.0.1:{SMARTHOST_PORT}"})

    def step(self):
        recipients = [f"{self.random.getrandbits(240):x}@readers.test" for _ in range(SUBSCRIBERS)]
        with contextlib.suppress(OSError), contextlib.closing(Client(self.fleet.nodes[0], 20)) as client:
            if client.envelope("list", recipients) and client.command("DATA") == 354:
                self.left -= client.command("Subject: list\r\n\r\ntext\r\n.") == 250
        self.stopping.wait(0.2 if self.left else None)


class Reader(Worker):
    """Prometheus, a visitor of the status page, and a support desk that searches for mail."""

    def step(self):
        node = self.random.choice(self.fleet.nodes)
        for port, path in ((METRICS_PORT, "/metrics"), (HTTP_PORT, "/")):
            with contextlib.suppress(OSError), urllib.request.urlopen(
                    f"http://127.0.0.1:{port + node.number}{path}", timeout=5) as page:
                page.read()
                self.record.count("pages read")
        with contextlib.suppress(NoAnswer, subprocess.TimeoutExpired):
            found = node.run("trace", "--to", f"u{self.random.randrange(40)}@{DOMAINS[0]}")
            self.record.count("searches", found.returncode == 0)
        self.stopping.wait(5)


def thirds(usage, key, minutes):
    """The medians on mx1 in each third of the run."""
    rows = [row for row in usage if row["node"] == "mx1"]
    return [statistics.median(row[key] for row in rows if row["t"] // (minutes * 20) == third)
            for third in range(3)]


def check_memory(record, usage, minutes):
    _, second, last = thirds(usage, "rss_mib", minutes)
    if last > second * GROWTH_MAX:
        record.violation("memory grows", f"from {second} to {last} MiB on mx1")


def report(folder, usage, minutes):
    """Draw `soak.svg`, and print what mx1 has used in each third."""
    nodes = sorted({row["node"] for row in usage})
    script = [f"set terminal svg size 900,900 font 'sans,12' background 'white'; "
              f"set output '{folder}/soak.svg'; set multiplot layout {len(GRAPHS)},1; "
              f"set key outside; set grid; set lmargin 8; set xrange [0:{minutes}]; set yrange [0:*]"]
    for node in nodes:
        # One row in 30 seconds keeps the picture small.
        rows = {row["t"] // 30: row for row in usage if row["node"] == node}.values()
        lines = (" ".join(map(str, [row["t"] / 60, *(row[key] for key, _ in GRAPHS)])) for row in rows)
        script += [f"${node} << END", *lines, "END"]
    for column, (_, title) in enumerate(GRAPHS, 2):
        plots = (f"${node} using 1:{column} with lines title '{node}'" for node in nodes)
        script += [f"set title '{title}, by minute'", "plot " + ", ".join(plots)]
    subprocess.run(["gnuplot"], check=True, text=True, input="\n".join([*script, "unset multiplot\n"]))
    spared = [row for row in usage if row["node"] == nodes[0]]
    print(f"{nodes[0]} was started {spared[-1]['start']} times; its medians by third:")
    for key, title in GRAPHS:
        print(f"  {title}: {thirds(usage, key, minutes)}")
