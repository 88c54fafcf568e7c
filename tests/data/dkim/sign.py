#!/usr/bin/python3
"""Signs the message in signatures.json with dkimpy, for src/base/authentication/tests.rs.

Each key of "signatures" is a domain and the options of dkimpy. To add a signature, add its key with
an empty value, and run this script. It needs the Debian packages python3-dkim and python3-nacl.
"""
import base64
import json
import pathlib
import time

import dkim

FILE = pathlib.Path(__file__).with_name("signatures.json")
KEY = base64.b64encode(bytes([7] * 32))  # the seed of an Ed25519 key
time.time = lambda: 1764000001  # the date of the message, so that each run gives the same result


def sign(message, domain, more=(), selector=b"s", **options):
    """The field DKIM-Signature. `more` has tags that dkimpy would not add."""

    class Signer(dkim.DKIM):
        def gen_header(self, tags, *others, **named):
            return super().gen_header([*tags[:-1], *more, tags[-1]], *others, **named)

    signer = Signer(message.encode(), signature_algorithm=b"ed25519-sha256")
    signer.should_not_sign = set()
    return signer.sign(selector, domain.encode(), KEY, **options).decode()


samples = json.loads(FILE.read_text())
for name in samples["signatures"]:
    domain, options = name.split(" ", 1)
    samples["signatures"][name] = sign(samples["message"], domain, **eval(f"dict({options})"))
FILE.write_text(json.dumps(samples, indent=2) + "\n")
