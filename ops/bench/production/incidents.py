"""A slow resolver, and a backlog."""
import sys
import time

from processes import sh

from .rates import first_message
from .relays import Fleet, TunedPostfix

# Per second. The junk is that of 2 million attempts a day. There is more mail than usual, so that
# its percentiles have more samples.
MAIL, JUNK = 8, 22
DAYS = {"usual": {"junk": JUNK, "may_fail": False},
        "slow_dns": {"junk": JUNK, "is_dns_slow": True}}
BACKLOG = 100_000
BACKLOG_DOMAIN = "backlog.example"


def disturb(network, relays, rounds):
    """Returns the trials of each kind of day and each relay."""
    figures = {day: {relay.name: [] for relay in relays} for day in DAYS}
    for number in range(rounds):
        for day, options in DAYS.items():
            for relay in relays:
                trial = network.trial(relay, MAIL, first=first_message(number), **options)
                figures[day][relay.name].append(trial)
    return figures


def backlog(network):
    """Queue messages in both relays, each for a server of its own, and let them deliver at the same
    time. They mostly wait for round trips, and may use all cores."""
    servers = ("198.19.9.1", 2527), ("198.19.9.2", 2528)
    mxfleet = Fleet(network, "mxfleet's backlog", 1, {BACKLOG_DOMAIN: servers[0]}, is_pinned=False)
    postfix = TunedPostfix(network, "Postfix's backlog", {BACKLOG_DOMAIN: servers[1]},
                           is_pinned=False)
    # This is the fastest way into its queue.
    postfix.configure(smtpd_milters="", smtpd_data_restrictions="check_client_access static:HOLD")
    sh("postfix", "-c", postfix.etc, "reload")
    relays = {"mxfleet": mxfleet, "Postfix": postfix}
    for (address, _), relay in zip(servers, relays.values()):
        print(f"# {relay.name}: queueing {BACKLOG} messages", file=sys.stderr)
        letter = {"to": f"user0@{BACKLOG_DOMAIN}", "server": address, "author": "shop@sender0.example"}
        replies = network.call("send", account=relay.name, servers=[f"127.0.0.1:{relay.ports[0]}"],
                               letters=[letter] * BACKLOG)
        if replies != {"250": BACKLOG}:
            sys.exit(f"bench: {relay.name} has not accepted its backlog: {replies}")
    sh("postfix", "-c", postfix.etc, "reload")  # its idle processes end
    sh("postsuper", "-c", postfix.etc, "-H", "ALL")
    figures = {name: {"cpu_ms": relay.cpu(), "mib": relay.memory_mib()}
               for name, relay in relays.items()}
    for (_, port), relay in zip(servers, relays.values()):
        network.call("open", port=port)
        relay.retry()
    await_delivery(network, relays.values())
    for name, relay in relays.items():
        figures[name]["cpu_ms"] = (relay.cpu() - figures[name]["cpu_ms"]) * 1000 / BACKLOG
        figures[name] |= network.verify(relay)
        relay.stop()
    return figures


def await_delivery(network, relays):
    """Wait while messages arrive. Looking into the queues would disturb the relays."""
    before = None
    while (missing := [network.balance(relay)["missing"] for relay in relays]) != before:
        print(f"# missing: {missing}", file=sys.stderr)
        if not any(missing):
            return
        before = missing
        time.sleep(10)
