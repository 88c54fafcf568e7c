"""The customers of the tour, and what happens to their mail over some days."""
import json

from ..programs import eventually
from .inspection import HOSTILE
from .mail import Post, Server

DOMAINS = 2000
# Its server was down for an hour; has an incident now; has hostile names and replies.
ACME, BOLT, ODD = "acme.test", "bolt.test", "odd.test"
SHOP = "acme-shop.test"  # Acme's too, without a recipient list
DEAD = "site0000.test"  # its MX record leads nowhere
LONG = "a-very-long-name-" + "w" * 40 + ".subsidiary.odd.test"
REFUSAL = "421 4.3.2 Storage array offline, ticket 4711"
HOSTILE_SENDER = '"<img class=injected src=//evil.test/x>"@evil.test'
SENDER = "alex@sender.test"
# The hours before the present with mail. Acme's server is down in the last of them.
HISTORY = [75, 26, 5]


def table(title, **values):
    return f"[{title}]\n" + "".join(f"{key} = {json.dumps(values[key])}\n" for key in values)


def customer(key, name):
    return table(f"customers.{key}", name=name, contacts=[f"{key}@contacts.test"],
                 names=["mx-a.relay.test", "mx-b.relay.test"])


def domain(name, owner, server, **options):
    return table(f'domains."{name}"', customer=owner, route=f"{server.name}:25", **options)


def mx_records(*domains):
    return "".join(f"{one}. MX 10 mx-a.relay.test.\n{one}. MX 20 mx-b.relay.test.\n"
                   for one in domains)


def await_incident(lab, name):
    eventually(f"an incident of {name}", lambda: lab.ask("domain", "show", name)["incident"])


class World:
    def __init__(self, lab):
        self.lab, self.post = lab, Post(lab)
        names = ["acme", "bolt", "odd", "old", "new", "contacts"]
        self.servers = {name: Server(self.post, f"mail.{name}.test", f"127.0.1.{number}")
                        for number, name in enumerate(names, 1)}
        lab.add_records(mx_records("example.test", ACME, SHOP, BOLT))
        lab.add_records(f"{DEAD}. MX 10 gone.relay.test.\n")
        lab.add_records("contacts.test. MX 10 mail.contacts.test.\n")

    def add_customers(self):
        acme, bolt, odd, old = (self.servers[name] for name in ("acme", "bolt", "odd", "old"))
        rows = [domain(ACME, "acme", acme, recipients=["jane", "omar"]),
                domain(SHOP, "acme", old, blacklist_threshold=2),
                domain(BOLT, "bolt", bolt, recipients=["jane", "omar"]),
                domain(ODD, "odd", odd), domain(LONG, "odd", odd)]
        rows += [domain(f"site{number:04}.test", f"agency{number % 30:02}", old)
                 for number in range(DOMAINS - len(rows))]
        rows += [customer("acme", "Acme, Inc."), customer("bolt", "Bolt Logistics"),
                 customer("odd", HOSTILE)]
        rows += [table(f"customers.agency{n:02}", name=f"Agency {n}") for n in range(30)]
        self.lab.apply("".join(rows))
        for node in range(len(self.lab.nodes)):
            eventually("all domains on each host",
                       lambda: len(self.lab.ask("domain", "list", node=node)) == DOMAINS)

    def send(self, name, wanted, junk):
        for number in range(wanted):
            self.post.send(SENDER, *[f"{local}@{name}" for local in ("jane", "omar")[number % 2:]])
        for number in range(junk):
            self.post.send("deals@bulk.test", f"unknown{number % 2}@{name}")

    def pass_time(self):
        """Mail in a different amount in each hour, and an outage of Acme's server that ends."""
        lab, post = self.lab, self.post
        for number, hours in enumerate(HISTORY):
            lab.advance(hours)
            if hours == HISTORY[-1]:
                self.servers["acme"].stop()
            wanted = 3 + 2 * number
            self.send(ACME, wanted, 17 - 5 * number)
            self.send(BOLT, 4 - number, 6 + number)
            self.send(SHOP, 2, 4)
            post.settle(BOLT, SHOP, *([] if hours == HISTORY[-1] else [ACME]))
        began = lab.hour
        await_incident(lab, ACME)
        lab.advance(HISTORY[-1] - 1)
        post.resume(self.servers["acme"], ACME)
        post.settle(ACME)
        self.outage = began, lab.hour, wanted
        eventually("the end of the incident",
                   lambda: not lab.ask("domain", "show", ACME)["incident"])
        lab.advance(0)

    def break_servers(self):
        self.servers["bolt"].greeting = REFUSAL
        self.servers["odd"].greeting = f"421 4.3.0 {HOSTILE} {'W' * 120}"
        self.send(ACME, 4, 21)
        self.send(BOLT, 6, 3)
        self.send(SHOP, 1, 6)
        self.post.send(HOSTILE_SENDER, f"jane@{ODD}")
        self.post.send(f"{'m' * 60}@sender.test", f"{'w' * 60}@{LONG}")
        self.post.settle(ACME, SHOP)
        await_incident(self.lab, BOLT)
        await_incident(self.lab, ODD)
