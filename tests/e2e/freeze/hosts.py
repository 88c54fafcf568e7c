"""The hosts of the frozen fleet, whose clocks show a chosen time."""
import smtplib
import time
import urllib.request

from ..fleet import BaseFleet, BaseNode
from ..programs import FAKETIME, TIMEOUT_S, Failure, eventually, output_of
from .servers import LOOPBACK

# Each host adds its number. The frozen state has the cluster ports, like those of the servers.
CLUSTER_PORT, SMTP_PORT, HTTP_PORT, CONSOLE_PORT, METRICS_PORT = 11190, 2500, 8000, 8100, 9000
# Twice the time after which a replica learns that its trace log is complete.
TRACE_LOG_PAUSE_S = 8

CONFIG = """\
node = {{ name = "{name}", hostname = "{name}.relay.example", data_dir = "{folder}/{name}" }}
admin.socket = "{folder}/{name}.sock"
cluster.listen = "{cluster}"
smtp.listen = ["{ip}:{smtp}"]
http.listen = "{ip}:{http}"
console.listen = "{ip}:{console}"
metrics.listen = "{ip}:{metrics}"
dns.servers = ["{ip}"]
delivery = {{ allow_loopback_routes = true, verify_domains = false }}
limits.segment_bytes = "1MiB"
"""


class Host(BaseNode):
    """One node on loopback."""

    def __init__(self, workspace, program, number):
        name, folder = f"mx{number}", workspace.folder
        self.number, self.cluster = number, f"{LOOPBACK}:{CLUSTER_PORT + number}"
        config = CONFIG.format(
            name=name, folder=folder, ip=LOOPBACK, cluster=self.cluster, smtp=SMTP_PORT + number,
            http=HTTP_PORT + number, console=CONSOLE_PORT + number, metrics=METRICS_PORT + number)
        path = workspace.write(f"{name}.toml", config)
        super().__init__(name, f"{folder}/{name}.sock", str(path))
        self.program, self.log = program, folder / f"{name}.log"

    def start(self):
        with open(self.log, "ab") as log:
            self.spawn(log)

    def await_ready(self):
        eventually(f"{self.name} to be ready", lambda: self.fetch("readyz"))

    def fetch(self, path):
        url = f"http://{LOOPBACK}:{METRICS_PORT + self.number}/{path}"
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as response:
            return response.read().decode()

    def metric(self, name):
        """The value of a metric without labels."""
        lines = (line.partition(" ") for line in self.fetch("metrics").splitlines())
        return next(int(value) for series, _, value in lines if series == f"mxfleet_{name}")

    def must(self, *words):
        """The output of a command, which is repeated while the fleet is not ready for it."""
        return eventually(" ".join(words), lambda: [output_of(self.run(*words))])[0]

    def submit(self, sender, recipients, text):
        """Send a message to this host, and return the code of the first refusal, or else 250."""
        with smtplib.SMTP(LOOPBACK, SMTP_PORT + self.number, "client.test", TIMEOUT_S) as client:
            try:
                refused = client.sendmail(sender, recipients, text, ["BODY=8BITMIME"])
            except smtplib.SMTPRecipientsRefused as error:
                refused = error.recipients
            except smtplib.SMTPDataError as error:
                return error.smtp_code
        return next((code for code, _ in refused.values()), 250)


class Fleet(BaseFleet):
    """Hosts that share one clock."""

    def __init__(self, workspace, program, count):
        super().__init__([Host(workspace, program, number + 1) for number in range(count)])
        self.shift_s = 0

    def now(self):
        return int(time.time()) + self.shift_s

    def set_clock(self, seconds):
        """Let the clocks run from this time, for all processes that start from now on."""
        self.shift_s = seconds - int(time.time())
        for host in self.nodes:
            host.wrapper = ["env", f"LD_PRELOAD={FAKETIME}", f"FAKETIME={self.shift_s:+}",
                            "FAKETIME_DONT_FAKE_MONOTONIC=1", "TZ=UTC"]

    def create(self):
        first, *others = self.nodes
        output_of(first.run_offline("cluster", "init"))
        first.start()
        first.await_ready()
        for host in others:
            token = first.must("cluster", "token", host.name)
            output_of(host.run_offline("cluster", "join", "--peer", first.cluster, stdin=token))
            host.start()
            host.await_ready()
        self.await_agreement()

    def start(self):
        for host in self.nodes:
            host.start()
        for host in self.nodes:
            host.await_ready()
        self.await_agreement()

    def stop(self):
        for host in self.nodes:
            host.process.terminate()
        for host in self.nodes:
            if code := host.process.wait(TIMEOUT_S):
                raise Failure(f"{host.name} has ended with {code}; see {host.log}")

    def lose(self, host):
        """Kill a host for good, so that the others take over its mail."""
        host.process.kill()
        host.process.wait()
        self.nodes.remove(host)
        self.nodes[0].must("host", "retire", host.name, "--force")
        self.nodes[0].must("cluster", "remove", host.name)
        self.await_agreement()

    def await_trace_logs(self):
        """Let the replicas get the trace. No command shows that they have, so this only pauses."""
        time.sleep(TRACE_LOG_PAUSE_S)

    def await_agreement(self):
        """Wait until all hosts have the same state, and three voters that are up."""
        def agree():
            digests = [status["state_digest"] for _, status in self.statuses()]
            is_same = digests == digests[:1] * len(self.nodes)
            return is_same and self.has_voters(are_up=True) and self.leader()
        eventually("hosts that agree", agree)
