"""Replaces every host of a fleet of three under load, one of them after its destruction.

    python3 tests/e2e replace
    python3 tests/e2e replace --order destroy,drain,drain --leader

Two real Postfix servers send mail all the time. One enforces DANE, with zones that Knot signs and
Unbound validates. The other enforces the MTA-STS policies that the fleet hosts behind Caddy. Pebble
issues the certificates. The fleet is the only MX of one customer, and the backup MX of another.
During each replacement a customer's server is down, so that the old host has mail in its queue.

The exit code is 0 if no customer had to change DNS, no message was lost or returned, no sender saw
a policy failure, and `trace` finds the outcome of every message.

Needs root and the packages of `tests/run tools`. Everything runs in namespaces of its own; only the
logs in --dir remain. MXFLEET is the binary to test, by default the release build.
"""
import argparse
import os
import tempfile

from ..namespaces import enter_namespaces
from ..programs import Failure, eventually
from .checks import Checks
from .customers import ACME, BOLT, DOMAINS, FORGED_RECORD, ZONES, Customers
from .dns import Dns
from .hosts import Fleet
from .lab import Lab
from .operator_steps import Operator
from .postfix_log import PostfixLog
from .senders import dane_sender, sts_sender
from .web import Proxy, start_pebble

# When its replacement begins, a host has at least these numbers of deliveries and queued messages.
DELIVERED_MIN, QUEUED_MIN = 10, 4


class Run:
    """One fleet with its customers and senders."""

    def __init__(self, lab):
        self.lab = lab
        dns = Dns(lab, ZONES, FORGED_RECORD)
        roots = start_pebble(lab)
        self.fleet, proxy = Fleet(lab, dns), Proxy(lab, roots)
        self.senders = [dane_sender(lab), sts_sender(lab, roots)]
        self.operator = Operator(self.fleet, proxy)
        self.operator.install()
        self.customers = Customers(lab, dns, self.fleet)
        self.checks = Checks(lab, self.fleet, proxy, self.customers)
        eventually("enforced policies", lambda: not self.checks.policy_faults())

    def go(self, order, prefers_leader):
        for sender in self.senders:
            sender.begin(DOMAINS)
        remaining = list(self.fleet.nodes)
        for way in order:
            leader = self.fleet.ask("cluster status")["leader"] if prefers_leader else None
            old = next((host for host in remaining if host.name == leader), remaining[0])
            remaining.remove(old)
            self.replace(old, way)
        for sender in self.senders:
            sender.finish()
        eventually("empty queues", lambda: not any(host.queue() for host in self.fleet.nodes))

    def replace(self, old, way):
        self.use(old)
        # The backup MX gets mail only while the customer's own server is down.
        names = self.fleet.names_on(old)
        domain = BOLT if names & set(self.customers.names[BOLT]) else ACME
        self.customers.servers[domain].stop()
        earlier = old.queued_ids()  # these may still be delivered
        eventually(f"mail in the queue of {old.name}",
                   lambda: len(old.queued_ids(domain) - earlier) >= QUEUED_MIN)
        self.lab.log(f"--- {way} {old.name}, with {len(old.queued_ids(domain))} messages for {domain}")
        if way == "drain":
            self.operator.replace_by_drain(old)
        else:
            self.destroy(old, names)
            self.operator.replace_lost(old)
        self.fleet.await_names()
        self.fleet.await_voters()
        self.checks.names()
        self.checks.policies()
        self.use(self.fleet.nodes[-1])

    def use(self, host):
        """Wait until a host has accepted mail of both senders, and has delivered some."""
        def has_relayed(sender):
            return host.address in PostfixLog(sender.log()).servers()
        servers = self.customers.servers
        if not self.fleet.names_on(host) & set(self.customers.names[ACME]):
            servers[BOLT].stop()
        eventually(f"mail for {host.name}", lambda: all(map(has_relayed, self.senders))
                   and host.logged(": from=<") >= DELIVERED_MIN)
        for server in servers.values():
            server.start()
        eventually(f"deliveries by {host.name}",
                   lambda: host.logged("status=sent") >= DELIVERED_MIN)

    def destroy(self, host, names):
        """Its names must leave it before the operator does anything."""
        fleet = self.fleet
        fleet.nodes.remove(host)
        fleet.destroyed.append(host)
        host.destroy()
        running = [[other.address] for other in fleet.nodes]
        eventually(f"{names} to leave {host.name}",
                   lambda: all(fleet.dns.published(name) in running for name in names))
        self.lab.log(f"{', '.join(names)} left {host.name}")
        self.checks.policies()

    def check(self):
        """Whether everything holds."""
        checks = self.checks
        checks.records()
        checks.bounces()
        for sender in self.senders:
            checks.mail(sender)
            checks.trace(sender)
        checks.controls(*self.senders)
        checks.logs()
        for name, count in sorted(checks.counts.items()):
            print(f"{count:8} {name}")
        for kind, count in checks.violations.items():
            print(f"{count:8} VIOLATED: {kind}")
        self.lab.log(f"{checks.violations.total()} violations; see {self.lab.folder}")
        return not checks.violations


def ways(text):
    order = text.split(",")
    if len(order) != 3 or not set(order) <= {"drain", "destroy"}:
        raise argparse.ArgumentTypeError("three of drain and destroy, separated by commas")
    return order


def main():
    parser = argparse.ArgumentParser(prog="tests/e2e replace", description=__doc__.partition("\n")[0])
    parser.add_argument("--order", type=ways, default="drain,destroy,drain",
                        help="how each host leaves (default: %(default)s)")
    parser.add_argument("--leader", action="store_true",
                        help="take the leader next if it is an old host, instead of the oldest")
    parser.add_argument("--dir", help="a new folder for the hosts and logs")
    options = parser.parse_args()
    enter_namespaces()
    folder = options.dir or os.path.join(tempfile.mkdtemp(prefix="mxfleet-replace-"), "lab")
    lab = Lab(os.path.abspath(folder))
    try:
        run = Run(lab)
        run.go(options.order, options.leader)
        return 0 if run.check() else 1
    except Failure as failure:
        lab.log(f"FAILED: {failure}\nsee {lab.folder}")
        return 1
