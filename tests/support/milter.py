"""A milter on the real libmilter. The local part of the sender or recipient selects what it does.

Usage: milter.py PORT ROLE. The role `second` only reports the header that the first one has left.
"""
import sys

import Milter
import milter

VERDICTS = {"reject": Milter.REJECT, "tempfail": Milter.TEMPFAIL, "accept": Milter.ACCEPT,
            "discard": Milter.DISCARD}
MACROS = ("j {daemon_name} {daemon_addr} v _ i {mail_addr} {mail_host} {mail_mailer} {rcpt_addr} "
          "{rcpt_host} {rcpt_mailer} {tls_version} {client_addr}").split()


class Actions(Milter.Base):
    what = ""

    def verdict(self, step):
        step_of_sender, _, verdict = self.what.partition(".")
        return VERDICTS[verdict] if verdict and step_of_sender == step else Milter.CONTINUE

    def connect(self, name, family, address):
        self.client = address[0]
        return Milter.CONTINUE

    def hello(self, name):
        self.what = name.removesuffix(".test")
        return self.verdict("helo")

    def envfrom(self, sender, *parameters):
        self.what = sender.strip("<>").split("@")[0]
        self.arguments, self.fields, self.chunks = [sender, *parameters], [], []
        return self.verdict("mail")

    def envrcpt(self, recipient, *parameters):
        self.arguments += [recipient, *parameters]
        name = recipient.strip("<>").split("@")[0]
        if name == "reply":
            self.setreply("553", "5.1.3", "closed list")
            return Milter.REJECT
        return VERDICTS.get(name, Milter.CONTINUE)

    def data(self):
        return self.verdict("data")

    def header(self, name, value):
        self.fields.append((name, value))
        return self.verdict("header")

    def eoh(self):
        return self.verdict("eoh")

    def body(self, chunk):
        self.chunks.append(len(chunk))
        return Milter.SKIP if self.what == "skip" else self.verdict("body")

    def report(self, value):
        self.addheader("X-Report", str(value))

    def remove_results(self):
        results = [value for name, value in self.fields if name == "Authentication-Results"]
        for place, value in reversed(list(enumerate(results, 1))):
            if "honest" not in value:
                self.chgheader("Authentication-Results", place, "")

    def eom(self):
        if self.what == "reply":
            self.setreply("451", "4.7.2", "first line", "second line")
            return Milter.TEMPFAIL
        for action in self.what.split("-"):
            {
                "add": lambda: self.addheader("X-Test", "one\n\ttwo\nthree"),
                "top": lambda: self.addheader("X-Test", "top", 0),
                "second": lambda: self.addheader("X-Test", "second", 1),
                "fourth": lambda: self.addheader("X-Test", "fourth", 3),
                "beyond": lambda: self.addheader("X-Test", "beyond", 99),
                "change": lambda: self.chgheader("x-test", 2, "changed"),
                "zero": lambda: self.chgheader("X-Test", 0, "changed"),
                "missing": lambda: self.chgheader("X-Test", 9, "new"),
                "remove": lambda: self.chgheader("X-Test", 1, ""),
                "received": lambda: self.chgheader("Received", 1, ""),
                "subject": lambda: self.chgheader("Subject", 1, "[x] one\n\ttwo"),
                "results": self.remove_results,
                "body": lambda: [self.replacebody(part) for part in (b"new\r\n.", b"\r\nend\r\n")],
                "from": lambda: self.chgfrom("<other@elsewhere.test>"),
                "addrcpt": lambda: self.addrcpt("<archive@acme.test>"),
                "addnever": lambda: self.addrcpt("<quiet@acme.test>", "NOTIFY=NEVER"),
                "delrcpt": lambda: self.delrcpt("<jane@acme.test>"),
                "progress": self.progress,
                "quarantine": lambda: self.quarantine("held"),
                "skip": lambda: self.report(self.chunks),
                "chunks": lambda: self.report(self.chunks),
                "envelope": lambda: self.report([self.client, *self.arguments]),
                "macros": lambda: self.report([name for name in MACROS if self.getsymval(name)]),
            }.get(action, lambda: None)()
        return self.verdict("eom")


class Second(Milter.Base):
    def envfrom(self, sender, *parameters):
        self.fields, self.bytes = [], 0
        return Milter.CONTINUE

    def negotiate(self, options):
        result = super().negotiate(options)
        # The method of `Milter.Base` fails with Python 3.
        self._ctx.setsymlist(milter.M_CONNECT, "{client_addr}")
        return result

    def connect(self, name, family, address):
        return Milter.CONTINUE

    @Milter.noreply
    def header(self, name, value):
        # Postfix adds no results of its own.
        if "spf=" not in value:
            self.fields.append(f"{name}={value!r}")
        return Milter.CONTINUE

    @Milter.noreply
    def body(self, chunk):
        self.bytes += len(chunk)
        return Milter.CONTINUE

    def eom(self):
        about = [self.getsymval("{client_addr}"), self.getsymval("v"), self.bytes, *self.fields]
        self.addheader("X-Seen", "\n\t".join(map(str, about)))
        return Milter.CONTINUE


port, role = sys.argv[1:]
Milter.factory = Second if role == "second" else Actions
Milter.set_flags(Milter.CURR_ACTS)
Milter.runmilter(role, f"inet:{port}@127.0.0.1", 600)
