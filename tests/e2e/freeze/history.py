"""What happens to the frozen fleet on each of its days, and the record of its mail."""
import dataclasses
import datetime

from ..programs import Failure, eventually
from .servers import PICKY_PORT, SERVER_PORT, CustomerServer, PickyServer

# The days are long past, so the test shifts its clock far from its first run on. Each begins at
# noon, so that neither the freezing nor the test crosses midnight.
FIRST_NOON = datetime.datetime(2026, 1, 5, 12, tzinfo=datetime.UTC)
DOMAINS = ("acme.test", "bravo.test")
# About 200 KB, which is more than a host passes on in memory.
LARGE_LINES = 30_000

# The lifetimes outlast the days. A slow machine must cause no takeover and no further attempt.
STATE = """\
[settings]
"host.lost_after" = "1h"
"queue.lifetime" = "10d"
"queue.retry_min" = "1h"
"spool.copies" = "require"

[senders]
blocked = ["spam.test"]

[customers.acme]
contacts = ["ops@acme.test"]

[customers.bravo]
name = "Bravo & Söhne"
contacts = ["ops@bravo.test"]

[domains."acme.test"]
customer = "acme"
route = "{route}"

[domains."bravo.test"]
customer = "bravo"
route = "{route}"

[domains."verp.test"]
customer = "bravo"
route = "{picky_route}"
return_path = "verp"
"""

BOUNCE = """\
From: MAILER-DAEMON@mail.verp.test
MIME-Version: 1.0
Content-Type: multipart/report; report-type=delivery-status; boundary=b

--b
Content-Type: message/delivery-status

Reporting-MTA: dns; verp.test

Final-Recipient: rfc822; {address}
Action: failed
Status: 5.1.1
Diagnostic-Code: smtp; 550 5.1.1 User unknown

--b--
""".replace("\n", "\r\n")


@dataclasses.dataclass
class Mail:
    """One recipient of a message that was sent to the fleet."""

    to: str
    # Its status in the trace, and where it stays: queued, kept, quarantined, or nowhere.
    status: str
    place: str | None
    day: str
    accepted_by: str
    text: bytes


def compose(author, to, lines):
    """A text with the content that relays often damage."""
    header = f"From: {author}\nTo: {to}\nSubject: for {to}\nMessage-ID: <for-{to}>\n"
    body = ".\n..\nFrom here\ntrailing space \nGrüße\n" + "".join(f"{n}\n" for n in range(lines))
    return f"{header}\n{body}".replace("\n", "\r\n").encode()


def fate_of(to, author):
    """The status and the place of a recipient, by the rules of the fleet and of the servers."""
    if to.endswith("@stranger.test"):
        return "rejected", None
    if author.endswith("@spam.test"):
        return "rejected", "quarantined"
    fates = {"late": ("deferred", "queued"), "gone": ("failed", "kept")}
    return fates.get(to.partition("-")[0], ("delivered", None))


class History:
    """Sends the mail of each day. Each recipient address occurs only once."""

    def __init__(self, workspace, fleet):
        self.workspace, self.fleet = workspace, fleet
        self.server, self.picky = CustomerServer(SERVER_PORT), PickyServer(PICKY_PORT)
        self.days, self.mail, self.bounces = [], [], {}

    def play(self):
        """Play all days. The hosts still run afterward."""
        events = (self.set_up, self.lose_host, self.fail_and_quarantine, self.fill_queues)
        for number, event in enumerate(events):
            self.begin_day(FIRST_NOON + datetime.timedelta(days=number))
            event()
            self.relay_ordinary_mail()
            self.await_results()
        # On the last day, because the workaround for the server of that domain lasts an hour.
        self.use_return_paths(self.fleet.nodes[0])

    def begin_day(self, noon):
        if self.days:
            self.fleet.stop()
        self.fleet.set_clock(int(noon.timestamp()))
        (self.fleet.start if self.days else self.fleet.create)()
        self.days.append(noon.date().isoformat())
        self.workspace.log(self.days[-1])

    def send(self, host, *recipients, sender="carol@partner.test", author=None, lines=3):
        author = author or sender
        text = compose(author, recipients[0], lines)
        fates = [fate_of(to, author) for to in recipients]
        self.submit(host, sender, recipients, text, 550 if fates[0][0] == "rejected" else 250)
        for to, fate in zip(recipients, fates, strict=True):
            self.mail.append(Mail(to, *fate, self.days[-1], host.name, text))

    def submit(self, host, sender, recipients, text, expected):
        if (code := host.submit(sender, recipients, text)) != expected:
            raise Failure(f"{host.name} has replied {code} to the mail for {recipients}")

    def relay_ordinary_mail(self):
        """The amount differs by day and by customer, so that a mix-up shows in the statistics."""
        day = len(self.days)
        for host in self.fleet.nodes:
            for number in range(day):
                self.send(host, f"user-{day}-{number}-{host.name}@acme.test")
            self.send(host, f"user-{day}-{host.name}@bravo.test")
            self.send(host, f"user-{day}-{host.name}@stranger.test")

    def set_up(self):
        state = STATE.format(route=self.server.route, picky_route=self.picky.route)
        self.fleet.nodes[0].must("apply", "--yes", str(self.workspace.write("state.toml", state)))
        self.fleet.await_agreement()

    def lose_host(self):
        host = self.fleet.nodes[-1]
        self.send(host, f"late-small-{host.name}@acme.test")
        self.send(host, f"late-large-{host.name}@bravo.test", lines=LARGE_LINES)
        self.await_results()
        self.fleet.await_trace_logs()
        # A lost host takes its last ten seconds of counts along, unless this query has fetched them.
        query = ("stats", "--since", self.days[-1], "--host", host.name)
        eventually("the counts", lambda: self.fleet.nodes[0].ask(*query)["rows"][0]["accepted"] == 2)
        self.fleet.lose(host)

    def fail_and_quarantine(self):
        for host in self.fleet.nodes:
            for domain in DOMAINS:
                self.send(host, f"gone-{host.name}@{domain}")
                self.send(host, f"spammed-{host.name}@{domain}", author="eve@spam.test")

    def fill_queues(self):
        for host in self.fleet.nodes:
            self.send(host, f"late-small-{host.name}@acme.test")
            self.send(host, f"late-large-{host.name}@bravo.test", lines=LARGE_LINES)
            self.send(host, f"late-half-{host.name}@acme.test", f"user-half-{host.name}@acme.test")
            self.send(host, f"late-held-{host.name}@bravo.test")
        self.await_results()
        for host in self.fleet.nodes:
            host.must("queue", "hold", "--to", f"late-held-{host.name}@bravo.test")

    def use_return_paths(self, host):
        """One message bounces now, which the local store remembers. The other one bounces in the
        test, which needs its record in `returns`."""
        for kind in ("processed", "awaited"):
            to = f"{kind}@verp.test"
            self.send(host, to, sender="boss@acme.test")
            self.await_results()
            self.bounces[kind] = {"host": host.name, "address": to,
                                  "return_path": self.picky.return_paths[to],
                                  "text": BOUNCE.format(address=to)}
        self.bounce(host, self.bounces["processed"])

    def bounce(self, host, bounce):
        to, text = bounce["return_path"], bounce["text"].encode()
        self.submit(host, "", [to], text, 250)
        self.mail.append(Mail(to, "delivered", None, self.days[-1], host.name, text))
        eventually("the bounce to the sender", lambda: "boss@acme.test" in self.server.return_paths)
        show = ("blacklist", "show", bounce["address"])
        eventually("the rejection", lambda: host.ask(*show)["rejections"])

    def await_results(self):
        """Wait until the trace has the status of each recipient."""
        def is_traced():
            trace = self.fleet.nodes[0].ask("trace", "--since", self.days[0], "--limit", 1000)
            found = {(row["to"], row["status"]) for row in trace["rows"]}
            if missing := {(mail.to, mail.status) for mail in self.mail} - found:
                raise Failure(f"the trace lacks {sorted(missing)}")
            return True
        eventually("the results", is_traced)
