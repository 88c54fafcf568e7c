"""What each of three hosts needs. `ops/docs/sizing.md` explains the assumptions."""
import math
import statistics

ATTEMPTS_PER_DAY = 100_000, 1_000_000, 100_000_000
HOSTS = 3
MAIL_SHARE, MESSAGE_BYTES = 0.05, 115 * 1024
# The peak is this many times the average. Two hosts must carry it, and be busy this much.
PEAK, BUSY = 3, 0.7
# The mail of this many days is queued: that of a tenth of the customers for one day.
QUEUED_DAYS = 0.1
# The text of delivered mail may stay on the disk for this time.
DELIVERED_SECONDS = 3600
# The default of `trace.retention`, and the same for the delivery log.
KEPT_DAYS = 30
# Memory for the system, the sessions and the caches.
BASE_BYTES = 1 << 30
# The junk of five days is for this share of different addresses, which every host remembers.
BLACKLIST_DAYS, DISTINCT_SHARE = 5, 0.1
# Memory for an address, and for a queued message with its copy, from the benches `fleet` and `spool`.
ADDRESS_BYTES, QUEUED_BYTES = 76, 350
# By default, the queue of one customer may use a fifth of the free disk, and the trace a tenth.
QUEUE_ROOM, TRACE_ROOM = 5, 10
GIB = 1 << 30
# The default of `kept_bytes_max`, for a host's own mail and for the copies of another one's.
KEPT_BYTES = 2 * (512 << 20)


def median_cpu(figures, server):
    trials = figures["cost"]["junk"][server]["rounds"]
    return statistics.median(trial["cpu_ms"] for trial in trials) / 1000


def needs(figures, attempts):
    peak = attempts / 86_400 * PEAK
    rsa = median_cpu(figures, "fleet")
    p256 = rsa - median_cpu(figures, "mxfleet") + median_cpu(figures, "P-256")
    queued = attempts * MAIL_SHARE * QUEUED_DAYS / HOSTS
    addresses = attempts * (1 - MAIL_SHARE) * BLACKLIST_DAYS * DISTINCT_SHARE
    trace, log = (attempts / HOSTS * KEPT_DAYS * figures["disk"][part] for part in ("trace", "log"))
    queue = 2 * queued * MESSAGE_BYTES
    delivered = 2 * peak * DELIVERED_SECONDS * MAIL_SHARE * MESSAGE_BYTES / HOSTS
    return {"Attempts per second at the peak": peak,
            "Cores with an RSA-2048 certificate": peak * rsa / (HOSTS - 1) / BUSY,
            "Cores with a P-256 certificate": peak * p256 / (HOSTS - 1) / BUSY,
            "Memory, GiB": (BASE_BYTES + addresses * ADDRESS_BYTES + queued * QUEUED_BYTES) / GIB,
            "Queued mail and copies, GiB": queue / GIB,
            "Kept mail and copies, GiB": KEPT_BYTES / GIB,
            "Trace, GiB": trace / GIB,
            "Delivery log, uncompressed, GiB": log / GIB,
            "Disk for data and logs, GiB": max(trace + log + delivered + KEPT_BYTES + QUEUE_ROOM * queue,
                                               TRACE_ROOM * trace) / GIB}


def rows(figures):
    columns = [needs(figures, attempts) for attempts in ATTEMPTS_PER_DAY]
    return [("Attempts a day", *(f"{attempts:,}" for attempts in ATTEMPTS_PER_DAY)),
            *((what, *(f"{math.ceil(column[what]):,}" for column in columns))
              for what in columns[0])]
