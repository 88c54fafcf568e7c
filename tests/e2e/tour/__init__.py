"""Uses the console and the site in Chromium as people do, and inspects every kind of page.

    python3 tests/e2e tour
    python3 tests/e2e tour --pictures DIR     also save screenshots, to look at them
    python3 tests/e2e tour --readme           only make the screenshots of README.md again

A fleet of three hosts is visited while it is empty, then with 2,000 domains, some days of mail and
incidents, and then with a host that is down. The days pass under libfaketime.

The exit code is 0 if people reach their goals (flows.py), the graphs show what the test's senders
and servers have counted (graphs.py), and no page has a fault in any theme or width (inspection.py).

Needs root and `tests/run tools release`. Everything runs in namespaces of its own; only the logs in
--dir remain. MXFLEET is the binary to test, by default the release build.
"""
import argparse
import os
import pathlib
import tempfile

from ..namespaces import enter_namespaces
from ..programs import Failure
from . import readme
from .lab import Lab
from .stages import Tour
from .world import HISTORY


def main():
    parser = argparse.ArgumentParser(prog="tests/e2e tour", description=__doc__.partition("\n")[0])
    parser.add_argument("--pictures", type=pathlib.Path, metavar="DIR",
                        help="save a screenshot of each page in each theme and width")
    parser.add_argument("--only", default="", metavar="REGEX",
                        help="inspect only the pages whose names match, such as full-console")
    parser.add_argument("--readme", action="store_true", help="make the screenshots of README.md")
    parser.add_argument("--dir", help="a new folder for the hosts and logs")
    options = parser.parse_args()
    enter_namespaces()
    folder = options.dir or os.path.join(tempfile.mkdtemp(prefix="mxfleet-tour-"), "lab")
    try:
        if options.readme:
            readme.make(os.path.abspath(folder))
            return 0
        if options.pictures:
            options.pictures.mkdir(parents=True, exist_ok=True)
        tour = Tour(Lab(os.path.abspath(folder), HISTORY[0]), options.pictures, options.only)
        return 0 if tour.go() else 1
    except Failure as failure:
        print(f"FAILED: {failure}\nsee {folder}")
        return 1
