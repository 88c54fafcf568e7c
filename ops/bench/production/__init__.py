"""The benchmark with real traffic. `RESULTS.md` describes the method."""
import os
import sys
from pathlib import Path


def start(rounds, into):
    """Replace this process by the benchmark, in namespaces of its own. There it has a network with
    only a loopback interface, and all its processes end with it."""
    os.environ["PYTHONPATH"] = str(Path(__file__).parents[1])
    os.execvp("unshare", ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child",
                          "--mount-proc", sys.executable, "-B", "-m", "production.main",
                          str(rounds), str(into.resolve())])
