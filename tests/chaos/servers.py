"""Customers' mail servers that misbehave on request.

They run in a process of their own, started by `CustomerServers`, and log every event that the
checks need as a line of JSON.
"""
import asyncio
import collections
import contextlib
import hashlib
import json
import os
import random
import re
import ssl
import subprocess
import sys
import threading
import time

FIRST_PORT = 2600
# Each of these domains has a server of its own.
DOMAINS = ["d1.test", "d2.test", "d3.test", "d4.test"]
# The server of this domain rejects every recipient whose name begins with `nobody-`.
STRICT = "strict.test"

PERMANENT = {"mail": "550 5.7.1 not from there", "rcpt": "550 5.7.1 policy",
             "data": "554 5.7.0 not now, nor ever", "dot": "554 5.6.0 cannot keep that"}


class Servers:
    """All servers, one per port. The mode of each can change at any time."""

    def __init__(self, log, seed, pem):
        self.log, self.random, self.tls = log, random.Random(seed), None
        if os.path.exists(pem):
            self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self.tls.load_cert_chain(pem)
        self.modes, self.listeners = {}, {}
        self.writers = collections.defaultdict(set)
        self.greylisted = set()

    def write(self, **event):
        self.log.write(json.dumps({"t": time.time(), **event}) + "\n")

    async def run(self, ports):
        for port in ports:
            await self.change(port, "normal")
        print("ready", flush=True)
        loop = asyncio.get_running_loop()
        while line := await loop.run_in_executor(None, sys.stdin.readline):
            port, mode = line.split()
            await self.change(int(port), mode)

    async def change(self, port, mode):
        before, self.modes[port] = self.modes.get(port, "down"), mode
        if mode == "down" and before != "down":
            self.listeners.pop(port).close()
        if mode == "down" or before == "silent":
            for writer in list(self.writers[port]):
                writer.transport.abort()
        if mode != "down" and before == "down":
            self.listeners[port] = await asyncio.start_server(
                lambda r, w: self.serve(port, r, w), "127.0.0.1", port, limit=64 << 20, backlog=512)

    async def serve(self, port, reader, writer):
        self.writers[port].add(writer)
        with contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
            await Session(self, port, reader, writer).run()
        self.writers[port].discard(writer)
        writer.transport.abort()


class Session:
    """One SMTP connection. EOFError closes it."""

    def __init__(self, servers, port, reader, writer):
        self.servers, self.port, self.reader, self.writer = servers, port, reader, writer
        self.random, self.log = servers.random, servers.write
        self.message, self.recipients, self.client = None, [], "?"

    @property
    def mode(self):
        return self.servers.modes[self.port]

    async def reply(self, text, delay=True):
        if self.mode == "slow" and delay:
            await asyncio.sleep(self.random.random())
        self.writer.write(text.encode() + b"\r\n")
        if text.startswith("421"):
            await self.writer.drain()
            raise EOFError

    async def fails(self, stage, recipients=None):
        """Whether an error was sent instead of the usual reply."""
        if self.mode != "erratic" or self.random.random() > 0.08:
            return False
        error = self.random.choice(["421 4.3.2 going down", "451 4.3.0 later", "close",
                                    PERMANENT.get(stage, "554 5.3.2 no service here")])
        if error == "close":
            raise EOFError
        if error[0] == "5" and stage in PERMANENT:
            self.log(e="rejected", m=self.message, to=recipients, by=self.client, reply=error)
        await self.reply(error)
        return True

    async def run(self):
        if self.mode == "silent":
            await self.reader.read()
            return
        if await self.fails("banner"):
            return
        await self.reply("220 customer.test")
        while True:
            line = (await self.reader.readuntil(b"\r\n")).decode("latin-1").strip()
            if self.mode == "silent":
                continue
            verb, _, rest = line.partition(" ")
            if verb == "QUIT":
                return await self.reply("221 2.0.0 bye")
            if not await self.command(verb, rest):
                return

    async def command(self, verb, rest):
        """Answer one command; false to close without an answer."""
        address = rest.partition("<")[2].partition(">")[0]
        if verb == "EHLO":
            self.client = rest.partition(".")[0]
            if not await self.fails("ehlo"):
                offers_tls = self.servers.tls and not self.writer.get_extra_info("ssl_object")
                await self.reply("250-customer.test\r\n250-PIPELINING\r\n250-8BITMIME\r\n"
                                 + "250-STARTTLS\r\n" * bool(offers_tls) + "250 ENHANCEDSTATUSCODES")
        elif verb == "STARTTLS" and self.servers.tls:
            await self.reply("220 2.0.0 go ahead")
            await self.writer.start_tls(self.servers.tls)
        elif verb == "MAIL":
            self.message, self.recipients = address.partition("@")[0], []
            if self.mode == "full":
                self.message = None
                await self.reply("452 4.3.1 no space left")
            elif await self.fails("mail"):
                self.message = None
            else:
                await self.reply("250 2.1.0 ok")
        elif verb == "RCPT":
            await self.recipient(address)
        elif verb == "DATA":
            is_open = await self.data()
            self.message, self.recipients = None, []
            return is_open
        elif verb in ("RSET", "NOOP"):
            self.message, self.recipients = None, []
            await self.reply("250 2.0.0 ok")
        else:
            await self.reply("502 5.5.1 not implemented")
        return True

    async def recipient(self, address):
        if self.message is None:
            await self.reply("503 5.5.1 MAIL first")
        elif address.startswith("nobody-"):
            self.log(e="unknown", m=self.message, to=[address], by=self.client)
            await self.reply("550 5.1.1 User unknown")
        elif self.mode == "greylist" and (self.message, address) not in self.servers.greylisted:
            self.servers.greylisted.add((self.message, address))
            await self.reply("450 4.7.1 greylisted")
        elif not await self.fails("rcpt", [address]):
            self.recipients.append(address)
            await self.reply("250 2.1.5 ok")

    async def data(self):
        if not self.recipients:
            await self.reply("554 5.5.1 no valid recipients")
            return True
        if await self.fails("data", self.recipients):
            return True
        await self.reply("354 go ahead")
        text = await self.text()
        if await self.fails("dot", self.recipients):
            return True
        is_answered = self.mode != "forgetful" or self.random.random() >= 0.5
        # The server may have gone down since the text arrived.
        is_answered = is_answered and not self.writer.transport.is_closing()
        self.log(e="accepted", m=self.message, to=self.recipients, by=self.client,
                 intact=is_intact(text), tls=bool(self.writer.get_extra_info("ssl_object")),
                 filtered=b"\r\nX-Spam" in text and b"\r\nDKIM-Filter:" in text, answered=is_answered,
                 id=re.search(rb"\bid (\w{13})\b", text)[1].decode())
        if is_answered:
            await self.reply("250 2.0.0 accepted", delay=False)
        return is_answered

    async def text(self):
        first = await self.reader.readuntil(b"\r\n")
        if first == b".\r\n":
            return b""
        text = b"\r\n" + first + await self.reader.readuntil(b"\r\n.\r\n")
        return text[:-3].replace(b"\r\n.", b"\r\n")[2:]


def is_intact(text):
    """Whether the checksum that the sender put into the header fits the body."""
    header, _, body = text.partition(b"\r\n\r\n")
    checksum = re.search(rb"^X-Sum: (\w+)", header, re.M)
    return bool(checksum) and checksum[1].decode() == hashlib.sha1(body).hexdigest()


class CustomerServers:
    """Controls the process with the servers, and reads its log. They offer STARTTLS if the folder
    has a file `tls.pem`."""

    MODES = ["down", "silent", "slow", "erratic", "erratic", "forgetful", "full", "greylist"]

    def __init__(self, folder, seed):
        self.path = os.path.join(folder, "servers.log")
        self.ports = {name: FIRST_PORT + n for n, name in enumerate([*DOMAINS, STRICT])}
        command = [sys.executable, os.path.abspath(__file__), self.path, str(seed)]
        self.process = subprocess.Popen([*command, *map(str, self.ports.values())], text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE)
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


if __name__ == "__main__":
    with open(sys.argv[1], "a", buffering=1) as events:
        servers = Servers(events, int(sys.argv[2]), os.path.dirname(sys.argv[1]) + "/tls.pem")
        asyncio.run(servers.run([int(port) for port in sys.argv[3:]]))
