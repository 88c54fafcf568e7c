"""Throughput of receiving and delivering mail over TLS."""
import json
import sys
from types import SimpleNamespace

from processes import TICK, stat
from servers import SINK
from table import alternate, rows
from traffic import load, measure, refuse, sink, source, tls_sink


def single(server, count, **options):
    """Send each message over a new connection."""
    with sink(count) as receiver:
        return measure(server, lambda: load(
            "single", server, to="user@acme.test", count=count, **options), receiver)


def discard(certificate, count, **options):
    """The same with a server that checks, stores and delivers nothing. It has the same libraries
    as mxfleet, so it shows what TCP and TLS cost on this machine."""
    with tls_sink(0, certificate) as process:
        server = SimpleNamespace(port=SINK, cpu=lambda: stat(process.pid)[1] / TICK)
        return measure(server, lambda: load(
            "single", server, to="user@acme.test", count=count, **options))


def deliver(server, count, has_tls):
    """Relay messages that arrive without TLS to a customer's server that may offer STARTTLS."""
    with tls_sink(count, server.certificate if has_tls else None) as receiver:
        figures = measure(server, lambda: source(server, count, to="user@tls.test"), receiver)
        received = json.load(receiver.stdout)
    if received["tls_messages"] != (received["messages"] if has_tls else 0):
        sys.exit(f"bench: {server.name} delivered some messages in the wrong way: {received}")
    return figures | received


def bench_tls(servers, rounds):
    counts = {"mxfleet": 10_000, "Postfix": 2_000}
    for what, options in {
        "no TLS": {},
        "new TLS sessions": {"tls": "new"},
        "resumed TLS sessions": {"tls": "resumed"},
        "new TLS sessions with X25519MLKEM768": {"tls": "new", "groups": "hybrid"},
        "new TLS sessions, the client prefers P-384": {"tls": "new", "groups": "p384"},
    }.items():
        chosen = ["mxfleet"] if options.get("groups") == "hybrid" else counts

        def accept(name):
            if name == "discard":
                return discard(servers["mxfleet"].certificate, counts["mxfleet"], **options)
            return single(servers[name], counts[name], **options)
        results = alternate(rounds, ["discard", *chosen], accept)
        lower_bound = {"mxfleet": results.pop("discard")}
        rows(f"4 KiB, one connection each: {what}", results, rate="/s", cpu_ms="CPU ms")
        rows("the same with a server that discards mail", lower_bound, cpu_ms="CPU ms")
    results = alternate(rounds, counts, lambda name: refuse(servers[name], tls="new"))
    rows("rejected recipients, one connection each: new TLS sessions", results,
         rate="/s", cpu_ms="CPU ms")
    for what, has_tls in (("without TLS", False), ("over TLS", True)):
        results = alternate(
            rounds, counts, lambda name: deliver(servers[name], counts[name], has_tls))
        rows(f"4 KiB end to end, delivered {what}", results, rate="/s", cpu_ms="CPU ms")
