"""The customers, domains and messages of one size. They depend only on the seed."""
import json
import random
from dataclasses import dataclass
from typing import TypedDict

# At the usual size. Each kind of mail has this many messages.
DOMAINS, MESSAGES = 3000, 2000
DOMAINS_PER_CUSTOMER = 5
# These grow with the fleet, so that work for one customer, domain or server grows too.
LARGE_CUSTOMER, LARGE_CUSTOMER_SHARE = "large", 0.05
BUSY_DOMAIN, DOWN_DOMAIN, BUSY_SHARE = "busy.example", "down.example", 0.25
PROVIDER, PROVIDER_SHARE = "198.19.0.1", 0.25
DOWN_SHARE, LISTED_SHARE, SECOND_ROUTE_SHARE = 0.3, 0.2, 0.1
SECOND_SERVER = "198.19.0.2"
USERS = [f"user{number}" for number in range(20)]
# In a domain with a second route, these mailboxes take it.
MOVED = USERS[:5]
BLOCKED_DOMAIN = "spam.example"


class Letter(TypedDict):
    """A message for the load generator, with the server at which it must arrive."""
    to: str
    server: str
    author: str


@dataclass(frozen=True)
class Domain:
    name: str
    customer: str
    server: str
    is_down: bool
    has_list: bool = False
    has_second_route: bool = False

    def server_of(self, user: str) -> str:
        return SECOND_SERVER if self.has_second_route and user in MOVED else self.server


class World:
    def __init__(self, seed: int, scale: int, up_port: int, down_port: int) -> None:
        self.random = random.Random(seed)
        self.up_port, self.down_port = up_port, down_port
        self.messages = MESSAGES * scale
        count = DOMAINS * scale
        self.customers = [f"c{number}" for number in range(count // DOMAINS_PER_CUSTOMER)]
        self.busy = Domain(BUSY_DOMAIN, LARGE_CUSTOMER, "198.19.0.3", is_down=False)
        self.down = Domain(DOWN_DOMAIN, LARGE_CUSTOMER, "198.19.0.4", is_down=True)
        self.domains = [self.draw_domain(number) for number in range(count)]

    def happens(self, share: float) -> bool:
        return self.random.random() < share

    def draw_domain(self, number: int) -> Domain:
        is_large, is_down = self.happens(LARGE_CUSTOMER_SHARE), self.happens(DOWN_SHARE)
        own_server = f"198.19.{1 + number // 250}.{1 + number % 250}"
        return Domain(
            name=f"d{number}-{self.random.getrandbits(24):x}.example",
            customer=LARGE_CUSTOMER if is_large else self.random.choice(self.customers),
            server=PROVIDER if self.happens(PROVIDER_SHARE) else own_server,
            is_down=is_down,
            has_list=self.happens(LISTED_SHARE),
            has_second_route=not is_down and self.happens(SECOND_ROUTE_SHARE))

    def desired_state(self) -> str:
        """The file for `mxfleet apply`."""
        sections = [f'[senders]\nblocked = ["{BLOCKED_DOMAIN}"]\n']
        sections += [f'[customers.{customer}]\ncontacts = ["ops@elsewhere.example"]\n'
                     'report = "daily"\n' for customer in (LARGE_CUSTOMER, *self.customers)]
        sections += map(self.section, (self.busy, self.down, *self.domains))
        return "".join(sections)

    def section(self, domain: Domain) -> str:
        port = self.down_port if domain.is_down else self.up_port
        fields: dict[str, object] = {"customer": domain.customer, "require_tls": domain.has_list,
                                     "route": f"{domain.server}:{port}"}
        if domain.has_list:
            fields["recipients"] = USERS
        if domain.has_second_route:
            fields |= {"second_route": f"{SECOND_SERVER}:{port}", "second_recipients": MOVED}
        lines = (f"{name} = {json.dumps(value)}\n" for name, value in fields.items())
        return f'[domains."{domain.name}"]\n{"".join(lines)}'

    def letters(self, domains: list[Domain], most_wanted: Domain | None, *,
                are_guesses: bool = False, author: str = "shop@sender0.example") -> list[Letter]:
        letters = []
        for _ in range(self.messages):
            domain = self.random.choice(domains)
            if most_wanted and self.happens(BUSY_SHARE):
                domain = most_wanted
            user = self.random.choice(USERS)
            if are_guesses:
                user = f"guess{self.random.getrandbits(48):x}"
            letters.append(Letter(to=f"{user}@{domain.name}", server=domain.server_of(user),
                                  author=author))
        return letters

    def working(self) -> list[Domain]:
        return [domain for domain in self.domains if not domain.is_down]

    def delivered(self) -> list[Letter]:
        return self.letters(self.working(), self.busy)

    def waiting(self) -> list[Letter]:
        return self.letters([domain for domain in self.domains if domain.is_down], self.down)

    def failing(self) -> list[Letter]:
        """Their servers reject them."""
        unlisted = [domain for domain in self.working() if not domain.has_list]
        return self.letters(unlisted, self.busy, are_guesses=True)

    def junk(self) -> list[Letter]:
        """The lists of recipients reject them."""
        listed = [domain for domain in self.working() if domain.has_list]
        return self.letters(listed, None, are_guesses=True)

    def spam(self) -> list[Letter]:
        """A rule rejects them after their text, so they are quarantined."""
        return self.letters(self.working(), self.busy, author=f"offers@{BLOCKED_DOMAIN}")
