"""What must hold at the end, when all faults are healed."""
import collections
import os
import re
import time

from ..programs import wait_for
from .fleet import READY_S
from .operators import Counter, Operator
from .servers import DOMAINS

# All mail is delivered within this time.
DELIVERED_S = 240
# A rollback loses what a node has learned within this time and not passed on.
FORGOTTEN_S = 90
# The queue ID, the recipient and the cause, in a line of the delivery log that marks a duplicate.
MARK = re.compile(r" (\w{13}): to=<(.*?)>.*((?<=possible duplicate: )[^,]*|taken over)"
                  r".* may have delivered")


class Checks:
    """Compares a fleet with the record of a run."""

    def __init__(self, run):
        self.fleet, self.record, self.servers = run.fleet, run.record, run.servers
        self.workers, self.is_calm = run.workers, run.options.calm

    def all(self):
        return [self.states, self.tables, self.queues, self.mail, self.blacklist, self.logs]

    def states(self):
        """All nodes have the same state at the same log index."""
        def is_same():
            seen = [(s["applied_index"], s["state_digest"]) for _, s in self.fleet.statuses()]
            return len(seen) == len(self.fleet.nodes) and len(set(seen)) == 1
        if not wait_for(is_same, READY_S):
            seen = [(node.name, status["applied_index"], status["state_digest"][:9])
                    for node, status in self.fleet.statuses()]
            self.record.violation("states differ", str(seen))

    def tables(self):
        """No acknowledged change is lost, and none was applied twice."""
        operators = [worker for worker in self.workers if isinstance(worker, Operator)]
        counters = [worker for worker in self.workers if isinstance(worker, Counter)]
        expected = sum(counter.increments for counter in counters)
        for node in self.fleet.nodes:
            for operator in operators:
                for difference in operator.differences(node):
                    self.record.violation("an acknowledged change is lost",
                                          f"{node.name}: {difference}")
            found = int(node.call({"call": "customer_show", "id": Counter.ID})[1]["name"])
            if found != expected:
                self.record.violation("a lost update", f"{node.name}: {found}, not {expected}")
        self.record.counts["increments"] = expected
        self.record.counts["customers at the end"] = sum(len(o.customers) for o in operators)

    def queues(self):
        """No mail stays in a queue while every server accepts it."""
        begun, left = time.time(), []

        def is_empty():
            left.clear()
            for node in self.fleet.nodes:
                for domain in DOMAINS:
                    node.call({"call": "queue_release", "domain": domain})
                    node.call({"call": "queue_retry", "domain": domain})
                left.extend(node.queue()[:5])
            return not left
        if not wait_for(is_empty, DELIVERED_S, every=1):
            self.record.violation("mail stays in the queue", f"{len(left)}: {left[:3]}")
        self.record.log(f"queues empty after {time.time() - begun:.0f} s")

    def mail(self):
        """Every recipient of every acknowledged message has it, or there is a reason why not."""
        record, accepted = self.record, collections.defaultdict(list)
        rejected, rejected_for_all = collections.defaultdict(set), set()
        for event in self.servers.read():
            message = event["m"]
            if event["e"] == "accepted":
                for recipient in event["to"]:
                    accepted[message, recipient].append(event)
                record.counts["deliveries over TLS"] += event["tls"]
                record.counts["deliveries with the fields of both filters"] += event["filtered"]
                if not event["intact"]:
                    record.violation("a damaged text", str(event))
                if message in record.declined:
                    record.violation("declined, but delivered",
                                     f"{event} {record.declined[message]}")
            elif event["to"] is None:
                rejected_for_all.add(message)
            else:
                rejected[message].update(event["to"])
        for message, (recipients, node, when) in record.mail.items():
            for recipient in recipients:
                if (message, recipient) in accepted:
                    record.counts["recipients reached"] += 1
                elif recipient in rejected[message] or message in rejected_for_all:
                    record.counts["recipients rejected by their servers"] += 1
                elif message in record.removed:
                    record.counts["recipients removed by operators"] += 1
                else:
                    record.violation("LOST", f"{message} to {recipient}, acknowledged by {node} at "
                                             f"{when - record.started:.1f}")
        self.duplicates(accepted)

    def duplicates(self, accepted):
        """Mail arrives twice only after a fault. Each repetition of a confirmed delivery has a mark."""
        record, marks = self.record, collections.defaultdict(list)
        for node in self.fleet.nodes:
            with open(os.path.join(node.home, "deliveries.log"), errors="replace") as log:
                for id_, recipient, cause in MARK.findall(log.read()):
                    marks[id_, recipient].append(cause)
        for (_, recipient), events in accepted.items():
            for first, second in zip(events, events[1:]):
                mark = "the server did not confirm"
                if first["answered"]:
                    unused = marks[second["id"], recipient]
                    mark = unused.pop() if unused else None
                record.counts[f"duplicates: {mark or 'UNMARKED'}"] += 1
                if self.is_calm:
                    record.violation("a duplicate without a fault", f"{first} {second}")
                elif not mark:
                    record.violation("an unmarked duplicate", f"{first} {second}")

    def blacklist(self):
        """Each rejected message counts once, and the tenth rejection lists the recipient. What a
        node learns while its disk is full, or before that loses data, it may forget, or after a
        rollback report twice. What it learns just before a crash counts at most once."""
        certain, buffered, doubtful = (collections.defaultdict(set) for _ in range(3))
        for event in self.servers.read():
            if event["e"] == "unknown":
                may_be_lost = any(node == event["by"] and begun <= event["t"] <= end
                               for node, begun, end in self.record.full_disks)
                may_be_lost |= any(node == event["by"] and 0 <= at - event["t"] <= FORGOTTEN_S
                                for node, at in self.record.damaged_disks)
                is_buffered = any(node == event["by"] and begun <= event["t"] <= end
                                  for node, begun, end in self.record.lost_buffers)
                kind = doubtful if may_be_lost else buffered if is_buffered else certain
                kind[event["to"][0]].add(event["m"])
        recipients = {*certain, *buffered, *doubtful}
        for node in self.fleet.nodes:
            for recipient in recipients:
                row = node.call({"call": "blacklist_show", "address": recipient})[1]
                found, is_listed = len(row["rejections"]), row["listed"]
                least = len(certain[recipient])
                most = len(certain[recipient] | buffered[recipient]) + 2 * len(doubtful[recipient])
                if not (most >= 10 if is_listed else least < 10 and least <= found <= most):
                    self.record.violation(
                        "rejections are counted wrongly", f"{node.name}: {recipient} {found}, not "
                        f"{least} to {most}; listed: {is_listed}")
        self.record.counts["unknown recipients"] = len(recipients)
        self.record.counts["of them listed"] = sum(len(certain[r]) >= 10 for r in recipients)
        self.record.counts["rejections that must count"] = sum(map(len, certain.values()))

    def logs(self):
        """No node has panicked, or has blamed a message for a fault."""
        for node in self.fleet.nodes:
            with open(os.path.join(node.home, "node.log"), errors="replace") as log:
                for line in log:
                    if re.search(r"panicked at|stack backtrace|stack overflow", line):
                        self.record.violation("a panic", f"{node.name}: {line.strip()[:400]}")
                    elif "held as a poison message" in line:
                        self.record.violation("an innocent message is held", line.strip())
                    elif " ERROR " in line:
                        self.record.counts["errors in logs"] += 1
