"""Two real Postfix servers that send mail all the time: one enforces DANE, the other MTA-STS."""
import itertools
import pathlib
import shutil
import smtplib
import socket
import threading

from ..programs import TIMEOUT_S, Failure, eventually, run

DOMAIN = "sender.test"
STS_PORT = 8461
# Between two messages of one sender.
PAUSE_S = 0.3

# The queue manager may leave a message in the incoming queue until it wakes up, here every 5 s.
SERVICES = """\
cleanup unix n - n - 0 cleanup
qmgr unix n - n 5 1 qmgr
tlsmgr unix - - n 1000? 1 tlsmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
proxymap unix - - n - - proxymap
error unix - - n - - error
retry unix - - n - - error
smtp unix - - n - - smtp
showq unix n - n - - showq
postlog unix-dgram n - n - 1 postlogd
"""
# Retries and timeouts take seconds instead of minutes. Every connection has a full handshake.
SETTINGS = """\
compatibility_level = 3.6
maillog_file_prefixes = /
mydestination =
alias_maps =
mynetworks = 127.0.0.0/8
inet_interfaces = 127.0.0.1
inet_protocols = ipv4
smtpd_peername_lookup = no
in_flow_delay = 0
minimal_backoff_time = 2s
maximal_backoff_time = 4s
queue_run_delay = 2s
smtp_connect_timeout = 3s
smtp_connection_cache_on_demand = no
smtp_tls_loglevel = 1
""" + "".join(f"smtp_{stage}_timeout = 30s\n" for stage in (
    "helo", "starttls", "mail", "rcpt", "data_init", "data_xfer", "data_done", "quit"))


class Sender:
    """A Postfix, and a user who writes to new recipients in each message."""

    def __init__(self, lab, name, port, policy):
        self.name, self.port, self.address = name, port, f"{name}@{DOMAIN}"
        self.log_file, self.config = lab.folder / f"postfix-{name}.log", lab.folder / name
        self.sent = {}  # recipient -> the body of its message
        self.is_done, self.thread, self.error = threading.Event(), None, None
        # Postfix runs as another user, who may not be allowed into the folder of the test.
        spool = pathlib.Path("/dev/shm", name)
        for folder in ("queue", "data"):
            (spool / folder).mkdir(parents=True)
        shutil.chown(spool / "data", "postfix")
        lab.write(f"{name}/master.cf", f"127.0.0.1:{port} inet n - n - - smtpd\n{SERVICES}")
        lab.write(f"{name}/main.cf",
                  f"{SETTINGS}{policy}myhostname = {name}.{DOMAIN}\n"
                  f"queue_directory = {spool}/queue\ndata_directory = {spool}/data\n"
                  f"maillog_file = {self.log_file}\n")
        run("postfix", "-c", self.config, "start")

    def submit(self, recipients, body):
        with smtplib.SMTP("127.0.0.1", self.port, "user.test", timeout=TIMEOUT_S) as client:
            client.sendmail(self.address, recipients,
                            f"From: {self.address}\r\nSubject: Test\r\n\r\n{body}\r\n")

    def begin(self, domains):
        self.thread = threading.Thread(target=self.write_to, args=(domains,), daemon=True)
        self.thread.start()

    def write_to(self, domains):
        for number, domain in enumerate(itertools.cycle(domains)):
            if self.is_done.wait(PAUSE_S):
                return
            users = "ab" if number % 5 == 0 else "a"
            recipients = [f"{self.name}-{number}-{user}@{domain}" for user in users]
            body = f"Message {number} of {self.name}."
            try:
                self.submit(recipients, body)
            except OSError as error:
                self.error = error
                return
            self.sent.update(dict.fromkeys(recipients, body))

    def finish(self):
        """Stop writing, and wait until Postfix has no mail left."""
        self.is_done.set()
        self.thread.join()
        if self.error:
            raise Failure(f"the sender {self.name} did not accept a message: {self.error}")
        eventually(f"an empty queue at the sender {self.name}",
                   lambda: not run("postqueue", "-c", self.config, "-j"))

    def log(self):
        return self.log_file.read_text()


def dane_sender(lab):
    """It trusts no certificate authority."""
    return Sender(lab, "dane", 2501,
                  "smtp_dns_support_level = dnssec\nsmtp_tls_security_level = dane-only\n")


def sts_sender(lab, roots):
    """It ignores TLSA records. Without a policy it delivers, but does not log `Verified`."""
    config = lab.write("mta-sts-daemon.yml", f"port: {STS_PORT}\ncache_grace: 2\n"
                                             "default_zone:\n  timeout: 60\n")
    lab.start("mta-sts-daemon", "mta-sts-daemon", "--config", config, SSL_CERT_FILE=str(roots))
    eventually("the MTA-STS daemon",
               lambda: socket.create_connection(("127.0.0.1", STS_PORT)).close() is None)
    return Sender(lab, "sts", 2502,
                  f"smtp_tls_security_level = may\nsmtp_tls_CAfile = {roots}\n"
                  f"smtp_tls_policy_maps = socketmap:inet:127.0.0.1:{STS_PORT}:postfix\n")
