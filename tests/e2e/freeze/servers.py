"""The name server and the customers' mail servers of the frozen fleet."""
import socket
import struct
import threading

from ..smtp import MailServer

# The frozen state has these ports, so the test that reads it needs them. They are below those of
# `free_address`.
SERVER_PORT, PICKY_PORT = 11025, 11026
LOOPBACK = "127.0.0.1"
# Only senders in this domain pass SPF, and so get bounces.
SPF_NAME, SPF_RECORD = b"\x04acme\x04test\x00", b"v=spf1 ip4:127.0.0.1 -all"
TXT, NO_SUCH_NAME = 16, 3


class CustomerServer(MailServer):
    """Defers recipients that begin with `late`, and rejects those that begin with `gone`."""

    def __init__(self, port):
        self.return_paths = {}
        self.route = f"{LOOPBACK}:{port}"
        super().__init__("mail.customer.test", LOOPBACK, port)

    async def intercept(self, session, stage, address=None):
        if stage == "rcpt" and address.startswith("late"):
            return "450 4.2.1 try again later"
        if stage == "rcpt" and address.startswith("gone"):
            return "550 5.1.1 User unknown"
        return None

    def keep(self, session, text):
        self.return_paths.update(dict.fromkeys(session.recipients, session.sender))


class PickyServer(CustomerServer):
    """Offers SIZE but refuses it, so that a host has to learn a workaround."""

    async def intercept(self, session, stage, address=None):
        if stage == "ehlo":
            return f"250-{self.name}\r\n250-8BITMIME\r\n250 SIZE"
        if stage == "mail" and "SIZE=" in session.mail_parameters:
            return "555 5.5.4 no SIZE"
        return None


def start_name_server():
    """Serve the one SPF record on port 53."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((LOOPBACK, 53))

    def serve():
        while True:
            query, client = server.recvfrom(4096)
            server.sendto(dns_answer(query), client)
    threading.Thread(target=serve, daemon=True).start()


def dns_answer(query):
    """The response to a query (RFC 1035 section 4.1)."""
    end = query.index(b"\0", 12) + 1
    name, kind = query[12:end], int.from_bytes(query[end:end + 2])
    is_known, record = name.lower() == SPF_NAME, b""
    if is_known and kind == TXT:
        size = len(SPF_RECORD)
        record = name + struct.pack("!HHIHB", TXT, 1, 60, size + 1, size) + SPF_RECORD
    flags = 0x8180 if is_known else 0x8180 | NO_SUCH_NAME
    return query[:2] + struct.pack("!5H", flags, 1, bool(record), 0, 0) + query[12:end + 4] + record
