"""Pebble issues all public certificates, and Caddy serves the policies of the fleet."""
import json
import pathlib
import ssl
import urllib.request

from ..programs import TIMEOUT_S, Failure, eventually
from .dns import SITE, ZONE
from .hosts import HTTP_PORT
from .lab import PEBBLE, RESOLVER, ROOTS

DIRECTORY = f"https://{PEBBLE}:14000/dir"
# How long a sender waits for a policy (RFC 8461 section 3.3).
FETCH_S = 60
CADDYFILE = pathlib.Path(__file__).parents[3] / "ops/caddy/Caddyfile"


def fetch(url, roots):
    context = ssl.create_default_context(cafile=roots)
    try:
        with urllib.request.urlopen(url, context=context, timeout=FETCH_S) as answer:
            return answer.read().decode()
    except OSError as error:
        raise Failure(f"{url}: {error}") from error


def start_pebble(lab):
    """The file of the roots that senders trust: Pebble's, and that of the customers' servers."""
    certificate, key = lab.issue("pebble", f"IP:{PEBBLE}")
    config = lab.write("pebble.json", json.dumps({"pebble": {
        "listenAddress": f"{PEBBLE}:14000", "managementListenAddress": f"{PEBBLE}:15000",
        "certificate": str(certificate), "privateKey": str(key), "httpPort": 80, "tlsPort": 443}}))
    lab.start("pebble", "pebble", "-config", config, "-dnsserver", f"{RESOLVER}:53",
              PEBBLE_VA_NOSLEEP="1", PEBBLE_WFE_NONCEREJECT="0")
    root = eventually("Pebble", lambda: fetch(f"https://{PEBBLE}:15000/roots/0", lab.ca))
    return lab.write(ROOTS, root + lab.ca.read_text())


class Proxy:
    """The reverse proxy of the public site, with the example configuration."""

    def __init__(self, lab, roots):
        self.lab, self.roots, self.process = lab, roots, None

    def serve(self, hosts):
        """Use these hosts from now on."""
        folder = str(self.lab.folder)
        environment = {
            "MXFLEET_SITE": SITE, "ACME_DIRECTORY": DIRECTORY, "ACME_EMAIL": f"ops@{ZONE}",
            "MXFLEET_HOSTS": " ".join(f"{host.address}:{HTTP_PORT}" for host in hosts),
            "SSL_CERT_FILE": str(self.lab.ca), "XDG_DATA_HOME": folder, "XDG_CONFIG_HOME": folder}
        if not self.process:
            self.process = self.lab.start("caddy", "caddy", "run", "--config", CADDYFILE,
                                          **environment)
        elif self.lab.start("caddy", "caddy", "reload", "--config", CADDYFILE,
                            **environment).wait(TIMEOUT_S):
            raise Failure("Caddy did not reload its configuration")

    def policy(self, domain):
        """The lines of the policy that a sender without a cache gets now."""
        return fetch(f"https://mta-sts.{domain}/.well-known/mta-sts.txt", self.roots).splitlines()
