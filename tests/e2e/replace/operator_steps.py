"""What the operator does: the commands of the guides in `ops/docs/guides`, in their order."""
from ..programs import eventually
from .dns import SITE, ZONE
from .lab import NAME_SERVER
from .web import DIRECTORY

SETTINGS = {
    # Seconds instead of hours and days.
    "mx.ttl_during_move": "2s", "mx.ttl": "5s", "mx.failover_after": "10s",
    "host.lost_after": "10s", "delivery.address_notice": "0s", "mta_sts.max_age": "20s",
    "queue.retry_min": "1s", "queue.retry_max": "4s",
    # By default, a host accepts mail without a copy if the machine of the test stalls.
    "spool.copies": "require",
    "mx.zone": ZONE, "mx.dns_primary": f"{NAME_SERVER}:53", "mx.dns_servers": f"{NAME_SERVER}:53",
    "mx.tlsa": "publish", "mx.acme_directory": DIRECTORY, "site.url": f"https://{SITE}",
}


class Operator:
    """Every command must succeed at the first attempt."""

    def __init__(self, fleet, proxy):
        self.fleet, self.proxy = fleet, proxy

    def install(self):
        """`install.md`, `mx-names.md` and `certificates.md`."""
        fleet = self.fleet
        for _ in range(3):
            fleet.start_host()
        fleet.await_voters()
        for name, value in SETTINGS.items():
            fleet.operate(f"settings set {name} {value}")
        for host, notification in zip(fleet.nodes, "abc"):
            fleet.operate(f"host set {host.name} --address {host.address}")
            fleet.operate(f"name add mx-{notification}.{ZONE} --host {host.name}")
        self.proxy.serve(fleet.nodes)
        fleet.await_names()

    def add_host(self, name=None):
        """`hosts.md`: add a host."""
        host = self.fleet.start_host(name)
        self.fleet.operate(f"host set {host.name} --address {host.address}")
        self.fleet.operate("name rebalance")
        self.proxy.serve(self.fleet.nodes)

    def replace_by_drain(self, old):
        """`hosts.md`: drain and replace a host."""
        fleet = self.fleet
        self.add_host()
        fleet.operate(f"host drain {old.name} --deadline 48h")
        eventually(f"the end of the drain of {old.name}",
                   lambda: fleet.ask(f"host show {old.name}")["state"] == "retired", every=1)
        fleet.nodes.remove(old)
        self.proxy.serve(fleet.nodes)
        old.shut_down()
        fleet.operate(f"cluster remove {old.name}")

    def replace_lost(self, old):
        """`hosts.md`: replace a lost host. The new host has the same name, but another address."""
        self.fleet.operate(f"host retire {old.name} --force")
        self.fleet.operate("name list")
        self.fleet.operate(f"cluster remove {old.name}")
        self.fleet.operate("cluster status")
        self.add_host(old.name)
