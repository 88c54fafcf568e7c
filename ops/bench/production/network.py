"""The senders, the resolver and the customers' servers: `mxfleet-load production`."""
import collections
import json
import math
import os
import resource
import subprocess
import sys
import time

from processes import LOAD, TICK, sh, stat
from servers import P256, make_certificate

# Servers that are down have another port, which is opened at the end.
UP_PORT, DOWN_PORT = 2525, 2526
CUSTOMERS = {f"customer{number}.example": (f"198.19.{number // 256 + 1}.{number % 256}",
                                           DOWN_PORT if number % 100 == 99 else UP_PORT)
             for number in range(500)}
USERS = [f"user{number}" for number in range(20)]
# As long as the whole benchmark can afford.
TRIAL_SECONDS = 6
# A sender gives up if it has no reply to RCPT after this time. That keeps a failed trial short.
PATIENCE_SECONDS = 5
# How long a relay may deliver nothing, although mail is missing.
STANDSTILL_SECONDS = 60


class Network:
    """It has a core of its own, so that its schedule does not depend on the relays."""

    def __init__(self, folder):
        cores = sorted(os.sched_getaffinity(0))
        if len(cores) < 2:
            sys.exit("bench: two cores are needed")
        self.folder, self.relay_core, self.served = folder, cores[0], collections.Counter()
        self.cores = len(cores)
        folder.chmod(0o755)
        files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
        # With larger packets, programs that leave Nagle's algorithm on would stall more often.
        sh("ip", "link", "set", "lo", "mtu", 1500, "up")
        for addresses in ("198.18.0.0/15", "240.0.0.0/8"):
            sh("ip", "route", "add", "local", addresses, "dev", "lo")
        (folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        sh("mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf")
        self.certificate = make_certificate(folder / "relay.pem", "rsa:2048")
        self.cheap_certificate = make_certificate(folder / "cheap.pem", *P256)
        words = ["taskset", "-c", str(cores[-1]), LOAD, "production",
                 f"dkim_key={make_certificate(folder / 'dkim.pem', 'rsa:2048')}",
                 f"certificate={self.cheap_certificate}"]
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        text=True)
        self.call("open", port=UP_PORT)

    def call(self, command, **values):
        print(json.dumps({"command": command} | values), file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline()
        if not answer:
            sys.exit(f"bench: the load generator failed in `{command}`")
        return json.loads(answer)

    def cpu(self):
        return stat(self.process.pid)[1] / TICK

    def trial(self, relay, mail, junk, first, *, seconds=TRIAL_SECONDS, is_dns_slow=False,
              may_fail=True, is_flood=False, first_time=0, guesses=None, patience=PATIENCE_SECONDS):
        """Send mail, junk, mail of first-time senders and guesses at these rates per second,
        beginning with the message `first`. Unless it `may_fail`, each attempt must get its reply,
        and each message its results."""
        rates = {"mail": mail, "junk": junk, "first_time": first_time}
        counts = {kind: round(rate * seconds) for kind, rate in rates.items()}
        undecided = self.call("verify", account=relay.name)["undecided"]
        cpu, own_cpu = relay.cpu(), self.cpu()
        figures = self.call("trial", account=relay.name, seconds=seconds, first=first, **counts,
                            servers=[f"127.0.0.1:{port}" for port in relay.ports],
                            is_dns_slow=is_dns_slow, discards=relay.discards, patience=patience,
                            guesses=guesses and round(guesses * seconds))
        cpu, own_cpu, attempts = relay.cpu() - cpu, self.cpu() - own_cpu, sum(counts.values())
        self.served[relay.name] += attempts - sum(figures[kind]["failed"] for kind in rates)
        for times in (figures[kind] for kind in (*rates, "acceptance")):
            for key in ("p50", "p99"):
                if times[key] is None:
                    times[key] = math.inf if times["count"] else 0
        # A relay without a core of its own shares all of them with the senders.
        load = (cpu + own_cpu) / self.cores if relay.core is None else cpu
        figures |= {"rate": mail + junk, "cpu_ms": cpu * 1000 / attempts, "busy": cpu / seconds,
                    "generator_busy": own_cpu / seconds, "load": load / seconds,
                    "mib": relay.memory_mib(),
                    "undecided": self.balance(relay)["undecided"] - undecided}
        print(f"# {relay.name}: {mail:.0f} + {junk:.0f}/s, p99 {figures['mail']['p99']:.3f} and "
              f"{figures['junk']['p99']:.3f} s, {figures['cpu_ms']:.2f} CPU ms, busy "
              f"{figures['busy']:.0%}, generator {figures['generator_busy']:.0%} "
              f"{figures['error'] or ''}".strip(), file=sys.stderr)
        if not may_fail and (figures["error"] or figures["undecided"] or figures["mail"]["failed"]):
            sys.exit(f"bench: {relay.name} has failed under a moderate load: {figures}")
        # A refusal costs both sides about the same, so the tables of floods show the generator's load.
        if figures["generator_busy"] > 0.9 > figures["busy"] and not is_flood:
            sys.exit(f"bench: the load generator is slower than {relay.name}")
        return figures

    def balance(self, relay):
        """What has become of its mail. Any fault ends the benchmark."""
        balance = self.call("verify", account=relay.name)
        if balance["faults"]:
            sys.exit(f"bench: mail that was relayed by {relay.name}: {balance['faults']}")
        return balance

    def verify(self, relay):
        """Wait until all its mail has arrived and its queue is empty, so that no duplicate can
        follow."""
        missing, progress = math.inf, time.monotonic()
        while True:
            queued, balance = relay.queued(), self.balance(relay)
            if queued == 0 and balance["missing"] == 0:
                return balance
            if balance["missing"] < missing:
                missing, progress = balance["missing"], time.monotonic()
            elif time.monotonic() > progress + STANDSTILL_SECONDS:
                sys.exit(f"bench: {missing} messages that {relay.name} accepted have not arrived, "
                         f"and {queued} are queued")
            else:
                relay.retry()
            time.sleep(1)
