"""SMTP clients that send mail all the time, and record what was acknowledged."""
import hashlib
import socket
import threading
import time

from ..programs import wait_for
from .node import SMTP_PORT
from .servers import DOMAINS, STRICT


class Worker(threading.Thread):
    """Repeats `step` until it is stopped."""

    def __init__(self, run, random_):
        super().__init__(daemon=True, name=type(self).__name__)
        self.chaos, self.fleet, self.record, self.random = run, run.fleet, run.record, random_
        self.stopping, self.is_paused = threading.Event(), False

    def run(self):
        while not self.stopping.is_set():
            if self.is_paused:
                time.sleep(0.05)
            else:
                self.step()

    def finish(self):
        self.stopping.set()
        self.join(700)
        if self.is_alive():
            self.record.violation("undecided", f"{type(self).__name__} never got an answer")


class Client:
    """One connection to a node."""

    def __init__(self, node, timeout, tls=None, source=None):
        """`tls`: a context for STARTTLS. `source`: the client's address."""
        self.socket = socket.create_connection(("127.0.0.1", SMTP_PORT + node.number), timeout,
                                               source and (source, 0))
        self.file = self.socket.makefile("rb")
        if self.reply() != 220 or self.command("EHLO sender.test") != 250:
            self.close()
            raise OSError("no service")
        if tls:
            if self.command("STARTTLS") != 220:
                self.close()
                raise OSError("no TLS")
            self.file.close()
            self.socket = tls.wrap_socket(self.socket)
            self.file = self.socket.makefile("rb")
            self.command("EHLO sender.test")

    def command(self, line):
        self.socket.sendall(line.encode() + b"\r\n")
        return self.reply()

    def reply(self):
        while True:
            line = self.file.readline()
            if not line.endswith(b"\n"):
                raise OSError("closed")
            self.text = line.decode("latin-1").strip()
            if line[3:4] != b"-":
                return int(line[:3])

    def envelope(self, message, recipients, domain="sender.test"):
        """Send MAIL and RCPT; the recipients that are accepted."""
        lines = [f"MAIL FROM:<{message}@{domain}>", *(f"RCPT TO:<{r}>" for r in recipients)]
        self.socket.sendall("".join(line + "\r\n" for line in lines).encode())
        is_accepted = self.reply() == 250
        codes = [self.reply() for _ in recipients]
        return [r for r, code in zip(recipients, codes) if is_accepted and code == 250]

    def close(self):
        self.file.close()
        self.socket.close()


class Sender(Worker):
    """Sends messages that must arrive."""

    def __init__(self, run, random_, name, rate):
        super().__init__(run, random_)
        self.prefix, self.rate, self.number, self.client, self.node = name, rate, 0, None, None

    def step(self):
        due = time.time() + 1 / self.rate
        sizes = [(200, 4000), (60_000, 300_000), (1_000_000, 1_500_000)]
        size = self.random.randrange(*self.random.choices(sizes, [960, 37, 3])[0])
        count = self.random.choices([1, 2, 4], [80, 15, 5])[0]
        domains = self.random.sample(DOMAINS, count)
        self.number += 1
        recipients = [f"u{self.random.randrange(40)}@{domain}" for domain in domains]
        self.send(f"{self.prefix}x{self.number}", recipients, size)
        time.sleep(max(0.0, due - time.time()))

    def send(self, message, recipients, size):
        """Whether the message was acknowledged."""
        is_sent = False
        try:
            if self.client is None or self.random.random() < 0.02:
                self.disconnect()
                self.node = self.random.choice(self.fleet.nodes)
                self.client = Client(self.node, timeout=20, tls=self.chaos.tls)
            accepted = self.client.envelope(message, recipients)
            if not accepted:
                self.client.command("RSET")
                self.record.count("messages rejected at RCPT")
                return False
            if self.client.command("DATA") != 354:
                raise OSError(self.client.text)
            text = self.text(message, size)
            is_sent = True
            self.client.socket.sendall(text + b".\r\n")
            code = self.client.reply()
        except OSError:
            if is_sent:
                self.record.uncertain.add(message)
                self.record.count("messages of unknown outcome")
            self.disconnect()
            time.sleep(0.1)
            return False
        if code == 250:
            self.record.mail[message] = (accepted, self.node.name, time.time())
            self.record.count("messages acknowledged")
            return True
        self.record.declined[message] = self.client.text
        self.record.count("messages declined at the final dot")
        return False

    def text(self, message, size):
        """Lines that begin with a dot, below a header with their checksum."""
        line = b".%x some words to fill the line\r\n" % self.random.getrandbits(64)
        body = line * (size // len(line) + 1)
        header = (f"From: {message}@sender.test\r\nMessage-ID: <{message}@sender.test>\r\n"
                  f"Subject: {message}\r\nX-Sum: {hashlib.sha1(body).hexdigest()}\r\n\r\n")
        return header.encode() + body.replace(b"\r\n.", b"\r\n..").replace(b".", b"..", 1)

    def disconnect(self):
        if self.client:
            self.client.close()
        self.client = None


class UnknownRecipientSender(Sender):
    """Sends to recipients that their server rejects: each rejection counts once, and the tenth
    puts the recipient on the blacklist."""

    def __init__(self, run, random_):
        super().__init__(run, random_, "n", 10)
        self.recipients, self.left = 0, 0

    def step(self):
        if self.left == 0:
            self.recipients += 1
            self.left = self.random.randrange(7, 13)
        self.left -= 1
        self.number += 1
        self.disconnect()  # the next message goes through another node
        message = f"{self.prefix}x{self.number}"
        if not self.send(message, [f"nobody-{self.recipients}@{STRICT}"], 300):
            return

        def is_offered():
            return any(event["m"] == message for event in self.chaos.servers.read()[-4000:])
        wait_for(is_offered, 5, every=0.05)
