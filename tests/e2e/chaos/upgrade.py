"""An upgrade under load to another program, back, and up again."""
import collections
import glob
import hashlib
import os
import pathlib
import shutil
import subprocess
import urllib.request

from ..programs import BINARY, wait_for
from .clients import Sender, Worker
from .fleet import READY_S
from .node import METRICS_PORT, SKIPPED, Node
from .operators import QueueOperator
from .servers import DOMAINS

# Mail for this domain fails during the upgrade, and is kept.
KEPT = "kept.test"
# The recipients of this domain are replaced until the Raft log needs a snapshot.
FILLER = "filler.test"
CLOSED_ROUTE = "127.0.0.1:1"
SEGMENT_HEADER_BYTES = 4096
EXIT_CONFIG = 78
# What `check_logs` relies on.
DIFFERS = "the state of a host differs from the others"


def kept_copies(node):
    with urllib.request.urlopen(f"http://127.0.0.1:{METRICS_PORT + node.number}/metrics", timeout=5) as page:
        return float(page.read().split(b"\nmxfleet_spool_kept_copies ")[1].split()[0])


class Failed(Exception):
    """A guarantee is violated, and the upgrade cannot go on."""


def require(condition, kind, text):
    if not condition:
        raise Failed(kind, str(text))


def fingerprint(folder, without=None):
    files = (path for path in pathlib.Path(folder).rglob("*") if path.is_file())
    return {path: hashlib.sha256(path.read_bytes()).hexdigest()
            for path in files if without not in path.parts}


def is_from_opening(path):
    """The spool is opened before Raft catches up: it indexes its last segment, and begins one."""
    is_empty = len(path.read_bytes().rstrip(b"\0")) <= SEGMENT_HEADER_BYTES
    return path.suffix == ".idx" or (path.suffix == ".seg" and is_empty)


class Upgrader(Worker):
    """Follows the guide. Two customers' servers are down meanwhile, so each program finds queued
    mail and copies that the other has written."""

    # The commands that work only after the upgrade is finalized.
    features = []

    def __init__(self, run, random_, faults):
        super().__init__(run, random_)
        self.old, self.new, self.faults = BINARY, run.options.upgrade_to, faults
        self.nodes = self.fleet.nodes
        self.new_version = subprocess.check_output([self.new, "--version"], text=True).split()[1]
        self.kept = []
        # No delivery is interrupted, so that only the upgrade can be the cause of a duplicate.
        for domain in DOMAINS[:2]:
            self.chaos.servers.set_mode(domain, "down")

    def step(self):
        self.stopping.set()
        try:
            for program in (self.old, self.new):
                require(DIFFERS.encode() in pathlib.Path(program).read_bytes(), "a check is outdated", DIFFERS)
            # Notifications about the outage would wait forever, since there is no DNS.
            self.must(self.nodes[0], "settings", "set", "service.notifications", "off")
            for name in (KEPT, FILLER):
                self.must(self.nodes[0], "domain", "add", name, "--customer", "acme", "--route", CLOSED_ROUTE)
            self.open_notice(self.nodes[0])
            # Kept mail has no copy until the upgrade is finalized, so it would be lost with a spool.
            loses_spools = self.chaos.options.lose_spools
            for program in (self.new, self.old):
                if not loses_spools:
                    self.keep_mail()
                self.roll(program)
                if program == self.new:
                    self.await_snapshots()
            self.roll(self.new, loses_spools)
            node = self.random.choice(self.nodes)
            self.restart(node, self.new, lambda: self.copy(node, "data", "before"))
            # The following steps need certain messages, which this operator might delete.
            next(one for one in self.chaos.workers if isinstance(one, QueueOperator)).finish()
            self.finalize()
            self.use_features()
            self.deliver_kept_mail()
            self.refuse_old_program(node)
            self.check_logs()
        except Failed as failure:
            self.record.violation(*failure.args)
            self.fleet.is_lost.set()

    def roll(self, program, loses_spools=False):
        for node in self.random.sample(self.nodes, len(self.nodes)):
            self.restart(node, program)
            self.check_unfinished()
            if loses_spools and any(other.program != program for other in self.nodes):
                # Its mail is now only in the copies that the other program keeps, and the reverse.
                spool = os.path.join(node.disk, "data", "spool")
                result = self.faults.damage(node, "lost spool", lambda: shutil.rmtree(spool))
                require(result is not SKIPPED, "the mail of a host gets no copies", node.name)

    def restart(self, node, program, meanwhile=lambda: None):
        is_safe = wait_for(lambda: self.fleet.check_stop(node)["ok"], READY_S)
        require(is_safe, "a host cannot be stopped", self.fleet.check_stop(node))
        self.record.log(f"{node.name} gets the {'new' if program == self.new else 'old'} program")
        with node.busy:
            node.terminate(0)
            meanwhile()
            node.program, node.start_at = program, None
            node.start()
        require(wait_for(node.is_ready, READY_S), "a node does not start", node.last_output())
        version = node.run("--version").stdout.split()[1]

        def is_known():
            rows = [row for _, status in self.fleet.statuses() for row in status["members"]]
            known = [(row["version"], row["state"]) for row in rows if row["name"] == node.name]
            return known == [(version, "up")] * len(self.nodes)
        if not wait_for(is_known, READY_S):
            self.log_views()
            raise Failed("a new version stays unknown", node.name)

    def log_views(self):
        """What each host knows of the others. Often only the report of a run is kept."""
        statuses = dict(self.fleet.statuses())
        for node in self.nodes:
            threads = "".join(node.thread_states()) if node.is_running() else "none"
            self.record.log(f"{node.name}: {statuses.get(node, 'no status')}; threads: {threads}")
            self.record.log(f"{node.name}: {node.last_output()}")

    def check_unfinished(self):
        """Nothing new is possible through any host, and all hosts stay equal."""
        accepted = [(node.name, words) for node in self.nodes for words in self.features
                    if node.run(*words).returncode == 0]
        self.open_notice(self.random.choice(self.nodes))
        self.compare_states()
        require(not accepted, "a new feature is accepted too early", accepted)
        old = [node for node in self.nodes if node.program == self.old]
        if len(old) < len(self.nodes):
            status = self.nodes[0].run("cluster", "status").stdout
            require("is unfinished" in status, "an unfinished upgrade is not shown", status)
        if 0 < len(old) < len(self.nodes):
            done = self.random.choice(self.nodes).run("cluster", "finalize")
            require(done.returncode and old[0].name in done.stderr, "finalized too early", done)

    def open_notice(self, node):
        """The program of next.patch gives a notice one more field, once the fleet allows that."""
        self.must(node, "notice", "open", "--title", "Upgrade", "--text", "Mail is not affected.")

    def must(self, node, *words):
        """The output of a command. It is repeated, since a leader may just have been lost."""
        def attempt():
            done = node.run(*words)
            return done.returncode == 0 and done
        if not (done := wait_for(attempt, READY_S, every=0.5)):
            raise Failed("a command fails", f"{node.name}: {node.run(*words)}")
        return done.stdout

    def compare_states(self):
        """Compare at one log index. The logs show a difference that the leader has replaced."""
        workers = [*self.chaos.workers, *self.chaos.senders]
        for worker in workers:
            worker.is_paused = True
        seen = collections.defaultdict(dict)

        def at_one_index():
            for node, status in self.fleet.statuses():
                seen[status["applied_index"]][node.name] = status["state_digest"]
            return next((all_ for all_ in seen.values() if len(all_) == len(self.nodes)), None)
        digests = wait_for(at_one_index, READY_S, every=0.02)
        for worker in workers:
            worker.is_paused = False
        require(digests, "states cannot be compared", dict(seen))
        require(len(set(digests.values())) == 1, "states differ", digests)
        self.check_logs()
        self.record.count("steps of the upgrade with equal digests")

    def await_snapshots(self):
        """Wait for a new snapshot on each host, which its next program has to read."""
        def snapshots():
            return [glob.glob(f"{node.disk}/data/cluster/snapshots/*.snap") for node in self.nodes]

        def are_written():
            # The other workers fill the log only by chance, and slowly on a busy machine.
            if not self.chaos.options.next:
                entries = [f"{self.random.getrandbits(240):x}" for _ in range(5000)]
                call = {"call": "domain_recipients", "name": FILLER, "entries": entries, "force": True}
                self.nodes[0].call(call)
            return all(old != new for old, new in zip(before, snapshots()))
        before = snapshots()
        require(wait_for(are_written, 5 * READY_S), "no snapshot is written", snapshots())

    def finalize(self):
        self.must(self.random.choice(self.nodes), "cluster", "finalize")
        is_over = lambda: [status["upgrade"] for _, status in self.fleet.statuses()] == [None] * 3
        require(wait_for(is_over, READY_S), "the upgrade stays unfinished", "")

    def send(self, message, recipients):
        sender = Sender(self.chaos, self.random, message, 1)
        require(sender.send(message, recipients, 1000), "a message is not accepted", message)
        sender.disconnect()

    def keep_mail(self):
        """Let some messages fail on each host. They must survive each change of the program."""
        while not all(node.queue(KEPT) for node in self.nodes):
            self.kept.append(f"kept{len(self.kept)}")
            self.send(self.kept[-1], [f"user@{KEPT}"])

        def has_failed():
            self.must(self.nodes[0], "queue", "bounce", "--yes", "--domain", KEPT)
            return not any(node.queue(KEPT) for node in self.nodes)
        require(wait_for(has_failed, READY_S), "mail does not fail", self.kept)

    def deliver_kept_mail(self):
        """The final comparison of the mail finds out whether each message has arrived once."""
        kept = [name for name in self.kept if name not in self.record.removed]
        has_copies = lambda: sum(map(kept_copies, self.nodes)) >= len(kept)
        require(wait_for(has_copies, READY_S), "kept mail gets no copy", kept)
        route = self.chaos.servers.route(DOMAINS[-1])
        self.must(self.nodes[0], "domain", "set", KEPT, "--route", route)
        self.must(self.nodes[0], "queue", "retry", "--failed", "--domain", KEPT)

        def missing():
            return set(kept) - {event["m"] for event in self.chaos.servers.read()}
        require(wait_for(lambda: not missing(), READY_S), "kept mail is not delivered", missing())
        self.record.counts["kept messages delivered"] = len(kept)

    def use_features(self):
        """Each host writes a snapshot in the new cluster version, and starts from it."""
        self.await_snapshots()
        for node in self.nodes:
            self.restart(node, self.new)
        self.compare_states()

    @staticmethod
    def copy(node, source, target):
        subprocess.run(["cp", "-a", f"{node.disk}/{source}", f"{node.home}/{target}"], check=True)

    def refuse_old_program(self, node):
        """For a data folder, for the fleet, for a backup, and for a host that joins."""
        def check(done, what, is_unchanged=True):
            is_refused = done.returncode and f"install mxfleet {self.new_version}" in done.stderr
            require(is_refused, f"an old program is not refused for {what}", done)
            require(is_unchanged, f"an old program has changed {what}", done)
            self.record.log(done.stderr.splitlines()[-1])

        def while_stopped():
            data, node.program = f"{node.disk}/data", self.old
            before, done = fingerprint(data), node.run_offline("run")
            check(done, "a data folder", fingerprint(data) == before)
            require(done.returncode == EXIT_CONFIG, "systemd would restart an old program", done)
            done = node.run_offline("cluster", "recover", "--yes")
            check(done, "a recovery", fingerprint(data) == before)
            # The disk from before the upgrade was finalized. Only Raft's files may follow the fleet.
            subprocess.run(["mount", "--bind", f"{node.home}/before", data], check=True)
            # Compaction would move records of this disk while the program waits for the fleet's state.
            # Peers would store copies on it meanwhile, unless it is full.
            config = pathlib.Path(node.config)
            usual = config.read_text()
            limits = '[limits]\ncompact_live_percent = 0\ndisk_reserve_bytes = "1000000GiB"\n'
            config.write_text(usual.replace('disk_reserve_bytes = "4MiB"\n', "").replace("[limits]\n", limits))
            before, done = fingerprint(data, "cluster"), node.run_offline("run")
            config.write_text(usual)
            check(done, "the fleet")
            changed = {path for path, _ in before.items() ^ fingerprint(data, "cluster").items()}
            changed = [path for path in changed if path in before or not is_from_opening(path)]
            require(not changed, "an old program has changed files", changed)
            subprocess.run(["umount", data], check=True)
        self.restart(node, self.new, while_stopped)
        stranger = Node(9, self.chaos.folder, self.record, calm=True, has_own_clock=False)
        backup = os.path.join(self.chaos.folder, "backup")
        self.must(node, "cluster", "backup", backup)
        check(stranger.run_offline("cluster", "restore", backup), "a backup", not fingerprint(stranger.disk))
        token = self.must(node, "cluster", "token", stranger.name)
        check(stranger.run_offline("cluster", "join", "--peer", node.cluster, stdin=token), "a join")

    def check_logs(self):
        """The leader replaces a state that differs, which would hide it from a comparison."""
        for node in self.nodes:
            for line in pathlib.Path(node.home, "node.log").read_text(errors="replace").splitlines():
                require("differs from" not in line, "states differ", f"{node.name}: {line}")
