"""Compares the graphs of a page with what the test's senders and servers have counted."""
import collections
import datetime

from ..programs import Failure, eventually

READ = """() => Object.fromEntries([...document.querySelectorAll("figure.chart")].map(chart => {
    const all = (selector, within = chart) => [...within.querySelectorAll(selector)];
    const number = element => Number(element?.textContent.replaceAll(",", "").replace("k", "000"));
    const lines = all("svg > line"), y = line => line.getBoundingClientRect().y;
    const top = lines.at(-1), drawn = rect => rect.getBoundingClientRect().height;
    return [chart.querySelector("figcaption strong").textContent, {
        columns: all("thead th").slice(1).map(cell => cell.textContent),
        rows: all("tbody tr").reverse().map(row =>
            [row.cells[0].textContent, all("td", row).map(number)]),
        legend: all(".legend b").map(number),
        heights: all("svg > g").map(bar => all("rect:not(.slot)", bar).map(drawn)),
        pixels: (y(lines[0]) - y(top)) / number(top.nextElementSibling),
    }];
}))"""
# The tab, the number of bars, their distance, and the format of their names.
PERIODS = {"24 hours": (24, datetime.timedelta(hours=1), "%Y-%m-%d %H:%M UTC"),
           "30 days": (30, datetime.timedelta(days=1), "%Y-%m-%d")}
# A graph, and the events that its columns count. Other columns must be empty.
COLUMNS = {
    "Accepted": {"Accepted": "accepted"},
    "Rejected": {"Unknown recipient": "unknown", "Blacklisted": "blacklisted"},
    "Delivered": {"Delivered": "delivered", "Bounced or failed": "failed"},
}


def compare(browser, post, *domains):
    """Check both periods of the page in the browser. Without `domains`, it is about all mail."""
    events = [one for one in post.events if not domains or one.domain in domains]
    for period in PERIODS:
        def agrees():
            browser.follow(period)
            check(browser.call(READ), events, post.lab.hour, *PERIODS[period])
            return True
        # Hosts write their counts a moment later.
        eventually(f"the right graphs for {period} on {browser.address()}", agrees)


def check(charts, events, now, bars, step, form):
    names = [(now - back * step).strftime(form) for back in reversed(range(bars))]
    counts = collections.Counter((one.kind, one.hour.strftime(form)) for one in events)
    for title, kinds in COLUMNS.items():
        if title not in charts:
            raise Failure(f"no graph {title} among {list(charts)}")
        chart = charts[title]
        wanted = [[name, [counts[kinds.get(column), name] for column in chart["columns"]]]
                  for name in names]
        total = sum(counts[kind, name] for kind in kinds.values() for name in names)
        sums = [sum(column) for column in zip(*(values for _, values in wanted))]
        same(f"the numbers of {title}", *([row for row in rows if any(row[1])]
                                          for rows in (chart["rows"], wanted)))
        same(f"the periods of {title}", [name for name, _ in chart["rows"]], names)
        same(f"the legend of {title}", chart["legend"], sums)
        same(f"the total of {title}", sum(chart["legend"]), total)
        if not total:
            raise Failure(f"the test has no mail for the graph {title}")
    for title, chart in charts.items():
        for (name, values), heights in zip(chart["rows"], chart["heights"], strict=True):
            exact = [value * chart["pixels"] for value in values if value]
            if len(exact) != len(heights) or any(abs(a - b) > 1 for a, b in zip(exact, heights)):
                raise Failure(f"the bar of {title} for {name} is {heights} high, not {exact}")


def compare_queue(browser, post, domain):
    """The queue of a domain has only grown in this hour, so its peak is its length."""
    def agrees():
        browser.follow("24 hours")
        newest = browser.call(READ)["Queued"]["rows"][-1][1]
        same("the newest bar of Queued", newest, [post.waiting(domain)])
        return True
    eventually(f"the queue in the graph of {domain}", agrees)


def same(what, shown, counted):
    if shown != counted:
        raise Failure(f"{what}: the page has {shown}, the test has counted {counted}")
