"""What the log of a sending Postfix proves."""
import collections
import re

LINE = re.compile(r"postfix/\w+\[(\d+)\]: (.*)")
HANDSHAKE = re.compile(r"(\w+) TLS connection established to (\S+): ")
RESULT = re.compile(r"(\w+): to=<(.*?)>, relay=(\S+), .*status=(\w+) \((.*)\)")
# The server has the whole message, but did not confirm it.
UNCONFIRMED = re.compile(r"(\w+): .*message may be sent more than once")
# A destroyed host causes these, too, if that happens during a handshake.
BROKEN_HANDSHAKE = re.compile(r"SSL_connect error|Cannot start TLS: handshake failure")
# Any other line about these subjects reports a problem.
POLICY = re.compile(r"\b(TLSA?|DNSSEC|certificate|policy|Host or domain name not found)\b")

# `is_verified`: the last handshake of this process was with this server, and was verified.
Result = collections.namedtuple("Result", "postfix_id recipient relay status reply is_verified")


class PostfixLog:
    """`destroyed` has the addresses of hosts that may have broken off a handshake."""

    def __init__(self, text, destroyed=()):
        self.results, self.policy_failures, self.destroyed = [], [], destroyed
        self.unconfirmed = collections.Counter()  # by the queue ID of Postfix
        self.verified = {}  # process -> its server
        self.interrupted = set()  # processes that have lost a destroyed host in a handshake
        for process, line in LINE.findall(text):
            self.read(process, line)

    def read(self, process, line):
        if handshake := HANDSHAKE.match(line):
            self.verified[process] = handshake[2] if handshake[1] == "Verified" else None
            self.interrupted.discard(process)
            if not self.verified[process]:
                self.policy_failures.append(line)
        elif BROKEN_HANDSHAKE.search(line):
            if any(f"[{address}]" in line for address in self.destroyed):
                self.interrupted.add(process)
            elif process not in self.interrupted:
                self.policy_failures.append(line)
        elif POLICY.search(line):
            self.policy_failures.append(line)
        if result := RESULT.match(line):
            self.results.append(Result(*result.groups(), self.verified.get(process) == result[3]))
        if unconfirmed := UNCONFIRMED.match(line):
            self.unconfirmed[unconfirmed[1]] += 1

    def sent(self):
        """The successful delivery to each recipient."""
        return {result.recipient: result for result in self.results if result.status == "sent"}

    def servers(self):
        """The addresses of the servers that have accepted mail."""
        return {re.search(r"\[(.*)\]", result.relay)[1] for result in self.sent().values()}
