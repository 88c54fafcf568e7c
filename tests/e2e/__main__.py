"""Runs the test that the first argument names."""
import importlib
import os
import sys

sys.dont_write_bytecode = True  # nothing is left in the source tree
# Python has put this folder into the path, but it is to be imported as a package.
sys.path[0] = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

if len(sys.argv) < 2 or sys.argv[1] not in ("chaos", "freeze", "replace", "tour"):
    sys.exit(importlib.import_module("e2e").__doc__.strip())
sys.exit(importlib.import_module(f"e2e.{sys.argv.pop(1)}").main())
