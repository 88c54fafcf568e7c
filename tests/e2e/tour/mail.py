"""Senders and customers' servers. They keep their own count of all mail."""
import collections
import itertools
import smtplib

from ..programs import TIMEOUT_S, Failure, eventually
from ..smtp import MailServer

# What happened to one recipient. `kind` is accepted, unknown or blacklisted at the fleet, and
# delivered or failed at a server.
Event = collections.namedtuple("Event", "kind hour domain")


class Post:
    """Sends mail through all hosts in rotation, and records what senders and servers observe."""

    def __init__(self, lab):
        self.lab, self.events = lab, []
        self.nodes = itertools.cycle(lab.nodes)
        self.numbers = itertools.count()
        self.senders = set()  # all other mail is from the fleet itself

    def record(self, kind, recipient):
        self.events.append(Event(kind, self.lab.hour, recipient.rpartition("@")[2]))

    def count(self, *kinds, domain=None):
        return sum(one.kind in kinds and domain in (None, one.domain) for one in self.events)

    def send(self, sender, *recipients):
        self.senders.add(sender)
        host, port = next(self.nodes)["smtp"].split(":")
        with smtplib.SMTP(host, int(port), "mail.sender.test", TIMEOUT_S) as client:
            expect(client.ehlo(), 250)
            expect(client.docmd(f"MAIL FROM:<{sender}>"), 250)
            kinds = [judge(client.docmd(f"RCPT TO:<{one}>")) for one in recipients]
            if "accepted" in kinds:
                expect(client.data(f"Message-ID: <{next(self.numbers)}@sender.test>\r\n"
                                   "Subject: Hello\r\n\r\nHello.\r\n"), 250)
        for recipient, kind in zip(recipients, kinds):
            self.record(kind, recipient)

    def waiting(self, domain):
        ended = self.count("delivered", "failed", domain=domain)
        return self.count("accepted", domain=domain) - ended

    def resume(self, server, domain):
        """End an outage. The fleet would notice that by itself, but later."""
        server.start()
        self.lab.ask("queue", "retry", "--domain", domain)

    def settle(self, *domains):
        """Wait until the servers of these domains have got all their mail, and the fleet knows."""
        for domain in domains:
            eventually(f"the mail of {domain}", lambda: self.waiting(domain) == 0, 0.1)
        eventually(f"empty queues for {domains}", lambda: not any(
            row["domain"] in domains and row["messages"]
            for row in self.lab.ask("queue", "summary")["destinations"]), 0.1)


def judge(reply):
    if expect(reply, 250, 550) == 250:
        return "accepted"
    return "blacklisted" if b"too many failures" in reply[1] else "unknown"


def expect(reply, *codes):
    if reply[0] not in codes:
        raise Failure(f"the fleet replied {reply}")
    return reply[0]


class Server(MailServer):
    """A customer's server. It rejects recipients that begin with `unknown`."""

    def __init__(self, post, name, address):
        self.post, self.received = post, []
        self.greeting = None  # a reply that refuses the session
        post.lab.add_records(f"{name}. A {address}\n")
        super().__init__(name, address)

    async def intercept(self, session, stage, address=None):
        if stage == "banner":
            return self.greeting
        if self.greeting or not self.listener:
            raise EOFError  # ends the sessions that the fleet keeps open
        if address and address.startswith("unknown"):
            self.record(session, "failed", address)
            return f"550 5.1.1 <{address}>: User unknown"
        return None

    def keep(self, session, text):
        self.received += session.recipients
        for recipient in session.recipients:
            self.record(session, "delivered", recipient)

    def record(self, session, kind, recipient):
        if session.sender in self.post.senders:
            self.post.record(kind, recipient)
