"""Faults, injected one after the other; most of them overlap."""
import contextlib
import os
import random
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from ..programs import NoAnswer, output_of, wait_for
from .clients import Worker
from .fleet import READY_S
from .node import SKIPPED, Node
from .operators import Operator
from .servers import DOMAINS, STRICT, CustomerServers

# What must have happened in a run, and the fault that brings it about.
GOALS = {"hosts declared lost": "outage", "takeovers": "outage", "returns": "outage",
         "roll_back": "roll_back", "drain_fully": "drain_fully"}
# Without other faults, only the operators of the queue can spoil an attempt.
ATTEMPTS_MAX = 3
# How long an outage waits for each of its effects. Other faults may prevent them.
EFFECT_S = 40


class FaultInjector(Worker):
    """The name of a method below is the name of its fault for `--only` and `--without`."""

    def __init__(self, run, random_, only, without):
        super().__init__(run, random_)
        weights = {
            self.kill: 5, self.kill_two: 2, self.kill_all: 1, self.pause: 4, self.pause_all: 1,
            self.power: 2, self.power_all: 1, self.stop: 2, self.fill: 2, self.partition: 4,
            self.turn_clock: 1, self.drain: 3, self.replace: 1, self.lose_and_find: 1,
            self.backup: 1, self.mood: 6, self.roll_back: 2, self.truncate: 2, self.upgrade: 1,
            self.outage: 2, self.drain_fully: 1}
        without = [*without, *(["mood", "outage"] if run.options.closed else [])]
        names = only or {fault.__name__ for fault in weights} - set(without)
        self.weights = {f: weight for f, weight in weights.items() if f.__name__ in names}
        if unknown := {*names, *without} - {fault.__name__ for fault in weights}:
            raise SystemExit(f"there are no such faults: {unknown}")
        self.goals = {goal: name for goal, name in GOALS.items() if name in names}
        self.goals |= {name: name for name in only or []}
        self.threads, self.network = [], threading.Lock()
        self.restoring = threading.Lock()

    def step(self):
        fault = self.random.choices(list(self.weights), self.weights.values())[0]
        self.begin(fault)
        self.stopping.wait(self.random.random() * 2 * self.chaos.options.fault_every)

    def begin(self, fault):
        random_ = random.Random(self.random.getrandbits(64))
        thread = threading.Thread(target=self.inject, args=(fault, random_), daemon=True,
                                  name=fault.__name__)
        thread.start()
        self.threads.append(thread)

    def inject(self, fault, random_):
        is_skipped = fault(random_) is SKIPPED
        self.record.count(f"skipped: {fault.__name__}" if is_skipped else fault.__name__)

    def finish(self):
        """End the random faults. Then make those whose goals are missing, one at a time.
        A fault that was drawn but always skipped is a goal, too."""
        super().finish()
        self.await_faults()
        drawn = (fault.__name__ for fault in self.weights)
        self.goals |= {name: name for name in drawn if self.record.counts[f"skipped: {name}"]}
        for goal, name in self.goals.items():
            for _ in range(ATTEMPTS_MAX):
                if not self.record.counts[goal] and not self.record.violations:
                    self.record.log(f"still missing: {goal}")
                    wait_for(lambda: all(map(Node.is_ready, self.fleet.nodes)), READY_S)
                    self.begin(getattr(self, name))
                    self.await_faults()
            if not self.record.counts[goal] and not self.record.violations:
                self.record.violation("it never happened", goal)

    def await_faults(self):
        while self.threads:
            thread = self.threads.pop()
            thread.join(400)
            if thread.is_alive():
                self.record.violation("a fault does not end", thread.name)

    def mortal(self):
        """The nodes whose processes may end."""
        return [node for node in self.fleet.nodes if not node.is_spared]

    def pick(self, random_, count=1, among=None):
        """Random nodes, by default mortal ones; often the leader is one of them."""
        among = among or self.mortal()
        nodes = random_.sample(among, min(count, len(among)))
        if random_.random() < 0.4 and (leader := self.fleet.leader()) in among and leader not in nodes:
            nodes[0] = leader
        return nodes

    def each(self, nodes, name, action, patience=20):
        """Do it to all nodes at once, except to those that stay busy with another fault."""
        self.record.log(f"{name} {' '.join(node.name for node in nodes)}")

        def one(node):
            if not node.busy.acquire(timeout=patience):
                return SKIPPED
            try:
                return action(node)
            finally:
                node.busy.release()
        with ThreadPoolExecutor(len(nodes)) as threads:
            return SKIPPED if set(threads.map(one, nodes)) == {SKIPPED} else None

    # Processes, machines and networks.

    def kill(self, random_, count=1):
        delay = {node: random_.random() * 8 for node in self.fleet.nodes}
        return self.each(self.pick(random_, count), "kill", lambda node: node.kill("kill", delay[node]))

    def kill_two(self, random_):
        return self.kill(random_, 2)

    def kill_all(self, random_):
        return self.kill(random_, len(self.fleet.nodes))

    def power(self, random_, count=1):
        delay = random_.random() * 5
        return self.each(self.pick(random_, count), "power loss", lambda node: node.lose_power(delay))

    def power_all(self, random_):
        return self.power(random_, len(self.fleet.nodes))

    def pause(self, random_):
        seconds = random_.choice([1, 2, 4, 8, 15, 30]) * (0.7 + random_.random() * 0.3)
        nodes = self.pick(random_, among=self.fleet.nodes)
        return self.each(nodes, f"pause {seconds:.1f} s", lambda node: node.pause(seconds))

    def pause_all(self, random_):
        """As when virtual machines are migrated."""
        seconds = random_.uniform(1, 12)
        return self.each(self.fleet.nodes, f"pause {seconds:.1f} s", lambda node: node.pause(seconds))

    def stop(self, random_):
        delay = random_.random() * 3
        return self.each(self.pick(random_), "terminate", lambda node: node.terminate(delay))

    def outage(self, random_):
        """A host with queued mail stays down until others deliver that mail, and then returns."""
        node, domain = self.pick(random_)[0], random_.choice(DOMAINS)
        if not self.fleet.membership.acquire(timeout=20):
            return SKIPPED
        try:
            with node.busy:
                with self.server_in_mode(domain, "down"):
                    queue = wait_for(lambda: self.backlog(node), 20, every=0.5)
                    if not queue or node.kill("outage", None) is SKIPPED:
                        return SKIPPED
                    ids = {row["id"] for row in queue} - self.ids_elsewhere(node)
                self.record.log(f"outage {node.name} with {len(queue)} messages")
                is_lost = self.effect("hosts declared lost",
                                      lambda: self.fleet.host_state(node) == "lost")
                if is_lost:
                    self.effect("takeovers", lambda: self.is_taken_over(node, ids))
                node.start()
            if is_lost:
                self.effect("returns", lambda: node.is_ready()
                            and self.fleet.host_state(node) not in ("lost", None))
        finally:
            self.fleet.membership.release()

    def backlog(self, node):
        """Its acknowledged messages that wait, once they are too many for operators to remove."""
        rows = [row for row in node.queue()
                if not row["held"] and row["mail_from"].partition("@")[0] in self.record.mail]
        return rows if len(rows) >= 5 else None

    def effect(self, name, has_happened):
        """Wait for it, and count it."""
        if found := wait_for(has_happened, EFFECT_S, every=1):
            self.record.count(name)
        self.record.log(f"{name}: {bool(found)}")
        return found

    def ids_elsewhere(self, node):
        """The messages that other hosts have or had, as after a drain. They prove no takeover."""
        ids = set()
        for other in self.fleet.nodes:
            with contextlib.suppress(NoAnswer):
                ids |= {row["id"] for row in other.queue()}
        return ids | self.delivered_by_others(node)

    def delivered_by_others(self, node):
        return {event["id"] for event in self.chaos.servers.read()
                if event["e"] == "accepted" and event["by"] != node.name}

    def is_taken_over(self, node, ids):
        """Whether a customer's server has one of these messages from another host."""
        for other in self.fleet.nodes:  # an operator may have held them meanwhile
            with contextlib.suppress(NoAnswer):
                for domain in DOMAINS:
                    other.call({"call": "queue_release", "domain": domain})
        return ids & self.delivered_by_others(node)

    def fill(self, random_):
        """Fill a disk. The supervisor restarts the node meanwhile."""
        node, seconds, begun = self.pick(random_)[0], random_.uniform(3, 15), time.time()
        if node.is_full:
            return SKIPPED
        if self.each([node], f"disk full {seconds:.1f} s", Node.fill_disk) is SKIPPED:
            return SKIPPED
        time.sleep(seconds)
        self.each([node], "disk freed", Node.free_disk, patience=-1)
        self.record.full_disks.append((node.name, begun, time.time()))

    def partition(self, random_):
        if not self.network.acquire(blocking=False):
            return SKIPPED
        try:
            nodes = self.fleet.nodes
            one, other = self.pick(random_, 2, among=nodes)
            rest = [node for node in nodes if node is not one]
            inward = [(node, one, 100) for node in rest]
            outward = [(one, node, 100) for node in rest]
            every = [(a, b) for a in nodes for b in nodes if a is not b]
            name, rules = random_.choice([
                ("isolated", inward + outward), ("receives nothing", inward),
                ("sends nothing", outward),
                ("two separated", [(one, other, 100), (other, one, 100)]),
                ("all separated", [(a, b, 100) for a, b in every]),
                ("30% packet loss", [(a, b, 30) for a, b in every])])
            seconds = random_.uniform(2, 15)
            self.record.log(f"network: {name}, {one.name} {other.name}, {seconds:.1f} s")
            self.fleet.cut(rules)
            time.sleep(seconds)
            self.fleet.heal()
        finally:
            self.network.release()

    def turn_clock(self, random_):
        offset = random_.choice(["+0", "-2h", "+1h", "+20h", "-40s", "+7m"])
        for node in self.fleet.nodes:
            if node.clock:
                self.record.log(f"clock of {node.name} {offset}")
                node.set_clock(offset)

    def roll_back(self, random_):
        """Revert a host to a snapshot of its disk, which was taken while it ran."""
        node, seconds = self.pick(random_)[0], random_.uniform(1, 12)
        image = os.path.join(node.home, f"snapshot{random_.getrandbits(40)}")
        if not self.fleet.membership.acquire(blocking=False):
            return SKIPPED
        try:
            self.each([node], "snapshot", lambda node: node.take_snapshot(image))
            time.sleep(seconds)
            if not os.path.exists(image):
                return SKIPPED
            return self.damage(node, "rollback", lambda: node.revert(image))
        finally:
            shutil.rmtree(image, ignore_errors=True)
            self.fleet.membership.release()

    def truncate(self, random_):
        """A spool loses the end of a segment, a whole segment, or everything."""
        node = self.pick(random_)[0]
        if not self.fleet.membership.acquire(blocking=False):
            return SKIPPED
        try:
            return self.damage(node, "truncated spool", lambda: node.truncate_spool(random_))
        finally:
            self.fleet.membership.release()

    def damage(self, node, cause, action):
        """Change the disk of a host whose mail is all on others, too: a second fault may lose it.
        Other faults go on, but the next disk is damaged only after new copies were made."""
        # The others must decide without this host. One that was just resumed has no vote yet.
        if not wait_for(self.fleet.has_voters, READY_S):
            return SKIPPED
        with contextlib.ExitStack() as stack:
            with self.fleet.requiring_copies(node) as is_required:
                if not is_required or not wait_for(lambda: self.fleet.is_redundant(node), 30):
                    return SKIPPED
                stack.enter_context(node.busy)
                if node.is_full or not node.is_running():
                    return SKIPPED
                self.record.log(f"{cause} {node.name}")
                node.kill(cause, None)
            # The setting was restored without this host, so the others have all changes that it
            # confirmed. No Raft keeps one that a majority has forgotten or missed.
            action()
            self.record.damaged_disks.append((node.name, time.time()))
            node.start()
        wait_for(lambda: all(map(self.fleet.is_redundant, self.fleet.nodes)), 30)

    def upgrade(self, random_):
        """Restart one host after the other, as the guide does."""
        for node in random_.sample(self.mortal(), len(self.mortal())):
            if not wait_for(lambda: self.fleet.check_stop(node)["ok"], 20):
                return SKIPPED
            is_skipped = self.each([node], "upgrade", lambda node: node.terminate(0)) is SKIPPED
            if is_skipped or not wait_for(node.is_ready, READY_S):
                return SKIPPED

    def mood(self, random_):
        """A customer's server misbehaves."""
        domain = random_.choice([*DOMAINS, *DOMAINS, STRICT])
        mode = random_.choice(CustomerServers.MODES)
        if domain == STRICT:
            mode = random_.choice(["down", "silent", "slow"])
        with self.server_in_mode(domain, mode):
            time.sleep(random_.uniform(3, 20))

    @contextlib.contextmanager
    def server_in_mode(self, domain, mode):
        self.record.log(f"server of {domain}: {mode}")
        self.chaos.servers.set_mode(domain, mode)
        yield
        self.chaos.servers.set_mode(domain, "normal")

    # What operators do to hosts.

    def host(self, random_, verb, node, **more):
        call = {"call": "host", "verb": verb, "name": node.name, **more}
        return self.fleet.change(random_, call)

    def drain(self, random_):
        """Drain a host, of many two at a time, and resume it at any moment."""
        if not self.fleet.membership.acquire(blocking=False):
            return SKIPPED
        try:
            drained = []
            for node in self.pick(random_, 1 if len(self.fleet.nodes) < 4 else 2, self.fleet.nodes):
                is_done, answer = self.host(random_, "drain", node, deadline=None)
                self.record.log(f"drain {node.name}: {is_done or answer['error']}")
                drained += [node] if is_done else []
            if not drained:
                return SKIPPED
            time.sleep(random_.choice([0.5, 3, 8, 20, 40]) * random_.random())
            for node in drained:
                self.resume(random_, node)
        finally:
            self.fleet.membership.release()

    def drain_fully(self, random_):
        """Drain a host until it is retired, and resume it."""
        if not self.fleet.membership.acquire(blocking=False):
            return SKIPPED
        try:
            node = self.pick(random_, among=self.fleet.nodes)[0]
            return self.resume(random_, node) if self.retire(random_, node) else SKIPPED
        finally:
            self.fleet.membership.release()

    def retire(self, random_, node):
        """Whether a drain has emptied the host. If not, it stays in service."""
        is_done, answer = self.host(random_, "drain", node, deadline=None)
        self.record.log(f"retire {node.name}: {is_done or answer['error']}")
        if not is_done:
            return False
        if not wait_for(lambda: self.fleet.host_state(node) == "retired", 90, every=0.5):
            self.resume(random_, node)
            return False
        with contextlib.suppress(NoAnswer):
            if left := node.queue():
                self.record.violation("a retired host has mail", f"{node.name}: {left[:3]}")
        return True

    def resume(self, random_, node):
        """This is refused while the host is down, so it may take a while."""
        before = self.fleet.host_state(node)
        if not wait_for(lambda: self.host(random_, "resume", node)[0], 120, every=0.5):
            answer = self.host(random_, "resume", node)
            self.record.violation("a host cannot be resumed", f"{node.name}: {answer}")
        self.record.log(f"resume {node.name}, which was {before}")

    def replace(self, random_):
        """Drain and remove a host, and let it join again with an empty disk."""
        if not self.fleet.membership.acquire(blocking=False):
            return SKIPPED
        try:
            node = self.pick(random_)[0]
            if not self.retire(random_, node):
                return SKIPPED
            wait_for(lambda: not node.is_full, READY_S)
            with node.busy:
                self.fleet.remove(random_, node, force=False)
                self.record.count("hosts replaced")
                self.wait_removed(node)
                shutil.rmtree(os.path.join(node.disk, "data"))
                self.fleet.join_again(node)
        finally:
            self.fleet.membership.release()

    def lose_and_find(self, random_):
        """Give up a host for lost; then its disk is found, and its queue is delivered."""
        if not self.fleet.membership.acquire(blocking=False):
            return SKIPPED
        try:
            node = self.pick(random_)[0]
            # Without a majority of the voters, the fleet could not give it up.
            if not wait_for(self.fleet.has_voters, READY_S):
                return SKIPPED
            wait_for(lambda: not node.is_full, READY_S)
            with node.busy:
                if node.is_full:
                    return SKIPPED
                node.kill("lost", None)
                is_retired = wait_for(lambda: self.host(random_, "retire", node, force=True)[0],
                                      60, every=0.5)
                # A partitioned host may not know of it yet.
                state = "retired" if is_retired else self.fleet.host_state(node)
                self.record.log(f"lost {node.name}: {state}")
                if state == "retired":
                    self.fleet.remove(random_, node, force=True)
                    self.record.count("hosts lost and found")
                    self.wait_removed(node)
                    self.fleet.join_again(node)
                else:
                    node.start()
                    self.resume(random_, node)
                    self.fleet.wait_ready(node)
                return None if state == "retired" else SKIPPED
        finally:
            self.fleet.membership.release()

    def wait_removed(self, node):
        """A removed host exits by itself, and prints what to do; if it was down, after its start."""
        if not node.is_running():
            node.start()
        has_exited = wait_for(lambda: not node.is_running(), READY_S)
        if not has_exited or "was removed from the fleet" not in node.last_output():
            self.record.violation("a removed host goes on", f"{node.name}: {node.last_output()}")
            node.kill("removed", None)
        node.expected_exit = "removed"

    def backup(self, random_):
        """A backup has at least what was acknowledged before it was requested."""
        with self.restoring:  # restored hosts share their ports
            return self.check_backup(random_)

    def check_backup(self, random_):
        operators = [worker for worker in self.chaos.workers if isinstance(worker, Operator)]
        before = {id_ for operator in operators for id_ in list(operator.customers)}
        folder = os.path.join(self.chaos.folder, f"restored{random_.getrandbits(40)}")

        def written():
            path = f"{folder}.{random_.getrandbits(40)}"
            call = {"call": "cluster_backup", "path": path}
            return path if random_.choice(self.fleet.nodes).call(call)[0] == 200 else None
        path = wait_for(written, READY_S, every=0.5)
        if not path:
            return SKIPPED
        removed = before - {id_ for operator in operators for id_ in list(operator.customers)}
        restored = Node(9, folder, self.record, calm=True, has_own_clock=False)
        try:
            output_of(restored.run_offline("cluster", "restore", path))
            restored.start()
            if not wait_for(lambda: restored.call({"call": "cluster_activate"})[0] == 200, READY_S):
                raise RuntimeError(f"the restored fleet does not start: {restored.last_output()}")
            rows = restored.call({"call": "customer_list"})[1]
            missing = before - removed - {row["id"] for row in rows}
            self.record.log(f"backup restored with {len(rows)} customers")
            self.record.count("backups restored")
            if missing:
                self.record.violation("missing in a backup", str(sorted(missing)[:9]))
        finally:
            restored.kill("not needed any more", None)
            shutil.rmtree(folder, ignore_errors=True)
            os.remove(path)  # it contains keys
