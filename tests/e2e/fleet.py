"""A fleet of real processes, as operators see it. Each test adds its configuration and its faults."""
import contextlib
import http.client
import json
import os
import socket
import subprocess

from .programs import BINARY, TIMEOUT_S, Failure, NoAnswer, output_of


class UnixConnection(http.client.HTTPConnection):
    """HTTP over the admin socket."""

    def __init__(self, path, timeout):
        super().__init__("mxfleet", timeout=timeout)
        self.path = path

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.path)


class BaseNode:
    """One node. `wrapper` has the words that run a program on its machine."""

    # A command and an admin call get an answer within these numbers of seconds.
    COMMAND_S = CALL_S = TIMEOUT_S

    def __init__(self, name, admin_socket, config=None, wrapper=()):
        self.name, self.socket, self.config = name, admin_socket, config
        self.program, self.wrapper, self.process = BINARY, wrapper, None

    def spawn(self, log, **environment):
        """Start the node's process, which writes to an open file."""
        self.process = subprocess.Popen(
            [*self.wrapper, self.program, "run", "--config", self.config], stdout=log, stderr=log,
            stdin=subprocess.DEVNULL, env=os.environ | environment | {"RUST_BACKTRACE": "1"})

    def run(self, *words, stdin=""):
        """Run a command, which may fail, and return the completed process."""
        return subprocess.run([*self.wrapper, self.program, *map(str, words)], input=stdin,
                              capture_output=True, text=True, timeout=self.COMMAND_S,
                              env=os.environ | {"MXFLEET_ADMIN": self.socket})

    def run_offline(self, *words, stdin=""):
        """Run a command that reads the node's configuration file."""
        return self.run(*words, "--config", self.config, stdin=stdin)

    def ask(self, *words):
        """The JSON of a command that must succeed."""
        return json.loads(output_of(self.run("--output", "json", *words)))

    def call(self, call, request=None, version=None, timeout=None):
        """(status, answer) of an admin call; raises NoAnswer if there is none."""
        connection = UnixConnection(self.socket, timeout or self.CALL_S)
        headers = {"content-type": "application/json"}
        if request:
            headers["x-request-id"] = request
        if version is not None:
            headers["x-expected-version"] = str(version)
        try:
            connection.request("POST", "/api/v1/admin/call", json.dumps(call), headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise NoAnswer(str(error)) from None
        finally:
            connection.close()

    def get(self, **call):
        """The answer to an admin call that must succeed, or None if nothing is found."""
        status, answer = self.call(call)
        if status not in (200, 404):
            raise Failure(f"{call}: {answer}")
        return answer if status == 200 else None

    def queue(self, domain=None):
        """The messages in the node's queue."""
        status, rows = self.call({"call": "queue_list", "domain": domain, "after": None,
                                  "limit": 10000})
        if status != 200:
            raise NoAnswer(str(rows))
        return rows


class BaseFleet:
    """The nodes that belong to the fleet now."""

    def __init__(self, nodes):
        self.nodes = nodes

    def statuses(self):
        for node in self.nodes:
            with contextlib.suppress(NoAnswer):
                status, answer = node.call({"call": "cluster_status"}, timeout=4)
                if status == 200:
                    yield node, answer

    def has_voters(self, are_up=False):
        """Whether the fleet keeps its quorum without one of its voters."""
        voters = [sum(member["role"] == "voter" and (member["state"] == "up" or not are_up)
                      for member in status["members"]) for _, status in self.statuses()]
        return min(voters, default=0) >= 3

    def leader(self):
        for _, status in self.statuses():
            for node in self.nodes:
                if node.name == status["leader"]:
                    return node
        return None
