"""What must hold after each replacement, and at the end."""
import collections
import json

from ..programs import eventually
from .customers import BOLT, DOMAINS, FORGED, WRONG_TLSA
from .postfix_log import PostfixLog

# Violations of one kind that are printed.
PRINTED_MAX = 5
DUPLICATE_MARK = '"possible_duplicate": "'


class Checks:
    """Compares what senders, customers and the fleet have recorded."""

    def __init__(self, lab, fleet, proxy, customers):
        self.lab, self.fleet, self.proxy, self.customers = lab, fleet, proxy, customers
        self.counts, self.violations = collections.Counter(), collections.Counter()

    def require(self, holds, kind, evidence):
        if not holds:
            self.violations[kind] += 1
            if self.violations[kind] <= PRINTED_MAX:
                self.lab.log(f"VIOLATION {kind}: {evidence}")

    def policy_faults(self):
        """What a sender who fetches the policies now would miss in them."""
        faults = []
        for domain in (*DOMAINS, FORGED):
            policy = self.proxy.policy(domain)
            hosts = [record.split()[1].rstrip(".") for record in self.fleet.dns.ask(domain, "MX")]
            wanted = ["mode: enforce", *(f"mx: {host}" for host in hosts)]
            faults += [f"{domain}: no {line} in {policy}" for line in wanted if line not in policy]
        return faults

    def names(self):
        """The names of each customer lead to different hosts that run."""
        running = {host.address for host in self.fleet.nodes}
        for domain, names in self.customers.names.items():
            found = [address for name in names for address in self.fleet.dns.published(name)]
            self.require(len(set(found) & running) == len(found) == len(names),
                         "MX names do not lead to different running hosts", f"{domain}: {found}")

    def policies(self):
        for fault in self.policy_faults():
            self.require(False, "a policy is incomplete", fault)

    def records(self):
        """Customers have changed nothing, and the fleet does not want them to."""
        customers = self.customers
        zones, names = customers.read_zones(), customers.assigned_names()
        self.require(zones == customers.zones, "a customer's zone has changed", zones)
        self.require(names == customers.names, "a customer has other MX names", names)

    def mail(self, sender):
        """Every message was sent with verified TLS, and has arrived."""
        log = PostfixLog(sender.log(), [host.address for host in self.fleet.destroyed])
        sent, arrived = log.sent(), collections.defaultdict(list)
        for line in log.policy_failures:
            self.require(False, "a policy failure", f"{sender.name}: {line}")
        for result in log.results:
            self.require(result.status in ("sent", "deferred"), "returned by the sender", result)
            self.counts[f"{sender.name}: recipients {result.status}"] += 1
        for arrival in self.customers.arrivals():
            arrived[arrival.recipient].append(arrival)
        for recipient, body in sender.sent.items():
            result, copies = sent.get(recipient), arrived[recipient]
            self.require(result and result.is_verified, "not sent with verified TLS",
                         result or recipient)
            self.require(copies, "LOST", result or recipient)
            self.require(all(copy.body == body for copy in copies), "a damaged text", copies)
            if result and len(copies) > 1:
                self.duplicates(copies, log.unconfirmed[result.postfix_id])
        self.require(self.customers.servers[BOLT].address in log.servers(),
                     "no mail went directly to the customer's own MX host", sender.name)

    def duplicates(self, copies, unconfirmed):
        """Either the fleet has marked a duplicate, or the sender has."""
        by_id = collections.Counter(copy.queue_id for copy in copies)
        self.require(len(by_id) <= 1 + unconfirmed, "sent twice without a reason", copies)
        self.counts["duplicates that a sender has marked"] += len(by_id) - 1
        for queue_id in [queue_id for queue_id, count in by_id.items() if count > 1]:
            history = json.dumps(self.fleet.nodes[0].get(call="trace", id=queue_id))
            self.require(DUPLICATE_MARK in history, "an unmarked duplicate", f"{copies} {history}")
            self.counts["duplicates that the fleet has marked"] += by_id[queue_id] - 1

    def bounces(self):
        for arrival in self.customers.bounces.arrivals:
            self.require(False, "a bounce", arrival)

    def trace(self, sender):
        """Every host finds the outcome of every message that the fleet has relayed, in a search
        for the sender. A sample is also looked up by queue ID."""
        relayed = {(arrival.queue_id, arrival.recipient) for arrival in self.customers.arrivals()
                   if arrival.queue_id and arrival.sender == sender.address}
        self.counts[f"{sender.name}: recipients relayed by the fleet"] = len(relayed)
        for host in self.fleet.nodes:
            answer = host.ask("trace", "--from", sender.address, "--limit", 5000)
            self.lab.write(f"trace-{sender.name}-{host.name}.json", json.dumps(answer, indent=1))
            self.require({gap["host"] for gap in answer.get("gaps", [])}
                         == {lost.name for lost in self.fleet.destroyed},
                         "trace does not name exactly the destroyed hosts", answer["problems"])
            found = collections.defaultdict(set)
            for row in answer["rows"]:
                found[row["id"], row["to"]].add(row["status"])
            for key in sorted(relayed):
                self.require(found[key] == {"delivered"}, "trace does not find the outcome",
                             f"{key} on {host.name}: {found[key] or answer['problems']}")
        for queue_id, recipient in sorted(relayed)[::5]:
            answer = self.fleet.nodes[0].get(call="trace", id=queue_id)
            history = json.dumps(answer and answer["histories"])
            self.require(all(f'"{word}"' in history
                             for word in (sender.address, recipient, "delivered")),
                         "trace has no history", f"{queue_id} to {recipient}: {history}")

    def controls(self, dane, sts):
        """Both senders refuse a server that violates their policy. They do deliver to the same
        server with the same certificate for its own domain."""
        for sender, domain in ((dane, WRONG_TLSA), (sts, FORGED)):
            recipient = f"control@{domain}"
            sender.submit([recipient], "This must not arrive.")
            result = eventually(f"an attempt for {recipient}", lambda: next(
                result for result in PostfixLog(sender.log()).results
                if result.recipient == recipient))
            self.require((result.status, result.reply) == ("deferred",
                                                           "Server certificate not verified"),
                         "a sender does not enforce its policy", result)
            self.require(PostfixLog(sender.log()).policy_failures,
                         "the test overlooks a policy failure", result)

    def logs(self):
        for host in self.fleet.all:
            for line in (self.lab.folder / f"{host.machine}.log").read_text().splitlines():
                self.require("panicked at" not in line, "a panic", f"{host.machine}: {line}")
