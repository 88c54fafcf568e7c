"""Customers' mail servers that misbehave on request.

They run in a process of their own, started by `CustomerServers`, and log every event that the
checks need as a line of JSON.
"""
import asyncio
import hashlib
import json
import os
import pathlib
import random
import re
import ssl
import subprocess
import sys
import threading
import time

from ..smtp import MailServer

FIRST_PORT = 2600
# Each of these domains has a server of its own.
DOMAINS = ["d1.test", "d2.test", "d3.test", "d4.test"]
# The server of this domain rejects every recipient whose name begins with `nobody-`.
STRICT = "strict.test"

PERMANENT = {"mail": "550 5.7.1 not from there", "rcpt": "550 5.7.1 policy",
             "data": "554 5.7.0 not now, nor ever", "dot": "554 5.6.0 cannot keep that"}


class Server(MailServer):
    """A server whose mode can change at any time."""

    def __init__(self, port, tls, events, random_):
        self.events, self.random, self.mode, self.greylisted = events, random_, "normal", set()
        super().__init__("customer.test", "127.0.0.1", port, tls)

    def change(self, mode):
        before, self.mode = self.mode, mode
        (self.stop if mode == "down" else self.start)()
        if mode == "down" or before == "silent":
            self.disconnect()

    def log(self, session, event, **details):
        line = {"t": time.time(), "e": event, "m": session.sender.partition("@")[0],
                "by": session.helo.partition(".")[0], **details}
        self.events.write(json.dumps(line) + "\n")

    async def intercept(self, session, stage, address=None):
        if self.mode == "silent" and stage != "dot":
            await session.reader.read()
            raise EOFError
        if self.mode == "slow" and stage != "dot":
            await asyncio.sleep(self.random.random())
        if (self.mode, stage) == ("full", "mail"):
            return "452 4.3.1 no space left"
        if address and address.startswith("nobody-"):
            self.log(session, "unknown", to=[address])
            return "550 5.1.1 User unknown"
        if address and self.mode == "greylist" and (session.sender, address) not in self.greylisted:
            self.greylisted.add((session.sender, address))
            return "450 4.7.1 greylisted"
        if self.mode == "erratic" and stage != "other" and self.random.random() <= 0.08:
            return self.random_error(session, stage, [address] if address else session.recipients)
        return None

    def random_error(self, session, stage, recipients):
        error = self.random.choice(["421 4.3.2 going down", "451 4.3.0 later", "close",
                                    PERMANENT.get(stage, "554 5.3.2 no service here")])
        if error == "close":
            raise EOFError
        if error[0] == "5" and stage in PERMANENT:
            self.log(session, "rejected", to=recipients or None, reply=error)
        return error

    def keep(self, session, text):
        is_answered = self.mode != "forgetful" or self.random.random() >= 0.5
        # The server may have gone down since the text arrived.
        is_answered = is_answered and not session.transport.is_closing()
        self.log(session, "accepted", to=session.recipients, intact=is_intact(text),
                 tls=session.is_secure, answered=is_answered,
                 filtered=b"\r\nX-Spam" in text and b"\r\nDKIM-Filter:" in text,
                 id=re.search(rb"\bid (\w{13})\b", text)[1].decode())
        if not is_answered:
            raise EOFError


def is_intact(text):
    """Whether the checksum that the sender put into the header fits the body."""
    header, _, body = text.partition(b"\r\n\r\n")
    checksum = re.search(rb"^X-Sum: (\w+)", header, re.M)
    return bool(checksum) and checksum[1].decode() == hashlib.sha1(body).hexdigest()


# The program of the process with the servers.
SERVE = f"import sys, {__name__} as servers; servers.main(*sys.argv[1:])"


class CustomerServers:
    """Controls the process with the servers, and reads its log. They offer STARTTLS if the folder
    has a file `tls.pem`."""

    MODES = ["down", "silent", "slow", "erratic", "erratic", "forgetful", "full", "greylist"]

    def __init__(self, folder, seed):
        self.path = os.path.join(folder, "servers.log")
        self.ports = {name: FIRST_PORT + n for n, name in enumerate([*DOMAINS, STRICT])}
        command = [sys.executable, "-B", "-c", SERVE, os.path.abspath(self.path), str(seed)]
        self.process = subprocess.Popen([*command, *map(str, self.ports.values())], text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        cwd=pathlib.Path(__file__).parents[2])
        if self.process.stdout.readline() != "ready\n":
            raise RuntimeError("the customers' servers do not start")
        self.lock, self.offset, self.events = threading.Lock(), 0, []

    def route(self, domain):
        return f"127.0.0.1:{self.ports[domain]}"

    def set_mode(self, domain, mode):
        self.process.stdin.write(f"{self.ports[domain]} {mode}\n")
        self.process.stdin.flush()

    def read(self):
        """All events so far."""
        with self.lock:
            with open(self.path, "rb") as log:
                log.seek(self.offset)
                complete = log.read().rpartition(b"\n")[0]
            if complete:
                self.offset += len(complete) + 1
                self.events.extend(map(json.loads, complete.split(b"\n")))
            return self.events


def main(path, seed, *ports):
    """Serve until the input ends. Each of its lines has a port and its new mode."""
    tls, pem, random_ = None, os.path.dirname(path) + "/tls.pem", random.Random(int(seed))
    if os.path.exists(pem):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(pem)
    with open(path, "a", buffering=1) as events:
        servers = {port: Server(int(port), tls, events, random_) for port in ports}
        print("ready", flush=True)
        for port, mode in map(str.split, sys.stdin):
            servers[port].change(mode)
