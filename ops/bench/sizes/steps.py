"""What senders, operators and customers do with a fleet, in this order."""
import json
import re
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from functools import partial

from processes import listening, wait_for
from production.network import Network
from production.relays import Fleet, is_ready

from .meter import Step
from .world import BUSY_DOMAIN, DOWN_DOMAIN, LARGE_CUSTOMER, Letter, World

# No step may take longer.
PATIENCE_SECONDS = 600
# Asking a host for its metrics costs CPU time, which counts toward the step.
POLL_SECONDS = 0.5
IDLE_SECONDS = 10

READING_COMMANDS = (
    "export", "domain list", "domain list --output json", "customer list",
    f"domain show {DOWN_DOMAIN}", f"customer show {LARGE_CUSTOMER}", "host list", "name list",
    "host ok-to-stop mx2", "cluster status", "cluster audit", "blacklist list", "blacklist stats",
    f"explain rcpt user0@{BUSY_DOMAIN}", "stats", "stats --by customer", "stats --by domain",
    f"notification preview report --customer {LARGE_CUSTOMER}", "host drain mx3 --at 3d --dry-run",
    "queue summary", "queue list", "queue list --failed",
    f"queue list --quarantined --domain {BUSY_DOMAIN}", f"trace --to user0@{BUSY_DOMAIN}",
    "trace --status delivered")
# These have to look at everything, and find nothing.
FRUITLESS_COMMANDS = (
    f"queue list --to nobody@{DOWN_DOMAIN}", "queue list --from nobody@elsewhere.example",
    "queue list --quarantined --subject nothing", "trace --to nobody",
    "trace --message-id nothing@elsewhere.example")
CONSOLE_PAGES = (
    "/", "/customers", f"/customers/{LARGE_CUSTOMER}", "/domains", "/domains?status=problem",
    f"/domains/{DOWN_DOMAIN}", "/hosts", "/queue", f"/mail?to=user0@{BUSY_DOMAIN}", "/mail/failures",
    "/quarantine", "/blacklist", "/search?q=nothing", "/billing", "/billing.csv", "/audit")
CUSTOMER_PAGES = ("", f"/domains/{DOWN_DOMAIN}", "/mail", "/mail/failures", "/quarantine", "/options")
SITE_PAGES = "/", "/history", "/api/v1/status"
API_CALLS: dict[str, dict[str, object]] = {
    "domain/list": {"limit": 1000}, "customer/show": {"id": LARGE_CUSTOMER}, "queue/summary": {},
    "queue/kept": {"customer": LARGE_CUSTOMER, "quarantined": True}}

change = partial(Step, is_change=True)


class Tour:
    """One fleet of one size."""

    def __init__(self, network: Network, world: World, name: str) -> None:
        self.network, self.world = network, world
        self.fleet = Fleet(network, name, 3, {}, is_pinned=False)
        self.host = self.fleet.hosts[0]
        self.desired = self.host.folder / "world.toml"

    def steps(self) -> Iterator[Step]:
        """Each step must be done before the next one is taken."""
        yield from self.configure()
        yield from self.send_mail()
        yield Step(f"{IDLE_SECONDS} idle seconds", partial(time.sleep, IDLE_SECONDS))
        yield from self.read_with_commands()
        yield from self.read_over_http()
        yield from self.change_queues()
        yield from self.change_hosts()
        yield from self.end_outage()

    def admin(self, command: str, *, may_fail: bool = False) -> str:
        """Its hints and warnings are not shown."""
        socket = self.host.folder / "data/admin.sock"
        done = subprocess.run([self.host.program, "--admin", socket, "--yes", *command.split()],
                              capture_output=True, text=True, check=False)
        # A report or an empty search may end with another status, but not for an error.
        if done.returncode != 0 and not (may_fail and (done.stdout or "was found" in done.stderr)):
            sys.exit(f"bench: `{command}` has ended with {done.returncode}: {done.stderr}")
        return done.stdout

    def ask(self, command: str) -> dict[str, str]:
        return json.loads(self.admin(f"{command} --output json"))

    def metric(self, name: str) -> float:
        """The sum of all hosts. `name` is a regular expression."""
        total = 0.0
        for host in self.fleet.hosts:
            with urllib.request.urlopen(f"http://127.0.0.1:{host.metrics}/metrics") as page:
                values = re.findall(rf"^mxfleet_{name} (\S+)$", page.read().decode(), re.MULTILINE)
            total += sum(map(float, values))
        return total

    def results(self, outcome: str) -> float:
        return self.metric(rf'delivery_attempts_total{{.*outcome="{outcome}".*')

    def await_results(self, outcome: str, count: float) -> None:
        wait_for(f"{count:.0f} results `{outcome}`", lambda: self.results(outcome) >= count,
                 PATIENCE_SECONDS, POLL_SECONDS)

    def await_arrivals(self, account: str) -> None:
        def has_arrived() -> bool:
            return self.network.call("verify", account=f"{self.fleet.name}: {account}")["missing"] == 0
        wait_for(f"the {account} mail to arrive", has_arrived, PATIENCE_SECONDS, POLL_SECONDS)
        if faults := self.network.call("verify", account=f"{self.fleet.name}: {account}")["faults"]:
            sys.exit(f"bench: the {account} mail of {self.fleet.name}: {faults}")

    def send(self, account: str, letters: list[Letter], reply: str) -> None:
        replies = self.network.call("send", account=f"{self.fleet.name}: {account}", letters=letters,
                                    servers=[f"127.0.0.1:{port}" for port in self.fleet.ports])
        if replies != {reply: len(letters)}:
            sys.exit(f"bench: the {account} mail has got these replies instead of {reply}: {replies}")

    def configure(self) -> Iterator[Step]:
        self.admin(f"settings set site.url http://127.0.0.1:{self.host.http}")
        # Incidents open by the clock, so their notifications would count toward an arbitrary step.
        self.admin("settings set incident.after 1h")
        self.desired.write_text(self.world.desired_state())
        yield change("`apply`, with all rows new", partial(self.admin, f"apply {self.desired}"))
        yield Step("`apply`, without a change", partial(self.admin, f"apply {self.desired}"))

    def send_mail(self) -> Iterator[Step]:
        world = self.world

        def deliver() -> None:
            self.send("delivered", world.delivered(), "250")
            self.await_arrivals("delivered")

        def fail() -> None:
            self.send("failing", world.failing(), "250")
            wait_for("mail to fail", lambda: self.metric("spool_kept_messages") >= world.messages,
                     PATIENCE_SECONDS, POLL_SECONDS)

        def quarantine() -> None:
            self.send("quarantined", world.spam(), "550")
            wait_for("copies", lambda: self.metric("spool_kept_copies") >= 2 * world.messages,
                     PATIENCE_SECONDS, POLL_SECONDS)
        yield change("SMTP: mail that is delivered", deliver)
        yield change("SMTP: unknown recipients", lambda: self.send("junk", world.junk(), "550"))
        yield change("SMTP: mail that fails", fail)
        yield change("SMTP: mail that is quarantined", quarantine)
        yield change("SMTP: mail that waits", lambda: self.send("waiting", world.waiting(), "250"))

    def read_with_commands(self) -> Iterator[Step]:
        for command in READING_COMMANDS:
            yield Step(f"`{command}`", partial(self.admin, command))
        for command in (*FRUITLESS_COMMANDS, "doctor"):
            yield Step(f"`{command}`", partial(self.admin, command, may_fail=True))
        backup = self.host.folder / "backup"

        def back_up() -> None:
            self.admin(f"cluster backup {backup}")
            backup.unlink()
        yield Step("`cluster backup`", back_up)

    def read_over_http(self) -> Iterator[Step]:
        console, site = (f"http://127.0.0.1:{port}" for port in (self.host.console, self.host.http))
        operator = self.ask("operator add bench --role admin")
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        browser.addheaders = [("Origin", console)]
        browser.open(console + urllib.parse.urlsplit(operator["link"]).path, b"").close()
        customer = self.ask(f"customer link {LARGE_CUSTOMER}")["link"]

        def visit(url: str) -> None:
            with browser.open(url) as page:
                page.read()

        def call(name: str) -> None:
            request = urllib.request.Request(f"{console}/api/v1/{name}", json.dumps(API_CALLS[name]).encode(),
                                             {"Authorization": f"Bearer {operator['token']}"})
            with urllib.request.urlopen(request) as answer:
                answer.read()
        for what, base, paths in (("Console", console, CONSOLE_PAGES), ("Site", site, SITE_PAGES),
                                  ("A large customer", customer, CUSTOMER_PAGES)):
            for path in paths:
                yield Step(f"{what}: `{path or '/'}`", partial(visit, base + path))
        yield Step("`/metrics`", partial(visit, f"http://127.0.0.1:{self.host.metrics}/metrics"))
        for name in API_CALLS:
            yield Step(f"API: `{name}`", partial(call, name))

    def change_queues(self) -> Iterator[Step]:
        for command in (f"forget nobody@{DOWN_DOMAIN}", f"queue hold --domain {DOWN_DOMAIN}",
                        f"queue release --domain {DOWN_DOMAIN}", "queue retry --all"):
            yield change(f"`{command}`", partial(self.admin, command))

        def requeue(command: str, outcome: str) -> None:
            before = self.results(outcome)
            self.await_results(outcome, before + int(self.ask(command)["changed"]))
        for kind, outcome in ("failed", "failed"), ("quarantined", "delivered"):
            command = f"queue retry --{kind} --domain {BUSY_DOMAIN}"
            yield change(f"`{command}`, to the results", partial(requeue, command, outcome))
        command = "queue delete --quarantined --all"
        yield change(f"`{command}`", partial(self.admin, command))

    def change_hosts(self) -> Iterator[Step]:
        restarted = self.fleet.hosts[1]
        restarted.stop()
        wait_for("a host to end", lambda: not listening(restarted.port))

        def start() -> None:
            restarted.start()
            wait_for("a host to start", lambda: is_ready(f"127.0.0.1:{restarted.http}"))

        def drain() -> None:
            self.admin("host drain mx3")
            wait_for("the drain", lambda: self.ask("host show mx3")["state"] == "retired",
                     PATIENCE_SECONDS, POLL_SECONDS)
        yield change("The start of a host after a crash", start)
        yield change("`host drain`, to its end", drain)

    def end_outage(self) -> Iterator[Step]:
        def deliver() -> None:
            self.network.call("open", port=self.world.down_port)
            self.admin("queue retry --all")
            self.await_arrivals("waiting")
        yield change("The delivery of all mail that has waited", deliver)
