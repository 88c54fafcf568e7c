"""A fleet with very many domains, of which many have a server that is down."""
import json
import smtplib
import time
import urllib.parse
import urllib.request

from processes import MXFLEET, wait_for

from . import cost
from .relays import Fleet

DOMAINS, DOMAINS_EACH = 100_000, 5
FAILING = range(0, DOMAINS, 10)
# Nothing listens at it.
CLOSED_PORT = 2529
CONSOLE_PAGES = ("/", "/domains", "/domains?status=problem", "/domains/d0.example", "/customers",
                 "/customers?status=problem", "/customers/c0", "/queue", "/hosts", "/blacklist")
# The pauses between the probes of a server grow to this length.
PROBE_SECONDS = 300
WINDOW_SECONDS, VISITS = 20, 5


def add_domains(fleet):
    customers = (f'[customers.c{number}]\ncontacts = ["ops@elsewhere.example"]\n'
                 for number in range(DOMAINS // DOMAINS_EACH))
    domains = (f'[domains."d{number}.example"]\ncustomer = "c{number // DOMAINS_EACH}"\n'
               f'route = "198.19.{100 + number // 2560}.{number // 10 % 256}:{CLOSED_PORT}"\n'
               for number in range(DOMAINS))
    desired = fleet.hosts[0].folder / "desired.toml"
    desired.write_text("".join((*customers, *domains)))
    fleet.admin("apply", desired)


def queue_mail(fleet):
    """Each host gets mail for each failing domain."""
    for port in fleet.ports:
        for first in range(0, len(FAILING), 10):
            with smtplib.SMTP("127.0.0.1", port, "load.test") as client:
                to = [f"user0@d{number}.example" for number in FAILING[first:first + 10]]
                if refused := client.sendmail("shop@sender0.example", to, "Subject: Order\n\n"):
                    raise SystemExit(f"bench: recipients were refused: {refused}")


def start(network, program=MXFLEET):
    """Returns the fleet when it has recorded the incidents, and probes the servers rarely."""
    fleet = Fleet(network, "many domains", 3, {}, is_pinned=False, program=program)
    fleet.admin("settings", "set", "service.notifications", "off")
    fleet.admin("settings", "set", "site.url", f"http://127.0.0.1:{fleet.hosts[0].http}")
    add_domains(fleet)
    queue_mail(fleet)
    fleet.admin("settings", "set", "incident.after", "6s")
    time.sleep(PROBE_SECONDS)
    wait_for("incidents", lambda: ask(fleet, "domain", "show", "d0.example")["incident"], pause=5)
    fleet.admin("settings", "set", "incident.after", "1m")  # the default
    return fleet


def ask(fleet, *command):
    return json.loads(fleet.admin(*command, "--output", "json"))


def pages(fleet):
    """The CPU time of all hosts for each visit, in ms, with what they do meanwhile."""
    host = fleet.hosts[0]
    console, site = (f"http://127.0.0.1:{port}" for port in (host.console, host.http))
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
    browser.addheaders = [("Origin", console)]
    link = ask(fleet, "operator", "add", "bench", "--role", "admin")["link"]
    browser.open(console + urllib.parse.urlsplit(link).path, b"").close()
    urls = {f"Console, `{path}`": console + path for path in CONSOLE_PAGES}
    urls |= {"A customer's page": ask(fleet, "customer", "link", "c0")["link"], "Status page": site}
    figures = {name: [] for name in urls}
    for _ in range(VISITS):
        time.sleep(2)  # the status page is rendered anew
        for name, url in urls.items():
            before = fleet.cpu()
            with browser.open(url) as page:
                page.read()
            figures[name].append((fleet.cpu() - before) * 1000)
    return figures


def measure(network):
    fleet = start(network)
    # All servers have failed at once, so their probes come in waves.
    seconds = []
    for _ in range(PROBE_SECONDS // WINDOW_SECONDS):
        usage = cost.Usage(fleet)
        time.sleep(WINDOW_SECONDS)
        seconds.append(usage.per(WINDOW_SECONDS)["cpu_ms"])
    figures = {"seconds": seconds, "pages": pages(fleet)}
    fleet.stop()
    return figures
