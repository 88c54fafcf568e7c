"""The mail server of all Python tests. A subclass decides the replies, and keeps what it needs."""
import asyncio
import contextlib
import functools
import threading


@functools.cache
def event_loop():
    """The loop of all servers of this process, on a thread of its own."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


def blocking(method):
    """Make a coroutine callable from other threads than that of the servers."""
    @functools.wraps(method)
    def call(self):
        return asyncio.run_coroutine_threadsafe(method(self), event_loop()).result()
    return call


class MailServer:
    """A server that accepts everything. With a context in `tls`, it offers STARTTLS."""

    def __init__(self, name, address, port=25, tls=None):
        self.name, self.address, self.port, self.tls = name, address, port, tls
        self.listener, self.sessions = None, set()
        self.start()

    async def intercept(self, session, stage, address=None):
        """Return a reply that refuses a stage: banner, ehlo, mail, rcpt, data, dot or other. None
        accepts the stage, and EOFError closes the connection."""

    def keep(self, session, text):
        """Take an accepted message. EOFError closes the connection without a reply."""

    @blocking
    async def start(self):
        self.listener = self.listener or await asyncio.start_server(
            self.serve, self.address, self.port, limit=64 << 20, backlog=512)

    @blocking
    async def stop(self):
        """Refuse new connections and transactions. Running ones finish, so none is repeated."""
        if self.listener:
            self.listener.close()
        self.listener = None

    @blocking
    async def disconnect(self):
        for session in self.sessions:
            session.transport.abort()

    async def serve(self, reader, writer):
        self.sessions.add(session := Session(self, reader, writer))
        with contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
            await session.run()
        self.sessions.discard(session)
        session.transport.abort()


class Session:
    """One SMTP connection. EOFError closes it."""

    def __init__(self, server, reader, writer):
        self.server, self.reader, self.writer = server, reader, writer
        # The TCP connection. The writer replaces its own transport for TLS, and may be left without one.
        self.transport = writer.transport
        self.helo, self.sender, self.recipients = "", None, []
        self.mail_parameters = ""

    @property
    def is_secure(self):
        return bool(self.writer.get_extra_info("ssl_object"))

    async def reply(self, text):
        self.writer.write(text.encode() + b"\r\n")
        if text.startswith(("221", "421")):
            await self.writer.drain()
            raise EOFError

    async def answer(self, stage, usual, address=None):
        """Reply at a stage, and return whether the usual reply was sent."""
        refusal = await self.server.intercept(self, stage, address)
        await self.reply(refusal or usual)
        return not refusal

    async def run(self):
        if await self.answer("banner", f"220 {self.server.name} ESMTP"):
            while True:
                line = (await self.reader.readuntil(b"\r\n")).decode(errors="replace").strip()
                await self.command(*line.partition(" ")[::2])

    async def command(self, verb, rest):
        address, tls = rest.partition("<")[2].rpartition(">")[0], self.server.tls
        if verb == "EHLO":
            self.helo, starttls = rest, "250-STARTTLS\r\n" if tls and not self.is_secure else ""
            await self.answer("ehlo", f"250-{self.server.name}\r\n250-PIPELINING\r\n250-8BITMIME\r\n"
                                      f"{starttls}250 ENHANCEDSTATUSCODES")
        elif verb == "STARTTLS" and tls:
            if await self.answer("other", "220 2.0.0 go ahead"):
                await self.writer.start_tls(tls)
        elif verb == "MAIL":
            self.sender, self.recipients = address, []
            self.mail_parameters = rest.rpartition(">")[2]
            usual = "250 2.1.0 ok" if self.server.listener else "421 4.3.2 going down"
            if not await self.answer("mail", usual):
                self.sender = None
        elif verb == "RCPT" and self.sender is None:
            await self.answer("other", "503 5.5.1 MAIL first")
        elif verb == "RCPT":
            if await self.answer("rcpt", "250 2.1.5 ok", address):
                self.recipients.append(address)
        elif verb in ("DATA", "RSET", "NOOP"):
            await (self.data() if verb == "DATA" else self.answer("other", "250 2.0.0 ok"))
            self.sender, self.recipients = None, []
        else:
            await self.answer("other", "221 2.0.0 bye" if verb == "QUIT" else "502 5.5.1 unknown")

    async def data(self):
        if not self.recipients:
            await self.answer("other", "554 5.5.1 no valid recipients")
        elif await self.answer("data", "354 go ahead"):
            text = await self.text()
            refusal = await self.server.intercept(self, "dot")
            if not refusal:
                self.server.keep(self, text)
            await self.reply(refusal or "250 2.0.0 Ok")

    async def text(self):
        first = await self.reader.readuntil(b"\r\n")
        if first == b".\r\n":
            return b""
        text = b"\r\n" + first + await self.reader.readuntil(b"\r\n.\r\n")
        return text[:-3].replace(b"\r\n.", b"\r\n")[2:]
