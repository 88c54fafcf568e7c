"""The network of the test, and its certificate authority."""
import os

from ..programs import Workspace, run

# The network has no way out. Its addresses are public ones, because the fleet avoids others.
# Hosts have 192.0.3.1 and up. Everything else runs outside of them, at these addresses.
RESOLVER, NAME_SERVER, PEBBLE, PROXY = "192.0.3.53", "192.0.3.54", "192.0.3.60", "192.0.3.80"
ACME_MAIL, BOLT_MAIL, SENDER_MAIL = "192.0.3.97", "192.0.3.98", "192.0.3.99"
# Postfix trusts DNSSEC results only from a resolver on its own machine.
LOCAL_RESOLVER = "127.0.0.53"
# The file with the certificate authorities that count as public here.
ROOTS = "roots.pem"


class Lab(Workspace):
    """A bridge that machines are plugged into, and a folder for their files and logs."""

    def __init__(self, folder):
        super().__init__(folder, f"nameserver {LOCAL_RESOLVER}\noptions trust-ad\n")
        os.makedirs("/run/netns", exist_ok=True)
        run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        # Without an address of its own, a bridge takes that of a port, and loses it with the port.
        run("ip", "link", "add", "lan", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        # Connections to the hosts come from the first address.
        for address in (PROXY, RESOLVER, NAME_SERVER, PEBBLE, ACME_MAIL, BOLT_MAIL, SENDER_MAIL):
            run("ip", "address", "add", f"{address}/24", "dev", "lan")
        self.ca, self.ca_key = self.new_certificate("ca")

    def plug_in(self, machine, address):
        """Create a machine; the words that run a command on it."""
        run("ip", "netns", "add", machine)
        run("ip", "link", "add", machine, "type", "veth", "peer", "eth0", "netns", machine)
        run("ip", "link", "set", machine, "master", "lan", "up")
        run("ip", "-netns", machine, "-batch", "-",
            stdin=f"address add {address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")
        return ["nsenter", f"--net=/run/netns/{machine}"]

    def unplug(self, machine):
        """From now on it answers nothing, not even that a port is closed."""
        run("ip", "link", "delete", machine)

    def issue(self, name, subject):
        """The files of a certificate for a subject such as `DNS:mail.test`, and of its key."""
        return self.new_certificate(name, "-CA", self.ca, "-CAkey", self.ca_key,
                                    "-addext", f"subjectAltName={subject}",
                                    "-addext", "basicConstraints=CA:false")

    def new_certificate(self, name, *options):
        certificate, key = self.folder / f"{name}.pem", self.folder / f"{name}.key"
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
            "-nodes", "-subj", f"/CN={name}", "-out", certificate, "-keyout", key, *options)
        return certificate, key
