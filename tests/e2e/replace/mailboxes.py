"""Mail servers that keep what they receive."""
import collections
import re
import ssl

from ..smtp import MailServer

# One copy of a message for one recipient. `queue_id` is the fleet's; None if it came directly.
Arrival = collections.namedtuple("Arrival", "sender recipient queue_id body")


class Mailboxes(MailServer):
    """A server on port 25 with STARTTLS."""

    def __init__(self, lab, name, address):
        self.arrivals = []
        self.certificate, key = lab.issue(name, f"DNS:{name}")
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.certificate, key)
        super().__init__(name, address, tls=tls)

    def keep(self, session, text):
        header, _, body = text.decode("latin-1").replace("\r\n", "\n")[:-1].partition("\n\n")
        relayed = re.search(r"\bby mx\d+\.[^;]*\bid (\w+)", header)
        for recipient in session.recipients:
            self.arrivals.append(Arrival(session.sender, recipient, relayed and relayed[1], body))
