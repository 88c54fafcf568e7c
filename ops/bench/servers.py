"""The base of all servers, and the basic configuration of Postfix."""
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import processes
from processes import TICK, listening, output, require_free, sh, tree, wait_for

P256 = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")


def make_certificate(path, *key):
    """Write a PEM file with a private key and its certificate. `key` are options of openssl."""
    certificate = output("openssl", "req", "-x509", "-newkey", *key, "-nodes", "-days", "9",
                         "-subj", "/CN=mx1.relay.example", "-keyout", path,
                         "-addext", "subjectAltName=DNS:mx1.relay.example",
                         stderr=subprocess.DEVNULL)
    with open(path, "a") as file:
        file.write(certificate)
    return path


class Server:
    """Processes that listen on `self.port`, and have a folder of their own."""

    def __init__(self, folder, certificate):
        self.folder = Path(folder)
        self.folder.mkdir()
        self.folder.chmod(0o755)
        self.process = None
        self.certificate = certificate

    def start(self):
        require_free(self.port)
        log = open(self.folder / "out.log", "ab")
        words = [sys.executable, processes.__file__, *map(str, self.command())]
        # In a separate session, Ctrl-C reaches only this script, which then stops the servers.
        self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                        start_new_session=True)
        wait_for(f"{self.name} to listen on port {self.port}", lambda: listening(self.port))

    def cpu(self):
        return sum(tree(self.process.pid).values()) / TICK

    def pids(self):
        """Without the script that has started them."""
        return set(tree(self.process.pid)) - {self.process.pid}

    def stop(self):
        for pid in sorted(tree(self.process.pid), reverse=True):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        self.process.wait()


class Postfix(Server):
    def __init__(self, folder, certificate):
        super().__init__(folder, certificate)
        for name in ("etc", "queue", "data"):
            (self.folder / name).mkdir()
        shutil.chown(self.folder / "data", "postfix")
        (self.folder / "etc/main.cf").write_text(f"""
compatibility_level = 3.6
queue_directory = {self.folder}/queue
data_directory = {self.folder}/data
maillog_file = {self.folder}/mail.log
maillog_file_prefixes = /
command_directory = /usr/sbin
daemon_directory = /usr/lib/postfix/sbin
myhostname = mx1.relay.example
mydestination =
mynetworks = 192.0.2.0/24
inet_interfaces = 127.0.0.1
inet_protocols = ipv4
smtpd_relay_restrictions = reject_unauth_destination
smtpd_peername_lookup = no
smtpd_client_connection_count_limit = 0
smtpd_error_sleep_time = 0
smtpd_soft_error_limit = 1000000000
smtpd_hard_error_limit = 1000000000
message_size_limit = 60000000
smtpd_tls_security_level = may
smtpd_tls_chain_files = {self.certificate}
smtp_tls_session_cache_database = btree:{self.folder}/data/smtp_scache
""")
        services = """pickup unix n - n 60 1 pickup
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
tlsmgr unix - - n 1000? 1 tlsmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
verify unix - - n - 1 verify
proxymap unix - - n - - proxymap
smtp unix - - n - - smtp
error unix - - n - - error
retry unix - - n - - error
anvil unix - - n - 1 anvil
scache unix - - n - 1 scache
postlog unix-dgram n - n - 1 postlogd
"""
        (self.folder / "etc/master.cf").write_text(f"127.0.0.1:{self.port} inet n - n - - smtpd\n"
                                                   + services)

    def command(self):
        return ["postfix", "-c", self.folder / "etc", "start-fg"]
