"""Writes the data of a fleet that has relayed mail for four days.

    python3 tests/e2e freeze PROGRAM tests/data/releases/VERSION

`tests/upgrade/freeze` runs this for each release. It adds `fleet.tar.xz` to the folder, with:

    mx1, mx2, mx3    the data folders; a fourth host was lost, and they have taken over its mail
    export.toml      the replicated state
    mail/ID.eml      each queued, kept or quarantined message, as its server must receive it
    facts.json       those messages, the return paths, and the program's last answers to commands

tests/system/operations/releases/fleet.rs starts later programs on these files. Archives of earlier
releases never change, so that test must still read them after a change of this script.

Needs root and libfaketime (`tests/run tools` installs it), and runs in namespaces of its own.
"""
import argparse
import json
import pathlib
import shutil
import sys
import tempfile

from ..namespaces import enter_namespaces
from ..programs import Failure, Workspace, run
from .facts import collect_facts
from .history import History
from .hosts import Fleet
from .servers import LOOPBACK, start_name_server


def write_data(workspace, program):
    """Run the fleet, and return the names of the files to freeze."""
    start_name_server()
    fleet = Fleet(workspace, program, 4)
    history = History(workspace, fleet)
    history.play()
    facts = collect_facts(workspace, fleet, history)
    workspace.write("export.toml", fleet.nodes[0].must("export"))
    fleet.stop()
    # Rounded up, so that the clock of the test is not behind any stored time.
    facts["time"] = fleet.now() + 1
    workspace.write("facts.json", json.dumps(facts, indent=1) + "\n")
    return [*(host.name for host in fleet.nodes), "export.toml", "mail", "facts.json"]


def pack(workspace, names, archive):
    """Create the archive. Unlike tar, the mode `x` refuses to replace a file."""
    packed = workspace.folder / archive.name
    run("tar", "--create", "--xz", "--sparse", "--sort=name", "--numeric-owner", "--file", packed,
        "--directory", workspace.folder, *names)
    with open(archive, "xb") as file:
        file.write(packed.read_bytes())


def main():
    parser = argparse.ArgumentParser(
        "python3 tests/e2e freeze", description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=pathlib.Path, help="the mxfleet that writes the data")
    parser.add_argument("folder", type=pathlib.Path, help="the baseline of its release")
    options = parser.parse_args()
    archive = options.folder / "fleet.tar.xz"
    if archive.exists():
        sys.exit(f"{archive} exists, and a baseline is never overwritten")
    if not options.folder.is_dir() or not options.program.is_file():
        parser.error("the program and the folder must exist")
    enter_namespaces()
    scratch = pathlib.Path(tempfile.mkdtemp(prefix="mxfleet-freeze-"))
    workspace = Workspace(scratch / "fleet", f"nameserver {LOOPBACK}\n")
    try:
        pack(workspace, write_data(workspace, str(options.program.resolve())), archive)
    except Failure as failure:
        sys.exit(f"{failure}\nThe logs are in {workspace.folder}.")
    shutil.rmtree(scratch)
    workspace.log(f"{archive} has {archive.stat().st_size} bytes")
