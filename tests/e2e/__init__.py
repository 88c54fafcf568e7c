"""End-to-end tests that run whole fleets in namespaces of their own.

    python3 tests/e2e chaos      random faults under load, the soak test, and upgrades
    python3 tests/e2e freeze     writes the data of a fleet, which later versions must read
    python3 tests/e2e replace    replaces every host, with Postfix, Knot, Unbound and Pebble
    python3 tests/e2e tour       uses every page in Chromium

Each takes `--help`. The modules beside this file are the fleet, the mail server and the browser
that they share.
"""
