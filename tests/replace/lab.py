"""The network of the test, its folder, its certificate authority, and ways to run programs."""
import os
import pathlib
import subprocess
import time

from chaos.node import wait_for

# The network has no way out. Its addresses are public ones, because the fleet avoids others.
# Hosts have 192.0.3.1 and up. Everything else runs outside of them, at these addresses.
RESOLVER, NAME_SERVER, PEBBLE, PROXY = "192.0.3.53", "192.0.3.54", "192.0.3.60", "192.0.3.80"
ACME_MAIL, BOLT_MAIL, SENDER_MAIL = "192.0.3.97", "192.0.3.98", "192.0.3.99"
# Postfix trusts DNSSEC results only from a resolver on its own machine.
LOCAL_RESOLVER = "127.0.0.53"
# The file with the certificate authorities that count as public here.
ROOTS = "roots.pem"
# Whatever must happen does so within this time, even on an overloaded machine.
TIMEOUT_S = 180


class Failure(Exception):
    """The test cannot continue."""


def run(*command, stdin=""):
    """The output of a command that must succeed."""
    words = [str(word) for word in command]
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)
    if done.returncode:
        raise Failure(f"{' '.join(words)}: exit {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def eventually(what, check, every=0.5):
    """The first true value of `check`, which may fail until then."""
    last = ""

    def attempt():
        nonlocal last
        try:
            return check()
        except (Failure, OSError) as error:
            last = f"; the last error: {error}"
            return None
    found = wait_for(attempt, TIMEOUT_S, every)
    if not found:
        raise Failure(f"waited {TIMEOUT_S} s for {what}{last}")
    return found


class Lab:
    """A bridge that machines are plugged into, and a folder for their files and logs."""

    def __init__(self, folder):
        self.folder, self.started = pathlib.Path(folder), time.time()
        self.folder.mkdir(parents=True)
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        os.makedirs("/run/netns", exist_ok=True)
        run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        resolver = self.write("resolv.conf", f"nameserver {LOCAL_RESOLVER}\noptions trust-ad\n")
        run("mount", "--bind", resolver, "/etc/resolv.conf")
        # Without an address of its own, a bridge takes that of a port, and loses it with the port.
        run("ip", "link", "add", "lan", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        # Connections to the hosts come from the first address.
        for address in (PROXY, RESOLVER, NAME_SERVER, PEBBLE, ACME_MAIL, BOLT_MAIL, SENDER_MAIL):
            run("ip", "address", "add", f"{address}/24", "dev", "lan")
        self.ca, self.ca_key = self.new_certificate("ca")

    def log(self, text):
        print(f"{time.time() - self.started:6.1f} {text}", flush=True)

    def write(self, name, text):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def start(self, name, *command, **environment):
        """Start a daemon. It ends with the namespaces at the latest."""
        with open(self.folder / f"{name}.log", "ab") as log:
            return subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL,
                                    stdout=log, stderr=log, env=os.environ | environment)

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
