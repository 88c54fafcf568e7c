"""The order of the tour."""
from ..browser import DESKTOP, PHONE, Browser
from ..programs import eventually
from . import flows
from . import graphs
from .inspection import HOSTILE, Inspector
from .world import ACME, BOLT, DEAD, SHOP, World


class Tour:
    def __init__(self, lab, pictures, only):
        self.lab, self.world, self.browser = lab, World(lab), Browser(lab)
        self.inspector = Inspector(lab, self.browser, pictures, only)

    def go(self):
        """Whether everything holds."""
        inspector = self.inspector
        inspector.prove_itself()
        self.outside()
        self.empty()
        self.lab.log("--- customers and mail")
        self.world.add_customers()
        self.world.pass_time()
        self.world.break_servers()
        self.full()
        self.count()
        self.work(DESKTOP, "cedar", has_scripts=True)
        self.work(PHONE, "dune", has_scripts=False)
        self.forms()
        self.moving()
        self.host_down()
        print(f"{inspector.pages:8} pages inspected\n{len(inspector.faults):8} violations")
        return not inspector.faults

    def outside(self):
        """Pages that no link leads to."""
        lab, browser, inspector = self.lab, self.browser, self.inspector
        inspector.begin("outside")
        inspector.visit("console-logged-out", lab.console)
        inspector.visit("console-wrong-link", f"{lab.console}/login/{'0' * 40}")
        inspector.visit("site-wrong-link", f"{lab.site}/customer/{'0' * 40}")
        inspector.visit("site-not-found", f"{lab.site}/nothing")
        link = lab.ask("operator", "add", "guest", "--role", "read-only")["link"]
        browser.go(f"data:text/html,<a href='{link}'>Webmail</a>")
        browser.follow("Webmail")
        inspector.inspect("console-confirm-login")
        browser.follow("Log in")
        inspector.visit("console-forbidden", f"{lab.console}/add-customer")
        inspector.visit("console-not-found", f"{lab.console}/nothing")
        inspector.visit("console-no-such-domain", f"{lab.console}/domains/nothing.test")
        browser.follow("Log out")
        inspector.inspect("console-after-logout")

    def empty(self):
        lab, inspector = self.lab, self.inspector
        inspector.begin("empty")
        self.browser.go(lab.printed_link)
        link = lab.customer_link("demo")
        inspector.crawl(lab.site, link)
        inspector.visit("console-domain", f"{lab.console}/domains/example.test")
        lab.ask("domain", "remove", "example.test", "--yes")
        inspector.visit("site-customer-without-domains", link)
        inspector.visit("console-customer-without-domains", f"{lab.console}/customers/demo")
        lab.ask("customer", "remove", "demo")
        inspector.crawl(lab.console)

    def full(self):
        lab, inspector = self.lab, self.inspector
        inspector.begin("full")
        self.browser.go(lab.ask("operator", "add", "jane", "--role", "admin")["link"])
        lab.ask("notice", "open", "--title", f"Slow {HOSTILE}", "--text", HOSTILE)
        lab.ask("notice", "open", "--title", "New network", "--text", "Mail may be delayed.",
                "--component", "mx2", "--starts", "7d", "--ends", "8d")
        lab.ask("notice", "open", "--information", "--title", "New blacklist", "--text", "Less junk.")
        lab.ask("settings", "set", "service.domain", "relay.test")
        lab.ask("settings", "set", "service.operators", "ops@contacts.test")
        acme, bolt = lab.customer_link("acme"), lab.customer_link("bolt")
        inspector.forms.clear()
        # Where pages of one kind differ, these have the most to show.
        inspector.crawl(
            f"{lab.console}/domains/{BOLT}", f"{lab.console}/customers/bolt",
            f"{lab.console}/mail?to=@{BOLT}", lab.console, lab.site, f"{acme}/domains/{SHOP}", acme)
        inspector.visit("console-domain-after-outage", f"{lab.console}/domains/{ACME}")
        inspector.visit("site-customer-domain-after-outage", f"{acme}/domains/{ACME}")
        inspector.visit("console-last-hour", f"{lab.console}/?period=hour")
        inspector.visit("console-host-checked", f"{lab.console}/hosts/mx1?doctor=all")
        inspector.visit("console-not-listed", f"{lab.console}/recipients?address=new@{ACME}")
        inspector.visit("site-customer-incident", bolt)
        inspector.visit("site-customer-domain-incident", f"{bolt}/domains/{BOLT}")
        agency = lab.customer_link("agency00")
        inspector.visit("site-customer-many-domains", agency)
        for name, url in [("console-dead", f"{lab.console}/domains/{DEAD}"),
                          ("console-dead-test", f"{lab.console}/domains/{DEAD}/test"),
                          ("site-dead", f"{lab.site}/help/mx?domain={DEAD}"),
                          ("site-customer-dead", f"{agency}/domains/{DEAD}"),
                          ("site-customer-dead-test", f"{agency}/tools/mx?domain={DEAD}")]:
            inspector.within_quota(lambda: self.browser.go(url))
            flows.expect(self.browser, "No MX record leads to a server")
            inspector.inspect(name)
        flows.read_hostile_text(self.browser, self.world, inspector)

    def count(self):
        lab, browser, post = self.lab, self.browser, self.world.post
        lab.log("--- graphs")
        for url, *domains in [(lab.console,), (f"{lab.console}/customers/acme", ACME, SHOP),
                              (f"{lab.customer_link('acme')}/domains/{ACME}", ACME),
                              (f"{lab.customer_link('acme')}/domains/{SHOP}", SHOP),
                              (f"{lab.console}/domains/{BOLT}", BOLT)]:
            browser.go(url)
            graphs.compare(browser, post, *domains)
        graphs.compare_queue(browser, post, BOLT)

    def work(self, screen, customer, has_scripts):
        browser, world = self.browser, self.world
        self.lab.log(f"--- people at {screen.width} px, scripts: {has_scripts}")
        browser.show_on(screen)
        browser.allow_scripts(has_scripts)
        flows.find_the_failing_customer(browser, world)
        flows.add_a_customer_and_change_its_route(browser, world, customer)
        flows.admit_a_new_colleague(browser, world, customer)
        flows.see_that_mail_was_held(browser, world)
        flows.copy_a_record(browser, world, has_scripts)
        browser.allow_scripts(True)
        browser.show_on(DESKTOP)
        browser.complaints()  # about the status of the form with the wrong route

    def forms(self):
        self.inspector.begin("forms")
        self.inspector.submit_forms()
        self.browser.go(f"{self.lab.console}/customers/acme")
        self.browser.follow("Create a login link")
        self.inspector.inspect("console-customer-link")

    def moving(self):
        lab, inspector = self.lab, self.inspector
        inspector.begin("moving")
        for name in ("mx.ttl", "mx.ttl_during_move"):
            lab.ask("settings", "set", name, "1h")  # so that the drain does not end
        lab.ask("migration", "plan", "--retire", "mx-a.relay.test", "--ends", "30d")
        for path in ("", "/email", "/announce"):
            inspector.visit(f"console-plan{path.replace('/', '-')}", f"{lab.console}/migration{path}")
        lab.ask("migration", "announce")
        eventually("the announcement", lambda: lab.ask("migration", "status")["rounds"])
        for path in ("", "/remind", "/finish", "/cancel"):
            inspector.visit(f"console-migration{path.replace('/', '-')}",
                            f"{lab.console}/migration{path}")
        self.browser.go(f"{lab.console}/hosts/mx2/drain")
        self.browser.follow("Show the plan")
        inspector.inspect("console-drain-plan")
        self.browser.follow("Drain now")
        inspector.visit("console-resume", f"{lab.console}/hosts/mx2/resume")
        inspector.visit("console-search", f"{lab.console}/search?q=ac")
        inspector.visit("console-home", lab.console)
        flows.expect(self.browser, "Drain of mx2", "Migration")
        inspector.visit("console-host", f"{lab.console}/hosts/mx2")
        inspector.visit("site-home", lab.site)
        inspector.visit("site-customer", lab.customer_link("acme"))

    def host_down(self):
        lab, inspector = self.lab, self.inspector
        inspector.begin("down")
        link = lab.customer_link("bolt")
        lab.kill(2)
        pages = {f"console-{name}": f"{lab.console}/{path}" for name, path in [
            ("home", ""), ("queue", "queue"), ("mail", f"mail?to=@{BOLT}"), ("domains", "domains"),
            ("domain", f"domains/{BOLT}"), ("customers", "customers"),
            ("customer", "customers/bolt")]}
        pages |= {"site-customer": link, "site-customer-domain": f"{link}/domains/{BOLT}",
                  "site-customer-mail": f"{link}/mail?to=@{BOLT}"}
        for name, url in pages.items():
            self.browser.go(url)
            flows.expect(self.browser, "Incomplete")
            inspector.inspect(name)
        eventually("mx3 to be down", lambda: any(
            host["state"] == "down" for host in lab.ask("cluster", "status")["members"]))
        inspector.visit("console-hosts", f"{lab.console}/hosts")
        inspector.visit("console-host", f"{lab.console}/hosts/mx3")
        inspector.visit("site-home", lab.site)
