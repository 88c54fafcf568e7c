"""Operators who change the fleet's tables and queues all the time."""
import collections
import contextlib
import os
import time

from ..programs import NoAnswer
from .clients import Client, Worker
from .servers import DOMAINS


class Operator(Worker):
    """Changes customers, domains, settings and recipient lists of its own, and remembers what was
    acknowledged."""

    SETTINGS = ["site.title", "queue.warn_after", "mx.unused_after", "customer.link_lifetime"]
    # The tables stay near these sizes, so memory that keeps growing is not explained by them.
    CUSTOMERS_MAX, DOMAINS_MAX = 100, 20

    def __init__(self, run, random_, number):
        super().__init__(run, random_)
        self.number, self.created = number, 0
        self.customers, self.domains, self.lists, self.setting = {}, {}, {}, None
        # Names are used again, but not so soon that a check could confuse two uses.
        self.free_ids = collections.deque(f"w{number}c{n}" for n in range(4 * self.CUSTOMERS_MAX))
        self.free_names = collections.deque(
            f"w{number}d{n}.test" for n in range(4 * self.DOMAINS_MAX))

    def step(self):
        action = self.random.choice([
            self.add, self.add, self.change, self.remove, self.add_domain, self.move_domain,
            self.set, self.upload])
        if len(self.domains) > self.DOMAINS_MAX:
            action = self.remove_domain
        elif len(self.customers) > self.CUSTOMERS_MAX:
            action = self.remove
        action()
        time.sleep(self.random.random() * 0.2)

    def apply(self, call):
        """Make a change. Each is valid, so one that is refused means that an earlier one was lost,
        or applied twice."""
        is_done, answer = self.fleet.change(self.random, call)
        self.record.count("changes acknowledged")
        if not is_done:
            self.record.violation("a valid change was refused", f"{str(call)[:200]} -> {answer}")
        return is_done

    def pick(self, table):
        return self.random.choice(sorted(table)) if table else None

    def add(self):
        self.created += 1
        id_ = self.free_ids.popleft()
        contact = f"a{self.created}@{id_}.example"
        if self.apply({"call": "customer_add", "id": id_, "name": None, "contacts": [contact]}):
            self.customers[id_] = (id_, contact, "active")

    def change(self):
        id_ = self.pick(self.customers)
        if not id_:
            return
        name, contact, status = self.customers[id_]
        if self.random.random() < 0.5:
            name = f"name {self.random.getrandbits(30)}"
            call = {"call": "customer_set", "id": id_, "name": name, "contacts": None}
        else:
            status = "suspended" if status == "active" else "active"
            verb = "suspend" if status == "suspended" else "resume"
            call = {"call": f"customer_{verb}", "id": id_}
        if self.apply(call):
            self.customers[id_] = (name, contact, status)

    def remove(self):
        owners = {owner for owner, _ in self.domains.values()}
        if id_ := self.pick(set(self.customers) - owners):
            del self.customers[id_]  # first, since a backup may see it before the answer comes
            self.apply({"call": "customer_remove", "id": id_})
            self.free_ids.append(id_)

    def route(self):
        return f"127.0.0.1:{self.random.randrange(2000, 2400)}"

    def add_domain(self):
        if owner := self.pick(self.customers):
            name, route = self.free_names.popleft(), self.route()
            if self.apply({"call": "domain_add", "name": name, "customer": owner, "route": route}):
                self.domains[name] = (owner, route)

    def move_domain(self):
        if name := self.pick(self.domains):
            owner, route = self.domains[name][0], self.route()
            call = {"call": "domain_set", "name": name, "route": route}
            if self.apply(call):
                self.domains[name] = (owner, route)

    def remove_domain(self):
        if name := self.pick(self.domains):
            if self.apply({"call": "domain_remove", "name": name}):
                del self.domains[name]
                self.lists.pop(name, None)
                self.free_names.append(name)

    def set(self):
        name = self.SETTINGS[self.number]
        title, hours = f"title {self.created}", f"{self.random.randrange(2, 50)}h"
        value = title if self.number == 0 else hours
        if self.apply({"call": "settings_set", "name": name, "value": value}):
            self.setting = value

    def upload(self):
        """Replace a list of recipients, which is sent in parts."""
        if name := self.pick(self.domains):
            # Enough log for snapshots. The program of next.patch needs less, and is slow.
            large = [400, 1000] if self.chaos.options.next else [4000, 20000]
            count = self.random.choice([1, 40, *large])
            entries = [f"p{n}-{self.random.getrandbits(64):x}" for n in range(count)]
            call = {"call": "domain_recipients", "name": name, "entries": entries, "force": True}
            if self.apply(call):
                self.lists[name] = count

    def differences(self, node):
        """What a node's tables have that was not acknowledged, and the reverse."""
        prefix = f"w{self.number}"
        rows = node.call({"call": "customer_list"})[1]
        customers = {row["id"]: (row["name"], row["contacts"][0], row["status"])
                     for row in rows if row["id"].startswith(prefix)}
        rows = node.call({"call": "domain_list"})[1]
        rows = [row for row in rows if row["name"].startswith(prefix)]
        domains = {row["name"]: (row["customer"], row["route"]) for row in rows}
        lists = {row["name"]: row["recipient_list"]["addresses"]
                 for row in rows if row["recipient_list"]}
        name = self.SETTINGS[self.number]
        setting = node.call({"call": "settings_get", "name": name})[1]["value"]
        yield from differences("customers", self.customers, customers)
        yield from differences("domains", self.domains, domains)
        yield from differences("recipients", self.lists, lists)
        if self.setting and setting != self.setting:
            yield f"{name} is {setting}, not {self.setting}"


def differences(table, expected, found):
    for key in sorted(set(expected) | set(found)):
        if expected.get(key) != found.get(key):
            yield f"{table}: {key} is {found.get(key)}, not {expected.get(key)}"


class Counter(Worker):
    """Several of these increment one number by compare-and-set."""

    ID = "counter"

    def __init__(self, run, random_):
        super().__init__(run, random_)
        self.increments = 0

    def step(self):
        with contextlib.suppress(NoAnswer, KeyError):
            node = self.random.choice(self.fleet.nodes)
            _, row = node.call({"call": "customer_show", "id": self.ID})
            call = {"call": "customer_set", "id": self.ID, "name": str(int(row["name"]) + 1),
                    "contacts": None}
            is_done, _ = self.fleet.change(self.random, call, version=row["version"])
            self.increments += is_done
        time.sleep(self.random.random() * 0.3)


class DomainAdder(Worker):
    """Adds domains. A second later no host may reject mail for one permanently, even if it has just
    started: the sender would not try again."""

    def __init__(self, run, random_):
        super().__init__(run, random_)
        self.created, self.reported = 0, set()

    def step(self):
        self.created += 1
        name = f"fresh{self.created % 20}.test"
        self.fleet.change(self.random, {"call": "domain_add", "name": name, "customer": "acme",
                                        "route": "127.0.0.1:2000"})
        added = time.time()
        while time.time() - added < 15 and not self.stopping.wait(0.1):
            node = self.random.choice(self.fleet.nodes)
            start = node.name, node.starts
            if time.time() - added < 1 or start in self.reported or self.accepts(node, name):
                continue
            if node.started > added:
                self.reported.add(start)
                self.record.violation("a served domain is rejected", f"{name} by {node.name}, "
                                      f"{time.time() - node.started:.1f} s after its start")
            else:
                self.record.count("rejections of a new domain by a partitioned host")
        self.fleet.change(self.random, {"call": "domain_remove", "name": name})

    @staticmethod
    def accepts(node, domain):
        """Whether mail for the domain is accepted, now or later."""
        with contextlib.suppress(OSError):
            client = Client(node, timeout=2)
            client.envelope("new", [f"u@{domain}"])
            client.close()
            return not client.text.startswith("5")
        return True


class QueueOperator(Worker):
    """Holds, releases, retries, deletes and returns queued mail."""

    def step(self):
        time.sleep(self.random.random() * 2)
        node = self.random.choice(self.fleet.nodes)
        which = {"domain": self.random.choice(DOMAINS)}
        verbs = ["hold", "release", "release", "retry", "retry", "delete", "bounce"]
        verb = self.random.choice(verbs)
        with contextlib.suppress(NoAnswer):
            if verb in ("delete", "bounce"):
                rows = node.queue()
                if not rows:
                    return
                row = self.random.choice(rows)
                which = {"id": row["id"]}
                self.record.removed.add(row["mail_from"].partition("@")[0])
            node.call({"call": f"queue_{verb}", **which})
            self.record.count(f"queue {verb}")


class Monitor(Worker):
    """Compares the states of all nodes, and measures what they use."""

    def __init__(self, run, random_, every):
        super().__init__(run, random_)
        self.every, self.digests, self.usage = every, {}, []

    def step(self):
        for node, status in self.fleet.statuses():
            index, digest = status["applied_index"], status["state_digest"]
            known = self.digests.setdefault(index, (digest, node.name))
            if known[0] != digest:
                self.record.violation("states differ",
                                      f"{index}: {known} {node.name} {digest}")
            self.measure(node)
        self.record.count("comparisons of the states")
        self.stopping.wait(self.every)

    def measure(self, node):
        with contextlib.suppress(OSError, AttributeError, KeyError):
            process = f"/proc/{node.process.pid}"
            with open(f"{process}/status") as status:
                values = dict(line.split(":\t", 1) for line in status if ":\t" in line)
            self.usage.append({
                "t": round(time.time() - self.record.started), "node": node.name,
                "start": node.starts, "rss_mib": int(values["VmRSS"].split()[0]) >> 10,
                "anonymous_mib": int(values["RssAnon"].split()[0]) >> 10,
                "threads": int(values["Threads"]), "files": len(os.listdir(f"{process}/fd")),
                "log_mib": node.disk_usage("cluster") >> 20,
                "spool_mib": node.disk_usage("spool") >> 20, "data_mib": node.disk_usage(".") >> 20})
