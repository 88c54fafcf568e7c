"""All nodes, their membership, and the network between them."""
import contextlib
import os
import random
import shutil
import subprocess
import threading
import time

from ..fleet import BaseFleet
from ..programs import NoAnswer, output_of, wait_for
from .node import CLUSTER_PORT, Node

# A node is ready, and a fleet agrees, within this time.
READY_S = 60
# A change is decided within this time, whatever faults there are.
DECIDED_S = 600


class Fleet(BaseFleet):
    """Hosts join and leave one at a time, under the lock `membership`."""

    def __init__(self, folder, count, record, calm, more_config=""):
        self.record, self.is_over, self.is_lost = record, threading.Event(), threading.Event()
        self.membership = threading.Lock()
        super().__init__([Node(n, folder, record, calm, n == 2 and not calm, more_config)
                          for n in range(1, count + 1)])
        first = self.nodes[0]
        output_of(first.run_offline("cluster", "init"))
        first.start()
        self.wait_ready(first)
        for node in self.nodes[1:]:
            self.join(node, first)
        threading.Thread(target=self.supervise, daemon=True).start()

    def wait_ready(self, node):
        if not wait_for(node.is_ready, READY_S):
            raise RuntimeError(f"{node.name} is not ready: {node.last_output()}")

    def join(self, node, through=None):
        """Add a host, with whatever is in its queue. Others may be killed meanwhile."""
        issue = {"call": "cluster_token", "name": node.name, "life_seconds": 300}
        token = result = None

        def has_joined():
            nonlocal token, result
            peer = through or next(o for o in self.nodes if o is not node and o.is_ready())
            if token is None:
                status, row = peer.call(issue)
                token = row["token"] if status == 200 else None
            if token is None:
                return False
            # If the answer was lost, the host may be in the fleet. Only this token works then.
            command = ["cluster", "join", "--peer", peer.cluster]
            result = node.run_offline(*command, stdin=token)
            if "refused" in result.stderr:
                token = None  # it expired, because a clock was changed
            return result.returncode == 0
        if not wait_for(has_joined, 120, every=1):
            raise RuntimeError(f"{node.name} cannot join: {result and result.stderr}")
        node.start()
        self.wait_ready(node)

    def supervise(self):
        while not self.is_over.wait(0.1):
            for node in self.nodes:
                if node.busy.acquire(blocking=False):
                    node.supervise()
                    if node.is_damaged:
                        threading.Thread(target=self.repair, args=(node,), daemon=True).start()
                        node.is_damaged = False
                    node.busy.release()

    def repair(self, node):
        """Follow the instructions of a node with a damaged state: remove it, and let it join again."""
        wait_for(lambda: not node.is_full, READY_S)
        try:
            with self.membership, node.busy:
                if node.is_running():
                    return
                self.remove(random.Random(node.starts), node, force=True)
                self.join_again(node)
                self.record.count("hosts repaired")
        except RuntimeError as error:
            self.record.violation("the fleet is lost", str(error))
            self.is_lost.set()

    def remove(self, random_, node, force):
        call = {"call": "cluster_remove", "name": node.name, "force": force}

        def is_removed():
            return self.change(random_, call)[0] or self.host_state(node) is None
        is_gone = wait_for(is_removed, 90, every=0.5)
        self.record.log(f"remove {node.name}: {bool(is_gone)}")
        if not is_gone:
            answer = self.change(random_, call)
            self.record.violation("a host cannot be removed", f"{node.name}: {answer}")

    def join_again(self, node):
        """Add a removed host as a new one that keeps its queue."""
        data = os.path.join(node.disk, "data")
        if os.path.exists(os.path.join(data, "cluster")):
            shutil.rmtree(os.path.join(data, "cluster.old"), ignore_errors=True)
            os.rename(os.path.join(data, "cluster"), os.path.join(data, "cluster.old"))
        self.join(node)
        self.record.log(f"{node.name} joined as a new host")

    def check_stop(self, node):
        status, row = node.call({"call": "host", "verb": "ok_to_stop", "name": node.name})
        if status != 200:
            raise NoAnswer(str(row))
        return row

    def is_redundant(self, node):
        """Whether every message on a host is on another one, too."""
        return self.check_stop(node)["messages_only_here"] == 0

    @contextlib.contextmanager
    def requiring_copies(self, node):
        """A host acknowledges no mail without a copy meanwhile, if this yields true."""
        def set_copies(value):
            self.change(random.Random(), {"call": "settings_set", "name": "spool.copies",
                                          "value": value})
        set_copies("require")
        try:
            call = {"call": "settings_get", "name": "spool.copies"}
            yield wait_for(lambda: node.call(call)[1].get("value") == "require", 20)
        finally:
            set_copies("prefer")

    def host_state(self, node):
        for other in self.nodes:
            with contextlib.suppress(NoAnswer):
                status, row = other.call({"call": "host", "verb": "show", "name": node.name})
                if status == 200:
                    return row["state"]
        return None

    def change(self, random_, call, version=None):
        """Repeat a change under one request id, through any node, until it is decided: whether it
        was made, and the answer."""
        request, begun, attempts = f"{random_.getrandbits(127):032x}", time.time(), 0
        while time.time() - begun < DECIDED_S:
            attempts += 1
            # An upload that is given up begins again, and a busy machine may need long for it.
            timeout = 8 + (time.time() - begun)
            node, asked = random_.choice(self.nodes), time.time()
            try:
                status, answer = node.call(call, request, version, timeout)
            except NoAnswer:
                time.sleep(0.05)
                continue
            if status == 200:
                node.had_quorum = asked
            if status != 503:
                self.record.count("changes retried" if attempts > 1 else "changes decided at once")
                if time.time() - begun > READY_S:
                    self.record.log(f"{call['call']} took {attempts} attempts")
                return status == 200, answer
            time.sleep(0.05)
        views = {node.name: [(row["name"], row["role"], row["state"]) for row in status["members"]]
                 for node, status in self.statuses()}
        raise RuntimeError(f"not decided in {DECIDED_S} s: {call}; the hosts see {views}")

    def cut(self, rules):
        """Drop packets between nodes. Each rule: (from, to, percent)."""
        script = ["add table inet cut", "flush table inet cut",
                  "add chain inet cut in { type filter hook input priority 0; }"]
        for source, target, percent in rules:
            ports = CLUSTER_PORT + source.number, CLUSTER_PORT + target.number
            chance = f"numgen random mod 100 < {percent} " if percent < 100 else ""
            packets = "udp sport %s udp dport %s" % ports
            script.append(f"add rule inet cut in {packets} {chance}drop")
        subprocess.run(["nft", "; ".join(script)], check=True)

    def heal(self):
        subprocess.run(["nft", "add table inet cut; delete table inet cut"], check=True)
