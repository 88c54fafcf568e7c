"""Senders and customers' servers. They keep their own count of all mail."""
import collections
import contextlib
import itertools
import smtplib
import socketserver
import threading

from lab import TIMEOUT_S, Failure, eventually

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


class Server:
    """A customer's server. It rejects recipients that begin with `unknown`."""

    def __init__(self, post, name, address):
        self.post, self.name, self.address = post, name, address
        self.greeting = None  # a reply that refuses the session
        self.received = []
        post.lab.add_records(f"{name}. A {address}\n")
        self.start()

    def start(self):
        self.listener = Listener((self.address, 25), Session)
        self.listener.owner = self
        threading.Thread(target=self.listener.serve_forever, args=[0.05], daemon=True).start()

    def stop(self):
        self.listener.owner = None  # ends the sessions that the fleet keeps open
        self.listener.shutdown()
        self.listener.server_close()


class Listener(socketserver.ThreadingTCPServer):
    allow_reuse_address, daemon_threads, request_queue_size = True, True, 128


class Session(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        owner = self.server.owner
        with contextlib.suppress(ConnectionError):
            if owner:
                self.reply(owner.greeting or f"220 {owner.name} ESMTP")
                self.converse(owner)

    def reply(self, text):
        self.wfile.write(f"{text}\r\n".encode())

    def converse(self, owner):
        recipients = []
        for line in self.rfile:
            if owner.greeting or not self.server.owner:
                return
            verb, _, rest = line.decode().strip().partition(" ")
            address = rest.partition("<")[2].rpartition(">")[0]
            reply = "250 2.0.0 Ok"
            if verb == "MAIL":
                recipients, is_counted = [], address in owner.post.senders
            elif verb == "RCPT" and address.startswith("unknown"):
                reply = f"550 5.1.1 <{address}>: User unknown"
                if is_counted:
                    owner.post.record("failed", address)
            elif verb == "RCPT":
                recipients.append(address)
            elif verb == "DATA":
                self.reply("354 Go on")
                if b".\r\n" not in self.rfile:
                    return
                owner.received += recipients
                for recipient in recipients if is_counted else []:
                    owner.post.record("delivered", recipient)
            self.reply("221 2.0.0 Bye" if verb == "QUIT" else reply)
