"""What people come for. Each flow begins on the first page, and uses only what they can see."""
from ..programs import Failure, eventually
from .inspection import HOSTILE
from .world import ACME, BOLT, HOSTILE_SENDER, ODD, REFUSAL, SENDER

# The most stops of the Tab key on the way to a button.
TABS_MAX = 100


def expect(browser, *texts, within="main"):
    """The raw text of a reply is one click away."""
    browser.evaluate("document.querySelectorAll('.reply').forEach(one => one.open = true)")
    shown = browser.text(within)
    for text in texts:
        if text not in shown:
            raise Failure(f"{browser.address()} does not show {text!r}: {shown[:2000]}")


def find_the_failing_customer(browser, world):
    """In two clicks, whether one begins with the domain or with the customer."""
    browser.go(world.lab.console)
    browser.follow(f"{BOLT}: server down")
    expect(browser, REFUSAL)
    browser.follow("bolt")
    expect(browser, "Bolt Logistics", within="h1")
    expect(browser, "server down", REFUSAL)


def add_a_customer_and_change_its_route(browser, world, key):
    name, old, new = f"{key}.test", world.servers["old"], world.servers["new"]
    browser.go(world.lab.console)
    browser.follow("Customers")
    browser.follow("Add customer")
    typed = {"ID": key, "Name": f"{key.title()} & Sons", "Contacts": f"{key}@contacts.test",
             "Domain": name, "Route": "no such:route"}
    for label, text in typed.items():
        browser.fill(label, text)
    browser.follow("Add customer")
    for label, text in typed.items():
        state = browser.on("label", label, "one => [one.value, one.ariaInvalid == 'true']")
        if state != [text, label == "Route"]:
            raise Failure(f"after a wrong route, text and error of {label} are {state}")
    browser.fill("Route", f"{old.name}:25")
    browser.follow("Add customer")
    expect(browser, typed["Name"], within="h1")
    mail_arrives(world, name, old)
    browser.follow(name)
    browser.follow("Edit")
    browser.fill("Route", f"{new.name}:25")
    browser.leave(lambda: browser.press("Enter"))
    expect(browser, "saved", new.name)
    mail_arrives(world, name, new)


def mail_arrives(world, name, server):
    """Through each host, once it knows the route."""
    nodes = range(len(world.lab.nodes))
    eventually(f"the route of {name} on all hosts", lambda: all(
        server.name in world.lab.ask("domain", "show", name, node=node)["route"] for node in nodes))
    recipients = [f"{server.name}-{node}@{name}" for node in nodes]
    for recipient in recipients:
        world.post.send(SENDER, recipient)
    world.post.settle(name)
    if not set(recipients) <= set(server.received):
        raise Failure(f"the mail for {name} did not go to {server.name}")


def admit_a_new_colleague(browser, world, local):
    """The page names the recipient list as the reason, and one click corrects it."""
    browser.go(world.lab.console)
    browser.follow("Blacklist")
    browser.follow("Check a recipient")
    browser.fill("Address", f"{local}@{ACME}")
    browser.follow("Check", "button")
    expect(browser, "is rejected", "not on the recipient list")
    browser.follow("Add to the recipient list")
    expect(browser, "is accepted")


def see_that_mail_was_held(browser, world):
    """Acme's outage is over. Bolt's is not."""
    browser.go(world.lab.customer_link("acme"))
    browser.follow(ACME)
    began, ended, messages = world.outage
    expect(browser, "server down", f" {began:%H}:", f" {ended:%H}:", f" {messages} messages",
           "The server refuses connections", "Connection refused",
           within="table[aria-label=Outages]")
    times = browser.evaluate("[...document.querySelectorAll('[aria-label=Outages] time')]"
                             ".map(one => one.dateTime.slice(0, 13))")
    if times != [f"{began:%Y-%m-%dT%H}", f"{ended:%Y-%m-%dT%H}"]:
        raise Failure(f"the outage from {began} to {ended} is shown as {times}")
    browser.go(world.lab.customer_link("bolt"))
    expect(browser, "server down", REFUSAL)
    browser.follow(BOLT)
    expect(browser, "ongoing", REFUSAL)


def copy_a_record(browser, world, has_scripts):
    """With the mouse, and with the keyboard. Without scripts, no button is shown."""
    browser.go(world.lab.customer_link("acme"))
    browser.follow(ACME)
    first, second = "mx-a.relay.test.", "mx-b.relay.test."
    expect(browser, first, second)
    browser.click("As lines of a zone file")
    expect(browser, f"{ACME}. IN MX 10 {first}", f"{ACME}. IN MX 20 {second}")
    if ("Copy" in browser.text()) != has_scripts:
        raise Failure(f"with scripts={has_scripts}, the page has: {browser.text()}")
    if not has_scripts:
        return
    browser.click(f"Copy {first}")
    eventually("a copy by mouse", lambda: browser.clipboard() == first)
    for _ in range(TABS_MAX):
        browser.press("Tab")
        if browser.evaluate("document.activeElement.textContent") == f"Copy {second}":
            break
    else:
        raise Failure("the Tab key does not reach the next button")
    browser.press("Enter")
    eventually("a copy by keyboard", lambda: browser.clipboard() == second)


def read_hostile_text(browser, world, inspector):
    """A name, a reply and a sender are shown as they are."""
    lab = world.lab
    for place, first in [("console", lab.console), ("site", lab.customer_link("odd"))]:
        browser.go(first)
        inspector.inspect(f"{place}-hostile-first")
        browser.follow(ODD)
        expect(browser, f"421 4.3.0 {HOSTILE}")
        inspector.inspect(f"{place}-hostile-domain")
        browser.follow("Mail", "header a")
        browser.fill("Recipient", f"@{ODD}")
        browser.follow("Search", "button")
        expect(browser, HOSTILE_SENDER)
        inspector.inspect(f"{place}-hostile-search")
        browser.follow("", "tbody a[href*='/mail/']")
        expect(browser, HOSTILE_SENDER)
        inspector.inspect(f"{place}-hostile-message")
    browser.go(f"{lab.console}/customers/odd")
    expect(browser, HOSTILE, within="h1")
    inspector.inspect("console-hostile-customer")
