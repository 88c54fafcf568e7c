"""Builds the site of the documents in a new folder, follows its links in Chromium, and searches it."""
import pathlib
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests"))

from e2e.browser import Browser
from e2e.namespaces import enter_namespaces
from e2e.programs import Workspace, eventually

# The site of a project is usually below a path.
SITE = "http://127.0.0.1:8000/site/"
# Visits everything that the first page and its sidebar lead to. Returns the pages and the bad links.
CRAWL = """async () => {
    const pages = new Map(), broken = [];
    const links = [...document.links].map(link => [new URL(link.href), location.href]);
    for (const [url, from] of links) {
        if (url.origin != location.origin) continue;
        if (!pages.has(url.pathname)) {
            const answer = await fetch(url), text = await answer.text();
            const page = new DOMParser().parseFromString(/html$/.test(url.pathname) ? text : "", "text/html");
            pages.set(url.pathname, answer.ok && page);
            for (const one of page.querySelectorAll("a[href], img"))
                links.push([new URL(one.getAttribute("href") ?? one.getAttribute("src"), url), url]);
        }
        const page = pages.get(url.pathname), id = decodeURIComponent(url.hash.slice(1));
        if (!page || (id && !page.getElementById(id))) broken.push(`${from}: ${url}`);
    }
    return [[...pages.keys()], broken];
}"""

enter_namespaces()
lab = Workspace(sys.argv[1], "")
built = subprocess.run([ROOT / "ops/release/site", lab.folder / "site"], capture_output=True, text=True)
assert built.returncode == 0 and "WARN" not in built.stderr, built.stderr
lab.start("server", sys.executable, "-m", "http.server", "-d", lab.folder, 8000)
browser = Browser(lab)
eventually("the site", lambda: browser.go(f"{SITE}index.html") or browser.status() == 200)
pages, broken = browser.call(CRAWL)
assert not broken, "\n".join(broken)
for document in [*ROOT.glob("*.md"), *ROOT.glob("ops/**/*.md")]:
    assert f"/site/{document.relative_to(ROOT).with_suffix('.html')}" in pages, document
browser.go(f"{SITE}?search=stolen+host")
eventually("the result of a search", lambda: browser.evaluate(
    "!!document.querySelector('#mdbook-searchresults a[href*=stolen-host]')"))
print(f"{len(pages)} pages and pictures, and no broken link")
