"""Writes the figures into the pages on performance and sizing, between their marks, and draws the graphs.

To change the form without measuring again, run this in `ops/bench`:

    python3 -B -m production.report FOLDER
"""
import json
import math
import re
import statistics
import subprocess
import sys
from pathlib import Path

from . import incidents, sizing
from .floods import IN_TIME, MULTIPLES
from .rates import LIMIT, SIMULATED

OPS, PAGES, FIGURES = Path(__file__).parents[2], ("docs/performance.md", "docs/sizing.md"), "bench/figures.json"
RELAYS, FLEETS = ("mxfleet", "Postfix"), ("fleet", "three Postfix")
COSTS = {"fleet": "mxfleet with copies", "earlier": "The earlier build", "three Postfix": "Postfix"}
TRAFFIC = {"junk": "95% junk", "no_junk": "No junk"}
FLOODS = {"connections": "A flood of connections", "guesses": "A dictionary attack"}
SENDERS = {"mail": "known senders", "first_time": "first-time senders"}


def number(value):
    """Three significant digits for large values, and two for small ones."""
    if value == math.inf:
        return "fails"
    digits = 0 if value >= 10 or value == 0 else 1 - math.floor(math.log10(value))
    return f"{value:,.{digits}f}"


def spread(values):
    """The median, with the lowest and the highest value."""
    values = sorted(values)
    low, high = number(values[0]), number(values[-1])
    return number(statistics.median(values)) + ("" if low == high else f" ({low} to {high})")


def each(trials, *keys, scale=1):
    """One figure of each trial."""
    for key in keys:
        trials = [trial[key] for trial in trials]
    return [value * scale for value in trials]


def ratio(dividends, divisors):
    """Of the figures of the same round."""
    return spread(one / other for one, other in zip(dividends, divisors))


def table(*rows):
    lines = ["| " + " | ".join(row) + " |" for row in rows]
    return "\n".join([lines[0], "|" + " --- |" * len(rows[0]), *lines[1:]])


def run(figures):
    machine = figures["machine"]
    return (f"Measured on {machine['date']}, in one run of {figures['minutes']:.0f} minutes with "
            f"{figures['rounds']} rounds: {machine['cores']} cores of\n{machine['processor']}, "
            f"and Postfix {machine['postfix']}.")


def highest_rates(figures, relays, *titles):
    rows = [titles]
    for traffic, name in TRAFFIC.items():
        ours, theirs = (figures[traffic][relay]["best"] for relay in relays)
        for key, what, order in (("rate", f"**{name}:** attempts per second", 1),
                                 ("cpu_ms", "CPU for each at that rate, ms", -1)):
            pair = each(ours, key), each(theirs, key)
            rows.append((what, *map(spread, pair), ratio(*pair[::order])))
    most = (max(each(figures["junk"][relay]["trials"], "mib")) for relay in relays)
    return table(*rows, ("**Memory** after an overload with junk, MiB", *map(number, most), ""))


def rates(figures):
    return highest_rates(figures, FLEETS, "Three hosts that share one core", "mxfleet with copies",
                         "Postfix", "Lead of mxfleet, times")


def one_host(figures):
    return highest_rates(figures, RELAYS, "One host on one core", *RELAYS, "Lead of mxfleet, times")


def cores(figures):
    return highest_rates(figures, ("all cores", "mxfleet"), "One host of mxfleet",
                         f"{figures['machine']['cores']} cores, shared with the senders",
                         "1 core of its own", "Gain, times")


def costs(figures):
    relays = [relay for relay in COSTS if relay in figures["cost"]["idle"]]
    rows = [("Three hosts together", *(COSTS[relay] for relay in relays))]
    for traffic in reversed(TRAFFIC):
        measured = [figures["cost"][traffic][relay] for relay in relays]
        trials = [one["rounds"] for one in measured]
        times = [each(one, "cpu_ms") for one in trials]
        rows.append((f"**{TRAFFIC[traffic]},** {trials[0][0]['rate']:.0f} attempts per second: "
                     "CPU for each, ms", *map(spread, times)))
        rows.append(("Times that of mxfleet", *(ratio(one, times[0]) for one in times)))
        for key, what in (("wakeups", "Wakeups"), ("kib", "KiB written")):
            rows.append((what, *(spread(each(one, key)) for one in trials)))
        for key, what in (("calls", "System calls"), ("syncs", "Syncs"), ("packets", "Packets")):
            rows.append((what, *map(number, each(measured, key))))
    idle = [figures["cost"]["idle"][relay] for relay in relays]
    for key, what in (("cpu_ms", "**Idle:** CPU per second, ms"), ("wakeups", "Wakeups per second"),
                      ("mib", "Memory, MiB")):
        rows.append((what, *map(number, each(idle, key))))
    return table(*rows)


def loaded(figures):
    fleets = [fleet for fleet in COSTS if fleet in figures["junk"]]
    rows = [("Three hosts together", *(COSTS[fleet] for fleet in fleets))]
    for traffic in reversed(TRAFFIC):
        measured = [figures[traffic][fleet] for fleet in fleets]
        trials = [one["rounds"] for one in measured]
        times = [each(one, "cpu_ms") for one in trials]
        rows.append((f"**{TRAFFIC[traffic]}:** the highest rate", *map(number, each(measured, "highest"))))
        rows.append((f"CPU for each of {trials[0][0]['rate']:.0f} attempts per second, ms",
                     *map(spread, times)))
        rows.append(("Times that of the last column, in all rounds",
                     *(f"{sum(one) / sum(times[-1]):.3f}" for one in times)))
        rows.append(("Attempts that were served", *(f"{min(each(one, 'served')):.1%}" for one in trials)))
        rows.append(("KiB written", *(spread(each(one, "kib")) for one in trials)))
    return table(*rows)


def floor(figures):
    rows = [("CPU for each attempt",
             *(title for name in TRAFFIC.values() for title in (f"{name}, ms", "Times the floor")))]
    for server, what in (("floor", "The floor"), ("fleet", "Three hosts with copies, together"),
                         ("mxfleet", "One host"), ("P-256", "One host with a P-256 certificate")):
        times = [[each(figures["cost"][traffic][one]["rounds"], "cpu_ms") for one in (server, "floor")]
                 for traffic in TRAFFIC]
        rows.append((what, *(cell for pair in times for cell in (spread(pair[0]), ratio(*pair)))))
    return table(*rows)


def stall(figures):
    ours, theirs = (figures["incidents"]["usual"][relay] for relay in RELAYS)

    def share(trials):
        return f"{sum(each(trials, 'stalls')) / sum(each(trials, 'junk', 'count')):.0%}"
    return (f"On a usual day, the first reply after the handshake took 35 ms or more in "
            f"{share(theirs)} of the\nsessions with Postfix, and in {share(ours)} with mxfleet.")


def days(figures):
    rows = [("Good mail", "Relay", "Median, s", "Slowest, s", "Times that of a usual day",
             "Not accepted", "No result")]
    for day, what in (("usual", "A usual day"), ("slow_dns", "A slow resolver")):
        for relay in RELAYS:
            trials, usual = figures["incidents"][day][relay], figures["incidents"]["usual"][relay]
            count, p99 = sum(each(trials, "mail", "count")), each(trials, "mail", "p99")
            rows.append((what if relay == RELAYS[0] else "", relay,
                         spread(each(trials, "mail", "p50")), spread(p99),
                         ratio(p99, each(usual, "mail", "p99")),
                         f"{sum(each(trials, 'mail', 'failed')) / count:.0%}",
                         f"{sum(each(trials, 'undecided')) / count:.0%}"))
    return table(*rows)


def in_time(trial, senders):
    """In percent."""
    return 100 * trial[senders]["in_time"] / trial[senders]["count"]


def senders_load(trial):
    return f"{min(trial['generator_busy'], 1):.0%}"


def floods(figures):
    measured = figures["floods"]
    rows = [(f"Junk, in multiples of {measured['capacity']:.0f}/s", "Relay", *map(str, MULTIPLES))]

    def add(flood, what, cell):
        for relay in RELAYS:
            rows.append((what if relay == RELAYS[0] else "", relay,
                         *map(cell, measured[flood][relay])))
    for flood, name in FLOODS.items():
        add(flood, f"**{name}:** known senders in time", lambda it: f"{in_time(it, 'mail'):.0f}%")
        add(flood, "Until their mail is accepted, 99th percentile, s",
            lambda it: number(it["acceptance"]["p99"]))
        add(flood, "First-time senders in time", lambda it: f"{in_time(it, 'first_time'):.0f}%")
        add(flood, "Load of the senders' core", senders_load)
    add("guesses", "Guesses that were accepted", lambda it: number(it["guesses"]))
    add("guesses", "The most recipients in the queue", lambda it: number(it["queued_max"]))
    return table(*rows)


def sudden(figures):
    trials = [figures["floods"]["sudden"][relay] for relay in RELAYS]
    return table(
        (f"{number(trials[0]['rate'])} connections per second hit an idle host", *RELAYS),
        ("Known senders in time", *(f"{in_time(trial, 'mail'):.0f}%" for trial in trials)),
        *((f"Until their mail is accepted, {what}, s", *map(number, each(trials, "acceptance", key)))
          for key, what in (("p50", "median"), ("p99", "99th percentile"))),
        ("Load of the senders' core", *map(senders_load, trials)))


def domains(figures):
    seconds, pages = figures["domains"]["seconds"], figures["domains"]["pages"]
    return table(("Three hosts together", "CPU, ms"),
                 ("One second without mail, in samples of 20 s", spread(seconds)),
                 ("The mean of five minutes, in which each host probes each server",
                  number(statistics.mean(seconds))),
                 *((page, spread(times)) for page, times in pages.items()))


def backlog(figures):
    ours, theirs = (figures["backlog"][relay] for relay in RELAYS)
    rates = [[one["accepted"] / 10 / (end - start)
              for start, end in zip([0, *one["tenths"]], one["tenths"])] for one in (ours, theirs)]
    return table(
        (f"{incidents.BACKLOG:,} messages", *RELAYS, "Lead of mxfleet, times"),
        ("Messages per second, in each tenth of the backlog", *map(spread, rates), ratio(*rates)),
        ("First to last, s", *(number(one["tenths"][-1]) for one in (ours, theirs)), ""),
        ("CPU for each, ms", *(number(one["cpu_ms"]) for one in (ours, theirs)), ""),
        ("Memory while they wait, MiB", *(number(one["mib"]) for one in (ours, theirs)), ""))


def hosts(figures):
    sizes = figures["hosts"]

    def row(what, key, scale=lambda size: 1):
        return what, *(spread(each(trials, key, scale=scale(int(size))))
                       for size, trials in sizes.items())
    return table(
        ("", *(f"{size} hosts" for size in sizes)),
        row("CPU of an idle host, % of a core", "idle", lambda size: 100),
        row("Packets per second that an idle host receives", "datagrams"),
        row("Memory of a host, MiB", "mib", lambda size: 1 / size),
        row("CPU of all hosts with 60 attempts per second, % of a core", "busy", lambda size: 100),
        row("Attempts that failed", "failed"),
        row("A change of a customer, ms", "change", lambda size: 1000),
        row("A search for mail on all hosts, ms", "search", lambda size: 1000))


def sizes(figures):
    return table(*sizing.rows(figures))


def verified(figures):
    balances = [*figures["verified"].values(), *figures["backlog"].values()]
    checked = [figures["verified"][relay] for relay in FLEETS]
    counts = each(checked, "checked")
    return (f"All {sum(each(balances, 'accepted')):,} accepted messages arrived once. Of "
            f"{counts[0]:,} signed messages through mxfleet and {counts[1]:,}\nthrough Postfix, "
            f"{checked[0]['undecided']} and {checked[1]['undecided']} had no result in time, and "
            "all others had the expected results\nof DKIM and DMARC.")


def draw(figures, path):
    """The 99th percentile of each trial. Those that are off the scale are on its upper edge."""
    top, script = 4, []
    for traffic, name in TRAFFIC.items():
        for relay, fleet in zip(RELAYS, FLEETS):
            points = "".join(f"{trial['rate']:.1f} {min(trial['mail']['p99'], top):.3f}\n"
                             for trial in figures[traffic][fleet]["trials"])
            script.append(f"${relay} << END\n{points}END")
        script.append(f"""set title "{name}"
plot $Postfix title "Postfix" pt 5 ps 0.7 lc "#d55e00", \
$mxfleet title "mxfleet" pt 7 ps 0.8 lc "#0072b2", \
{LIMIT + SIMULATED} title "Limit" dt 2 lc "gray40"
""")
    subprocess.run(["gnuplot"], check=True, text=True, input=f"""
set terminal svg size 900,380 font "sans-serif,13" background "white"
set output "{path}"
set xlabel "Attempts per second, three hosts on one core"
set ylabel "Connect to delivery, 99th percentile, s"
set xrange [0:*]; set yrange [0:{top}]; set grid lc "gray80"; set border 3; set tics nomirror
set key below reverse Left samplen 2 height 1; set multiplot layout 1,2
""" + "\n".join(script) + "unset multiplot\n")


def draw_floods(figures, path):
    script = []
    for flood, name in FLOODS.items():
        curves = []
        for relay, title, style in (("Postfix", "Postfix with postscreen", 'lc "#d55e00" ps 1'),
                                    ("mxfleet", "mxfleet", 'lc "#0072b2" ps 0.7')):
            points = "".join(f"{times} {in_time(trial, 'mail')} {in_time(trial, 'first_time')}\n"
                             for times, trial in zip(MULTIPLES, figures["floods"][flood][relay]))
            script.append(f"${relay} << END\n{points}END")
            curves += [f'${relay} using 1:{2 + at} with linespoints {style} lw 2 dt {1 + at} '
                       f'pt {(5 if relay == "Postfix" else 7) - at} title "{title}: {senders}"'
                       for at, senders in enumerate(SENDERS.values())]
        unit = "Connections" if flood == "connections" else "Guesses"
        script.append(f'set title "{name}"\n'
                      f'set xlabel "{unit} per second, in multiples of mxfleet\'s capacity"\n'
                      f'plot {", ".join(curves)}\n')
    subprocess.run(["gnuplot"], check=True, text=True, input=f"""
set terminal svg size 900,440 font "sans-serif,13" background "white"
set output "{path}"
set ylabel "Good mail delivered within {IN_TIME} s"
set logscale x; set xrange [0.45:11]; set xtics {MULTIPLES}; set yrange [-3:103]
set format y "%g%%"; set grid lc "gray80"; set border 3; set tics nomirror
set key below reverse Left samplen 4 height 1; set multiplot layout 1,2
""" + "\n".join(script) + "unset multiplot\n")


def write(figures, folder):
    """Returns the text of the pages. `folder` gets the layout of `ops`."""
    parts = {part.__name__: part
             for part in (run, costs, rates, one_host, cores, floor, stall, floods, days, backlog,
                          sudden, domains, hosts, sizes, verified)}
    (folder / "docs/pictures").mkdir(parents=True, exist_ok=True)
    for page in PAGES:
        (folder / page).write_text(re.sub(
            r"(<!-- generated: (\w+) -->\n).*?(<!-- end -->)",
            lambda found: f"{found[1]}{parts[found[2]](figures)}\n{found[3]}",
            (OPS / page).read_text(), flags=re.DOTALL))
    draw(figures, folder / "docs/pictures/latency.svg")
    draw_floods(figures, folder / "docs/pictures/floods.svg")
    return "\n".join((folder / page).read_text() for page in PAGES)


if __name__ == "__main__":
    write(json.loads(Path(sys.argv[1], FIGURES).read_text()), Path(sys.argv[1]))
