"""Fault injection into a real fleet.

    python3 tests/e2e chaos --seed 7 --minutes 6
    python3 tests/e2e chaos --seed 7 --minutes 16 --calm      # no faults: does memory usage grow?
    python3 tests/e2e chaos --seed 7 --minutes 6 --closed     # long queues, delivered at the end
    python3 tests/e2e chaos --soak                            # 90 minutes with TLS and filters (soak.py)
    python3 tests/e2e chaos --upgrade-to PROGRAM              # to another build and back (upgrade.py)

Starts real nodes on small disks, customers' servers that misbehave, and clients and operators that
never pause. Meanwhile random faults are injected: kills, pauses, power loss, full disks, network
partitions, wrong clocks, disks that go back in time or lose data, rolling restarts, drains, hosts
that leave and join, backups. Every acknowledged message and change is recorded; at the end all
faults are healed, and the fleet is compared with the record. The exit code is 0 if no guarantee was
violated. A seed determines which faults there are, not their exact timing.

A run goes on beyond its minutes until a host was declared lost, its mail was taken over, it has
returned, a disk was rolled back and a drain was completed (GOALS in faults.py), or else it fails.

Needs root, nft, mkfs.ext4 and libfaketime (`tests/run tools` installs them). Everything runs in
namespaces of its own; only the logs in --dir remain. MXFLEET is the binary to test, by default the
release build.
"""
import argparse
import collections
import itertools
import json
import os
import random
import shutil
import tempfile

from ..namespaces import enter_namespaces
from ..programs import NoAnswer, wait_for
from . import soak
from .checks import Checks
from .clients import Sender, UnknownRecipientSender
from .faults import FaultInjector
from .fleet import READY_S, Fleet
from .next_version import NextUpgrader
from .operators import Counter, DomainAdder, Monitor, Operator, QueueOperator
from .record import Record
from .servers import DOMAINS, STRICT, CustomerServers
from .upgrade import Upgrader


class Run:
    """One fleet, and everything that uses and disturbs it."""

    def __init__(self, options):
        self.options, self.folder = options, options.dir
        shutil.rmtree(self.folder, ignore_errors=True)
        os.makedirs(self.folder)
        self.record, seeds = Record(self.folder), random.Random(options.seed)

        def new():
            return random.Random(seeds.getrandbits(64))
        self.tls, more_config = soak.start_services(self.folder) if options.soak else (None, "")
        self.servers = CustomerServers(self.folder, options.seed)
        self.fleet = Fleet(self.folder, options.nodes, self.record, options.calm, more_config)
        self.fleet.nodes[0].is_spared = options.soak
        self.set_up(new())
        self.senders = [Sender(self, new(), f"s{n}", options.rate / 5) for n in range(5)]
        self.workers = [Operator(self, new(), n) for n in range(4)]
        self.workers += [Counter(self, new()) for _ in range(2)]
        self.workers += [UnknownRecipientSender(self, new())]
        if not options.calm:
            self.workers += [QueueOperator(self, new()), DomainAdder(self, new())]
        if options.soak:
            self.workers += [soak.JunkSender(self, new()), soak.Reader(self, new())]
            self.workers += [soak.Renamer(self, new()) for _ in range(soak.RENAMERS)]
            self.workers += [soak.NewsletterSender(self, new())]
        self.monitor = Monitor(self, new(), 10 if options.calm or options.soak else 2)
        self.faults = None
        if not options.calm:
            self.faults = FaultInjector(self, new(), options.only, options.without)
        if options.upgrade_to:
            self.faults = (NextUpgrader if options.next else Upgrader)(self, new(), self.faults)

    def set_up(self, random_):
        contacts = ["ops@acme.example"]
        calls = [{"call": "customer_add", "id": id_, "name": name, "contacts": contacts}
                 for id_, name in (("acme", "Acme"), ("bravo", "Bravo"), (Counter.ID, "0"))]
        for name, customer in zip([*DOMAINS, STRICT], itertools.cycle(["acme", "bravo"])):
            calls.append({"call": "domain_add", "name": name, "customer": customer,
                          "route": self.servers.route(name)})
        pauses = ("20s", "60s") if self.options.closed else ("1s", "4s")
        for name, value in (("queue.retry_min", pauses[0]), ("queue.retry_max", pauses[1]),
                            ("mx.ttl_during_move", "1s"), ("mx.ttl", "1s"), ("host.lost_after", "10s"),
                            *(soak.SETTINGS if self.options.soak else [])):
            calls.append({"call": "settings_set", "name": name, "value": value})
        for call in calls:
            is_done, answer = self.fleet.change(random_, call)
            if not is_done:
                raise RuntimeError(f"{call}: {answer}")

        if not wait_for(self.fleet.has_voters, READY_S):
            raise RuntimeError("the fleet has too few voters")

    def go(self):
        """Run for the time that was given; whether a guarantee was violated."""
        length = "an upgrade" if self.options.upgrade_to else f"{self.options.minutes} minutes"
        self.record.log(f"seed {self.options.seed}, {length}")
        if self.options.closed:
            for domain, mode in zip(DOMAINS, ("down", "full", "down", "greylist")):
                self.servers.set_mode(domain, mode)
        faults = [self.faults] if self.faults else []
        for worker in [*self.senders, *self.workers, self.monitor, *faults]:
            worker.start()
        if self.options.upgrade_to:
            self.faults.join()
        else:
            self.fleet.is_lost.wait(self.options.minutes * 60)
        if self.fleet.is_lost.is_set():
            return self.report()  # there is nothing left to compare
        for worker in [*faults, *self.senders]:
            worker.finish()
        self.heal()
        for worker in [*self.workers, self.monitor]:
            worker.finish()
        for check in Checks(self).all():
            try:
                check()
            except NoAnswer as error:
                self.record.violation("a node does not answer", f"{check.__name__}: {error}")
        if self.options.soak:
            soak.check_memory(self.record, self.monitor.usage, self.options.minutes)
        self.fleet.is_over.set()
        for node in self.fleet.nodes:
            node.terminate(0)
        return self.report()

    def heal(self):
        self.record.log("healing")
        self.fleet.heal()
        for domain in [*DOMAINS, STRICT]:
            self.servers.set_mode(domain, "normal")
        for node in self.fleet.nodes:
            if node.clock:
                node.set_clock("+0")
            if not wait_for(node.is_ready, READY_S):
                text = f"{node.name}: {node.last_output()}"
                self.record.violation("not ready after healing", text)

    def report(self):
        record, peaks = self.record, collections.defaultdict(int)
        for row in self.monitor.usage:
            for key in ("rss_mib", "threads", "files", "log_mib", "spool_mib"):
                peaks[f"{row['node']} {key}"] = max(peaks[f"{row['node']} {key}"], row[key])
        with open(os.path.join(self.folder, "report.json"), "w") as file:
            report = {"seed": self.options.seed, "counts": record.counts, "peaks": peaks,
                      "violations": record.violations, "usage": self.monitor.usage}
            json.dump(report, file, indent=1)
        print("\n".join(f"{count:8} {name}" for name, count in sorted(record.counts.items())))
        print("peaks:", dict(peaks))
        if self.options.soak and not self.fleet.is_lost.is_set():
            soak.report(self.folder, self.monitor.usage, self.options.minutes)
        for kind, count in collections.Counter(kind for kind, _ in record.violations).items():
            print(f"{count:8} VIOLATED: {kind}")
        print(f"{len(record.violations)} violations; see {self.folder}")
        return bool(record.violations)


def names(text):
    return text.split(",")


def main():
    parser = argparse.ArgumentParser(prog="tests/e2e chaos", description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, help="default: 5, with --soak 90")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rate", type=float, help="messages per second; 60, with --soak 8")
    parser.add_argument("--fault-every", type=float, help="mean seconds; 3, with --soak 20")
    parser.add_argument("--soak", action="store_true", help="the test of a release candidate")
    parser.add_argument("--upgrade-to", type=os.path.abspath, metavar="PROGRAM")
    parser.add_argument("--next", action="store_true", help="PROGRAM has tests/upgrade/next.patch")
    parser.add_argument("--lose-spools", action="store_true", help="while the programs differ")
    parser.add_argument("--calm", action="store_true", help="no faults")
    parser.add_argument("--closed", action="store_true", help="servers accept mail at the end only")
    parser.add_argument("--only", type=names, help="these faults only: kill,pause,...")
    parser.add_argument("--without", type=names, default=[], help="all faults but these")
    parser.add_argument("--dir", help="folder for the nodes and logs; it is emptied first")
    options = parser.parse_args()
    for name, usual, of_soak in (("minutes", 5, 90), ("rate", 60, 8), ("fault_every", 3, 20)):
        if getattr(options, name) is None:
            setattr(options, name, of_soak if options.soak else usual)
    default = os.path.join(tempfile.gettempdir(), f"mxfleet-chaos-{options.seed}")
    options.dir = os.path.abspath(options.dir or default)
    enter_namespaces()
    return Run(options).go()
