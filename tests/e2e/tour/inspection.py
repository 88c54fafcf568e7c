"""What must be true of every page, and a crawler that finds one page of each kind."""
import os
import pathlib
import re
import urllib.parse
import urllib.request

from ..browser import DESKTOP, PHONE, SCREENS, TABLET
from ..programs import Failure, eventually

CACHE = os.environ.get("MXFLEET_TEST_CACHE") or pathlib.Path(
    os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache", "mxfleet-test")
# It leaves an attribute, a text area and a graph, if it is not escaped.
HOSTILE = "'\"></textarea></title></svg><img class=injected src=//evil.test/x>"

# Closed parts are opened, since axe-core skips them. One table of numbers stands for all.
OPEN = """() => {
    const first = document.querySelector(".chart details");
    window.opened = [...document.querySelectorAll("details:not([open])")]
        .filter(one => one == first || !one.closest(".chart"));
    for (const one of opened) one.open = true;
}"""
CLOSE = "() => { for (const one of opened) one.open = false; }"
FAULTS = """async (onlyColors) => {
    const faults = [], root = document.documentElement;
    const found = await axe.run({preload: false, resultTypes: ["violations"],
        ...onlyColors ? {runOnly: ["color-contrast", "link-in-text-block"]}
            : {rules: {"target-size": {enabled: true}}}});
    for (const rule of found.violations) {
        const [first] = rule.nodes, why = first.failureSummary.split("\\n")[1];
        faults.push(`${rule.id}: ${first.html.slice(0, 150)} (${rule.nodes.length}):${why}`);
    }
    if (root.scrollWidth > root.clientWidth) faults.push("scrolls sideways");
    if (document.querySelector(".injected")) faults.push("hostile text became markup");
    for (const {name} of performance.getEntriesByType("resource")) {
        if (new URL(name).origin != location.origin) faults.push(`loads from elsewhere: ${name}`);
    }
    return faults;
}"""
LINKS = "[...document.links].filter(a => a.origin == location.origin).map(a => a.href)"
# The forms in which people type: position and address.
TYPED = ":is(textarea, input:is(:not([type]), [type=text], [type=search], [type=email]))"
FORMS = """typed => [...document.forms].flatMap((form, at) => form.querySelector(typed)
    ? [[at, form.method, new URL(form.getAttribute("action") ?? "", location).href]] : [])"""
SUBMIT = """(at, typed, text) => {
    const form = document.forms[at];
    for (const field of form.querySelectorAll(typed)) field.value = text;
    form.noValidate = true;
    form.requestSubmit(form.querySelector("button:not([type=button])"));
}"""
KEEPS = """text => [...document.querySelectorAll("[aria-invalid]")].some(field =>
    field.value == text && document.getElementById(field.getAttribute("aria-describedby")))"""


class Inspector:
    """Collects the faults of pages. With `pictures`, it saves their screenshots there."""

    def __init__(self, lab, browser, pictures, only):
        self.lab, self.browser, self.pictures, self.only = lab, browser, pictures, only
        self.axe = pathlib.Path(CACHE, "axe-core/axe.min.js").read_text()
        self.stage, self.seen, self.pages, self.faults = "", set(), 0, []
        self.forms = {}  # by kind and method: the page, and the position on it

    def begin(self, stage):
        self.lab.log(f"--- {stage}")
        self.stage, self.seen = stage, set()

    def fault(self, text):
        self.faults.append(text)
        self.lab.log(f"VIOLATION {text}")

    def examine(self, name=None):
        """The faults of the page in the browser, each with the screens that have it."""
        browser, before, found = self.browser, self.browser.screen, {}
        browser.evaluate(self.axe + ";0")
        for screen in SCREENS:
            browser.show_on(screen)
            if self.pictures and name:
                browser.picture(self.pictures / f"{name}-{screen.width}-{screen.theme}.png")
            browser.call(OPEN)
            # A theme changes only colors, so the other rules run once for each width.
            for fault in browser.call(FAULTS, screen not in (DESKTOP, TABLET, PHONE)):
                found.setdefault(fault, []).append(f"{screen.width} {screen.theme}")
            browser.call(CLOSE)
        browser.show_on(before)
        # The browser also reports the status of an error page.
        own = re.compile(r"Failed to load resource: the server responded")
        for text in browser.complaints():
            if not own.search(text) or re.search(r"\.(css|js|svg|ico)\b", text.split()[0]):
                found[f"the browser complains: {text}"] = []
        return found

    def inspect(self, name):
        name = f"{self.stage}-{name}"
        if self.browser.status() >= 500:
            self.fault(f"{name}: status {self.browser.status()}")
        if re.search(self.only, name):
            self.pages += 1
            for fault, screens in self.examine(name).items():
                self.fault(f"{name} {screens}: {fault}")

    def visit(self, name, url):
        self.within_quota(lambda: self.browser.go(url))
        self.inspect(name)

    def crawl(self, *urls):
        """Inspect the first page of each kind that links lead to."""
        waiting = list(urls)
        while waiting:
            url = waiting.pop(0).partition("#")[0]
            if self.is_new(self.kind(url)) and self.opens_page(url):
                self.inspect(self.kind(url))
                waiting += self.browser.evaluate(LINKS)
                for position, method, action in self.browser.call(FORMS, TYPED):
                    kind = self.kind(action.partition("?")[0])
                    self.forms.setdefault((kind, method), (url, position))

    def submit_forms(self):
        """Inspect what each kind of form that the crawler has found answers to hostile text."""
        browser = self.browser
        for (kind, method), (url, position) in self.forms.items():
            def submit():
                browser.go(url)
                browser.leave(lambda: browser.call(SUBMIT, position, TYPED, HOSTILE))
            self.within_quota(submit)
            if method == "post" and browser.status() >= 400 and not browser.call(KEEPS, HOSTILE):
                self.fault(f"{kind}: the form does not keep the text with its error beside it")
            self.inspect(f"{kind}-{method}")

    def within_quota(self, action):
        """A visitor may use the tools only a few times a minute."""
        eventually("a new quota", lambda: action() or self.browser.status() != 429, 5)

    def is_new(self, kind):
        return kind not in self.seen and not self.seen.add(kind)

    def opens_page(self, url):
        """Whether a link leads to HTML, and not to a feed or a download. It must not be dead."""
        browser = self.browser
        browser.evaluate("window.isOld = true")
        self.within_quota(lambda: browser.go(url))
        if browser.status() >= 400 and not browser.evaluate("window.isOld"):
            self.fault(f"{self.stage}: the link {url} leads to status {browser.status()}")
        if browser.evaluate("!window.isOld && document.contentType == 'text/html'"):
            return True
        browser.complaints()  # about the browser's own view of the file
        return False

    def kind(self, url):
        """A name for the pages that differ only in their object, order or search."""
        parts = urllib.parse.urlsplit(url)
        words = ["console" if url.startswith(self.lab.console) else "site"]
        for word in filter(None, parts.path.split("/")):
            is_object = re.search(r"[^a-z-]", word) or words[-1] == "customers" and word != "new"
            words.append("one" if is_object else word)
        query = dict(urllib.parse.parse_qsl(parts.query))
        words += [query["period"]] if query.get("period") == "month" else []
        words += ["query"] if query.keys() - {"period", "sort", "page", "find"} else []
        return "-".join(words if len(words) > 1 else [*words, "home"])

    def prove_itself(self):
        """A page with one fault of each kind must not pass."""
        page = self.lab.write("bad.html", f"""<!doctype html><title>Bad</title>
            <style>@media (prefers-color-scheme: dark) {{ p {{ background: #222 }} }}</style>
            <p>Faint in one theme</p><hr style="width: 500px"><input>{HOSTILE}""")
        self.lab.start("bad", "python3", "-m", "http.server", "-d", page.parent, "8999")
        url = "http://127.0.0.1:8999/bad.html"
        eventually("the bad page", lambda: urllib.request.urlopen(url).read())
        self.browser.go(url)
        found = [f"{fault} {screens}" for fault, screens in self.examine().items()]
        for wanted in (r"color-contrast.*\['1400 dark', '1000 dark', '390 dark'\]",
                       "label:", "html-has-lang",
                       r"sideways \['390 light', '390 dark'\]", "became markup", "evil.test"):
            if not any(re.search(wanted, fault) for fault in found):
                raise Failure(f"the inspection misses {wanted}; it found {found}")
