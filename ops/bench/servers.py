"""The base of all servers, and the configurations of Postfix and Exim."""
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import processes
from processes import TICK, TOOLS, listening, output, require_free, sh, tree, wait_for

SINK = 25925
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
    """A relay for the domains acme.test and tls.test. Postfix uses TLS only for the latter."""
    # Rejected, because the server does not relay for this domain.
    refused = "u@other.test"

    def __init__(self, folder, certificate=None):
        self.folder = Path(folder)
        self.folder.mkdir()
        self.folder.chmod(0o755)
        self.process = None
        self.certificate = certificate or make_certificate(self.folder / "tls.pem", *P256)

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

    def traced(self):
        """Options of strace that select the processes to trace."""
        return ["-f", *(word for pid in tree(self.process.pid) for word in ("-p", str(pid)))]

    def stop(self):
        for pid in sorted(tree(self.process.pid), reverse=True):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        self.process.wait()


class Postfix(Server):
    name, port = "Postfix", 25922

    def __init__(self, folder, certificate=None):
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
relay_domains = acme.test, tls.test
relay_recipient_maps = inline:{{user@acme.test=x, user@tls.test=x}}
smtpd_relay_restrictions = reject_unauth_destination
transport_maps = inline:{{acme.test=smtp:[127.0.0.1]:{SINK}, tls.test=tls:[127.0.0.1]:{SINK}}}
smtpd_peername_lookup = no
smtpd_client_connection_count_limit = 0
smtpd_error_sleep_time = 0
smtpd_soft_error_limit = 1000000000
smtpd_hard_error_limit = 1000000000
default_process_limit = 100
default_destination_concurrency_limit = 50
message_size_limit = 60000000
smtpd_tls_security_level = may
smtpd_tls_chain_files = {self.certificate}
smtpd_tls_session_cache_database = btree:{self.folder}/data/smtpd_scache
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
tls unix - - n - - smtp -o smtp_tls_security_level=may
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


class Exim(Server):
    name, port = "Exim", 25923

    def __init__(self, folder):
        super().__init__(folder)
        (self.folder / "spool").mkdir()
        shutil.chown(self.folder / "spool", "Debian-exim", "Debian-exim")
        (self.folder / "exim.conf").write_text(f"""
exim_path = {self.binary()}
spool_directory = {self.folder}/spool
log_file_path = {self.folder}/spool/%slog
primary_hostname = mx1.relay.example
daemon_smtp_ports = {self.port}
local_interfaces = 127.0.0.1
keep_environment =
domainlist relay = acme.test
acl_smtp_rcpt = rcpt
smtp_accept_max = 500
smtp_accept_queue_per_connection = 0
smtp_accept_max_per_connection = 1000000000
smtp_accept_max_nonmail = 1000000000
smtp_connect_backlog = 1000
host_lookup =
rfc1413_query_timeout = 0s
tls_advertise_hosts =
begin acl
rcpt:
  accept domains = +relay
  deny message = relay not permitted
begin routers
out:
  driver = manualroute
  domains = +relay
  transport = smtp
  route_list = * 127.0.0.1::{SINK} byname
  self = send
begin transports
smtp:
  driver = smtp
  allow_localhost
  hosts_try_prdr =
""")

    @staticmethod
    def binary():
        return TOOLS / "exim4-daemon-light/usr/sbin/exim4"

    def command(self):
        return [self.binary(), "-C", self.folder / "exim.conf", "-bdf", "-q1h"]
