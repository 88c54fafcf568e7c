"""Two customers, their servers and their zones, and the domains of the controls."""
from ..programs import Failure, eventually, run
from .lab import ACME_MAIL, BOLT_MAIL, SENDER_MAIL
from .mailboxes import Mailboxes
from .senders import DOMAIN as SENDER

# The fleet is the only MX of the first, and the backup MX of the second.
ACME, BOLT = "acme.test", "bolt.test"
DOMAINS = [ACME, BOLT]
# Its MX host has a valid certificate, but a TLSA record for another key.
WRONG_TLSA = "wrong-tlsa.test"
# A domain of the first customer. Senders get a forged MX record for it, which names a server with
# a valid certificate that is not in its policy.
FORGED = "forged.test"
FORGED_RECORD = f"{FORGED}. MX 10 mail.{BOLT}."
ZONES = [*DOMAINS, WRONG_TLSA, FORGED, SENDER]


def tlsa(certificate):
    """The data of a TLSA record for the key of a certificate."""
    key = run("openssl", "x509", "-in", certificate, "-noout", "-pubkey")
    digest = run("sh", "-c", "openssl pkey -pubin -outform der | sha256sum", stdin=key)
    return f"3 1 1 {digest.split()[0]}"


class Customers:
    """They publish their records once, and never again."""

    def __init__(self, lab, dns, fleet):
        self.dns, self.fleet = dns, fleet
        self.servers = {ACME: Mailboxes(lab, f"mail.{ACME}", ACME_MAIL),
                        BOLT: Mailboxes(lab, f"mail.{BOLT}", BOLT_MAIL)}
        self.bounces = Mailboxes(lab, f"mail.{SENDER}", SENDER_MAIL)
        # With SPF, the fleet would return mail that fails.
        dns.publish(SENDER, ["@ MX 10 mail", f"mail A {SENDER_MAIL}",
                             '@ TXT "v=spf1 ip4:192.0.3.0/24 -all"'])
        dns.publish(WRONG_TLSA, ["@ MX 10 mail", f"mail A {BOLT_MAIL}",
                                 f"_25._tcp.mail TLSA {tlsa(self.bounces.certificate)}"])
        for customer in ("acme", "bolt"):
            fleet.operate(f"customer add {customer} --contact ops@{customer}.test")
        self.names = self.assigned_names()
        own_mx = ["@ MX 10 mail", f"mail A {BOLT_MAIL}",
                  f"_25._tcp.mail TLSA {tlsa(self.servers[BOLT].certificate)}"]
        self.add_domain(ACME, "acme", f"{ACME_MAIL}:25", [])
        self.add_domain(FORGED, "acme", f"{ACME_MAIL}:25", [])
        self.add_domain(BOLT, "bolt", "mx", own_mx)
        for domain in (*DOMAINS, FORGED):
            eventually(f"a policy for {domain} without warnings", lambda: self.is_ready(domain), 1)
            fleet.operate(f"domain set {domain} --mta-sts enforce")
        self.zones = self.read_zones()

    def add_domain(self, domain, customer, route, own_records):
        """`add-customer.md` and `mta-sts.md`."""
        self.fleet.operate(f"domain add {domain} --customer {customer} --route {route}")
        self.fleet.operate(f"domain set {domain} --mta-sts testing")
        aliases = [row["record"] for row in self.policy_check(domain)["records"]]
        # With equal preferences, every host gets mail.
        ours = [f"@ MX 20 {name}." for name in self.names[f"{customer}.test"]]
        self.dns.publish(domain, own_records + ours + aliases)

    def policy_check(self, domain):
        return self.fleet.ask(f"domain show {domain}")["mta_sts_check"]

    def is_ready(self, domain):
        check = self.policy_check(domain)
        if check["problems"] or not all(row["published"] for row in check["records"]):
            raise Failure(str(check))
        return True

    def assigned_names(self):
        """The MX names that the fleet wants in the records of each domain."""
        return {domain: sorted(self.fleet.ask(f"customer show {domain.split('.')[0]}")["names"])
                for domain in DOMAINS}

    def read_zones(self):
        return {domain: self.dns.transfer(domain) for domain in DOMAINS}

    def arrivals(self):
        return [arrival for server in self.servers.values() for arrival in server.arrivals]
