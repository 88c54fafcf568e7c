"""The upgrade to the program of `tests/upgrade/next.patch`, which uses all that the patch adds."""
import json

from ..programs import wait_for
from .fleet import READY_S
from .servers import DOMAINS
from .upgrade import CLOSED_ROUTE, Upgrader, require

# Mail for this domain waits, so that its recipients can be looked at.
WAITING = "waiting.test"
NEW_OPTION = ("queue", "list", "--helo", "sender.test")


class NextUpgrader(Upgrader):
    """Compares what each addition shows just before and after the upgrade is finalized."""

    features = (
        ("settings", "set", "site.motto", "onward"),
        ("settings", "set", "filter.timeout", "10m"),
        ("notice", "pin", "1"),
        ("notice", "greet"),
        ("notice", "label", DOMAINS[0], "new"),
        NEW_OPTION,
    )

    def ask(self, node, *words):
        return json.loads(self.must(node, "--output", "json", *words))

    def finalize(self):
        node = self.nodes[0]
        self.must(node, "domain", "add", WAITING, "--customer", "acme", "--route", CLOSED_ROUTE)
        self.leave_data("before")
        self.refuse_new_option(node)
        self.expect(node, {
            "outcomes": {"before": "removed"}, "trace": {"before": None},
            "dated rules": {"before.test": False}, "default": "1h", "has bytes": False,
        })
        super().finalize()

    def refuse_new_option(self, node):
        """An old host would ignore the option, and delete more than it was asked to."""
        for words in (NEW_OPTION, ("queue", "delete", "--yes", "--domain", WAITING, "--helo", "x")):
            done = node.run(*words)
            is_refused = done.returncode and "`mxfleet cluster finalize`" in done.stderr
            require(is_refused, "a new option is not refused with the reason", done)

    def use_features(self):
        for words in self.features:
            self.must(self.random.choice(self.nodes), *words)
        self.open_notice(self.nodes[0])
        self.leave_data("after")
        super().use_features()
        for node in self.nodes:
            self.expect(node, {
                "outcomes": {"before": "removed", "after": "withdrawn"},
                "trace": {"before": None, "after": len(self.nodes)},
                "dated rules": {"before.test": True, "after.test": True},
                "default": "2h", "has bytes": True,
            })
            motto = self.ask(node, "settings", "get", "site.motto")["value"]
            newest, *_, oldest = self.ask(node, "notice", "list")
            found = motto, newest["hosts"], oldest.get("hosts"), oldest["pinned"]
            require(found == ("onward", len(self.nodes), None, True), "a new value is lost", found)
            found = [len(self.ask(node, "queue", "list", "--domain", WAITING, "--helo", helo))
                     for helo in ("sender.test", "other.test")]
            require(found == [2, 0], "a new option has no effect", found)
        self.must(self.nodes[0], "queue", "delete", "--yes", "--domain", WAITING)

    def leave_data(self, name):
        """Add a rule, and a queued message of which one recipient is deleted."""
        self.must(self.nodes[0], "sender", "block", f"{name}.test")
        self.send(name, [f"{name}@{WAITING}", f"other@{WAITING}"])
        self.record.removed.add(name)

        def is_deleted():
            self.must(self.nodes[0], "queue", "delete", "--yes", "--to", f"{name}@{WAITING}")
            return not self.ask(self.nodes[0], "queue", "list", "--to", f"{name}@{WAITING}")
        require(wait_for(is_deleted, READY_S), "a recipient is not deleted", name)

    def expect(self, node, expected):
        """The trace and the statistics are written a moment later."""
        is_shown = wait_for(lambda: self.shown_by(node) == expected, READY_S, every=0.5)
        require(is_shown, "an addition shows a wrong value", self.shown_by(node))

    def shown_by(self, node):
        queued = {row["mail_from"].partition("@")[0]: row["id"]
                  for row in self.ask(node, "queue", "list", "--domain", WAITING)}
        return {
            "outcomes": {name: self.ask(node, "queue", "show", id_)["recipients"][0]["state"]
                         for name, id_ in queued.items()},
            "trace": {name: self.ask(node, "trace", id_)["histories"][0]["history"]["hosts"]
                      for name, id_ in queued.items()},
            "dated rules": {row["pattern"]: bool(row["date"])
                            for row in self.ask(node, "sender", "list")},
            "default": self.ask(node, "settings", "get", "blacklist.unfreeze_after")["value"],
            "has bytes": any(row["bytes"] for row in self.ask(node, "stats")["rows"]),
        }
