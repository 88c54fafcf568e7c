"""Mail servers that keep what they receive, and that can be down."""
import collections
import contextlib
import re
import socket
import ssl
import threading

# One copy of a message for one recipient. `queue_id` is the fleet's; None if it came directly.
Arrival = collections.namedtuple("Arrival", "sender recipient queue_id body")


class MailServer:
    """A server on port 25 with STARTTLS. It never interrupts a transaction, so it causes no
    duplicates."""

    def __init__(self, lab, name, address):
        self.name, self.address, self.arrivals, self.listener = name, address, [], None
        self.certificate, key = lab.issue(name, f"DNS:{name}")
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(self.certificate, key)
        self.start()

    def start(self):
        if not self.listener:
            self.listener = socket.create_server((self.address, 25))
            threading.Thread(target=self.accept, args=(self.listener,), daemon=True).start()

    def stop(self):
        listener, self.listener = self.listener, None
        if listener:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def accept(self, listener):
        with contextlib.suppress(OSError):  # it was stopped
            while True:
                session = Session(self, listener.accept()[0])
                threading.Thread(target=session.run, daemon=True).start()


class Session:
    """One SMTP connection."""

    def __init__(self, server, connection):
        self.server, self.connection, self.lines = server, connection, connection.makefile("rb")
        self.sender, self.recipients = None, []

    def run(self):
        with contextlib.suppress(OSError):  # the client is gone
            self.reply(f"220 {self.server.name}")
            while self.command(self.read()):
                pass
        self.lines.close()
        self.connection.close()

    def read(self):
        line = self.lines.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionResetError
        return line[:-2].decode("latin-1")

    def reply(self, text):
        self.connection.sendall(text.encode() + b"\r\n")

    def command(self, line):
        """Answer one command; whether the session continues."""
        verb, address = line.partition(" ")[0], line.partition("<")[2].partition(">")[0]
        if verb == "QUIT" or (verb == "MAIL" and not self.server.listener):
            self.reply("221 2.0.0 bye" if verb == "QUIT" else "421 4.3.2 going down")
            return False
        if verb == "EHLO":
            is_secure = isinstance(self.connection, ssl.SSLSocket)
            self.reply(f"250-{self.server.name}\r\n250 {'8BITMIME' if is_secure else 'STARTTLS'}")
            return True
        if verb == "STARTTLS":
            self.reply("220 2.0.0 go ahead")
            self.connection = self.server.tls.wrap_socket(self.connection, server_side=True)
            self.lines = self.connection.makefile("rb")
            return True
        if verb == "MAIL":
            self.sender, self.recipients = address, []
        elif verb == "RCPT":
            self.recipients.append(address)
        elif verb == "DATA":
            self.reply("354 go ahead")
            self.keep("\n".join(iter(self.read, ".")))
        self.reply("250 2.0.0 ok")
        return True

    def keep(self, text):
        header, _, body = text.partition("\n\n")
        relayed = re.search(r"\bby mx\d+\.[^;]*\bid (\w+)", header)
        for recipient in self.recipients:
            self.server.arrivals.append(
                Arrival(self.sender, recipient, relayed and relayed[1], body))
