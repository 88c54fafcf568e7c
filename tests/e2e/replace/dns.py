"""Signed zones on Knot, and a validating Unbound that caches records for as long as it may."""
import base64
import os

from ..programs import eventually, run
from .lab import LOCAL_RESOLVER, NAME_SERVER, PROXY, RESOLVER

# The fleet's zone, and the only one that its key can change.
ZONE = "relay.test"
SITE = f"status.{ZONE}"
# Seconds; of all records that the fleet does not publish, and of negative answers.
TTL = 2


class Dns:
    """`forged` is an MX record that only senders get, as from an attacker."""

    def __init__(self, lab, zones, forged):
        self.lab, self.zones, self.serial = lab, [ZONE, *zones], 0
        secret = base64.b64encode(os.urandom(32)).decode()
        self.key_file = lab.write(
            "tsig.key", f'key "mxfleet" {{ algorithm hmac-sha256; secret "{secret}"; }};\n')
        self.key_file.chmod(0o600)
        for zone in self.zones:
            self.write_zone(zone, [f"ns A {NAME_SERVER}", f"status A {PROXY}"] * (zone == ZONE))
        self.start_knot(secret)
        self.start_unbound(forged)

    def write_zone(self, zone, records):
        self.serial += 1
        head = [f"$TTL {TTL}", f"@ SOA ns.{ZONE}. hostmaster {self.serial} 1h 10m 30d {TTL}",
                f"@ NS ns.{ZONE}."]
        self.lab.write(f"knot/{zone}.zone", "\n".join([*head, *records, ""]))

    def start_knot(self, secret):
        folder = self.lab.folder / "knot"
        others = "".join(f"  - domain: {zone}\n" for zone in self.zones[1:])
        self.config = self.lab.write("knot/knot.conf", f"""\
server:
    rundir: {folder}
    listen: {NAME_SERVER}@53
control:
    listen: /dev/shm/knot.sock
database:
    storage: {folder}
key:
  - id: mxfleet
    algorithm: hmac-sha256
    secret: {secret}
acl:
  - id: mxfleet
    key: mxfleet
    action: update
    update-type: [ A, AAAA, TLSA, TXT ]
  - id: transfer
    action: transfer
template:
  - id: default
    storage: {folder}
    dnssec-signing: on
    zonefile-sync: -1
    zonefile-load: difference-no-serial
    journal-content: all
    acl: transfer
zone:
  - domain: {ZONE}
    acl: [ mxfleet, transfer ]
{others}""")
        self.lab.start("knot", "knotd", "--config", self.config)

    def start_unbound(self, forged):
        anchors = "".join(f'    trust-anchor: "{zone}. DNSKEY {self.key_of(zone)}"\n'
                          for zone in self.zones)
        stubs = "".join(f"stub-zone:\n    name: {zone}\n    stub-addr: {NAME_SERVER}\n"
                        for zone in self.zones)
        config = self.lab.write("unbound.conf", f"""\
server:
    interface: {LOCAL_RESOLVER}
    interface: {RESOLVER}
    access-control: 192.0.3.0/24 allow
    access-control-view: 127.0.0.0/8 senders
    username: ""
    chroot: ""
    pidfile: ""
    use-syslog: no
    do-ip6: no
    val-log-level: 2
    # Pebble asks here, and must see a challenge at once.
    aggressive-nsec: no
    local-zone: "test." nodefault
{anchors}{stubs}view:
    name: senders
    view-first: yes
    local-zone: "{forged.split()[0]}" typetransparent
    local-data: "{forged}"
""")
        self.lab.start("unbound", "unbound", "-d", "-c", config)
        eventually("a validated answer", lambda: " ad;" in run("dig", f"@{RESOLVER}", SITE))

    def key_of(self, zone):
        """The key that signs the keys of a zone."""
        def find():
            keys = self.ask(zone, "DNSKEY", NAME_SERVER)
            return next(key for key in keys if key.startswith("257 "))
        return eventually(f"the key of {zone}", find)

    def publish(self, zone, records):
        """Replace the records of a zone, as its owner does."""
        self.write_zone(zone, records)
        run("knotc", "--config", self.config, "--blocking", "zone-reload", zone)

    def ask(self, name, kind, server=RESOLVER):
        return sorted(run("dig", "+short", f"@{server}", name, kind).splitlines())

    def published(self, name):
        """The addresses of a name at the name server, whatever caches still have."""
        return self.ask(name, "A", NAME_SERVER)

    def transfer(self, zone):
        """All records of a zone, including its serial number."""
        return sorted(run("dig", "+noall", "+answer", f"@{NAME_SERVER}", zone, "AXFR").splitlines())
