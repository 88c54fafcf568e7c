"""The screenshots of README.md. Their graphs show real mail, of a month that passes quickly."""
import pathlib
import random

from ..browser import Browser
from ..programs import run
from . import graphs
from .lab import Lab
from .mail import Post, Server
from .world import await_incident, customer, domain, mx_records

PICTURES = pathlib.Path(__file__).resolve().parents[3] / "ops/docs/pictures"
# One visit on each earlier day, then one in each hour.
HOURS = [*range(29 * 24, 24, -24), *range(23, -1, -1)]
CUSTOMERS = {"hillside": "Hillside Bakery", "riverside": "Riverside Clinic",
             "harbor": "Harbor Logistics"}
PEOPLE = ["info", "billing", "jane", "omar"]
# The hours before the present in which a server is down.
OUTAGES = {"riverside": range(7, 10), "harbor": range(0, 2)}
FONTS = """<fontconfig><include>/etc/fonts/fonts.conf</include><match><edit name="family"
    mode="prepend" binding="strong"><string>Liberation Sans</string></edit></match></fontconfig>"""


def make(folder):
    lab = Lab(folder, HOURS[0])
    post, chance = Post(lab), random.Random(1)
    lab.ask("domain", "remove", "example.test", "--yes")
    servers = {key: Server(post, f"mail.{key}.test", f"127.0.1.{number}")
               for number, key in enumerate([*CUSTOMERS, "contacts"], 1)}
    lab.add_records("contacts.test. MX 10 mail.contacts.test.\n")
    for key, name in CUSTOMERS.items():
        lab.add_records(mx_records(f"{key}.test"))
        known = {"blacklist_threshold": 2} if key == "hillside" else {"recipients": PEOPLE}
        lab.apply(customer(key, name) + domain(f"{key}.test", key, servers[key], **known))
    for hours in HOURS:
        lab.advance(hours)
        # The overview shows a day, and the page of Riverside a month.
        for key in CUSTOMERS if hours < 24 else ["riverside"]:
            outage, name = OUTAGES.get(key, []), f"{key}.test"
            if hours in outage and hours + 1 not in outage:
                servers[key].stop()
            if hours not in outage and hours + 1 in outage:
                post.resume(servers[key], name)
            send(post, chance, name, hours)
            await_incident(lab, name) if hours in outage else post.settle(name)
    browser = Browser(lab, FONTCONFIG_FILE=str(lab.write("fonts.conf", FONTS)))
    browser.go(lab.ask("operator", "add", "jane", "--role", "admin")["link"])
    graphs.compare(browser, post)  # also waits for the last counts
    browser.follow("24 hours")
    save(browser, "console.png")
    browser.go(f"{lab.customer_link('riverside')}/domains/riverside.test")
    save(browser, "customer.png")


def send(post, chance, name, hours):
    """Wanted mail follows the office hours, and junk does not."""
    time = post.lab.hour
    wanted, junk = chance.randint(5, 9) if 7 <= time.hour <= 17 else 1, chance.randint(6, 14)
    if hours > 24:  # it stands for the whole day
        wanted, junk = chance.randint(*(25, 40) if time.weekday() < 5 else (6, 10)), junk * 8
    for _ in range(wanted):
        post.send("alex@sender.test", *[f"{one}@{name}" for one in chance.sample(PEOPLE, 2)])
    for _ in range(junk):
        strangers = chance.sample(range(8), 6)
        post.send("deals@bulk.test", *[f"unknown{one}@{name}" for one in strangers])


def save(browser, name):
    PICTURES.mkdir(exist_ok=True)
    browser.picture(PICTURES / name, height_max=1150)
    run("pngquant", "--force", "--nofs", "--output", PICTURES / name, "128", PICTURES / name)
